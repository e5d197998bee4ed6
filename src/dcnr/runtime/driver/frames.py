"""Framing on the pipes between a PNode and its worker processes: a kind, the number of an inference request or a task, and bytes."""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from dataclasses import dataclass
from queue import SimpleQueue
from typing import IO, TYPE_CHECKING, Any

from dcnr.errors import ComputeError

if TYPE_CHECKING:
    from dcnr.runtime.driver.ports import Parcel

_HEAD = struct.Struct("<BQQ")
HEAD_BYTES = _HEAD.size
Frame = tuple[int, int, bytes]
"""Kind, number and data."""

DATA = 0
"""Kind of frame with an inference request or response chunk (protobuf), or with a data-parallel worker's task or result."""
END = 1
"""Kind of frame that ends or cancels an inference request; any text is why it was refused. With a replica's number, it removes that from a
shared serving process. For a data-parallel worker, it cancels a task or reports its failure."""
STATE = 2
"""Kind of frame with a serving process's settings or status (JSON), or with a data-parallel worker's last result before it exits. In a
serving process that replicas share, each has a number for its own settings and status."""
PART = 3
"""Frame to or from another pipeline stage of a split model; its number is that of the stage."""
AGAIN = 4
"""Frame with JSON for an audit: the receipt of a response whose tokens are to be sampled again, for a whole replica with its cache
salt; and parts of these tokens. For a split model, the digests of its cuts follow them."""
ALIVE = 5
"""Keepalive frame. A serving process echoes it between two steps. A data-parallel worker sends it while it waits for a group machine."""
TOKENIZER = 6
"""Frame with the ``tokenizer.json`` of a served model, which a serving process gets before its first request with a grammar."""
COMPILED = 7
"""Frame with which a serving process tells its own main loop that the grammar of a request is compiled, or a replica's adapter is read."""
GPU = 10
"""Frame in either direction about a serving process's GPU: see :mod:`dcnr.pnode.workers.serving.gpu_link`."""
RESIZE = 11
"""Frame with new ``cache_bytes`` and ``parser_bytes`` for a serving process (JSON). Its number is their sum. The process echoes that when it
holds no more memory than that."""


def pack(kind: int, number: int, data: bytes = b"") -> bytes:
    return _HEAD.pack(kind, number, len(data)) + data


def unpack(head: bytes) -> tuple[int, int, int]:
    """Parse a frame header into kind, number and payload size."""
    kind, number, size = _HEAD.unpack(head)
    return kind, number, size


def read(file: IO[bytes]) -> Frame:
    """Reads the next frame. Raises ``EOFError`` if the other end is closed."""
    head = file.read(HEAD_BYTES)
    if len(head) != HEAD_BYTES:
        raise EOFError
    kind, number, size = unpack(head)
    data = file.read(size)
    if len(data) != size:
        raise EOFError
    return kind, number, data


def write_parcel(file: IO[bytes], parcel: Parcel) -> None:
    """Writes a call or its reply as frames."""
    head, contents = parcel
    file.write(pack(DATA, len(contents), head.encode()))
    for content in contents:
        file.write(pack(DATA, 0, bytes(content[:])))
    file.flush()


def failure(reason: str, reason_code: str = "", vnode: str = "") -> bytes:
    """The data of the ``END`` frame with which a task or a call fails."""
    return json.dumps([reason, reason_code, vnode]).encode()


def read_parcel(next_frame: Callable[[], Frame]) -> Parcel:
    """Reads a call or its reply. Raises :class:`ComputeError` for a failure."""
    kind, count, head = next_frame()
    if kind == END:
        reason, reason_code, vnode = json.loads(head)
        raise ComputeError(reason, vnode, reason_code=reason_code)
    return head.decode(), [next_frame()[2] for _ in range(count)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pipes:
    """A worker process's end of the pipes to its parent. Any thread may send, because a buffered file locks each write."""

    inbox: SimpleQueue[Frame]
    out: IO[bytes]

    def send(self, kind: int, number: int = 0, data: bytes = b"", *, flush: bool = False) -> None:
        self.out.write(pack(kind, number, data))
        if flush:
            self.out.flush()

    def report(self, state: dict[str, Any], replica: int = 0) -> None:
        """Tells the PNode of a change in the state of a serving process, or of one ``replica`` that shares it."""
        self.send(STATE, replica, json.dumps(state).encode(), flush=True)
