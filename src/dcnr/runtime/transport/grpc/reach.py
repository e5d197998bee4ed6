"""NAT traversal: tests whether others can connect to this process, and otherwise maps a port or attaches to relays."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import InitVar, dataclass, replace

import psutil

from dcnr.community.membership.reachability import (
    DialBackResult,
    PortMapping,
    ReachabilityFacts,
    ReachabilityVerdict,
    choose_relays,
    judge,
)
from dcnr.errors import DCNRError
from dcnr.ids import PeerId
from dcnr.runtime.transport.grpc.dial_back import ask
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.transport import wait_for_event

MapPort = Callable[[str, int], Awaitable[PortMapping]]
"""Callback that asks the router to forward a port to this machine's address and port."""

_LOOPBACK = {"0.0.0.0": "127.0.0.1", "[::]": "127.0.0.1"}
"""The loopback address at which a server on a wildcard address can be reached."""

logger = logging.getLogger(__name__)


@dataclass(slots=True, kw_only=True, eq=False)
class _RelayState:
    """State of this process's attachment to one relay, which is in use or was lost."""

    task: asyncio.Task[None] | None = None
    ready: bool = False
    reason: str = ""
    retry_at: float = 0.0
    pause_s: float


@dataclass(eq=False, repr=False, kw_only=True)
class Reach:
    """Keeps this process reachable and its announced addresses current. The server of ``hub`` must already listen at ``server``.

    ``orchestrators`` gives the addresses at which to ask for a dial-back. ``report`` gets every new result. ``announce`` is called when
    ``hub.descriptor`` has new addresses. Without ``map_port``, the router is not asked.
    """

    hub: LinkHub
    server: InitVar[str]
    orchestrators: Callable[[], Sequence[str]]
    report: Callable[[ReachabilityVerdict], None]
    announce: Callable[[], None]
    map_port: MapPort | None = None
    only_confirmed: InitVar[bool]

    def __post_init__(self, server: str, only_confirmed: bool) -> None:
        host, _, port = server.rpartition(":")
        self._limits = self.hub.limits
        self._server = self.hub.loopback or f"{_LOOPBACK.get(host, host)}:{port}"
        """Address of this process's own server, where relayed connections end."""
        self._facts = ReachabilityFacts(
            peer=self.hub.descriptor.peer,
            port=int(port),
            configured=self.hub.descriptor.addresses,
            only_confirmed=only_confirmed,
        )
        self._relays: dict[str, _RelayState] = {}
        self._names: dict[str, PeerId] = {}
        """Peer id of the orchestrator at each address that has answered a dial-back request."""
        self._lock = asyncio.Lock()
        """Lock that lets only one check of this process's reachability, or one change of its relays, run at a time."""
        self._begun = asyncio.Event()
        """Event that is set after the first check of whether others can connect to this process; the periodic checks wait for it."""
        self._check_at = 0.0
        """Event loop time at which to check again whether others can connect to this process."""
        self._map_at = 0.0
        """When the router is next asked for a port mapping, in seconds of the loop."""
        self._changed = asyncio.Event()
        """Event that wakes the reachability loop when a relay has become usable, was lost, or may be retried."""
        self._verdict: ReachabilityVerdict | None = None

    async def ready(self, orchestrator: str) -> None:
        """Wait for the first reachability check, made with this orchestrator, which must know our addresses before it hands out work. A
        later call means that the orchestrator is back, and resets the backoff of relays."""
        if self._facts.answers:
            # It may be a relay, and other relays may have been away together with it.
            for relay in self._relays.values():
                relay.retry_at, relay.pause_s = 0.0, self._limits.relay_retry_first_s
            self._changed.set()
            return
        async with self._lock:
            if not self._facts.answers:
                await self._check([orchestrator])
                # Other orchestrators and the router are asked while this one already knows enough.
                self._check_at = 0.0
                self.hub.descriptor = replace(self.hub.descriptor, addresses=self._addresses)
                self._begun.set()

    def check_again(self) -> None:
        """Repeats the check after a new connection to an orchestrator. The old one may have ended because the router has a new address,
        and a restarted orchestrator has yet to confirm this peer's."""
        self._check_at = 0.0
        self._changed.set()

    async def run(self) -> None:
        """Repeat the reachability checks and keep the relays attached, until this is canceled."""
        loop = asyncio.get_running_loop()
        try:
            await self._begun.wait()
            machine = _own_addresses()
            while True:
                self._changed.clear()
                async with self._lock:
                    if self._verdict is not None:
                        # The relays come first, because a check behind a router takes until its timeout.
                        await self._use_relays()
                        self._publish()
                    if machine != _own_addresses() or loop.time() >= self._check_at:
                        machine = _own_addresses()
                        await self._check(self.orchestrators())
                        self._publish()
                await wait_for_event(self._changed, self._pause_s())
        finally:
            tasks = [relay.task for relay in self._relays.values() if relay.task is not None]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _pause_s(self) -> float:
        now = asyncio.get_running_loop().time()
        retries = [r.retry_at - now for r in self._relays.values() if r.task is None and r.retry_at > now]
        return min([self._limits.reach_look_s, *retries])

    # --- direct connections --------------------------------------------------------------------------------

    async def _check(self, orchestrators: Sequence[str]) -> None:
        facts = self._facts
        ports = [facts.port]
        if facts.mapping is not None and facts.mapping.port not in (0, facts.port):
            ports.append(facts.mapping.port)
        facts = await self._ask(facts, orchestrators, ports)
        near = next((answer.near for answer in facts.behind_router if answer.near), "")
        now = asyncio.get_running_loop().time()
        if self.map_port is not None and near and self._begun.is_set() and now >= self._map_at:
            self._map_at = now + self._limits.port_mapping_interval_s
            mapping = await self.map_port(near, facts.port)
            facts = replace(facts, mapping=mapping)
            if mapping.port and not facts.direct:
                facts = await self._ask(facts, orchestrators, [mapping.port])
        self._facts = facts
        self.hub.tunnels.networks = facts.networks
        await self._use_relays()

    async def _ask(
        self, facts: ReachabilityFacts, orchestrators: Sequence[str], ports: Sequence[int]
    ) -> ReachabilityFacts:
        """Ask orchestrators to dial back to these ports of this machine. Returns ``facts`` with their results."""
        asked = orchestrators[: self._limits.reach_asked]
        self._check_at = math.inf  # A check that is requested meanwhile follows this one.
        answers: list[DialBackResult] = []
        problem = "no orchestrator has answered yet"
        attempts = (ask(self.hub.channels, address, facts.peer, ports, self._limits) for address in asked)
        for address, result in zip(asked, await asyncio.gather(*attempts, return_exceptions=True), strict=True):
            if isinstance(result, DialBackResult):
                answers.append(result)
                self._names[address] = result.peer
                if not result.seen:
                    problem = f"the orchestrator at {address} is on this machine, so it cannot say how others reach it"
            elif isinstance(result, DCNRError):
                problem = f"{address}: {result}"
            else:
                raise result
        again_s = self._limits.reach_interval_s if answers else self._limits.reach_look_s
        self._check_at = min(self._check_at, asyncio.get_running_loop().time() + again_s)
        # If nobody answers, nothing is known to have changed.
        return replace(facts, answers=tuple(answers) or facts.answers, not_asked=problem)

    # --- relays --------------------------------------------------------------------------------------------

    async def _use_relays(self) -> None:
        """Attach to as many relays as needed, and detach when others can connect directly."""
        loop, facts = asyncio.get_running_loop(), self._facts
        if not facts.needs_relay:
            for relay in self._relays.values():
                if relay.task is not None:
                    relay.task.cancel()
            self._relays.clear()
        volunteers = {relay for answer in facts.answers for relay in answer.relays}
        while facts.needs_relay:
            used = [address for address, relay in self._relays.items() if relay.task is not None]
            # One address of each orchestrator: those with both versions of IP were asked twice.
            one = {answer.peer: answer.by for answer in reversed(facts.answers)}
            orchestrators = (one | {self._names[a]: a for a in used if self._names.get(a) in one}).values()
            lost = [address for address, relay in self._relays.items() if relay.retry_at > loop.time()]
            missing = self._limits.relays - len(used)
            for address in choose_relays(facts.peer, volunteers, orchestrators, (*used, *lost), missing):
                self._attach(address)
            if all(relay.ready for relay in self._relays.values() if relay.task is not None):
                break
            self._changed.clear()
            await self._changed.wait()
        ready = {address for address, relay in self._relays.items() if relay.ready}
        ranked = choose_relays(facts.peer, ready & volunteers, ready, (), len(ready))
        reasons = {address: relay.reason for address, relay in self._relays.items() if relay.task is None}
        names = {address: peer for address, peer in self._names.items() if address not in volunteers}
        self._facts = replace(facts, relays=ranked, names=names, lost=reasons)

    def _attach(self, address: str) -> None:
        relay = self._relays.setdefault(address, _RelayState(pause_s=self._limits.relay_retry_first_s))
        if relay.task is None:
            relay.task = asyncio.create_task(self._stay_attached(address, relay), name=f"relay {address}")

    async def _stay_attached(self, address: str, relay: _RelayState) -> None:
        def ready() -> None:
            relay.ready, relay.pause_s = True, self._limits.relay_retry_first_s
            self._changed.set()

        try:
            await self.hub.tunnels.attach(address, self._facts.peer, self._server, ready)
            relay.reason = "it has ended the connection"
        except DCNRError as error:
            relay.reason = str(error)
        relay.task, relay.ready = None, False
        relay.retry_at = asyncio.get_running_loop().time() + relay.pause_s
        relay.pause_s = min(2 * relay.pause_s, self._limits.relay_retry_most_s)
        self._changed.set()

    @property
    def _addresses(self) -> tuple[str, ...]:
        """The addresses at which others can reach this process, the best first, as they are announced to orchestrators."""
        return self._facts.addresses[: self._limits.addresses_most]

    # --- the result ----------------------------------------------------------------------------------------

    def _publish(self) -> None:
        verdict, addresses = judge(self._facts), self._addresses
        if verdict != self._verdict:
            if self._verdict is None or verdict.state != self._verdict.state:
                logger.info("%s: %s", verdict.state, verdict.reason)
            self._verdict = verdict
            self.report(verdict)
        if addresses != self.hub.descriptor.addresses:
            self.hub.descriptor = replace(self.hub.descriptor, addresses=addresses)
            self.announce()


def _own_addresses() -> frozenset[str]:
    """Returns all IP addresses of this machine. A change means that it is in another network."""
    return frozenset(entry.address for entries in psutil.net_if_addrs().values() for entry in entries)
