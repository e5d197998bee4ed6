"""A client's routes to PNodes. Unlike a PNode, a client registers nowhere, so it has to ask where it is and who the relays are."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from dcnr.base.limits import Limits
from dcnr.community.membership.reachability import DialBackResult, parse_near, parse_relayed
from dcnr.errors import DCNRError
from dcnr.ids import PeerId
from dcnr.protocol.messages import Status
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.dial_back import ask
from dcnr.runtime.transport.grpc.tunnels import Tunnels

logger = logging.getLogger(__name__)


class ClientTunnels(Tunnels):
    """Tunnels of a client of the orchestrator at ``address``, which it calls with ``to_orchestrator``. That may be without TLS, as on the
    orchestrator's machine, while ``channels`` leads to PNodes and other relays. ``status`` asks it for its status."""

    def __init__(
        self,
        channels: transport.Channels,
        limits: Limits,
        address: str,
        to_orchestrator: transport.Channels,
        status: Callable[[], Awaitable[Status]],
    ) -> None:
        super().__init__(channels, limits)
        self._address = address
        self._to_orchestrator = to_orchestrator
        self._status = status
        self._answers: dict[str, DialBackResult] = {}
        """The newest answer of each orchestrator, by its address: its id, and the address from which it sees this client."""
        self._ask_at: dict[str, float] = {}
        """Loop time from which each orchestrator is asked again, because a laptop moves between networks."""
        self._lock = asyncio.Lock()
        self.orchestrator = lambda peer: self._address_of(peer) or address  # It may relay for that PNode too.

    async def target(self, address: str) -> str:
        relayed = parse_relayed(address)
        orchestrator = PeerId(relayed[0]) if relayed and ":" not in relayed[0] else None
        if orchestrator or parse_near(address):
            await self._ask([self._address])
        if orchestrator and not self._address_of(orchestrator):
            status = await self._status()
            standbys = status.standbys[1:] if status.is_standby else status.standbys  # A standby lists itself first.
            await self._ask([*status.others, *(each for one in standbys for each in one.direct)])
        return await super().target(address)

    def _address_of(self, orchestrator: PeerId) -> str:
        return next((answer.by for answer in self._answers.values() if answer.peer == orchestrator), "")

    async def _ask(self, orchestrators: Sequence[str]) -> None:
        async with self._lock:
            now = asyncio.get_running_loop().time()
            await asyncio.gather(*(self._ask_one(each) for each in orchestrators if now >= self._ask_at.get(each, 0.0)))
            self.networks = frozenset(answer.network for answer in self._answers.values())

    async def _ask_one(self, address: str) -> None:
        """Ask for a dial-back to no port. Without an answer, the last one stays: replicas keep serving without an orchestrator."""
        try:
            self._answers[address] = await ask(self._channels_to(address), address, PeerId(""), (), self._limits)
        except DCNRError as error:
            logger.info("%s does not say from where it sees this client: %s", address, error)
        pause_s = self._limits.reach_interval_s if address in self._answers else self._limits.reach_look_s
        self._ask_at[address] = asyncio.get_running_loop().time() + pause_s

    def _channels_to(self, relay: str) -> transport.Channels:
        return self._to_orchestrator if relay == self._address else self._channels
