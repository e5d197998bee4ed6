"""Framing on the pipes between a PNode and its worker processes: a kind, the number of an inference request or a task, and bytes."""

from __future__ import annotations

import struct
from typing import IO

_HEAD = struct.Struct("<BQQ")
HEAD_BYTES = _HEAD.size

DATA = 0
"""Kind of frame with an inference request or response chunk (protobuf), or with a data-parallel worker's task or result."""
END = 1
"""Kind of frame that ends or cancels an inference request; any text is why it was refused. For a data-parallel worker, it cancels a task or reports its failure."""
STATE = 2
"""Kind of frame with a serving process's settings or status (JSON), or with a data-parallel worker's last result before it exits."""
PART = 3
"""Frame to or from another pipeline stage of a split model; its number is that of the stage."""
AGAIN = 4
"""Frame with JSON for an audit: the receipt of a response whose tokens are to be sampled again, and parts of these tokens."""
ALIVE = 5
"""Keepalive frame. A serving process echoes it between two steps. A data-parallel worker sends it while it waits for a group machine."""
TOKENIZER = 6
"""Frame with the ``tokenizer.json`` of a served model, which a serving process gets before its first request with a grammar."""
COMPILED = 7
"""Frame with which a serving process tells its own main loop that the grammar of a request is compiled."""


def pack(kind: int, number: int, data: bytes = b"") -> bytes:
    return _HEAD.pack(kind, number, len(data)) + data


def unpack(head: bytes) -> tuple[int, int, int]:
    """Parse a frame header into kind, number and payload size."""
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
