"""Limits the bytes of objects that are in transfer: on each connection, and on all connections to PNodes together.

All connections of a machine leave it by one line. If each of them filled that line, heartbeats would wait behind the sum. So the
connections take turns, and have as much in transfer together as one link may have (:mod:`dcnr.membership.connection`). The limit of each
connection keeps a slow receiver from using it all.
"""

from __future__ import annotations

import asyncio
from collections import Counter

from dcnr.config import Limits
from dcnr.machine import Instant
from dcnr.membership.connection import Line


def _now() -> Instant:
    return Instant(asyncio.get_running_loop().time())


class Uplink:
    """The line by which this process sends objects to PNodes."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.line = Line(limits, Instant(0.0), answers=True)
        self._before = self.line
        """The last one that was saturated."""
        self._held: Counter[Transit] = Counter()
        """Bytes in transfer."""
        self._arrived = 0
        self._used_at = Instant(0.0)
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()

    @property
    def measured(self) -> Line:
        """What says most about the speed."""
        return self._before if self._before.saturated and not self.line.saturated else self.line

    def wake(self) -> None:
        """Called before a transfer chooses the size of a piece. After a pause the speed is measured anew: the receivers may be others."""
        if not self._held and _now() - self._used_at > self._limits.uplink_pause_s:
            self._before, self._arrived, self._used_at = self.measured, 0, _now()
            self.line = Line(self._limits, _now(), answers=True)

    async def begin(self, transit: Transit, size: int, *, last: bool) -> None:
        """See :meth:`Transit.begin`."""
        async with self._turn:
            while not self.line.has_room():
                self._changed.clear()
                try:
                    async with asyncio.timeout(self._limits.uplink_pause_s):
                        await self._changed.wait()
                except TimeoutError:  # Receivers that are silent must not stop the others.
                    self.line.lost(self._held.total())
                    self._held.clear()
            self._held[transit] += size
            self.line.sent(_now(), size, ask=not last)

    def ended(self, transit: Transit, size: int, *, arrived: bool) -> None:
        """So many bytes are not in transfer any more."""
        size = min(size, self._held[transit])
        if size <= 0:
            return
        self._held[transit] -= size
        if not self._held[transit]:
            del self._held[transit]
        self._used_at = _now()
        if arrived:
            self._arrived += size
            self.line.arrived(_now(), self._arrived)
        else:
            self.line.lost(size)
        self._changed.set()


class Transit:
    """Limits what the transfers on one connection have in transfer together, and remembers its speed for the next ones."""

    def __init__(self, limits: Limits, uplink: Uplink | None = None) -> None:
        """``uplink``: what it shares with other connections."""
        self._line = Line(limits, _now(), answers=True)
        self._most_bytes = limits.object_chunk_bytes
        self._uplink = uplink
        self._arrived = 0
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()

    def piece_bytes(self) -> int:
        """Size of the next piece."""
        if self._uplink is None:
            return min(self._line.piece_bytes, self._most_bytes)
        self._uplink.wake()
        return min(self._line.piece_bytes, self._uplink.line.piece_bytes, self._most_bytes)

    async def begin(self, size: int, *, last: bool) -> None:
        """Wait until another piece, of ``size`` bytes, may be sent. Its arrival must be answered, unless it is the ``last`` one of an
        upload: the receiver then says that the object is stored."""
        async with self._turn:
            while not self._line.has_room():
                self._changed.clear()
                await self._changed.wait()
            if self._uplink is not None:
                await self._uplink.begin(self, size, last=last)
            self._line.sent(_now(), size, ask=not last)

    def arrived(self, size: int) -> None:
        """So many more bytes have arrived."""
        self._arrived += size
        self._line.arrived(_now(), self._arrived)
        self._ended(size, arrived=True)

    def lost(self, size: int) -> None:
        """The arrival of so many bytes will never be answered."""
        self._line.lost(size)
        self._ended(size, arrived=False)

    def _ended(self, size: int, *, arrived: bool) -> None:
        if self._uplink is not None:
            self._uplink.ended(self, size, arrived=arrived)
        self._changed.set()
