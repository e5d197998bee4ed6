"""The frames about a GPU that pass between a serving process and its PNode."""

from __future__ import annotations

import json
from queue import Empty, SimpleQueue

from dcnr.base.limits import LIMITS
from dcnr.errors import ComputeError
from dcnr.protocol.machine import GpuGrant
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.frames import Pipes


class GpuLink:
    """The serving process's end. Any thread may call it."""

    def __init__(self, pipes: Pipes) -> None:
        self._pipes, self._replies = pipes, SimpleQueue[bool]()

    def receive(self, data: bytes) -> GpuGrant | None:
        """Takes a frame of the kind :data:`~dcnr.runtime.driver.frames.GPU`, and returns the grant in it, if any."""
        fields = json.loads(data or b"{}")
        if "fits" in fields:
            self._replies.put(fields["fits"])
            return None
        return GpuGrant(**fields) if fields else None

    def wake(self) -> None:
        """Ends the main loop's wait for a frame."""
        self._pipes.inbox.put((frames.GPU, 0, b""))

    def announce_process(self, pid: int) -> None:
        """Has the PNode count a child's processor time as its own."""
        self._send(pid=pid)

    def make_room(self, file_bytes: int) -> bool:
        """Returns whether the PNode has made room for a file in its weight cache. It waits for the main loop, which must not call it."""
        self._send(file_bytes=file_bytes)
        try:
            return self._replies.get(timeout=LIMITS.gpu_load_s)
        except Empty:
            raise ComputeError("the PNode has not said whether its disk has room") from None

    def _send(self, **request: int) -> None:
        self._pipes.send(frames.GPU, 0, json.dumps(request).encode(), flush=True)
