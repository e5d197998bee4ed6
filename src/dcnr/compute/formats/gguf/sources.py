"""The places where a GGUF model can be: the disk or the hub. :mod:`.ollama_store` has those of Ollama."""

from __future__ import annotations

import hashlib
import importlib.util
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from dcnr.base.installation import extra_command
from dcnr.compute.formats import hub
from dcnr.compute.formats.gguf.variants import (
    DEFAULT,
    choice_remarks,
    choose,
    is_gguf_name,
    is_importable,
    parts_of,
    stem_of,
    variant_of,
    variants_of,
)
from dcnr.errors import InvalidData, UsageError

MAGIC = b"GGUF"
_NAME_CHARACTERS = 90
"""Length to which the default name of a release is cut. It leaves room for a suffix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """A GGUF file, or one part of a split file, on the disk or on the hub."""

    name: str
    size_bytes: int
    read: Callable[[int, int], bytes]
    """Returns the bytes of a range, given its offset and size. There are fewer only at the end of the file."""
    digest: Callable[[], str]
    """Returns the sha256 of the content, or the ETag of a hub that does not know it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GgufSource:
    """A GGUF model of which nothing has been read yet."""

    name: str
    """The file's name without its extension, the name in Ollama, or OWNER/REPO:VARIANT."""
    parts: tuple[Part, ...]
    place: Mapping[str, str | int]
    """The keys of a release's origin that say where the model is from."""
    instead: str = f"the variant {DEFAULT}"
    """What to fetch if the file has a tensor type that is not supported."""
    on_hub: hub.OnHub | None = None
    remarks: tuple[str, ...] = ()
    modelfile_template: str = ""
    """The Go template of a model in Ollama; '' = none."""

    def __post_init__(self) -> None:
        if importlib.util.find_spec("gguf") is None:
            raise UsageError(f"GGUF files need the package gguf: {extra_command('gguf')}")

    def origin(self) -> dict[str, str | int]:
        """Returns the origin of a release of the model, with its default name and a digest, for which a local file is read once."""
        digests = [part.digest() for part in self.parts]
        digest = hashlib.sha256("".join(digests).encode()).hexdigest() if len(digests) > 1 else digests[0]
        name = re.sub(r"[^\w./:+-]", "-", self.name)[-_NAME_CHARACTERS:].lstrip("-")
        return {**self.place, "gguf": name, "digest": digest}


def local_part(path: Path, sha256: str = "") -> Part:
    """Opens a file on the disk, whose hash may be known. Raises :class:`InvalidData`, as does a read after the file has changed."""

    def state() -> tuple[int, int]:
        status = path.stat()
        return status.st_size, status.st_mtime_ns

    def read(first: int, count: int) -> bytes:
        try:
            with path.open("rb") as file:
                file.seek(first)
                data = file.read(count)
            if state() == opened:
                return data
        except OSError as error:
            raise InvalidData(f"{path}: cannot be read: {error.strerror}") from error
        raise InvalidData(f"{path} has changed while it was read: try again when it is complete")

    @cache
    def digest() -> str:
        hashed, step = hashlib.sha256(), 1 << 22
        for first in range(0, opened[0], step):
            hashed.update(read(first, step))
        return hashed.hexdigest()

    if not os.path.isfile(path):
        raise InvalidData(f"file not found: {path}")
    opened = state()
    return Part(name=str(path), size_bytes=opened[0], read=read, digest=(lambda: sha256) if sha256 else digest)


def is_gguf_file(path: Path) -> bool:
    """Whether there is a file with the extension or the first bytes of GGUF. Ollama's blobs have no extension."""
    return os.path.isfile(path) and (is_gguf_name(path.name) or local_part(path).read(0, len(MAGIC)) == MAGIC)


def on_disk(path: Path) -> GgufSource:
    """Returns the model in a file, in the split file of which it is a part, or the default variant in a folder."""
    remarks: tuple[str, ...] = ()
    if path.is_dir():
        names = os.listdir(path)
        folder, path = path, path / choose(str(path), names)[0]
        remarks = choice_remarks(str(folder), variants_of(names))
    files = parts_of(path.name)
    missing = [part for part in map(path.with_name, files) if not part.is_file()]
    if len(files) > 1 and missing:
        raise InvalidData(f"file not found: {missing[0]}. All {len(files)} parts of a split file must be in one folder")
    parts = tuple(local_part(path.with_name(file)) for file in files)
    return GgufSource(name=stem_of(path.name), parts=parts, place={"file": files[0]}, remarks=remarks)


def on_hub(model: hub.OnHub, remarks: tuple[str, ...] = ()) -> GgufSource:
    """Returns the model in GGUF files of the hub. Until a file is in the cache, the hub is asked for each range that is read."""

    def part(file: hub.File) -> Part:
        if (path := hub.cached(model, file)).is_file():
            return local_part(path, file.etag)
        read = partial(hub.read_range, model, file)
        return Part(name=f"{model.name}/{file.name}", size_bytes=file.size_bytes, read=read, digest=lambda: file.etag)

    first = model.weights[0].name
    others = [f"{model.name}:{one}" for one in model.variants if is_importable(one) and one != variant_of(first)]
    return GgufSource(
        name=f"{model.name}:{variant_of(first)}",
        parts=tuple(map(part, model.weights)),
        place=model.origin | {"file": first},
        instead=others[0] if others else f"the variant {DEFAULT} from another repository",
        on_hub=model,
        remarks=remarks,
    )
