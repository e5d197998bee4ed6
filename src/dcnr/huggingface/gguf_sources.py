"""Finds the GGUF files that a name means."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from dcnr.errors import InvalidData

MAGIC = b"GGUF"


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """A GGUF file, or one part of a split file, on the disk or on the hub."""

    name: str
    size_bytes: int
    read: Callable[[int, int], bytes]
    """Returns exactly the bytes of a range, given its offset and size."""


def local_part(path: Path) -> Part:
    """Opens a file on the disk. Raises :class:`InvalidData`, as does a read after the file has changed."""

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

    if not path.is_file():
        raise InvalidData(f"file not found: {path}")
    opened = state()
    return Part(name=str(path), size_bytes=opened[0], read=read)
