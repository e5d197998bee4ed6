"""Streaming decompression of ``.zst`` files. The ``stream_reader`` of ``zstandard`` would read a truncated file as a shorter one."""

from __future__ import annotations

import io
from typing import IO, Any

import zstandard

_INPUT_BYTES = 256
"""Input per call of the decompressor, which has no limit on its output: 4 bytes can expand to 128 KiB, so these to about 8 MiB."""


class ZstdReader(io.RawIOBase):
    """Reads all frames of a file. Raises ``EOFError`` if it ends within a frame, ``ZstdError`` for damage or a window above 128 MiB."""

    def __init__(self, raw: IO[bytes]) -> None:
        self._raw = raw
        self._decompressor = zstandard.ZstdDecompressor()
        self._frame = self._decompressor.decompressobj()
        self._output = bytearray()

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
