"""Counts what only the store has, and since when. The count outlasts restarts."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress

from dcnr.errors import StoreError
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.session.standby import SINGLE_COPY
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.standby.barrier import Barrier
from dcnr.runtime.store.standby.changes import Changes
from dcnr.runtime.store.standby.reports import Standbys

_SAVE_S = 1.0
"""Interval at which the count is saved if it has changed."""


class SingleCopyCount:
    def __init__(self, store: Store, changes: Changes, barrier: Barrier, standbys: Standbys) -> None:
        self._store, self._changes, self._barrier, self._standbys = store, changes, barrier, standbys
        self._holders: list[str] = []
        """The standbys of the charter that have had a complete copy."""
        self._alone_unix_s = 0.0
        """Since when there is no such standby; 0 = there is one."""
        self._earlier: dict[str, tuple[int, float]] = {}
        """For each feed, the number of the unconfirmed decisions of earlier starts, and the Unix time of the oldest."""

    def state(self) -> m.SingleCopy | None:
        """Returns what is on one machine only; ``None`` = nothing."""
        named, living = {state.peer for state in self._standbys.states() if not state.excluded}, self._barrier.holders()
        emptied = {state.peer for state in self._standbys.states() if state.silent_s >= 0 > state.age_s}
        self._holders = sorted((named - emptied) & {*self._holders, *(state.peer for state in living)})
        if not self._holders:
            self._alone_unix_s = self._alone_unix_s or self._changes.unix_s()
            for unconfirmed in self._changes.unconfirmed.values():
                unconfirmed.clear()  # The first standby will copy everything.
            self._earlier.clear()
            return m.SingleCopy(everything=True, since_unix_s=self._alone_unix_s)
        self._alone_unix_s = 0.0
        if not (counts := self._counts().values()):
            return None
        return m.SingleCopy(changes=sum(count for count, _ in counts), since_unix_s=min(since for _, since in counts))

    def _counts(self) -> dict[str, tuple[int, float]]:
        """Returns for each feed the number of its unconfirmed decisions, if there are any, and the Unix time of the oldest."""
        counts, now_unix_s = {}, self._changes.unix_s()
        for name, unconfirmed in self._changes.unconfirmed.items():
            if self._barrier.confirmed(name) >= 0:  # A standby begins each epoch with a listing.
                self._earlier.pop(name, None)
            count, since_unix_s = self._earlier.get(name, (0, now_unix_s))
            if self._barrier.has_given_up(name):
                count += len(unconfirmed)
                since_unix_s = min(since_unix_s, unconfirmed[0][1])
            if count:
                counts[name] = count, since_unix_s
        return counts

    async def load(self) -> None:
        with suppress(StoreError, ValueError, TypeError, KeyError, AttributeError):
            saved = json.loads(await self._store.get(SINGLE_COPY))
            self._earlier = {name: (int(count), float(since)) for name, (count, since) in saved["counts"].items()}
            self._holders, self._alone_unix_s = list(map(str, saved["holders"])), float(saved["alone_unix_s"])

    async def run(self) -> None:
        """Saves the count until this is canceled."""
        saved = b""
        while True:
            self.state()
            data = json_bytes({"holders": self._holders, "alone_unix_s": self._alone_unix_s, "counts": self._counts()})
            if data != saved:
                with suppress(StoreError):
                    await self._store.put_hint(SINGLE_COPY, data)
                    saved = data
            await asyncio.sleep(_SAVE_S)
