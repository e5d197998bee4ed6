"""Simulated bandwidth: concurrent object transfers share each machine's uplink and downlink.

The shares are max-min fair, as those of TCP connections roughly are: no transfer could be faster without slowing down one that is not
faster than itself. Control messages and dataset examples have latency, but use no bandwidth.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.store import Columns, DataService, Store, TransferEffect
from dcnr.devtools.sim.timeline import Timeline
from dcnr.protocol.machine import GetPiece, Upload
from dcnr.protocol.machine.flow import Asked

_DIRECT_LINKS, _RELAYED_LINKS = 2, 4
_NO_LINK = 0
"""Index of a link without a limit, which fills the path of a transfer that needs no relay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bandwidth:
    up_bytes_per_s: float
    down_bytes_per_s: float


@dataclass(slots=True, eq=False, kw_only=True)
class ObjectTransfer:
    """One object in transit between two machines. ``then`` is called at its end, with whether all bytes have arrived."""

    source: str
    sink: str
    size_bytes: int
    then: Callable[[bool], None]
    ended: bool = False


def fair_shares(paths: NDArray[np.intp], speeds: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return each transfer's max-min fair rate in bytes per second. Its row of ``paths`` indexes the links that it crosses in ``speeds``."""
    shares, free, open = np.zeros(len(paths)), speeds.copy(), np.arange(len(paths))
    while len(open):
        links = paths[open]
        equal = (free / np.maximum(np.bincount(links.ravel(), minlength=len(speeds)), 1))[links]
        rates = equal.min(axis=1)
        # A link is a bottleneck if none of its transfers gets less on another one.
        bottleneck = np.ones(len(speeds), bool)
        bottleneck[links[rates[:, None] < equal]] = False
        fixed = bottleneck[links].any(axis=1)
        shares[open[fixed]] = rates[fixed]
        free -= np.bincount(links[fixed].ravel(), rates[fixed].repeat(paths.shape[1]), len(speeds))
        open = open[~fixed]
    return shares


class SharedBandwidth:
    """Divides all machines' bandwidth among transfers. Rates are recomputed at most every ``pause_us``, so transfers are up to that late."""

    def __init__(self, world: Timeline, pause_us: int, relay: str = "") -> None:
        """``relay``: the machine through which all transfers between others pass; '' = they are direct."""
        self._world, self._relay = world, relay
        self._pause_us = pause_us
        self._numbers: dict[str, int] = {}
        """Index of each machine's uplink in ``_speeds``. Its downlink has the next index."""
        self._speeds = np.array([math.inf])
        self._running: list[ObjectTransfer] = []
        self._new: list[ObjectTransfer] = []
        self._paths = np.zeros((0, _RELAYED_LINKS if relay else _DIRECT_LINKS), np.intp)
        self._left_bytes, self._shares = np.zeros(0), np.zeros(0)
        self._broken = False
        """Whether the list of running transfers has aborted ones, which the next recomputation of the rates must remove."""
        self._shared_us = -pause_us
        self._due_us: int | None = None

    def connect(self, name: str, line: Bandwidth) -> None:
        self._numbers[name] = len(self._speeds)
        self._speeds = np.append(self._speeds, (line.up_bytes_per_s, line.down_bytes_per_s))

    def begin(self, transfer: ObjectTransfer) -> None:
        self._new.append(transfer)
        self._share_at(self._world.now_us)

    def end(self, transfer: ObjectTransfer) -> None:
        """Abort a transfer, unless it has ended."""
        if not transfer.ended:
            transfer.ended = self._broken = True
            self._share_at(self._world.now_us)
            transfer.then(False)

    def _path(self, transfer: ObjectTransfer) -> list[int]:
        """The indexes of the links that a transfer crosses."""
        ends = [self._numbers[transfer.source], self._numbers[transfer.sink] + 1]
        if not self._relay:
            return ends
        if self._relay in (transfer.source, transfer.sink):
            return [*ends, _NO_LINK, _NO_LINK]
        return [*ends, self._numbers[self._relay], self._numbers[self._relay] + 1]

    def _share_at(self, time_us: int) -> None:
        time_us = max(time_us, self._shared_us + self._pause_us)
        if self._due_us is None or time_us < self._due_us:
            self._due_us = time_us
            self._world.at_us(time_us, lambda: self._share() if self._due_us == time_us else None)

    def _share(self) -> None:
        now_us = self._world.now_us
        self._left_bytes -= self._shares * ((now_us - self._shared_us) / 1e6)
        self._shared_us, self._due_us = now_us, None
        over = self._left_bytes < 1.0
        if self._broken:
            over |= np.array([transfer.ended for transfer in self._running], bool)
            self._broken = False
        for transfer in [self._running.pop(index) for index in np.flatnonzero(over)[::-1]][::-1]:
            if not transfer.ended:
                transfer.ended = True
                transfer.then(True)
        new, self._new = [transfer for transfer in self._new if not transfer.ended], []
        self._running += new
        self._paths = np.vstack([self._paths[~over], *map(self._path, new)])
        self._left_bytes = np.append(self._left_bytes[~over], [t.size_bytes for t in new])
        self._shares = fair_shares(self._paths, self._speeds)
        if self._running:
            self._share_at(now_us + math.ceil(1e6 * (self._left_bytes / self._shares).min()))


class ThrottledDataService(DataService):
    """A simulated data service whose object transfers are limited by bandwidth."""

    def __init__(
        self, world: Timeline, store: Store, network: Network, columns: Columns, lines: SharedBandwidth
    ) -> None:
        super().__init__(world, store, network, columns, lambda process, session: None)
        self._lines = lines
        self._open: dict[tuple[str, int], ObjectTransfer] = {}
        """Running transfers, by the requesting process and the id of its effect."""
        self.on_carried: Callable[[Process, Process, bytes, int], None] = lambda source, sink, data, size_bytes: None

    async def _carry(self, source: Process, sink: Process, effect: TransferEffect, data: bytes) -> bool:
        uploads = isinstance(effect, Upload)
        if source.machine is None or sink.machine is None:
            return False
        caller = source if uploads else sink
        if isinstance(effect, Upload | GetPiece) and (caller.name, caller.life, effect.id) not in self._uploads:
            return False  # It was stopped on its way here.
        key = caller.name, effect.id

        def begin(then: Callable[[bool], None]) -> None:
            self._open[key] = ObjectTransfer(
                source=source.name, sink=sink.name, size_bytes=effect.size_bytes, then=then
            )
            self._lines.begin(self._open[key])

        arrived = await Asked(begin)
        del self._open[key]
        if arrived:
            self.on_carried(source, sink, data, effect.size_bytes)
        return arrived

    def stop_upload(self, process: Process, id: int) -> None:
        super().stop_upload(process, id)
        if (transfer := self._open.get((process.name, id))) is not None:
            self._lines.end(transfer)

    def died(self, process: Process) -> None:
        for transfer in [each for each in self._open.values() if process.name in (each.source, each.sink)]:
            self._lines.end(transfer)
