"""``dcnr model import-hf`` and ``import-gguf``: import published models as releases. ``train``, ``generate`` and ``chat`` use them to download a model."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption, YesOption
from dcnr.cli.release import release_facts, warn_of_old_import
from dcnr.cli.show.output import confirm_or_exit, number, print_result, print_understood, size, warn
from dcnr.errors import Unavailable, UnknownName, UsageError
from dcnr.model.graph import Definition

CONTEXT = 1024
"""Maximum default row length of a model that is downloaded for ``train`` or ``generate``."""

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.compute.formats import Folder
    from dcnr.compute.formats.adapters import AdapterFolder
    from dcnr.compute.formats.gguf.sources import GgufSource
    from dcnr.compute.formats.hub import OnHub
    from dcnr.compute.formats.sources import Source
    from dcnr.protocol.session.release import ReleaseInfo

_SUFFIX_DIGITS = 8
"""Digits of a hash that tell apart releases with the same default name."""
ContextOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        help="Default row length of training sessions, in tokens; it does not limit serving. Default: the model's positions, but at most 1024.",
    ),
]
RevisionOption = Annotated[str, typer.Option(help="A branch, tag or commit on the hub. Default: the newest.")]


def import_hf(
    source: Annotated[
        str,
        typer.Argument(
            metavar="NAME|DIR",
            help="A model of the Hugging Face Hub, by its name OWNER/NAME or its address, or a folder with such a model. Also a LoRA adapter of peft.",
        ),
    ],
    name: Annotated[
        str, typer.Option(help="Name of the release. Default: the name on the hub, or of the folder.")
    ] = "",
    context: ContextOption = None,
    revision: RevisionOption = "",
    base: Annotated[
        str,
        typer.Option(metavar="RELEASE", help="The base of a LoRA adapter. Default: the model that the adapter names."),
    ] = "",
    yes: YesOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Import a Hugging Face model as a release. This includes its weights, tokenizer and chat template.

    Before a download, it shows the size, the license, and whether the model fits the connected PNodes.
    """
    from dcnr.compute.formats.adapters import is_adapter
    from dcnr.compute.formats.gguf.sources import GgufSource
    from dcnr.compute.formats.sources import locate, resolved
    from dcnr.protocol.session.release import check_release_name

    if name:
        check_release_name(name)
    where = locate(source, revision)
    with open_client(network) as net:
        found = resolved(where)
        if base and (isinstance(found, GgufSource) or not is_adapter(found, context)):
            raise UsageError(f"base: {source} is a complete model, but only an adapter has a base", argument="base")
        made = from_source(net, found, name=name, context=context, base=base, yes=yes)
    print_result(json, release_facts(made), made.release.name)


def import_gguf(
    source: Annotated[
        str,
        typer.Argument(
            metavar="FILE|NAME",
            help="A GGUF file or any part of a split one, OWNER/REPO:Q4_K_M on the Hugging Face Hub, or a model of the local Ollama.",
        ),
    ],
    name: Annotated[str, typer.Option(help="Name of the release. Default: that of the file or model.")] = "",
    context: ContextOption = None,
    revision: RevisionOption = "",
    chat_template: Annotated[
        str,
        typer.Option(
            metavar="FILE|MODEL",
            help="Take the chat template from a Jinja file, a tokenizer_config.json or another model; `none` for a base model. "
            "Default: that of the file, or else the usual one for its special tokens.",
        ),
    ] = "",
    yes: YesOption = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Import a GGUF file as a release. Its weights stay as they are quantized.

    The tokenizer and the chat template come from the file. A model that is not supported is refused before its download.
    """
    from dcnr.compute.formats.gguf.sources import GgufSource
    from dcnr.compute.formats.sources import locate, resolved
    from dcnr.protocol.session.release import check_release_name

    if name:
        check_release_name(name)
    where = locate(source, revision, only_gguf=True)
    with open_client(network) as net:
        found = resolved(where)
        assert isinstance(found, GgufSource)
        from dcnr.client.template_sources import given_template  # It needs the package gguf, which is checked by now.

        template = given_template(chat_template, net) if chat_template else None
        made = _from_gguf(net, found, name=name, context=context, template=template, yes=yes)
    print_result(json, release_facts(made), made.release.name)


def from_source(
    net: Client,
    source: Source,
    *,
    name: str = "",
    context: int | None = None,
    context_most: int = CONTEXT,
    base: str = "",
    yes: bool = False,
) -> ReleaseInfo:
    """Imports a model or a LoRA adapter, from a folder, from the hub or from a GGUF file."""
    from dcnr.compute.formats.adapters import is_adapter
    from dcnr.compute.formats.gguf.sources import GgufSource

    if isinstance(source, GgufSource):
        return _from_gguf(net, source, name=name, context=context, context_most=context_most, yes=yes)
    if is_adapter(source, context):
        return from_adapter(net, source, name=name, base=base, yes=yes)
    if isinstance(source, Path):
        return from_folder(net, source, name=name, context=context)
    return from_hub(net, source, name=name, context=context, context_most=context_most, yes=yes)


def with_hub(net: Client, target: str, yes: bool, context_most: int = CONTEXT, *, full_training: bool = False) -> str:
    """Resolves ``target`` to the name of a model, session or release on the network. A GGUF file, a model of Ollama or an unknown name of
    the hub is imported first, with a context length of at most ``context_most``. A download needs a confirmation unless ``yes``.
    ``full_training``: all weights are to be trained, so a GGUF model is refused before its import."""
    from dcnr.client.model_sources import outside_network
    from dcnr.compute.formats.gguf.sources import GgufSource
    from dcnr.model.tensor_types import NEEDS_LORA

    found = outside_network(target, net)
    if isinstance(found, str):
        return found
    if isinstance(found, GgufSource):
        if full_training:
            raise UsageError(NEEDS_LORA)
        return _from_gguf(net, found, context_most=context_most, keep_outdated=True, yes=yes).release.name
    return from_source(net, found, context_most=context_most, yes=yes).release.name


def _imported(
    net: Client, name: str, origin: Mapping[str, str | int], context: int | None = None
) -> ReleaseInfo | None:
    """Returns the release if this model was already imported under ``name``. Raises :class:`UsageError` if something else has the name,
    or if it is to be imported again with a ``context``."""
    from dcnr.client.model_sources import exact_release

    known = exact_release(net, name)
    if known is None:
        net.check_release(name)
    elif any(known.release.origin.get(key) != value for key, value in origin.items()):
        raise UsageError(
            f"name: {name!r} is the name of another release, choose another one",
            argument="name",
            reason_code="name_refused",
        )
    elif context is not None:
        raise UsageError(
            f"name: there is a release {name!r} already: choose another name for one with --context {context}",
            argument="name",
            reason_code="name_refused",
        )
    return known


def from_hub(
    net: Client,
    on_hub: OnHub,
    *,
    name: str = "",
    context: int | None = None,
    context_most: int = CONTEXT,
    yes: bool = False,
) -> ReleaseInfo:
    """Downloads a model, after a confirmation unless ``yes``, and imports it as a release. Returns the existing release if there is one."""
    from dcnr.compute.formats import hub, read_definition, read_pretrained

    name = name or on_hub.name
    if (known := _imported(net, name, on_hub.origin, context)) is not None:
        warn(f"{name} is there already")
        warn_of_old_import(net, known.release)
        return known
    definition = read_definition(hub.describe(on_hub), context=context, context_most=context_most)
    left = hub.left_bytes(on_hub)
    print_understood(_facts(on_hub, left, definition, net))
    if left:
        ask(f"Download {on_hub.name}?", yes)
    with progress_bar() as progress:
        folder = hub.download(on_hub, progress)
        pretrained = read_pretrained(folder, context=context, context_most=context_most, origin=on_hub.origin)
        _remark(pretrained)
        return net.add_release(pretrained, name=name, on_progress=progress)


def _from_gguf(
    net: Client,
    source: GgufSource,
    *,
    name: str = "",
    context: int | None = None,
    context_most: int = CONTEXT,
    template: str | None = None,
    keep_outdated: bool = False,
    yes: bool = False,
) -> ReleaseInfo:
    """Imports a GGUF model, unless a release has the same file, tokenizer and chat template. ``template`` replaces that of the file.
    ``keep_outdated``: any release of the file will do. A download needs a confirmation unless ``yes``."""
    from dcnr.client.model_sources import release_among
    from dcnr.compute.formats import hub
    from dcnr.compute.formats.gguf.importing import read_gguf

    model = read_gguf(source, context=context, context_most=context_most, chat_template=template)
    origin = source.origin()
    same_file = [
        known
        for known in net.releases()
        if known.release.origin.get("digest") == origin["digest"] and name in ("", known.release.name)
    ]
    known = release_among(model, same_file)
    if known is None and same_file and keep_outdated:
        known = same_file[0]
        warn(
            f"the release {known.release.name} has another tokenizer or chat template than {source.name} would get now, so its prompts "
            "may be wrong: import the model again with `dcnr model import-gguf`"
        )
    if known is not None and context is None:
        for remark in source.remarks:
            warn(remark)
        if known.release.name != origin["gguf"]:
            warn(f"{source.name} has the weights of the release {known.release.name}, which is used")
        return known
    for remark in model.remarks:
        warn(remark)
    name = name or (str(origin["gguf"]) if context is not None else _free_name(net, origin, same_file))
    if _imported(net, name, {"digest": origin["digest"]}, context) is not None:
        raise UsageError(
            f"name: the release {name!r} has another tokenizer or chat template, and never changes: choose another name",
            argument="name",
            reason_code="name_refused",
        )
    if source.on_hub is not None:
        left = hub.left_bytes(source.on_hub)
        print_understood({"file": str(origin["file"]), **_facts(source.on_hub, left, model.definition, net)})
        if left:
            ask(f"Download {source.name}?", yes)
    with progress_bar() as progress:
        return net.add_release(model.fetched(progress), name=name, on_progress=progress)


def _free_name(net: Client, origin: Mapping[str, str | int], same_file: Sequence[ReleaseInfo]) -> str:
    """Returns the default name for a release of a GGUF model. If another release has it, eight digits are appended: of the file's hash,
    or of the id of the newest release in ``same_file``, because a file can have several releases."""
    from dcnr.client.model_sources import exact_release

    name, digest = str(origin["gguf"]), str(origin["digest"])
    if (taken := exact_release(net, name)) is None:
        return name
    is_same_file = taken.release.origin.get("digest") == digest
    difference = "another tokenizer or chat template" if is_same_file else "other weights"
    suffix = same_file[-1].release.id if same_file else digest
    free = f"{name}-{suffix[:_SUFFIX_DIGITS]}"
    warn(f"the release {name} has {difference} and never changes: use the name {free} for this import")
    return free


def from_folder(net: Client, folder: Path, *, name: str = "", context: int | None = None) -> ReleaseInfo:
    """Imports a Hugging Face model from a local folder, and uploads it to the network as a release."""
    from dcnr.compute.formats import read_pretrained
    from dcnr.compute.formats.hub_cache import origin_of

    origin = origin_of(folder)
    name = name or str(origin.get("hub") or origin["folder"])
    _imported(net, name, origin)
    pretrained = read_pretrained(folder, context=context)
    _remark(pretrained)
    with progress_bar() as progress:
        added = net.add_release(pretrained, name=name, on_progress=progress)
    warn_of_old_import(net, added.release)
    return added


def from_adapter(
    net: Client, source: Path | OnHub, *, name: str = "", base: str = "", yes: bool = False
) -> ReleaseInfo:
    """Imports a LoRA adapter of peft as a release. Its base is the release ``base``, or else the model that it names, which is imported
    from the hub if necessary. Downloads need a confirmation unless ``yes``."""
    from dcnr.compute.formats import hub
    from dcnr.compute.formats.adapter_config import ADAPTER_CONFIG, read_adapter_config
    from dcnr.compute.formats.adapters import read_adapter
    from dcnr.compute.formats.hub_cache import origin_of
    from dcnr.compute.formats.small_files import some

    origin = origin_of(source) if isinstance(source, Path) else source.origin
    name = name or str(origin.get("hub") or origin["folder"])
    _imported(net, name, origin)
    if not isinstance(source, Path):
        read_adapter_config(hub.describe(source) / ADAPTER_CONFIG)  # What is not supported need not be downloaded.
        if left := hub.left_bytes(source):
            ask(f"Download the adapter {source.name} ({size(left)}, license: {source.licence or 'not known'})?", yes)
        with progress_bar() as progress:
            source = hub.download(source, progress)
    adapter = read_adapter(source, origin=origin)
    if adapter.skipped:
        warn(
            f"only the language model is imported, so the adapters of these modules are left out: {some(adapter.skipped)}"
        )
    base = base or _base_of(net, adapter, yes)
    with progress_bar() as progress:
        added = net.add_release(adapter, name=name, on_progress=progress, base=base)
    warn(f"{name} is a LoRA adapter of the release {added.release.origin['base_name']}")
    return added


def _base_of(net: Client, adapter: AdapterFolder, yes: bool) -> str:
    """Returns the id of the release that an adapter names as its base, which is imported first if it is a model of the hub."""
    from dcnr.compute.formats import hub

    try:
        return adapter.base_among([info.release for info in net.releases()]).id
    except UnknownName as missing:
        if not hub.is_repository(adapter.config.base) or os.path.exists(adapter.config.base):
            raise
        try:
            on_hub = hub.find(adapter.config.base, adapter.config.revision)
            if on_hub.is_adapter:
                raise UsageError(f"{on_hub.name} is an adapter itself")
            _imported(net, on_hub.name, on_hub.origin)
        except (UnknownName, Unavailable, UsageError) as error:
            raise UnknownName(f"{missing}. It cannot be imported from the hub: {error}") from error
    return from_hub(net, on_hub, yes=yes).id


def _remark(pretrained: Folder) -> None:
    for remark in pretrained.remarks:
        warn(remark)
    if pretrained.ignored:
        warn(
            f"config.json has unknown fields, which are ignored: {', '.join(pretrained.ignored)}. If the model depends on "
            "them, its results here are wrong"
        )


def ask(question: str, yes: bool) -> None:
    """Asks for confirmation unless ``yes``, and exits if it is declined. Raises :class:`UsageError` without a terminal."""
    if not yes:
        confirm_or_exit(question, "a download", "nothing was downloaded")


def _facts(on_hub: OnHub, left: int, definition: Definition, net: Client) -> dict[str, str]:
    """Returns the summary of a model that is shown before downloading its remaining ``left`` bytes."""
    from dcnr.cli.planning.memory import fitting
    from dcnr.model.analysis import analyse

    cached = on_hub.size_bytes - left
    download = size(left) + (f"; {size(cached)} are in the cache" if cached else "")
    return {
        "model": f"{on_hub.name}, revision {on_hub.revision[:12]}",
        "parameters": analyse(definition).shown_parameters(number),
        "license": on_hub.licence or "not known: see its page",
        "download": download if left else f"nothing: all {size(cached)} are in the cache",
        **fitting(definition, net.nodes()),
    }
