"""A serving process's end of the pipes to its PNode. It imports little, so it can report that the rest does not load."""

from __future__ import annotations

import json
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any, BinaryIO

from dcnr.runtime import frames


@dataclass(frozen=True, slots=True, kw_only=True)
class Pipes:
    inbox: SimpleQueue[tuple[int, int, bytes]]
    """Frames from the PNode: kind, request id or pipeline stage, data."""
    out: BinaryIO

    def send(self, kind: int, number: int = 0, data: bytes = b"", *, flush: bool = False) -> None:
        self.out.write(frames.pack(kind, number, data))
        if flush:
            self.out.flush()

    def report(self, state: dict[str, Any]) -> None:
        """Tells the PNode of a change in this process's state."""
        self.send(frames.STATE, data=json.dumps(state).encode(), flush=True)
