"""``dcnr model promote`` and ``rollback``, and how releases are shown and deleted."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import moment, print_fields, print_result, print_table, size, warn
from dcnr.model.recipe.recipe import NOT_REPEATABLE

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.session.release import Release, ReleaseInfo


def release_facts(info: ReleaseInfo) -> dict[str, Any]:
    """Returns the fields of a release for ``--json``."""
    from dcnr.model.recipe.release_metadata import base_precision_of

    release, lora = info.release, info.release.lora
    return {
        "release": info.id,
        "name": release.name,
        "network": release.network,
        "network_name": release.network_name,
        "model_name": info.shown_model,
        "size_bytes": release.own_bytes,
        "base": release.base_id or None,
        "lora": None if lora is None else {"rank": lora.rank, "alpha": lora.alpha, "targets": list(lora.targets)},
        "base_precision": base_precision_of(release.origin) or None,
        "licence": release.licence,
        "origin": dict(release.origin),
        "added_unix_s": info.added_unix_s,
        "promoted": info.promoted,
        "current": info.current,
        "used_by": list(info.used_by),
        "unchecked": list(map(asdict, info.unchecked)),
    }


def came_from(info: ReleaseInfo) -> str:
    """Where the weights of a release come from, in words."""
    match info.release.origin:
        case {"gguf": name, "quantization": quantization, **more}:
            keys = ("file", "revision", "base_model")
            known = (f"{key.replace('_', ' ')} {more[key]}" for key in keys if key in more)
            return ", ".join([f"{name}{' in Ollama' if 'ollama' in more else ''}", f"GGUF {quantization}", *known])
        case {"hub": hub, "revision": revision}:
            return f"{hub}, revision {str(revision)[:12]}"
        case {"folder": folder}:
            return f"the folder {folder}"
        case {"session": session, "step": step, **more}:
            base = f", which began with {more['base']}" if "base" in more else ""
            return f"session {str(session)[:12]} at step {step}{base}"
    return ""


def _adapter(release: Release) -> str:
    """Describes the base and the LoRA settings of an adapter release; '' = it is a complete model."""
    return "" if release.lora is None else f"of {release.origin.get('base_name')}: {release.lora}"


def _standing(info: ReleaseInfo) -> str:
    if info.current:
        return f"current, promoted last of all; also that of {info.shown_model}"
    return f"current release of {info.shown_model}" if info.promoted else ""


def _is_current(info: ReleaseInfo) -> str:
    model = "its model" if info.shown_model == info.release.name else info.shown_model
    return f"{info.release.name} is the current release of {model}"


def print_releases(releases: Sequence[ReleaseInfo]) -> None:
    adapters = any(info.release.base_id for info in releases)
    print_table(
        (
            "release",
            "name",
            "size",
            "license",
            "current",
            "sessions",
            *(["LoRA adapter"] if adapters else []),
            "model",
            "from",
        ),
        (
            (
                info.id[:12],
                info.release.name,
                size(info.release.own_bytes),
                info.release.licence or "-",
                "yes" if info.current else "of its model" if info.promoted else "",
                len(info.used_by),
                *([_adapter(info.release)] if adapters else []),
                info.shown_model,
                came_from(info),
            )
            for info in releases
        ),
        brief=6 + adapters,
    )


def warn_of_old_import(net: Client, release: Release) -> None:
    """Warns if importing the release again could correct its chat prompts."""
    from dcnr.compute.datasets.text import load_tokenizer
    from dcnr.compute.inference.special_tokens import import_advice
    from dcnr.model.recipe.release_metadata import TOKENIZER_CONFIG

    if release.chat_template and release.reads and TOKENIZER_CONFIG not in release.generation:
        added = load_tokenizer(net.weights(release.id).tokenizer).added
        if advice := import_advice(release.generation, added, release.chat_template):
            warn(f"release {release.name}: {advice}")


def print_release(info: ReleaseInfo, details: dict[str, str] | None = None) -> None:
    from dcnr.compute.inference.sampling_defaults import not_followed
    from dcnr.model.recipe.release_metadata import ADAPTER, TOKENIZER_CONFIG, base_precision_of, is_mixed

    release = info.release
    defaults = dict(release.generation)
    named, ignored = defaults.pop(TOKENIZER_CONFIG, {}), not_followed(defaults)
    facts = {
        "release": info.id,
        "name": release.name,
        "model": f"{info.shown_model}, {release.network[:12]}",
        "size": size(release.own_bytes),
        "LoRA adapter": _adapter(release),
        "served": str(release.origin.get(ADAPTER, "")),
        "base precision in training": base_precision_of(release.origin),
        "license": release.licence or "not known",
        "from": came_from(info),
        "data": release.origin.get("data", ""),
        "exactness": NOT_REPEATABLE if is_mixed(release.origin) else "",
        "added": moment(info.added_unix_s),
        "standing": _standing(info),
        **(details or {}),
        "tokenizer": "" if release.tokenizer is None else f"{release.tokenizer.vocab:,} tokens",
        "chat template": "yes" if release.chat_template else "",
        "special tokens": ", ".join(f"{name} {token}" for name, token in named.items() if isinstance(token, str)),
        "generates with": ", ".join(f"{name} {value}" for name, value in defaults.items() if name not in ignored),
        "defaults not followed": ", ".join(ignored),
        "sessions that began with it": ", ".join(info.used_by) or "none",
    }
    print_fields({name: value for name, value in facts.items() if value})


def promote(
    source: Annotated[
        str,
        typer.Argument(
            metavar="SESSION[@STEP]|RELEASE",
            help="A session, by name or id, and the step of a stored checkpoint; or a release, which becomes the current one.",
        ),
    ],
    name: Annotated[str, typer.Option(help="Name of the new release. Required for a session.")] = "",
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Make a release from a session's weights. A release is a named model with weights; this one becomes the current one of its model.

    Uses the newest checkpoint, also of a running session. The weights are copied, so the session can be deleted later. Of a LoRA
    session, only the adapter is stored; it refers to its base.
    """
    with open_client(network) as net:
        with progress_bar() as progress:
            promoted = net.promote(source, name, progress)
        print_result(json, release_facts(promoted), _is_current(promoted))
        tell_mirrored(net, "current")


def rollback(
    model: Annotated[str, typer.Argument(help="The name of a model, or current, also across base models.")],
    force: Annotated[
        bool,
        typer.Option("--force", help="If there is no release to return to, leave the model without a current one."),
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Make a model's previous release current again. If there is none, return to the release from which the current one was trained."""
    with open_client(network) as net:
        current = net.roll_back(model, force=force)
        line = f"{_is_current(current)} again" if current else f"{model} has no current release: there was none before"
        print_result(json, {"network_name": model, "current": current and release_facts(current)}, line)
        tell_mirrored(net, "current")


def delete(
    name: Annotated[str, typer.Argument(metavar="RELEASE", help="A name, an id, or the beginning of an id.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Delete a release. Refused while an adapter or a session that began with it exists, and for the current one of its model."""
    with open_client(network) as net:
        deleted = net.delete_release(name)
    print_result(json, {"deleted": deleted}, f"deleted {deleted}")
