"""The wiring of a running standby: its state machine and its follower, connected with the transport and the mirror's folder."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.limits import LIMITS, VERSION
from dcnr.community.membership.community import COMMUNITY, Community, remembered
from dcnr.community.membership.invite import Invite
from dcnr.community.membership.reachability import PortMapping, ReachabilityVerdict, is_ip, join_address, parse_near
from dcnr.errors import Unreachable
from dcnr.gateway.process import GatewayOptions
from dcnr.gateway.web_server import with_https
from dcnr.ids import PeerId
from dcnr.orchestrator.process.wiring import OrchestratorWiring
from dcnr.orchestrator.standby.copy_age import AGE
from dcnr.orchestrator.standby.role import StandbyRole
from dcnr.protocol import messages as m
from dcnr.protocol.machine import AddressesChanged, Event
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.data_service.service import DataService
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.driver.ports import EventSink, Store
from dcnr.runtime.home import clock
from dcnr.runtime.home.addresses import host_of, is_local
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.process.joining import read_exclusions
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.standby.calls import StandbyCalls
from dcnr.runtime.store.standby.downloads import Disk, Downloads
from dcnr.runtime.store.standby.follower import Follower
from dcnr.runtime.store.standby.remote import RemoteStore
from dcnr.runtime.store.standby.reports import Standbys
from dcnr.runtime.store.standby.served import ServedMirror
from dcnr.runtime.store.standby.takeover import Takeover
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.link import BandwidthLimits
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.reach import Reach
from dcnr.runtime.transport.port_mapping import PortMapper

if TYPE_CHECKING:
    from dcnr.gateway.metrics_endpoint import MetricsEndpoint

logger = logging.getLogger(__name__)

MAPPED = "upnp"
"""Empty file in a standby's home if its router has mapped a port for it, which it then also needs as the store."""
_WATCH_S = 0.5
"""Interval at which a standby checks for changes of the charter and of its own status."""
_WHILE_FRESH = frozenset({"Attach", "Connect", "GetObject", "GetEvidence", "GetDataset", "ListDatasets"})
"""The calls of the relay and the data service, which a standby with a stale copy refuses: it may not know of exclusions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyOptions:
    """``invite``: ``None`` = the home knows the community. ``pnode_home``: of the PNode whose cached weights are used. ``tell`` gets
    sentences for the operator. ``became_store`` is called with the address for commands after a takeover."""

    invite: Invite | None
    listen: str
    home: Path
    gateway: GatewayOptions
    pnode_home: Path
    disk_bytes: float = math.inf
    up_bytes_per_s: float = math.inf
    down_bytes_per_s: float = math.inf
    split_for_speed: bool = True
    metrics: MetricsEndpoint | None = None
    tell: Callable[[str], None] = logger.info
    became_store: Callable[[str], None] = lambda address: None


class _PacedReads(ForwardingStore):
    """Wraps the store of a data service, so that the weights that it passes on count towards an upload limit."""

    def __init__(self, store: Store, pacer: Pacer) -> None:
        super().__init__(store)
        self._pacer = pacer

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        data = await super().get(key, start, length)
        await self._pacer.take(len(data))
        return data


class StandbyProcess:
    """The components of a standby, until it ends, takes over or begins a new copy. It is the :class:`~.follower.Host` of its follower.
    ``http``: the address at which its gateway listens."""

    hub: LinkHub
    role: StandbyRole
    follower: Follower

    def __init__(
        self, options: StandbyOptions, folder: HomeFolder, sink: EventSink, community: Community, http: str
    ) -> None:
        self._options, self._folder, self._community, self._http = options, folder, community, http
        self._security = Security(
            signer=folder.key, peer=folder.peer, community=community, certificate=folder.certificate
        )
        self._wiring = OrchestratorWiring(folder, sink)
        self._driver = self._wiring.driver
        self._pace = BandwidthLimits(up=Pacer(options.up_bytes_per_s), down=Pacer(options.down_bytes_per_s))
        self._disk = Disk(
            mirror=folder.path / "store",
            partial=folder.path / "downloads",
            cache=options.pnode_home / "serving",
            limit_bytes=options.disk_bytes,
        )
        self._reach: Reach | None = None
        self._addresses: tuple[str, ...] = ()
        """The addresses at which others reach this standby; none until that has been tested."""
        self._met: dict[str, None] = {}
        """The addresses at which orchestrators and standbys have answered, the most recent last."""
        self._saved = b""
        self._reachability = ""
        self.restarts = False
        self.tell = options.tell

    async def run(
        self, mirror: Store, addresses: tuple[str, ...], commands: str, listens: Callable[[str], None]
    ) -> int:
        """Runs until shutdown, and returns the exit code. ``listens`` is called with the actual address for commands."""
        folder, wiring, driver, community = self._folder, self._wiring, self._driver, self._community
        source, served = await markers.source_of(mirror), ServedMirror(mirror)
        await served.open()
        await read_exclusions(mirror, community)
        self.follower = follower = Follower(
            host=self,
            peer=folder.peer,
            mirror=mirror,
            served=served,
            source=source,
            addresses=addresses,
            standbys=Standbys(served, community, LIMITS, driver.post),
            limits=LIMITS,
            pacer=self._pace.down,
            unix_s=clock.unix_s,
        )
        takeover = Takeover(follower, community, folder.key.key.hex(), self.restart)
        self.hub = hub = await wiring.listen(
            self._options.listen,
            StandbyCalls(machine=driver.clients, follower=follower, takeover=takeover),
            DataService(_PacedReads(served, self._pace.up), wiring.secret, clock.monotonic, ask=driver.clients.call),
            security=self._security,
            commands=commands,
            pace=self._pace,
        )
        self.role = StandbyRole(saved_age=folder.load(AGE), copy_of="" if source is None else source.stores[-1])
        wiring.make_machine(self.role, served)
        self._own = hub.descriptor.addresses[0]
        hub.tunnels.orchestrator = self._relay_address
        self._security.check_available = self._check_available
        if self._options.metrics is not None:
            endpoint = self._options.metrics.duplicate()  # After a restart or a takeover, the socket is needed again.
            wiring.measure(endpoint, mirror, None, lambda: (follower.state(), *follower.others()))
        listens(hub.commands)
        code = await wiring.run_machine(self._background())
        if self.restarts:
            self._save()  # It may have learned of a competing takeover since its own.
        return code

    @contextlib.asynccontextmanager
    async def _background(self) -> AsyncIterator[None]:
        """Runs the tasks beside the state machine during the block. The failure of one ends the block."""
        mapper = PortMapper()
        async with asyncio.TaskGroup() as group:
            works = [self.follower.run(), self._watch_charter(), self._report_status(), *self._reaching(mapper)]
            tasks = [group.create_task(work) for work in works]
            yield
            for task in tasks:
                task.cancel()
        await mapper.close()

    def _check_available(self, call: str) -> None:
        if call in _WHILE_FRESH and self.follower.link is None and self.role.stale:
            raise Unreachable(self.role.stale)

    async def _watch_charter(self) -> None:
        """Keeps the charter in the home current, and restarts once it no longer names this machine as a standby."""
        while True:
            await asyncio.sleep(_WATCH_S)
            with contextlib.suppress(OSError):  # A failed write is repeated in the next round.
                self._save()
                if self._folder.peer not in self._community.standbys:
                    self.restart()

    async def _report_status(self) -> None:
        """Tells the operator of each change of the standby's status."""
        told = ""
        while True:
            await asyncio.sleep(_WATCH_S)
            status = self._status()
            if status != told:
                self.tell(status)
                told = status

    def _status(self) -> str:
        role = self.role
        if role.waits_for:
            return f"{role.stale or 'serving from its copy'}. Decisions wait for {role.waits_for}"
        if role.stale:
            return "copying the store"
        return "the store answers, and this standby has a copy to serve from"

    def _save(self) -> None:
        """Writes the charter and the store's addresses into the home, if they have changed."""
        if (data := remembered(self._community, self.follower.addresses)) != self._saved:
            self._folder.persist(COMMUNITY, data)
            self._saved = data

    # --- reachability ---------------------------------------------------------------------------------------

    def _reaching(self, mapper: PortMapper) -> list[Coroutine[Any, Any, None]]:
        if is_local(self.hub.listen):
            self._addresses = self.hub.descriptor.addresses
            return []

        async def map_port(host: str, port: int) -> PortMapping:
            mapping = await mapper.map(host, port)
            if mapping.port:
                with contextlib.suppress(OSError):
                    self._folder.persist(MAPPED, b"")
            return mapping

        self._reach = Reach(
            hub=self.hub,
            server=self.hub.listen,
            orchestrators=lambda: list(reversed(self._met))[: LIMITS.reach_asked],
            report=self._on_reachability,
            announce=self._announce,
            map_port=map_port,
            only_confirmed=True,
        )
        return [self._reach.run()]

    def _announce(self) -> None:
        """Adopts the tested addresses. A LAN address that an orchestrator has confirmed stays valid when that orchestrator is away."""
        nears = ((address, parse_near(address)) for address in self.hub.descriptor.addresses)
        addresses = (near[1] if near and not is_ip(near[0]) else address for address, near in nears)
        self._addresses = tuple(sorted(dict.fromkeys(addresses), key=lambda address: "/" in address))
        self._driver.post(AddressesChanged(addresses=self._addresses))

    def _on_reachability(self, verdict: ReachabilityVerdict) -> None:
        if verdict.state != self._reachability:
            advice = f". People elsewhere cannot use its gateway: {verdict.advice}" if verdict.advice else ""
            self.tell(f"this standby is {verdict.state}{advice}")
        self._reachability = verdict.state

    def _relay_address(self, peer: PeerId) -> str:
        """Returns the address of the orchestrator or standby with this id, as a relay. Raises :class:`Unreachable`."""
        if peer == self._folder.peer:
            return self._own
        direct = (address for address in self._met if "/" not in address)
        if (address := next((each for each in direct if self._security.peer_at(each) == peer), None)) is None:
            raise Unreachable(f"relay {peer} does not answer")
        return address

    # --- the follower's host --------------------------------------------------------------------------------

    def connect(self, address: str) -> OrchestratorClient:
        return OrchestratorClient(address, LIMITS, security=self._security)

    def is_orchestrator(self, address: str) -> bool:
        if not (named := self._security.is_orchestrator(address)):
            self._security.forget(address)  # The next connection fetches its charter again.
        return named

    async def met(self, address: str) -> None:
        self._met.pop(address, None)
        self._met[address] = None
        if self._reach is not None:
            await self._reach.ready(address)
            self._reach.check_again()
            self._announce()

    def own_state(self) -> m.StandbyState:
        state = m.StandbyState(peer=self._folder.peer, addresses=self._addresses, age_s=self.role.age_s)
        state = replace(state, version=VERSION, disk=self._wiring.disk_space())
        gateway = self._options.gateway
        if gateway.certificate is not None:
            state = replace(state, domains=(gateway.certificate.state,))
        host, _, port = self._http.rpartition(":")
        # Without a direct address, no URL is derived: one in this standby's LAN would lead people elsewhere to another machine.
        url = gateway.public_url
        if not url and state.direct and (is_local(self.hub.listen) or not is_local(self._http)):
            where = join_address(host_of(state.direct[0]), int(port)) if host in ("0.0.0.0", "[::]") else self._http
            url = f"{'https' if gateway.tls else 'http'}://{where}"
        return replace(state, url=with_https(url, self._http) if gateway.needs_own_certificate else url)

    def reader(self, remote: RemoteStore, lane: str) -> Store:
        return Downloads(remote, self._disk, lane)

    def post(self, event: Event) -> None:
        self._driver.post(event)

    def restart(self) -> None:
        self._save()
        self.restarts = True
        # A client's reply should leave first.
        asyncio.get_running_loop().call_later(LIMITS.redial_first_s, self._driver.shutdown, "it starts again")
