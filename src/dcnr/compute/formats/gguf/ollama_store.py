"""Finds GGUF models in the folders of Ollama. No Ollama server is contacted.

::

    blobs/sha256-HASH                         a GGUF file, a part of a Modelfile, or a manifest
    manifests/HOST/NAMESPACE/MODEL/TAG        a manifest, which names the blobs of a model
    manifests-v2/HOST/NAMESPACE/MODEL/TAG     since Ollama 0.40: a manifest, or a list with one for each runner
"""

from __future__ import annotations

import glob
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from dcnr.compute.formats.gguf.sources import GgufSource, local_part
from dcnr.compute.formats.small_files import read_json
from dcnr.errors import InvalidData

_LAYOUTS = ("manifests-v2", "manifests")
"""The folders of manifests. Ollama prefers the first, and may keep an outdated manifest in the second for its earlier versions."""
_HOSTS, _NAMESPACE = ("registry.ollama.ai", "ollama.com"), "library"
"""The two names of the default host, and the default namespace."""
_RUNNERS = ("llamacpp", "ggml")
"""The runners of GGUF files, in Ollama's order of preference."""
_LAYER = "application/vnd.ollama.image."
_TEMPLATE_BYTES = 1 << 16
"""How much of a Modelfile's template is searched for special tokens."""
_UNUSED = {"system": "system prompt", "params": "parameters", "messages": "messages"}


def ollama_manifests(model: str, folders: Iterable[Path]) -> dict[str, Path]:
    """Finds ``[[HOST/]NAMESPACE/]MODEL``, in any letter case, in folders of Ollama's models. Returns its manifests by lower-case tag."""
    wanted = _short_name(model.lower().split("/"))
    roots = (glob.escape(str(folder / layout)) for folder in folders for layout in _LAYOUTS)
    # Unlike `Path.glob`, this skips the folder of the Linux service if the user may not enter it.
    found = [Path(path) for root in roots for path in glob.glob(f"{root}/*/*/*/*")]
    return {path.name.lower(): path for path in reversed(found) if _short_name(path.parts[-4:-1]).lower() == wanted}


def _short_name(words: Sequence[str]) -> str:
    """Returns ``[[HOST/]NAMESPACE/]MODEL`` as ``ollama list`` shows it."""
    if len(words) == 3 and words[0] in _HOSTS:
        words = words[1:]
    if len(words) == 2 and words[0] == _NAMESPACE:
        words = words[1:]
    return unquote("/".join(words))  # The colon before a port is %3A in a folder's name.


def in_ollama(manifest: Path) -> GgufSource:
    """Returns the model that a manifest of Ollama describes. Raises :class:`InvalidData`."""
    name, blobs = f"{_short_name(manifest.parts[-4:-1])}:{manifest.name}", manifest.parents[4] / "blobs"
    layers = _layers(_for_gguf(read_json(manifest), blobs), blobs)
    if "adapter" in layers:
        raise InvalidData(
            f"{name} in Ollama: found a LoRA adapter on another model, expected a complete model in a GGUF file. Merge the two with "
            "`llama-export-lora`, and import the result"
        )
    if "model" not in layers:
        raise InvalidData(
            f"{name} in Ollama: found no GGUF file, as for a cloud or MLX model, expected a complete model in a GGUF file"
        )
    unused = " and ".join(what for kind, what in _UNUSED.items() if kind in layers)
    templates = (local_part(blob).read(0, _TEMPLATE_BYTES) for blob in layers.get("template", ()))
    return GgufSource(
        name=name,
        parts=tuple(local_part(blob, blob.name.removeprefix("sha256-")) for blob in layers["model"]),
        place={"ollama": name},
        instead="a tag that ends in q4_K_M with `ollama pull`",
        remarks=(f"only the GGUF file of {name} is imported, not the {unused} of its Modelfile",) if unused else (),
        modelfile_template=b"".join(templates).decode(errors="replace"),
    )


def _for_gguf(manifest: Mapping[str, Any], blobs: Path) -> Mapping[str, Any]:
    """Of a list of manifests, returns the one whose GGUF file Ollama would run. A pull fetches only one of them."""
    for runner in _RUNNERS:
        for child in _objects(manifest, "manifests"):
            if str(child.get("runner")).lower() == runner:
                blob = _blob(child, blobs)
                whole = read_json(blob) if blob is not None and blob.is_file() else child
                if (files := _layers(whole, blobs).get("model")) and all(file.is_file() for file in files):
                    return whole
    return manifest


def _layers(manifest: Mapping[str, Any], blobs: Path) -> dict[str, list[Path]]:
    """Returns the blobs of a manifest by their kind, such as ``model``."""
    layers: dict[str, list[Path]] = {}
    for layer in _objects(manifest, "layers"):
        if (blob := _blob(layer, blobs)) is not None:
            layers.setdefault(str(layer.get("mediaType")).removeprefix(_LAYER), []).append(blob)
    return layers


def _objects(manifest: Mapping[str, Any], key: str) -> list[dict[str, Any]]:
    entries = manifest.get(key)
    return [entry for entry in entries if isinstance(entry, dict)] if isinstance(entries, list) else []


def _blob(entry: Mapping[str, Any], blobs: Path) -> Path | None:
    digest = re.fullmatch("sha256[:-]([0-9a-f]{64})", str(entry.get("digest")))
    return None if digest is None else blobs / f"sha256-{digest[1]}"
