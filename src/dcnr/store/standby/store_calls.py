"""The calls of standbys at the store's orchestrator, and the wait of its clients for them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from dcnr.config import Limits
from dcnr.errors import Unavailable
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.runtime.ports import ClientCalls, Store
from dcnr.session.lineage import IDENTITY_KEY
from dcnr.store.standby.reports import Standbys
from dcnr.store.standby.source import Source

_PART_CHARACTERS = 20
"""Length to which the id of a confirmation cuts the name of a part of the store, which a client has chosen."""


@dataclass(eq=False, repr=False, kw_only=True)
class WithStandbys:
    """Wraps an orchestrator's handler of client calls: answers those of standbys, and adds their states to ``Status``.

    ``stores``: the ids of the store and its predecessors. ``nonce`` differs between starts. ``ready`` says whether the orchestrator
    answers requests.
    """

    calls: ClientCalls
    standbys: Standbys
    store: Store
    stores: tuple[str, ...]
    nonce: str
    limits: Limits
    ready: Callable[[], bool] = lambda: False
    _asked: int = 0
    _wanted: dict[str, set[PeerId]] = field(default_factory=dict)
    """The confirmations for which clients wait, each with the standbys that have given it."""
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self._source = Source(self.store, self.stores[-1])

    def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        return self.calls.stream(message)

    async def call(self, message: m.Message, *, local: bool = False) -> m.Message:
        match message:
            case m.ListStore() | m.ReadStore():
                return await self._source.answer(message)
            case m.ReportStandby():
                return await self._report(message)
            case m.InspectStandby():
                await self.store.size(IDENTITY_KEY)
                return m.StandbyCopy(state=m.StandbyState(peer=PeerId("")), store_answers=True)
            case m.GetStatus(mirrored=part):
                reply, confirmed = await asyncio.gather(self.calls.call(message, local=local), self._confirmed(part))
                states = tuple(replace(one, confirmed=one.peer in confirmed) for one in self.standbys.states())
                return replace(reply, standbys=states) if isinstance(reply, m.Status) else reply
            case _:
                return await self.calls.call(message, local=local)

    async def _report(self, message: m.ReportStandby) -> m.StandbyReported:
        """Raises :class:`~dcnr.errors.DCNRError` if this orchestrator or its store does not work, so that the standby serves by itself."""
        peer = message.state.peer
        if not self.ready():
            raise Unavailable("the orchestrator has just started and is still reading its store")
        self.standbys.heard(replace(message.state, silent_s=0.0))
        self.standbys.hold(peer, message.copying)
        self.standbys.publish()
        for id in filter(self._wanted.__contains__, message.confirmed):
            self._wanted[id].add(peer)
            self._notify()

        def wanted() -> tuple[str, ...]:
            return tuple(id for id, given in self._wanted.items() if peer not in given)

        await self._until(lambda: not message.wait or bool(wanted()), self.limits.standby_report_s)
        await self.store.size(IDENTITY_KEY)
        status = await self.calls.call(m.GetStatus())
        if not isinstance(status, m.Status):
            raise Unavailable("the orchestrator is ending")
        addresses = *status.descriptor.addresses, *status.others
        return m.StandbyReported(
            stores=self.stores, orchestrators=addresses, standbys=self.standbys.states(), wanted=wanted()
        )

    async def _confirmed(self, part: str) -> set[PeerId]:
        """Waits briefly until the living standbys have copied a part of the store as it is now. Returns those that have."""
        living = {state.peer for state in self.standbys.states() if self.standbys.is_living(state)}
        if not part or not living:
            return set()
        self._asked += 1
        id = f"{part[:_PART_CHARACTERS]}/{self.nonce}-{self._asked}"
        given = self._wanted[id] = set()
        self._notify()
        try:
            await self._until(lambda: living <= given, self.limits.mirror_wait_s + self.limits.dial_timeout_s / 2)
        finally:
            del self._wanted[id]
        return given

    async def _until(self, reached: Callable[[], bool], patience_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                while not reached():
                    await self._changed.wait()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
