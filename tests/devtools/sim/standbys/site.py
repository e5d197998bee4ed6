"""A simulated machine with a store or a standby's mirror, wired like :mod:`dcnr.orchestrator.process.standby_main`, and the calls that reach it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from dcnr import errors
from dcnr.community.membership.callers import Caller
from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.readers import TRUSTED
from dcnr.community.trust.takeover import has_taken_over
from dcnr.devtools.sim import community
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.run import capabilities_of
from dcnr.devtools.sim.store import Store, StoreQuirks
from dcnr.devtools.sim.store_port import AsyncStore
from dcnr.ids import Sha256
from dcnr.orchestrator.standby.copy_age import AGE
from dcnr.protocol import messages as m
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.clients import PendingCalls
from dcnr.runtime.store.mirror import continuing
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.standby.changes import Changes
from dcnr.runtime.store.standby.follower import Follower
from dcnr.runtime.store.standby.served import ServedMirror
from dcnr.runtime.transport.grpc.client import _METHODS
from tests.devtools.sim.standbys.loop import ProcessLoop, elapse


class _Folder(AsyncStore):
    """A store on a local disk, whose deletions are complete when they return."""

    async def delete(self, key: str) -> None:
        while key in self._store.objects:
            await super().delete(key)


class Site(Process):
    """The founder or a standby of a :class:`~.world.StandbyWorld`. Its store's id is its name. It is the ``Host`` of its follower."""

    def __init__(self, world: Any, name: str) -> None:
        self.world, self.signer = world, community.signer_of(name)
        peer, offered = peer_of(self.signer.key), capabilities_of(name, "", 0, 1.0)
        super().__init__(name=name, role="orchestrator", peer=peer, address=name, capabilities=offered, build=self._new)
        self.disk = Store(world, (100, world.random.choice((500, 5_000))), StoreQuirks())
        self.port = _Folder(name, self.disk, self)
        self.loop = ProcessLoop(world, self)
        self.follower: Follower | None = None
        self.changes = Changes("", self.unix_s)
        """The change feeds of the newest start as the store. The checker tells them of the disk's writes."""
        self.standby: Any = None
        """The role of the newest state machine if that is a standby's."""
        self.clock_error_s = 0
        self.night_seen_s = 0.0
        """The world's ``night_s`` when the state machine has last read its wall clock."""
        self.listed_unix_s = 0.0
        """The true time at which this standby has last got a listing or changes, so that its copy cannot be younger."""
        self.pins: set[str] = set()
        """Addresses whose servers have shown their charters. They do so again after a failed call."""
        self.ended = False
        """Whether this site never runs again, because its disk is deleted or a takeover has fenced its store."""

    def unix_s(self, now: float = 0.0) -> float:
        return float(self.world.unix_s + self.clock_error_s)

    def _read_clock(self, now: float) -> float:
        self.night_seen_s = self.world.night_s
        return self.unix_s()

    @property
    def store(self) -> str:
        """The id of the store that this site has or copies; '' = none."""
        return self.name if self.follower is None else self.follower.source.stores[-1] if self.follower.source else ""

    async def run(self) -> None:
        """Starts the process as a standby, or as the store's orchestrator."""
        await elapse(0.1)
        world, port, key = self.world, self.port, self.signer.key.hex()
        known: Community = world.communities[self]
        code = world.machines.standby
        self.clients, self.pins = PendingCalls(world.limits, self.post), set()
        if self.peer in known.standbys and self.lineage is None:
            source, served = await markers.source_of(port), ServedMirror(port)
            await served.open()
            follower = self.follower = code.follower.Follower(
                host=self,
                peer=self.peer,
                mirror=port,
                served=served,
                source=source,
                addresses=self.follower.addresses if self.follower else (world.sites[0].address,),
                standbys=code.reports.Standbys(served, known, world.limits, self.post),
                limits=world.limits,
                pacer=Pacer(),
                unix_s=self.unix_s,
            )
            taking = code.takeover.Takeover(follower, known, key, self.restart)
            self.calls: Any = code.calls.StandbyCalls(machine=self.clients, follower=follower, takeover=taking)
            world.start(self)
            return await follower.run()
        self.follower = None
        if has_taken_over(known.charters, key):
            await code.takeover.prepare(port, known.charters.envelopes)
        if SUPERSEDED in self.disk.objects:
            self.ended = True
            return None
        known = world.communities[self] = community.knowing([await port.get(k) for k in await port.list("charter/")])
        self.lineage = replace(await continuing.lineage_of(port, self.peer, self.tell), unsure=bool(known.standbys))
        standbys = code.reports.Standbys(port, known, world.limits, self.post)
        self.changes = code.changes.Changes(f"{self.name}-{self.boot}", self.unix_s)
        self.calls = code.store_calls.WithStandbys(
            calls=self.clients,
            standbys=standbys,
            store=port,
            stores=self.lineage.stores,
            changes=self.changes,
            limits=world.limits,
        )
        await self.calls.single_copy.load()
        self.calls.ready = lambda: self.machine.ready
        world.start(self)
        self.loop.create_task(self.calls.run())
        while True:
            with suppress(errors.DCNRError):
                return await code.queue.deliver(port, Connection(self, self).call)
            await elapse(2)

    def _new(self, start: StartArguments) -> Any:
        world, member = self.world, self.world.member(self, start)
        options = start.for_orchestrator() | member | {"signer": self.signer, "wall_clock": self._read_clock}
        self.record = member["presence"].record
        if self.follower is None:
            self.standby = None
            return world.machines.orchestrator(limits=world.limits, lineage=self.lineage, **options)
        self.standby = world.machines.standby_role(saved_age=self.home.get(AGE), copy_of=self.store)
        return world.machines.orchestrator(limits=world.limits, role=self.standby, **options)

    def introduce(self, known: Community) -> None:
        """Shows this site's record and charters to a client, as every server does first. Raises :class:`Refused` if it is no member."""
        envelopes = self.world.communities[self].charters.envelopes
        known.server(m.Introduced(record=self.record, charters=envelopes), Sha256(""))

    def admit(self, caller: Site, call: str) -> None:
        """Raises :class:`Refused` unless the charter that this site knows allows the call."""
        known, key = self.world.communities[self], caller.signer.key
        roles = known.roles(caller.peer, key, ())
        known.check_call(Caller(peer=caller.peer, key=key, roles=roles, reader=TRUSTED), call)

    def connect(self, address: str) -> Connection:
        return Connection(self, self.world.by_peer[peer_of(community.signer_of(address).key)])

    def is_orchestrator(self, address: str) -> bool:
        return community.signer_of(address).key.hex() in self.world.communities[self].orchestrators

    async def met(self, address: str) -> None: ...

    def own_state(self) -> m.StandbyState:
        return m.StandbyState(peer=self.peer, addresses=(self.address,), age_s=self.standby.age_s)

    def reader(self, remote: Any, lane: str) -> Any:
        return remote

    def post(self, event: Any) -> None:
        self.world.post(0, self, event)

    def tell(self, sentence: str) -> None:
        self.world.line(self, sentence)

    def restart(self) -> None:
        self.world.after(100_000, partial(self.world.launch, self), self)


@dataclass(frozen=True, slots=True)
class Connection:
    """A client of the site ``server``. A ``caller`` that is the server itself stands for its gateway or a command on its machine."""

    caller: Site
    server: Site

    async def call(self, message: m.Message, timeout_s: float | None = None) -> Any:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s or 30), aclosing(self.stream(message, unary=True)) as replies:
                return await anext(replies)
        self.caller.pins.discard(self.server.address)
        raise errors.Unreachable("the call has timed out")

    async def stream(self, message: m.Message, unary: bool = False) -> AsyncGenerator[Any]:
        caller, server, replies = self.caller, self.server, asyncio.Queue[Any]()

        async def serve() -> None:
            try:
                if caller is not server:
                    server.admit(caller, _METHODS[type(message)].name)
                if unary:
                    replies.put_nowait(await server.calls.call(message))
                    return
                async with aclosing(server.calls.stream(message)) as stream:
                    async for reply in stream:
                        replies.put_nowait(reply)
            except errors.DCNRError as error:
                replies.put_nowait(m.Refusal(kind=type(error).__name__, reason=str(error)))
            finally:
                replies.put_nowait(m.Refusal(kind="Unreachable", reason="the call has ended"))

        task = None
        try:
            await self._travel()
            if server.machine is None:
                raise errors.Unreachable("its port refuses connections")
            if server.address not in caller.pins and caller is not server and not server.paused:
                server.introduce(caller.world.communities[caller])
                caller.pins.add(server.address)
            task = server.loop.create_task(serve())
            while True:
                reply = await replies.get()
                await self._travel()
                caller.world.line(caller, f"is answered by {server.name}", reply)
                if isinstance(reply, m.StoreListing | m.StoreChanges):
                    caller.listed_unix_s = caller.world.unix_s
                if isinstance(reply, m.Refusal):
                    raise getattr(errors, reply.kind)(reply.reason)
                yield reply
        except (errors.Unreachable, errors.Refused):
            caller.pins.discard(server.address)
            raise
        finally:
            if task is not None:
                task.cancel()

    async def _travel(self) -> None:
        network, names = self.caller.world.network, (self.caller.name, self.server.name)
        await elapse(network.latency(*names) / 1e6 if network.reachable(*names) else 4)
        if not network.reachable(*names):
            raise errors.Unreachable("no route")

    async def close(self) -> None: ...
