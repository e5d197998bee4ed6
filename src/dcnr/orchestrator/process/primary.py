"""The wiring of an orchestrator that writes the store: opens the store, its mirror and its community, and runs the state machine."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform import processes
from dcnr.compute.datasets.remote.opening import open_sources
from dcnr.compute.datasets.remote.tables import RemoteTables
from dcnr.errors import NotFound, Refused, Unavailable
from dcnr.model.recipe.dataset import shard_key
from dcnr.orchestrator.phase import ENDED
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.primary import PrimaryRole
from dcnr.orchestrator.process import last_store, succession, training_requests
from dcnr.orchestrator.process.governor_key import WithGovernorKey
from dcnr.orchestrator.process.numpy_sampler import SamplingExecutor
from dcnr.orchestrator.process.options import OrchestratorOptions
from dcnr.orchestrator.process.own_addresses import OwnAddresses
from dcnr.orchestrator.process.succession import hand_over_if_replaced
from dcnr.orchestrator.process.wiring import OrchestratorWiring, default_commands_address
from dcnr.protocol.messages import GetStatus, Message, SessionList, SessionQuery, Status
from dcnr.protocol.session.leases import last_start, lease_key
from dcnr.protocol.session.lineage import Lineage
from dcnr.runtime.data_service.service import DataService
from dcnr.runtime.driver.ports import ClientCalls, EventSink, Store
from dcnr.runtime.driver.shared_store import SharedStore
from dcnr.runtime.driver.store_space import SpaceWatch
from dcnr.runtime.driver.worker import ThreadWorker
from dcnr.runtime.home import clock
from dcnr.runtime.home.addresses import is_local
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.process.joining import found_or_find, has_charter, local_key
from dcnr.runtime.process.lifecycle import end_process, supervised
from dcnr.runtime.process.state import client_key
from dcnr.runtime.store.format import migrate
from dcnr.runtime.store.mirror import starting
from dcnr.runtime.store.mirror.mirror import Mirror
from dcnr.runtime.store.opening import folder_of, mirror_url, open_other, open_store
from dcnr.runtime.store.reserve import ReservedStore
from dcnr.runtime.store.standby.changes import Changes, RecordedStore
from dcnr.runtime.store.standby.reports import Standbys
from dcnr.runtime.store.standby.store_calls import WithStandbys
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.refusing import refusing

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _OpenedStore:
    """A store that this process may write, with what was read from it at the start."""

    plain: Store
    shared: Store
    """The store as the state machine and the data service use it, in which sessions share the weights of releases."""
    lineage: Lineage
    mirror: Mirror | None
    security: Security | None
    """This orchestrator's credentials in the store's community; ``None`` = there is none."""


class OrchestratorProcess:
    """The components of an orchestrator that writes the store. ``was_standby``: the store was this process's mirror until it took over."""

    def __init__(
        self, options: OrchestratorOptions, folder: HomeFolder, sink: EventSink, *, was_standby: bool = False
    ) -> None:
        self._options, self._folder, self._was_standby = options, folder, was_standby
        self._wiring = OrchestratorWiring(folder, sink)
        self._driver = self._wiring.driver
        self._reserved: ReservedStore | None = None
        self._addresses: OwnAddresses | None = None
        self._changes = Changes(folder.incarnation.nonce, clock.unix_s)

    async def run(self, listens: Callable[[str], None] = lambda commands: None) -> int:
        """Runs until shutdown, and returns the exit code. ``listens`` is called with the actual address for commands."""
        options = self._options
        store_url = options.store or str(options.home / "store")
        mirror = None if options.mirror is None else mirror_url(options.mirror, store_url)
        plain = await open_store(store_url, os.environ)
        try:
            store = await self._prepare_store(plain, mirror)
        except Refused:
            await self._hand_over(plain)
            raise
        code = await self._serve(store, listens)
        if code:
            await self._hand_over(plain)
        return code

    async def _hand_over(self, store: Store) -> None:
        processes.on_stop_in(asyncio.get_running_loop(), lambda number: end_process(1))
        port = self._options.listen.rpartition(":")[2]
        await hand_over_if_replaced(store, self._folder, port, partial(logger.warning, "store: %s"))

    async def _serve(self, store: _OpenedStore, listens: Callable[[str], None]) -> int:
        options, wiring = self._options, self._wiring
        calls: ClientCalls = self._driver.clients
        if store.mirror is not None:
            calls = _WithMirror(calls, store.mirror)
        # With another home, this machine's gateway and commands need the user's key themselves (`local_key`).
        if store.security is not None and local_key(self._folder.peer) != client_key():
            calls = WithGovernorKey(calls=calls, store=store.plain, community=store.security.community)
        standbys = await self._with_standbys(store, calls)
        data = self._data_service(store.shared)
        hub = await self._listen(store, standbys or calls, data)
        listens(hub.commands)
        if not supervised():
            options.ready(hub.commands or hub.descriptor.addresses[0])
        role = PrimaryRole(split_for_speed=options.split_for_speed)
        wiring.make_machine(role, store.shared, store.lineage)
        states, single_copy = None, None
        if standbys is not None:
            standbys.ready = lambda: wiring.machine.ready
            states, single_copy = standbys.standbys.states, standbys.single_copy.state
        if options.metrics is not None:
            wiring.measure(options.metrics, store.plain, store.mirror, states, single_copy)
        sampler = ThreadWorker(SamplingExecutor(self._driver.table))
        return await wiring.run_machine(
            self._background(store, standbys, role), workers=(sampler,), plan=solve, delete_dataset=data.delete_dataset
        )

    # --- the store ------------------------------------------------------------------------------------------

    async def _prepare_store(self, plain: Store, target: str | None) -> _OpenedStore:
        """Migrates the store, and opens its community and its mirror at ``target``. Raises :class:`Refused` if another store has replaced it."""
        folder = self._folder
        open_mirror = partial(open_other, os.environ)
        sure = await starting.refuse_if_continued(plain, open_mirror, LIMITS)
        if target is None:
            await last_store.refuse_if_replaced(folder, plain)
        await migrate(plain, folder.peer, LIMITS, self._waiting)
        shared = SharedStore(SpaceWatch(plain, self._driver.post))
        await self._skip_known_incarnations(shared)
        security = await self._open_community(shared)
        if security is not None:
            if plain.url.startswith("file:"):
                self._reserved = ReservedStore(plain, folder_of(plain.url))
            shared = SharedStore(SpaceWatch(RecordedStore(self._reserved or plain, self._changes), self._driver.post))
        has_standbys = bool(security and security.community.standbys)
        lineage, mirror = await starting.begin(
            plain,
            target,
            sure=sure and not has_standbys,  # One of them may have taken over.
            has_standbys=has_standbys,
            was_standby=self._was_standby,
            peer=folder.peer,
            open=open_mirror,
            limits=LIMITS,
            post=self._driver.post,
            unix_s=clock.unix_s,
            tell=partial(logger.warning, "store: %s"),
        )
        await last_store.remember(folder, plain, lineage)
        return _OpenedStore(plain=plain, shared=shared, lineage=lineage, mirror=mirror, security=security)

    @contextlib.asynccontextmanager
    async def _waiting(self, reason: str) -> AsyncIterator[None]:
        """Tells commands why this process does not serve yet. Because it listens, an installer does not undo the upgrade."""
        options = self._options
        logger.warning("store: %s", reason)
        default = options.listen if is_local(options.listen) else default_commands_address(options.listen)
        address = options.commands or default
        async with refusing(address, Unavailable(reason)):
            if not supervised():
                options.ready(address)
            yield

    async def _skip_known_incarnations(self, store: Store) -> None:
        """Makes this start's incarnation newer than the one in its lease, even if the home was restored from a backup."""
        folder = self._folder
        with contextlib.suppress(NotFound):
            known = last_start(await store.get(lease_key(folder.peer)))
            if known >= folder.incarnation.boot:
                logger.warning("this home was restored from a backup: start %d of it is known", known)
                folder.continue_above(known)

    async def _open_community(self, store: Store) -> Security | None:
        """Reads or founds the store's community, and returns this orchestrator's credentials; ``None`` = it runs without a community."""
        options, folder = self._options, self._folder
        if options.insecure:
            return None
        requested = options.charters or options.commands or not is_local(options.listen)
        if not requested and not await has_charter(store):
            return None
        community = await found_or_find(store, folder, client_key(), options.charters)
        return Security(signer=folder.key, peer=folder.peer, community=community, certificate=folder.certificate)

    # --- the services ---------------------------------------------------------------------------------------

    async def _with_standbys(self, store: _OpenedStore, calls: ClientCalls) -> WithStandbys | None:
        """Wraps the handler of client calls for a community's standbys; ``None`` = there is no community."""
        if store.security is None:
            return None
        wrapped = WithStandbys(
            calls=calls,
            standbys=Standbys(store.plain, store.security.community, LIMITS, self._driver.post),
            store=store.plain,
            stores=store.lineage.stores,
            changes=self._changes,
            limits=LIMITS,
        )
        await wrapped.single_copy.load()
        return wrapped

    def _data_service(self, store: Store) -> DataService:
        sources = open_sources(self._options.data_from)
        tables = RemoteTables(
            sources.read, lambda sha256: store.get(shard_key(sha256)), self._folder.path / "tables", LIMITS
        )
        return DataService(
            store,
            self._wiring.secret,
            clock.monotonic,
            unfinished=partial(_unfinished, self._driver.clients),
            tables=tables,
            refused=self._driver.post,
            ask=self._driver.clients.call,
        )

    async def _listen(self, store: _OpenedStore, calls: ClientCalls, data: DataService) -> LinkHub:
        """Starts the server, and with ``upnp`` maps its port at the router."""
        options, security = self._options, store.security
        commands = ""
        if security is not None:
            commands = options.commands or default_commands_address(options.listen)
        hub = await self._wiring.listen(options.listen, calls, data, security=security, commands=commands)
        if security is not None:
            self._addresses = OwnAddresses(hub, security, upnp=options.upnp)
            await self._addresses.update()
        return hub

    @contextlib.asynccontextmanager
    async def _background(
        self, store: _OpenedStore, standbys: WithStandbys | None, role: PrimaryRole
    ) -> AsyncIterator[None]:
        """Runs the tasks beside the state machine during the block."""
        hub = self._wiring.hub
        commands = hub.commands or hub.descriptor.addresses[0]
        requested = training_requests.carry_out(role.trainings, self._driver.clients, store.plain, commands)
        async with _copying(store.mirror), _running([*self._community_tasks(store, standbys), requested]):
            yield

    def _community_tasks(self, store: _OpenedStore, standbys: WithStandbys | None) -> list[Coroutine[Any, Any, None]]:
        if store.security is None or standbys is None or self._addresses is None:
            return []
        hub, machine = self._wiring.hub, self._wiring.machine
        works = [
            standbys.run(),
            self._addresses.follow(self._driver.post),
            succession.watch_domains(store.security, machine.domains, hub.listen.rpartition(":")[2]),
        ]
        if self._reserved is not None:
            works.append(self._reserved.watch(self._driver.post))
        if store.lineage.continued:
            works.append(succession.deliver_own_queue(store.plain, hub.commands))
        return works


@dataclass(frozen=True, slots=True)
class _WithMirror:
    """Wraps an orchestrator's handler of client calls, to add the state of the store's mirror to its ``Status`` replies."""

    calls: ClientCalls
    mirror: Mirror

    async def call(self, message: Message, *, local: bool = False) -> Message:
        reply = await self.calls.call(message, local=local)
        if isinstance(message, GetStatus) and isinstance(reply, Status):
            state = await self.mirror.caught_up(message.mirrored) if message.mirrored else self.mirror.state()
            return replace(reply, mirror=(state,))
        return reply

    def stream(self, message: Message) -> AsyncIterator[Message]:
        return self.calls.stream(message)


@contextlib.asynccontextmanager
async def _copying(mirror: Mirror | None) -> AsyncIterator[None]:
    """Replicates the store to the mirror during the block, and gives it a moment to catch up at the end."""
    if mirror is None:
        yield
        return
    task = asyncio.create_task(mirror.run())
    task.add_done_callback(lambda done: done.cancelled() or done.result())  # A bug is logged at once.
    try:
        yield
        if not task.done() and not mirror.state().problem:
            await asyncio.gather(*map(mirror.caught_up, ("community", "work", "people")))
    finally:
        task.cancel()


@contextlib.asynccontextmanager
async def _running(works: list[Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    """Runs coroutines as tasks during the block."""
    tasks = [asyncio.create_task(work) for work in works]
    for task in tasks:
        task.add_done_callback(lambda done: done.cancelled() or done.result())
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def _unfinished(calls: ClientCalls, dataset: str) -> list[str]:
    """Unfinished sessions that read ``dataset``, in the order of their creation."""
    reply = await calls.call(SessionQuery())
    if not isinstance(reply, SessionList):
        raise Unavailable(f"could not find out which sessions read dataset {dataset[:12]}: {reply}")
    return [s.session for s in reply.sessions if s.dataset == dataset and s.state not in ENDED]
