"""The process of an orchestrator: its state machine, connected with the store, the links and the data service."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import logging
import os
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from dcnr.config import LIMITS
from dcnr.errors import NotFound, Unavailable, UsageError
from dcnr.protocol.messages import GetStatus, Message, SessionList, SessionQuery, Status
from dcnr.roles import flat_memory
from dcnr.roles.process import (
    announce_ready,
    end_process,
    listen_on,
    open_sources,
    process_in,
    seed_of,
    stop_on_signals,
    supervised,
)
from dcnr.roles.state import client_key
from dcnr.runtime.keywords import function_of
from dcnr.system.addresses import is_local

if TYPE_CHECKING:
    from dcnr.roles.metrics.endpoint import MetricsEndpoint
    from dcnr.runtime.ports import ClientCalls, EventSink
    from dcnr.store.mirror.mirror import Mirror
    from dcnr.store.standby.reports import Standbys
    from dcnr.system.home import HomeFolder
    from dcnr.transport.grpc.credentials import Security
    from dcnr.transport.grpc.links import LinkHub
    from dcnr.transport.port_mapping import PortMapper

logger = logging.getLogger(__name__)


_SECRET_BYTES = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class OrchestratorOptions:
    """``charters`` found a community; without them it is founded with the key of this person at an address that other machines reach, and
    there is none at a loopback address. ``commands``: the address for commands on this machine, by default 127.0.0.1 and the port of
    ``listen``. ``ready`` is called with it, unless this is a child of `dcnr up`. ``upnp``: ask the router to pass connections on.
    ``metrics``: where to serve Prometheus metrics.

    ``store``: a folder, a ``file://`` or an ``s3://`` URL, ``None`` = ``home/store``. ``mirror``: the same for its copy, or ``none``;
    ``None`` = the one that the store keeps. ``data_from``: hosts with private addresses, and ``s3://`` buckets, from which the tables of
    datasets may be read.
    """

    listen: str
    home: Path
    store: str | None = None
    mirror: str | None = None
    insecure: bool = False
    data_from: Sequence[str] = ()
    charters: Sequence[bytes] = ()
    commands: str = ""
    upnp: bool = False
    metrics: MetricsEndpoint | None = None
    ready: Callable[[str], None] = lambda address: None


@function_of(OrchestratorOptions)
def run_orchestrator(options: OrchestratorOptions) -> NoReturn:
    """Run an orchestrator with its data service until it gets a signal, then exit the process.

    It serves the community whose charter is in the store, unless it is ``insecure``. Raises :class:`AddressInUse`, :class:`UsageError`,
    :class:`Unavailable` (home), :class:`~dcnr.errors.StoreError`.
    """
    local = is_local(options.listen)
    if options.insecure and (options.charters or options.commands):
        raise UsageError("--insecure cannot be combined with --charter and --commands, which are for communities")
    if options.upnp and (options.insecure or local):
        raise UsageError(
            "--upnp lets others in through your router, so it needs --listen with an address that other machines reach, such as "
            "0.0.0.0:50050, and cannot be combined with --insecure"
        )
    with process_in(options.home) as (folder, sink):
        code = flat_memory.run(serve_store(options, folder, sink))
    # Do not exit normally: the interpreter would wait for calls to a store that does not answer.
    end_process(code)


def complete_status(message: Message) -> Message:
    """Adds to a ``Status`` what only the process knows."""
    if not isinstance(message, Status):
        return message
    import psutil

    from dcnr.system import clock

    return replace(message, resident_bytes=psutil.Process().memory_info().rss, unix_s=clock.unix_s())


async def serve_store(
    options: OrchestratorOptions, folder: HomeFolder, sink: EventSink, listens: Callable[[str], None] | None = None
) -> int:
    """Runs an orchestrator until shutdown, and returns the exit code. ``listens``: a former standby's callback for its address for commands."""
    from dcnr.data.remote.tables import RemoteTables
    from dcnr.dataservice.service import DataService
    from dcnr.inference.numpy_sampler import SamplingExecutor
    from dcnr.orchestrator.orchestrator import OrchestratorMachine
    from dcnr.orchestrator.ownership.leases import last_start, lease_key
    from dcnr.orchestrator.placement.search import solve
    from dcnr.roles import last_store
    from dcnr.roles.joining import found_or_find, has_charter, presence, record_of
    from dcnr.runtime.driver import Driver, Ports
    from dcnr.runtime.shared_store import SharedStore
    from dcnr.runtime.store_space import SpaceWatch
    from dcnr.runtime.tensors import CountedTable, NumpyBackend
    from dcnr.runtime.worker import ThreadWorker
    from dcnr.session.dataset import shard_key
    from dcnr.store.mirror import starting
    from dcnr.store.opening import mirror_url, open_other, open_store
    from dcnr.store.standby.reports import Standbys, WithStandbys
    from dcnr.system import clock
    from dcnr.transport.grpc.credentials import Security
    from dcnr.transport.grpc.relay import Relay
    from dcnr.transport.grpc.transport import refuses
    from dcnr.transport.port_mapping import PortMapper

    secret = secrets.token_bytes(_SECRET_BYTES)
    driver = Driver(CountedTable(NumpyBackend()), LIMITS)
    store_url = options.store or str(options.home / "store")
    target = None if options.mirror is None else mirror_url(options.mirror, store_url)
    plain = await open_store(store_url, os.environ)
    open_mirror = partial(open_other, os.environ)
    sure = await starting.refuse_if_continued(plain, open_mirror, LIMITS)
    if target is None:
        await last_store.refuse_if_replaced(folder, plain)
    store = SharedStore(SpaceWatch(plain, driver.post))
    sources = open_sources(options.data_from)
    tables = RemoteTables(sources.read, lambda sha256: store.get(shard_key(sha256)), folder.path / "tables", LIMITS)
    data = DataService(
        store,
        secret,
        clock.monotonic,
        unfinished=partial(_unfinished, driver.clients),
        tables=tables,
        refused=driver.post,
    )
    with contextlib.suppress(NotFound):
        known = last_start(await store.get(lease_key(folder.peer)))
        if known >= folder.incarnation.boot:
            logger.warning("this home was restored from a backup: start %d of it is known", known)
            folder.continue_above(known)
    security, commands, local = None, "", is_local(options.listen)
    if not options.insecure and (options.charters or options.commands or not local or await has_charter(store)):
        commands = options.commands or f"127.0.0.1:{0 if local else options.listen.rpartition(':')[2]}"
        community = await found_or_find(store, folder, client_key(), options.charters)
        security = Security(signer=folder.key, peer=folder.peer, community=community, certificate=folder.certificate)
    lineage, mirror = await starting.begin(
        plain,
        target,
        sure=sure and not (security and security.community.standbys),  # One of them may have taken over.
        was_standby=listens is not None,
        peer=folder.peer,
        open=open_mirror,
        limits=LIMITS,
        post=driver.post,
        unix_s=clock.unix_s,
        tell=partial(logger.warning, "store: %s"),
    )
    await last_store.remember(folder, plain, lineage)
    calls: ClientCalls = driver.clients if mirror is None else _WithMirror(driver.clients, mirror)
    standbys = None if security is None else Standbys(plain, security.community, LIMITS, driver.post)
    if standbys is not None:
        nonce = folder.incarnation.nonce
        calls = WithStandbys(
            calls=calls, standbys=standbys, store=plain, stores=lineage.stores, nonce=nonce, limits=LIMITS
        )
    hub = await listen_on(
        [options.listen],
        folder,
        "orchestrator",
        driver,
        calls,
        data,
        security=security,
        commands=commands,
        relay=Relay(LIMITS),
    )
    mapper = PortMapper()
    if options.upnp:
        assert security is not None
        hub.descriptor = replace(hub.descriptor, addresses=await _outer_addresses(hub, mapper))
        security.record = record_of(security, hub.descriptor)
    if listens is not None:
        listens(hub.commands)
    if not supervised():
        options.ready(hub.commands or hub.descriptor.addresses[0])
    machine = OrchestratorMachine(
        peer=folder.peer,
        incarnation=folder.incarnation,
        addresses=hub.descriptor.addresses,
        secret=secret,
        limits=LIMITS,
        seed=seed_of(folder),
        wall_clock=lambda _: clock.unix_s(),
        store=store.url,
        lineage=lineage,
        community=None if security is None else security.community,
        signer=None if security is None else folder.key,
        presence=None if security is None else presence(security, folder),
    )
    hub.dial_back.relays = machine.relays
    if isinstance(calls, WithStandbys):
        calls.ready = lambda: machine.ready
    scraped: contextlib.AbstractAsyncContextManager[None] = contextlib.nullcontext()
    if options.metrics is not None:
        from dcnr.roles.metrics.orchestrator import OrchestratorMetrics

        measured = OrchestratorMetrics(machine, sink, plain, mirror, standbys.states if standbys else None)
        sink, scraped = measured.counters, options.metrics.serving(measured.collect)
    stop_on_signals(driver)
    announce_ready(hub)
    async with _on_lan(security, hub), mapper.renewed(), _copying(mirror), _watching(standbys), scraped:
        return await driver.run(
            machine,
            Ports(
                links=hub,
                home=folder,
                sink=sink,
                check_frame=machine.check_frame,
                complete=complete_status,
                store=store,
                refuses=refuses,
                workers=(ThreadWorker(SamplingExecutor(driver.table)),),
                plan=solve,
            ),
        )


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
async def _watching(standbys: Standbys | None) -> AsyncIterator[None]:
    """Tells the state machine of the community's standbys during the block."""
    task = asyncio.create_task(asyncio.sleep(0) if standbys is None else standbys.run())
    task.add_done_callback(lambda done: done.cancelled() or done.result())
    try:
        yield
    finally:
        task.cancel()


async def _outer_addresses(hub: LinkHub, mapper: PortMapper) -> tuple[str, ...]:
    """Maps the orchestrator's port at the router, and returns its addresses with the router's public one added."""
    from dcnr.membership.reachability import is_private, join_address

    addresses = hub.descriptor.addresses
    local = next((address for address in addresses if is_private(address) and "[" not in address), None)
    if local is None:
        logger.warning("--upnp has no effect: this machine has no IPv4 address in a local network")
        return addresses
    host, _, port = local.rpartition(":")
    mapping = await mapper.map(host, int(port))
    if not mapping.host:
        logger.warning(
            "the router does not let others in: %s. Forward port %s to %s in its settings", mapping.reason, port, host
        )
        return addresses
    outer = join_address(mapping.host, mapping.port)
    # The first machine outside needs this address to join, so nobody can have confirmed it.
    logger.info("invites also name the router's address %s, which nobody outside has tried yet", outer)
    return *addresses, outer


def _on_lan(security: Security | None, hub: LinkHub) -> contextlib.AbstractAsyncContextManager[None]:
    """Returns a context that announces the community on the local network."""
    if security is None or is_local(hub.listen):
        return contextlib.nullcontext()
    # Whoever finds a closed community needs an invite anyway, so its orchestrator does not ask for the library.
    if not security.community.charter.open and importlib.util.find_spec("zeroconf") is None:
        return contextlib.nullcontext()
    from dcnr.transport.lan import announced

    return announced(security.community.id, security.community.charter.name, hub.descriptor.addresses)


async def _unfinished(calls: ClientCalls, dataset: str) -> list[str]:
    """Unfinished sessions that read ``dataset``, in the order of their creation."""
    from dcnr.orchestrator.phase import ENDED

    reply = await calls.call(SessionQuery())
    if not isinstance(reply, SessionList):
        raise Unavailable(f"could not find out which sessions read dataset {dataset[:12]}: {reply}")
    return [s.session for s in reply.sessions if s.dataset == dataset and s.state not in ENDED]
