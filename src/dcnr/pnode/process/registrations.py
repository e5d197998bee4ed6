"""Keeps a PNode's registrations at its orchestrators equal to its present addresses and offer."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from dcnr.errors import DCNRError
from dcnr.ids import PeerId
from dcnr.protocol.messages import Registered
from dcnr.runtime.transport.grpc.transport import wait_for_event

REPEAT_FIRST_S = 1.0
"""Pause before the first repetition of a changed registration. It doubles with each further one."""
REPEAT_MAX_S = 30.0
"""Longest pause between two registrations, and so the longest time for which an orchestrator may have a wrong one."""
_ADDRESSES_KEPT = 4

logger = logging.getLogger(__name__)


class Registrations:
    """Registers a PNode again after each change, and then at growing intervals (soft state, with the timer of RFC 6206).

    The PNode never assumes what an orchestrator has: a call may fail or overtake a newer one, and a restarted orchestrator ignores the
    addresses that it has not confirmed yet. ``send`` registers the PNode's present state at an address, or raises :class:`DCNRError`.
    ``is_linked`` tells whether the PNode has a link to an orchestrator.
    """

    def __init__(self, send: Callable[[str], Awaitable[Registered]], is_linked: Callable[[PeerId], bool]) -> None:
        self._send, self._is_linked = send, is_linked
        self._accepted_at: dict[PeerId, list[str]] = {}
        """The addresses at which each orchestrator has accepted a registration: direct ones first, and then the newest first."""
        self._announced: dict[PeerId, tuple[str, ...]] = {}
        """The addresses that each orchestrator has named as its own."""
        self._changed = asyncio.Event()

    def orchestrators(self) -> list[tuple[str, ...]]:
        """The addresses of each linked orchestrator, the best first; without any link, of each that has ever answered."""
        return [(self._accepted_at[peer][0], *self._announced[peer]) for peer in self._linked() or self._accepted_at]

    def _linked(self) -> list[PeerId]:
        return list(filter(self._is_linked, self._accepted_at))

    async def register(self, address: str) -> Registered:
        """Registers before a link is opened. Raises :class:`DCNRError`."""
        reply = await self._send(address)
        peer = reply.descriptor.peer
        newest = list(dict.fromkeys((address, *self._accepted_at.get(peer, ()))))[:_ADDRESSES_KEPT]
        self._accepted_at[peer] = sorted(newest, key=lambda known: "/" in known)
        self._announced[peer] = reply.descriptor.addresses
        self.changed()
        return reply

    def changed(self) -> None:
        """Has the registrations repeated at once."""
        self._changed.set()

    async def run(self) -> None:
        """Repeats the registrations until this is canceled."""
        pause_s = REPEAT_MAX_S
        while True:
            has_changed = await wait_for_event(self._changed, pause_s)
            self._changed.clear()
            pause_s = REPEAT_FIRST_S if has_changed else min(2 * pause_s, REPEAT_MAX_S)
            await asyncio.gather(*map(self._repeat, self._linked()))

    async def _repeat(self, peer: PeerId) -> None:
        for address in self._accepted_at[peer]:
            try:
                answering = (await self._send(address)).descriptor
            except DCNRError as error:
                logger.info("the registration at %s will be repeated: %s", address, error)
                continue
            if answering.peer == peer:  # Another orchestrator may have taken over the address.
                self._announced[peer] = answering.addresses
                return
