"""Streaming decompression of gz, bz2, xz and zst files, which are recognized by their content."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO, Any

import zstandard

DAMAGED = (OSError, EOFError, zlib.error, lzma.LZMAError, zstandard.ZstdError, ValueError)
"""The errors that reading a damaged or incomplete file can raise."""
_INPUT_BYTES = 256
"""Input per call of the decompressor, which has no limit on its output: 4 bytes can expand to 128 KiB, so these to about 8 MiB."""


class ZstdReader(io.RawIOBase):
    """Reads all frames of a ``.zst`` file. The ``stream_reader`` of ``zstandard`` would read a truncated file as a shorter one.

    Raises ``EOFError`` if the file ends within a frame, ``ZstdError`` for damage or a window above 128 MiB.
    """

    def __init__(self, raw: IO[bytes]) -> None:
        self._raw = raw
        self._decompressor = zstandard.ZstdDecompressor()
        self._frame = self._decompressor.decompressobj()
        self._output = bytearray()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while len(self._output) < len(buffer):
            data = self._frame.unused_data or self._raw.read(_INPUT_BYTES)
            if not data:
                if not self._frame.eof:
                    raise EOFError("Truncated compressed stream")
                break
            if self._frame.eof:
                self._frame = self._decompressor.decompressobj()
            self._output += self._frame.decompress(data)
        size = min(len(buffer), len(self._output))
        buffer[:size] = self._output[:size]
        del self._output[:size]
        return size


_DECOMPRESSORS: dict[bytes, Callable[..., Any]] = {
    rb"\x1f\x8b": gzip.open,
    rb"BZh[1-9]": bz2.open,
    rb"\xfd7zXZ\0": lzma.open,
    # A data frame or a skippable frame (RFC 8878), which some programs write first.
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": ZstdReader,
}
"""Readers of compressed files, by the pattern of their magic number."""


def is_compressed(content: bytes) -> bool:
    return any(re.match(magic, content) for magic in _DECOMPRESSORS)


@contextmanager
def decompressed(raw: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yields the stream of the content of an open file, compressed or not, and closes the file afterwards."""
    with raw:
        begin = raw.read(6)
        raw.seek(0)
        opener = next((opener for magic, opener in _DECOMPRESSORS.items() if re.match(magic, begin)), None)
        with opener(raw) if opener else raw as file:
            yield file
