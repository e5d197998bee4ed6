"""Flow control for object transfers: limits the bytes in flight on each connection, and on all connections to PNodes together.

All connections of a machine share one uplink. If each of them filled it, heartbeats would wait behind the sum. So they take turns within
one shared window (:mod:`dcnr.community.membership.connection`). The window of each connection keeps a slow receiver from using it all.
"""

from __future__ import annotations

import asyncio
from collections import Counter

from dcnr.base.limits import Limits
from dcnr.community.membership.connection import ConnectionState
from dcnr.protocol.machine import Instant


def _now() -> Instant:
    return Instant(asyncio.get_running_loop().time())


class Uplink:
    """The send window that all object transfers from this process to PNodes share."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self.state = ConnectionState(limits, Instant(0.0))
        self._before = self.state
        """Estimate of the uplink's speed from before the last idle pause, or an earlier one that was measured at saturation."""
        self._in_flight: Counter[ConnectionWindow] = Counter()
        """Unacknowledged bytes of object transfers on this machine's uplink, by connection."""
        self._arrived = 0
        self._used_at = Instant(0.0)
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()

    @property
    def measured(self) -> ConnectionState:
        """The best estimate of the uplink's speed: the current one, unless only the previous one saturated the uplink."""
        return self._before if self._before.saturated and not self.state.saturated else self.state

    def wake(self) -> None:
        """Restart measuring the uplink's speed after an idle pause, because the receivers may be others. Call it before sizing a piece."""
        if not self._in_flight and _now() - self._used_at > self._limits.uplink_pause_s:
            self._before, self._arrived, self._used_at = self.measured, 0, _now()
            self.state = ConnectionState(self._limits, _now())

    async def begin(self, window: ConnectionWindow, size: int, *, last: bool) -> None:
        """Wait until the shared window has room, and count ``size`` bytes of a connection as in flight."""
        async with self._turn:
            while not self.state.has_room():
                self._changed.clear()
                try:
                    async with asyncio.timeout(self._limits.uplink_pause_s):
                        await self._changed.wait()
                except TimeoutError:  # Receivers that are silent must not stop the others.
                    self.state.lost(self._in_flight.total())
                    self._in_flight.clear()
            self._in_flight[window] += size
            self.state.sent(_now(), size, ask=not last)

    def ended(self, window: ConnectionWindow, size: int, *, arrived: bool) -> None:
        """Record that ``size`` bytes of a connection are no longer in flight: they have arrived or are lost."""
        size = min(size, self._in_flight[window])
        if size <= 0:
            return
        self._in_flight[window] -= size
        if not self._in_flight[window]:
            del self._in_flight[window]
        self._used_at = _now()
        if arrived:
            self._arrived += size
            self.state.arrived(_now(), self._arrived)
        else:
            self.state.lost(size)
        self._changed.set()


class ConnectionWindow:
    """The send window of all transfers on one connection, whose speed it remembers. ``uplink``: the window shared with other connections."""

    def __init__(self, limits: Limits, uplink: Uplink | None = None) -> None:
        self._state = ConnectionState(limits, _now())
        self._most_bytes = limits.object_chunk_bytes
        self._uplink = uplink
        self._arrived = 0
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()

    def piece_bytes(self) -> int:
        """Returns the size for the next piece of an object."""
        if self._uplink is None:
            return min(self._state.piece_bytes, self._most_bytes)
        self._uplink.wake()
        return min(self._state.piece_bytes, self._uplink.state.piece_bytes, self._most_bytes)

    async def begin(self, size: int, *, last: bool) -> None:
        """Wait until a piece of ``size`` bytes may be sent. It must be acknowledged, unless it is the ``last`` one of an upload: the
        receiver then reports that the object is stored."""
        async with self._turn:
            while not self._state.has_room():
                self._changed.clear()
                await self._changed.wait()
            if self._uplink is not None:
                await self._uplink.begin(self, size, last=last)
            self._state.sent(_now(), size, ask=not last)

    def arrived(self, size: int) -> None:
        """Record that ``size`` more bytes were acknowledged."""
        self._arrived += size
        self._state.arrived(_now(), self._arrived)
        self._ended(size, arrived=True)

    def lost(self, size: int) -> None:
        """Record that ``size`` bytes will never be acknowledged."""
        self._state.lost(size)
        self._ended(size, arrived=False)

    def _ended(self, size: int, *, arrived: bool) -> None:
        if self._uplink is not None:
            self._uplink.ended(self, size, arrived=arrived)
        self._changed.set()
