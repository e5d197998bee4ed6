"""Streams the text of tables and of files with examples, compressed or not, in the encoding that each has."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from pathlib import Path

from dcnr.base.decoding import UTF8, encoding_of
from dcnr.compute.datasets.compressed import decompressed

READ_BYTES = 1 << 20
INVALID_BYTE = re.compile("[\udc80-\udcff]")
"""Matches what :func:`open_text` puts in the place of a byte that is invalid in the file's encoding."""


def encoding_of_file(path: Path) -> str:
    """Returns a file's codec. All of the file is read, because its first letter beyond ASCII may be its last."""
    status = path.stat()
    if status.st_size <= READ_BYTES:  # It could be rewritten within the resolution of its time stamp.
        return _read_encoding(path)
    return _cached_encoding(path, (status.st_ino, status.st_size, max(status.st_ctime_ns, status.st_mtime_ns)))


@contextmanager
def open_text(
    path: Path, encoding: str, *, errors: str = "surrogateescape", newline: str | None = None
) -> Iterator[io.TextIOWrapper]:
    """Opens a file as text without its byte order mark. ``errors`` and ``newline`` are those of :func:`open`."""
    codec = "utf-8-sig" if encoding == UTF8 else encoding
    with decompressed(path.open("rb")) as file, io.TextIOWrapper(file, codec, errors, newline) as text:
        yield text


@lru_cache(maxsize=1024)
def _cached_encoding(path: Path, _version: tuple[int, int, int]) -> str:
    """Reads each ``_version`` of a large file once, although a table's header is asked for several times."""
    return _read_encoding(path)


def _read_encoding(path: Path) -> str:
    with decompressed(path.open("rb")) as file:
        return encoding_of(iter(partial(file.read, READ_BYTES), b""))
