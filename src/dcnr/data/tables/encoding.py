"""Detects the encoding of a csv or tsv file: a form of Unicode, or Windows-1252, in which Excel saves 'CSV' in Western countries."""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from pathlib import Path

from dcnr.data.compressed import decompressed
from dcnr.errors import InvalidData
from dcnr.model.file_encoding import marked_encoding

UTF8, WINDOWS = "utf-8-sig", "cp1252"
READ_BYTES = 1 << 20
_NOT_WINDOWS = bytes([*range(0x09), *range(0x0E, 0x1A), 0x81, 0x8D, 0x8F, 0x90, 0x9D])
"""Control characters that text does not have, and the bytes to which Windows-1252 assigns no character."""
_WESTERN_UTF8 = re.compile(rb"\xc3[\x80-\xbf]|\xe2[\x80-\x82][\x80-\xbf]|\xef\xbb\xbf")
"""Accented letters, punctuation and the byte order mark in UTF-8. In Windows-1252 they would be sequences that no language has."""
_HIGH_RUN = re.compile(rb"[\x80-\xff]+")
_WESTERN_RUN_MOST = 3
"""Longest plausible run of non-ASCII bytes in Western text. Words of other scripts consist of nothing else."""


def wide_encoding(start: bytes) -> str:
    """The name of the codec for a file that begins with ``start``, if it is in UTF-16 or UTF-32; otherwise ''."""
    encoding, mark = marked_encoding(start)
    if mark:
        return encoding.removesuffix("-le").removesuffix("-be")  # A codec without a byte order consumes the mark.
    # The names of columns are mostly ASCII, which is every second byte of UTF-16.
    if start[1::2].count(0) > len(start) / 4 and not start[::2].count(0):
        return "utf-16-le"
    if start[::2].count(0) > len(start) / 4 and not start[1::2].count(0):
        return "utf-16-be"
    return ""


def encoding_of(path: Path, start: bytes) -> str:
    """The name of the codec for a file that begins with ``start``. Raises :class:`InvalidData` if no supported one is plausible."""
    if encoding := wide_encoding(start):
        return encoding
    status = path.stat()
    if status.st_size <= READ_BYTES:  # It could be rewritten within the resolution of its time stamp.
        return _scan(path)
    return _scan_once(path, (status.st_ino, status.st_size, max(status.st_ctime_ns, status.st_mtime_ns)))


@contextmanager
def open_text(path: Path, encoding: str) -> Iterator[io.TextIOWrapper]:
    """Opens a file, compressed or not, with universal newlines. Bytes that are not UTF-8 are read as lone surrogates."""
    errors = "surrogateescape" if encoding == UTF8 else "strict"
    with decompressed(path.open("rb")) as file, io.TextIOWrapper(file, encoding, errors) as text:
        yield text


@lru_cache(maxsize=1024)
def _scan_once(path: Path, _version: tuple[int, int, int]) -> str:
    """Detects whether a csv file is UTF-8 or Windows-1252, cached per ``_version`` of the file, since its header is read several times."""
    return _scan(path)


def _scan(path: Path) -> str:
    """Returns the codec, UTF-8 or Windows-1252, which only a scan of the whole file tells apart."""
    invalid = _first_invalid(path)
    if invalid is None:
        return UTF8
    with decompressed(path.open("rb")) as file:
        if may_be_windows(iter(partial(file.read, READ_BYTES), b"")):
            return WINDOWS
    line, byte = invalid
    raise InvalidData(
        f"{path}: line {line}: found the byte {byte:#04x}, which is not UTF-8, and the file is not in Windows-1252 either: save it "
        "as UTF-8 (a spreadsheet offers 'CSV UTF-8', or the encoding, when it saves)"
    )


def _first_invalid(path: Path) -> tuple[int, int] | None:
    """Line and value of the first byte that is not valid UTF-8."""
    line, data = 1, b""
    with decompressed(path.open("rb")) as file:
        while True:
            more = file.read(READ_BYTES)
            data += more
            if not data:
                return None
            try:
                _, used = codecs.utf_8_decode(data, "strict", not more)
            except UnicodeDecodeError as error:
                return line + data.count(b"\n", 0, error.start), data[error.start]
            line, data = line + data.count(b"\n"), data[used:]


def may_be_windows(chunks: Iterable[bytes]) -> bool:
    """Whether a file that is not UTF-8 is plausible in Windows-1252, unlike damaged UTF-8, text in other scripts and binary data."""
    western = other = 0
    for data in chunks:
        if len(data.translate(None, _NOT_WINDOWS)) < len(data):
            return False
        if data.isascii():
            continue
        if _WESTERN_UTF8.search(data):
            return False
        for run in _HIGH_RUN.findall(data):
            # A run that is valid UTF-8 indicates a file in that encoding with some damaged bytes.
            if len(run) > _WESTERN_RUN_MOST or len(run.decode(errors="ignore").encode()) == len(run):
                other += len(run)
            else:
                western += len(run)
    return western > other
