"""The memory that llama.cpp has allocated for a model. It has no function for that, so its log is read."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_LINE: Final = re.compile(r"(\S+) +(model|KV|RS|compute|output) buffer size = +([\d.]+) MiB")
_HOST_TYPE: Final = re.compile(r"CPU\w*|\w+_Host")
_MAPPED: Final = "_Mapped"
"""Suffix of the buffer types that are a range of the model's file."""


class _Buffer(NamedTuple):
    type: str
    purpose: str
    size_bytes: int

    @property
    def on_gpu(self) -> bool:
        return not _HOST_TYPE.fullmatch(self.type)


class Buffers:
    """The buffers of a model, whose GGUF file has ``file_bytes``, and of its context."""

    def __init__(self, file_bytes: int) -> None:
        self._file_bytes = file_bytes
        self._buffers: list[_Buffer] = []

    def read(self, line: str) -> None:
        """Notes the allocation that a line of the log reports, if there is one."""
        if (found := _LINE.search(line)) is None:
            return
        new = _Buffer(found[1], found[2], int(float(found[3]) * (1 << 20)))
        if new.purpose == "compute":  # Each change of the adapter replaces these.
            self._buffers = [old for old in self._buffers if (old.type, old.purpose) != (new.type, new.purpose)]
        self._buffers.append(new)

    def forget_context(self) -> None:
        self._buffers = [buffer for buffer in self._buffers if buffer.purpose == "model"]

    @property
    def only_on_host(self) -> bool:
        """Whether buffers were reported, and none of them is on the GPU."""
        return bool(self._buffers) and not any(buffer.on_gpu for buffer in self._buffers)

    def size_bytes(self, *, unified: bool) -> int:
        """The memory that is taken of the GPU. If that is ``unified``, the host's buffers count too."""
        counted = [buffer for buffer in self._buffers if unified or buffer.on_gpu]
        mapped_bytes = sum(buffer.size_bytes for buffer in counted if buffer.type.endswith(_MAPPED))
        other_bytes = sum(buffer.size_bytes for buffer in counted) - mapped_bytes
        # Metal and the CPU map overlapping ranges of the file, whose pages are in memory once.
        return min(mapped_bytes, self._file_bytes) + other_bytes
