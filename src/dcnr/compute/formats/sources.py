"""Resolves the name of a published model: on the disk, in Ollama, or on the hub."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from dcnr.compute.formats import hub
from dcnr.compute.formats.adapter_config import ADAPTER_CONFIG
from dcnr.compute.formats.adapters import AdapterFolder, is_adapter, read_adapter
from dcnr.compute.formats.fields import CONFIG
from dcnr.compute.formats.gguf.ollama_store import in_ollama, ollama_manifests
from dcnr.compute.formats.gguf.sources import GgufSource, is_gguf_file, on_disk, on_hub
from dcnr.compute.formats.gguf.variants import LATEST, choice_remarks, is_gguf_name, model_files
from dcnr.compute.formats.importing import Folder, read_definition, read_pretrained
from dcnr.compute.formats.small_files import file_in
from dcnr.errors import UnknownName, UsageError

Source = Path | hub.OnHub | GgufSource
"""A folder or a model on the hub in the format of ``transformers`` or ``peft``, or a GGUF model."""
_OLLAMA_FOLDERS = ("~/.ollama/models", "/usr/share/ollama/.ollama/models")
"""Where Ollama keeps the models of a user on all systems, and those of its Linux service."""


def locate(source: str | Path, revision: str = "", *, only_gguf: bool = False) -> Path | GgufSource | tuple[str, str]:
    """Finds a model on this machine, or returns its name and revision on the hub. Raises :class:`UsageError` and :class:`UnknownName`."""
    text, path = str(source), Path(os.path.expanduser(source))
    local = on_disk(path) if only_gguf and os.path.exists(path) else local_gguf(text)
    if local:
        if revision:
            raise UsageError(f"revision: found {revision!r}, but {source} is on the disk", argument="revision")
        return local
    if not hub.hub_name(text)[0] and (only_gguf or means_gguf(text)):
        raise not_found(text)
    where = hub.located(source, revision)
    if only_gguf and isinstance(where, tuple) and ":" not in where[0]:
        return f"{where[0]}:{LATEST}", where[1]
    return where


def resolved(where: Path | GgufSource | tuple[str, str]) -> Source:
    """Asks the hub about a model that :func:`locate` did not find on this machine. Raises as :func:`dcnr.compute.formats.hub.find`."""
    return hub_source(*where) if isinstance(where, tuple) else where


def read_folder(
    found: Path | hub.OnHub, context: int | None, on_progress: hub.Progress | None
) -> Folder | AdapterFolder:
    """Reads a ``transformers`` model or a ``peft`` adapter, after a download if it is on the hub. Raises as ``dcnr.pretrained``."""
    if is_adapter(found, context):
        if isinstance(found, Path):
            return read_adapter(found)
        return read_adapter(hub.download(found, on_progress), origin=found.origin)
    if isinstance(found, Path):
        return read_pretrained(found, context=context)
    read_definition(hub.describe(found), context=context)  # What is not supported need not be downloaded.
    return read_pretrained(hub.download(found, on_progress), context=context, origin=found.origin)


def is_published(text: str) -> bool:
    """Whether a command's argument can mean a GGUF model or a model on the hub, and is no model file."""
    return _is_gguf_path(text) or (not os.path.isfile(text) and bool(hub.hub_name(text)[0] or manifest_of(text)))


def _is_gguf_path(text: str) -> bool:
    """Whether the text is the path of a GGUF file, or of a folder that has some and no model of another format."""
    path = Path(os.path.expanduser(text))
    with suppress(OSError):
        if text and path.is_dir() and model_files(os.listdir(path)):
            return not any(file_in(path, config).exists() for config in (CONFIG, ADAPTER_CONFIG))
    return is_gguf_file(path)


def local_gguf(text: str) -> GgufSource | None:
    if _is_gguf_path(text):
        return on_disk(Path(os.path.expanduser(text)))
    manifest = manifest_of(text)
    return None if manifest is None else in_ollama(manifest)


def hub_source(name: str, revision: str) -> hub.OnHub | GgufSource:
    found = hub.find(name, revision)
    if not found.is_gguf:
        return found
    has_tag = name.partition(":")[2].lower() not in ("", LATEST)
    return on_hub(found, () if has_tag else choice_remarks(found.name, found.variants))


def means_gguf(text: str) -> bool:
    """Whether a text that is neither a path nor ``SESSION@STEP`` has the extension of GGUF, or a tag."""
    return not os.path.exists(text) and "@" not in text and (is_gguf_name(text) or ":" in os.path.basename(text))


def _ollama_folders() -> list[str]:
    own = os.environ.get("OLLAMA_MODELS", "").strip("\"' ")
    return [own] if own else list(_OLLAMA_FOLDERS)


def manifests_of(name: str) -> dict[str, Path]:
    """Returns Ollama's manifests of the model ``name``, whatever its tag, by their tags."""
    if ("/" in name and ":" not in name) or os.path.exists(name):  # OWNER/NAME without a tag means the hub.
        return {}
    return ollama_manifests(_model_and_tag(name)[0], (Path(os.path.expanduser(one)) for one in _ollama_folders()))


def manifest_of(name: str) -> Path | None:
    return manifests_of(name).get(_model_and_tag(name)[1].lower() or LATEST)


def _model_and_tag(name: str) -> tuple[str, str]:
    """Splits a name in Ollama, whose host may have a port. The tag may be ''."""
    prefix, slash, last = name.rpartition("/")
    model, _, tag = last.partition(":")
    return prefix + slash + model, tag


def not_found(text: str) -> UsageError | UnknownName:
    if is_gguf_name(text) or text.startswith((".", "/", "~")) or Path(text).drive:
        return UsageError(f"file not found: {text}")
    if others := sorted(f"{_model_and_tag(text)[0]}:{path.name}" for path in manifests_of(text).values()):
        return UnknownName(f"Ollama has no model {text}, but {', '.join(others)}: give the name with its tag")
    return UnknownName(
        f"Ollama has no model {text} that this user can read in {' or '.join(_ollama_folders())}: give the name with its tag as `ollama list` "
        f"shows it, run `ollama pull {text}`, or set "
        "the variable OLLAMA_MODELS to the folder of its models. Give any other GGUF model by its file or its repository"
    )
