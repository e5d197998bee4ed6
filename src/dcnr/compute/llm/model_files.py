"""Finds and reads the files of a model and of its adapters, and gives their weights in the form that a PNode downloads."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.compute.formats import hub
from dcnr.compute.formats.adapter_config import ADAPTER_CONFIG
from dcnr.compute.formats.adapters import AdapterFolder, is_adapter
from dcnr.compute.formats.gguf.sources import GgufSource, on_hub
from dcnr.compute.formats.importing import Folder
from dcnr.compute.formats.sources import locate, read_folder, resolved
from dcnr.compute.inference.stored_weights import WeightFile
from dcnr.compute.llm.cache import version_of
from dcnr.errors import InvalidData, Unavailable, UnknownName, UsageError
from dcnr.ids import VNodeId
from dcnr.model.lora import LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.release_metadata import is_unmerged

if TYPE_CHECKING:
    from dcnr.compute.formats.gguf.importing import GgufImport

ModelName = str | os.PathLike[str]
_EXPORT_FIRST = "A network's release must be exported first: `dcnr model export-hf NAME FOLDER`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelFiles:
    """A published model, with or without an adapter. Implements :class:`~dcnr.model.recipe.release_metadata.ReleaseMetadata`, without ids."""

    name: str
    """The name or absolute path by which the base model is found again."""
    base: Folder | GgufImport
    version: str
    """The :func:`~dcnr.compute.llm.cache.version_of` the weight files when their headers were read."""
    tokenizer: bytes
    chat_template: str
    generation: Mapping[str, Any]
    licence: str
    origin: Mapping[str, str | int]
    lora: LoRA | None = None
    adapters: Mapping[VNodeId, bytes] = field(default_factory=dict)
    """The state objects of the adapter VNodes."""
    unmerged: bool = False
    """Whether the adapter's folder says that it is served beside its base."""
    id: str = ""
    base_id: str = ""

    @property
    def model(self) -> Model:
        return self.base.model

    @property
    def holders(self) -> list[VNodeId]:
        """The VNodes of the base that have parameters."""
        return [vnode for vnode, info in self.model.vnodes.items() if info.parameters]

    def with_adapter(self, adapter: AdapterFolder) -> ModelFiles:
        """Returns this base with an adapter, which may bring its own chat template. Raises :class:`InvalidData` if it does not fit."""
        lora, fitted = adapter.fitted(self, self.model.definition, self.tokenizer)
        return replace(
            self,
            lora=lora,
            adapters=dict(fitted.weights()),
            unmerged=is_unmerged(fitted.origin),
            tokenizer=fitted.tokenizer,
            chat_template=fitted.chat_template,
            generation=fitted.generation,
        )

    def object_of(self, vnode: VNodeId) -> bytes:
        """Reads the state object of a VNode of the base. Raises :class:`InvalidData`, also if the files have changed."""
        try:
            return self.base.object_of(vnode)
        finally:
            self.check_unchanged()

    def check_unchanged(self) -> None:
        """Raises :class:`InvalidData` unless the weight files are those whose headers were read."""
        with suppress(OSError):
            if version_of(self.base.paths) == self.version:
                return
        raise InvalidData(f"{self.name}: the weight files have changed since this LLM was created: create it again")

    @contextmanager
    def weight_files(self) -> Iterator[dict[VNodeId, WeightFile]]:
        """Yields the state object of each VNode. Those of the base are read when they are needed, and only one is kept."""
        read = lru_cache(maxsize=1)(self.object_of)
        try:
            yield {**{vnode: partial(read, vnode) for vnode in self.holders}, **self.adapters}
        finally:
            read.cache_clear()


def open_model(name: ModelName, revision: str) -> tuple[ModelFiles, AdapterFolder | None]:
    """Reads all of a model but its weights. If ``name`` means an adapter, returns its base and it. Raises as ``dcnr.pretrained``."""
    try:
        model, adapter = _read(name, revision), None
    except (UnknownName, Unavailable) as error:
        if "/" in str(name) or ":" in str(name):
            raise
        raise type(error)(f"there is no file or folder {name}, and {error}. {_EXPORT_FIRST}") from error
    if isinstance(model, AdapterFolder):
        adapter, name = model, model.config.base
        model = _base_of(adapter)
    if not model.tokenizer:
        raise InvalidData(f"{name}: found no tokenizer.json, which a model needs to read text")
    files = ModelFiles(
        name=str(_absolute(name)),
        base=model,
        version=version_of(model.paths),
        tokenizer=model.tokenizer,
        chat_template=model.chat_template,
        generation=model.generation,
        licence=model.licence,
        origin=model.origin,
    )
    return files, adapter


def open_adapter(name: ModelName) -> AdapterFolder:
    """Reads a ``peft`` folder on the disk or on the hub. Raises as ``dcnr.pretrained``."""
    where = _absolute(name)
    if isinstance(where, Path):
        may_be_adapter = where.is_dir() and is_adapter(where)
    else:
        may_be_adapter = bool(hub.hub_name(where)[0])
    adapter = _read(where, "") if may_be_adapter else None
    if not isinstance(adapter, AdapterFolder):
        raise UsageError(
            f"lora_request: {name} is no adapter: expected a folder with {ADAPTER_CONFIG}, or OWNER/NAME of one on the hub",
            argument="lora_request",
        )
    return adapter


def _base_of(adapter: AdapterFolder) -> Folder | GgufImport:
    name = adapter.config.base
    try:
        base = _read(name, adapter.config.revision)
        if isinstance(base, AdapterFolder):
            raise UsageError("it is an adapter, too")
    except (UnknownName, UsageError, Unavailable) as error:
        raise type(error)(
            f"{adapter.folder} is an adapter, whose base model {name!r} cannot be loaded ({error}): load the base, and give the "
            "adapter as lora_request"
        ) from error
    return base


def _absolute(name: ModelName) -> str | Path:
    """Makes a path absolute, because the working directory may change before the weights are read. Other names stay as they are."""
    if not isinstance(name, str | os.PathLike) or not os.fspath(name):
        raise UsageError(f"model: found {name!r:.60}, expected a name or a path", argument="model")
    path = Path(os.path.expanduser(name))
    return name if isinstance(name, str) and not os.path.exists(path) else path.absolute()


def _read(name: ModelName, revision: str) -> Folder | AdapterFolder | GgufImport:
    found = resolved(locate(_absolute(name), revision))
    with progress_bar() as on_progress:
        if not isinstance(found, GgufSource):
            return read_folder(found, None, on_progress)
        from dcnr.compute.formats.gguf.importing import read_gguf  # It needs the optional package gguf.

        if found.on_hub is not None:
            if hub.left_bytes(found.on_hub):
                read_gguf(found)  # What is not supported need not be downloaded.
            hub.download(found.on_hub, on_progress)
            found = on_hub(found.on_hub)
        return read_gguf(found)
