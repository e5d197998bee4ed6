"""Frames between a PNode and its worker processes: a kind, the number of an answer or a task, and bytes."""

from __future__ import annotations

import struct
from typing import IO

_HEAD = struct.Struct("<BQQ")
HEAD_BYTES = _HEAD.size

DATA = 0
"""A question, or a part of its answer, as protobuf."""
END = 1
"""The answer is complete, or nobody waits for it any more."""
STATE = 2
"""JSON: first what is to be served, then how the process is."""
PART = 3
"""For another part of a split model, whose number this is, or from it."""
AGAIN = 4
"""JSON: the receipt of an answer whose tokens are to be drawn again, and parts of these tokens."""
ALIVE = 5
"""A keepalive. A serving process echoes it between two steps. A data-parallel worker sends it while it waits for a member of its group."""


def pack(kind: int, number: int, data: bytes = b"") -> bytes:
    return _HEAD.pack(kind, number, len(data)) + data


def unpack(head: bytes) -> tuple[int, int, int]:
    """Kind, number, and the number of bytes that follow."""
    kind, number, size = _HEAD.unpack(head)
    return kind, number, size


def read(file: IO[bytes]) -> tuple[int, int, bytes] | None:
    """The next frame; ``None`` if the other end is closed."""
    head = file.read(HEAD_BYTES)
    if len(head) < HEAD_BYTES:
        return None
    kind, number, size = unpack(head)
    data = file.read(size)
    return (kind, number, data) if len(data) == size else None
