"""The process of a PNode: its state machine, connected with the links, the home and torch.

Large packages are imported inside functions, so that importing this module loads neither torch nor gRPC.
"""

from __future__ import annotations

import asyncio
import importlib.util
import json
import logging
import math
import os
import platform
import socket
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from dcnr.compute.environment import measure_kernels
from dcnr.config import LIMITS
from dcnr.errors import DCNRError, NotAdmitted, OldStart, Refused, Unavailable, UsageError
from dcnr.ids import PeerId
from dcnr.protocol.messages import Capabilities, Register, Registered
from dcnr.roles.process import (
    Restart,
    announce_ready,
    end_process,
    host_of,
    is_loopback,
    listen_on,
    open_sources,
    process_in,
    seed_of,
    stop_on_signals,
    supervised,
)
from dcnr.roles.volunteer import Narrator, Page, Volunteer
from dcnr.runtime.machine_name import alias

if TYPE_CHECKING:
    from dcnr.membership.invite import Invite
    from dcnr.membership.reachability import Verdict
    from dcnr.runtime.driver import Driver
    from dcnr.runtime.ports import EventSink, ObjectTransfer, TensorTable
    from dcnr.store.folder import FolderStore
    from dcnr.system.home import HomeFolder
    from dcnr.transport.grpc.data_client import DataClient
    from dcnr.transport.grpc.links import LinkHub

logger = logging.getLogger(__name__)

_PNODE_HOST = "127.0.0.1"
_EVERY_HOST = "[::]"
_PNODE_PORTS = range(50051, 51051)
PAUSED = "paused"
"""The file in the home of a PNode that pauses it."""
REACHABILITY = "reachability.json"
"""The file in the home of a PNode that says how others reach it."""
_LOOK_S = 1.0
"""How often a PNode looks for it."""
SERVING_THREADS = 1, 2, 4, 8
"""Of a process that answers questions. The number is part of the serving class, so a few usual ones let more machines continue each other's
answers. 8 cores together read as much as usual memory gives: one reads 13 GB/s (measured)."""
_LOW_PRIORITY = 10
"""Niceness of a PNode that leaves the processor to others: it then gets a tenth of their time."""


def run_pnode(
    *,
    bootstrap: tuple[str, ...],
    home: Path,
    listen: str | None = None,
    last_port: int = 0,
    memory_bytes: int | None = None,
    threads: int = 1,
    portable: bool = False,
    insecure: bool = False,
    http_proxy: str = "",
    upload_bytes_per_s: float = math.inf,
    data_from: Sequence[str] = (),
    invite: Invite | None = None,
    up_bytes_per_s: float = math.inf,
    down_bytes_per_s: float = math.inf,
    tell: Callable[[str], None] | None = None,
    relay: bool = False,
    misbehave: Sequence[str] = (),
    store: str | None = None,
    low_priority: bool = False,
    name: str = "",
    serving_threads: int = 0,
    lead: str = "",
    tell_group: Callable[[str], None] = logger.info,
    page: Page | None = None,
    restart_with: Sequence[str] = (),
) -> NoReturn:
    """Run a PNode until it gets a signal, then exit the process.

    ``invite``: of the community to which it belongs, or which it joins; then ``bootstrap`` is not used. ``listen`` ``None``:
    127.0.0.1 (in a community every address) and the first free port from 50051. ``last_port``: if the port of ``listen`` is in use,
    the next ones up to this one are tried. ``memory_bytes`` for VNodes; ``None``: half of what is available. ``portable``: compute
    with the kernels of the portable numeric class. ``http_proxy``: proxy for all connections that the PNode opens.
    ``upload_bytes_per_s``: limit for sending objects; ``up_bytes_per_s`` and ``down_bytes_per_s``: for everything that it sends and
    receives. ``data_from``: hosts from which rows of tables are read directly. ``relay``: other peers may use it as a relay.
    ``tell`` is called with a sentence whenever it does something else than before. ``misbehave``: in these ways
    (:data:`dcnr.pnode.audit.misbehaving.KINDS`); the process ends if the charter does not declare a test network. ``store``: folder of the
    network's store on this machine, to and from which states are copied directly. ``low_priority``: leave the processor to
    other programs that need it. ``name``: what others call this machine (:mod:`dcnr.membership.names`). ``serving_threads``: for
    answers to questions, at most; 0 = one for each core. ``lead``: the address at which it accepts the members of a group
    (:mod:`dcnr.roles.group`); ``tell_group`` hears how they join, and who is there. ``page``: for the volunteer of a
    community; it needs ``tell``. ``restart_with``: the arguments of ``dcnr`` with which the process starts again if its compute thread
    hangs; none = its own command line.

    Raises :class:`AddressInUse`, :class:`UsageError`, :class:`Unavailable` (home), and :class:`NotAdmitted`.
    """
    from dcnr.compute import environment
    from dcnr.membership.names import check_machine_name, invented
    from dcnr.store.nearby import open_nearby

    check_machine_name(name)
    restart = Restart(restart_with)
    if low_priority:
        lower_priority()
    nearby = None if store is None else open_nearby(store)
    if invite is None and not insecure:
        invite = _joined(home, bootstrap)
    if misbehave and invite is None:
        raise UsageError(
            "--misbehave is only for communities whose charter declares a test network (`dcnr charter new --test`): use the invite of "
            "one as --bootstrap"
        )
    candidates = [f"{_PNODE_HOST if invite is None else _EVERY_HOST}:{port}" for port in _PNODE_PORTS]
    if listen is not None:
        if invite is None:
            _check_listen(listen, insecure)
        host, _, port = listen.rpartition(":")
        candidates = [listen, *(f"{host}:{further}" for further in range(int(port) + 1, last_port + 1))]
    # Before any thread is started, so that all share one heap.
    environment.keep_freed_memory()
    with process_in(home, quiet=tell is not None) as (folder, sink):
        if invite is not None and not supervised():
            from dcnr.roles.joining import join_first

            asyncio.run(join_first(folder, invite, http_proxy, os.environ))
        if tell is not None:
            tell(f"others see this machine as {name or invented(folder.peer)}")
        capabilities = replace(measure_capabilities(threads, memory_bytes, portable), name=name)
        if (limit := min(upload_bytes_per_s, up_bytes_per_s)) < math.inf:
            capabilities = replace(capabilities, upload_limit_bytes_per_s=float(limit))
        if importlib.util.find_spec("pyarrow") is not None:  # Tables cannot be read without it.
            capabilities = replace(capabilities, data_from=tuple(data_from))
        code, hung = asyncio.run(
            _pnode(
                _PNode(
                    bootstrap=bootstrap,
                    candidates=candidates,
                    http_proxy=http_proxy,
                    upload_bytes_per_s=upload_bytes_per_s,
                    up_bytes_per_s=up_bytes_per_s,
                    down_bytes_per_s=down_bytes_per_s,
                    data_from=data_from,
                    invite=invite,
                    tell=tell,
                    relay=relay,
                    misbehave=tuple(misbehave),
                    store=nearby,
                    serving_threads=_serving_threads(serving_threads or _cores()),
                    portable=portable,
                    lead=lead,
                    tell_group=tell_group,
                    page=page,
                    hang_factor=restart.factor,
                ),
                folder,
                capabilities,
                sink,
            )
        )
    if page is not None and page.wanted is not None:
        page.restart(*page.wanted)
    if tell is not None:
        tell(f"starting again, because {hung}" if hung else "ended")
    if hung:
        restart()
    # Do not exit normally: unloading torch takes a second, and the compute thread may still run.
    end_process(code)


def lower_priority() -> None:
    """Leave the processor to other programs that need it. Threads that start later inherit it."""
    os.nice(max(0, _LOW_PRIORITY - os.nice(0)))


def _joined(home: Path, bootstrap: tuple[str, ...]) -> Invite | None:
    """The community of a home, if it is to connect to other machines: members do not speak to them without encryption."""
    from dcnr.membership.community import COMMUNITY, recall
    from dcnr.membership.invite import Invite

    path = home / COMMUNITY
    if not path.exists() or all(is_loopback(host_of(address)) for address in bootstrap):
        return None
    return Invite(community=recall(path.read_bytes()).community, addresses=bootstrap)


@dataclass(frozen=True, slots=True, kw_only=True)
class _PNode:
    """How a PNode runs: see :func:`run_pnode`."""

    bootstrap: tuple[str, ...]
    candidates: list[str]
    http_proxy: str
    upload_bytes_per_s: float
    up_bytes_per_s: float
    down_bytes_per_s: float
    data_from: Sequence[str]
    invite: Invite | None
    tell: Callable[[str], None] | None
    relay: bool
    misbehave: tuple[str, ...]
    store: FolderStore | None
    serving_threads: int
    portable: bool
    lead: str
    tell_group: Callable[[str], None]
    page: Page | None
    hang_factor: int


async def _pnode(options: _PNode, folder: HomeFolder, capabilities: Capabilities, sink: EventSink) -> tuple[int, str]:
    """Returns the exit code, and the reason if the process has to start again."""
    from dcnr.compute import environment
    from dcnr.compute.backend import TorchBackend
    from dcnr.compute.executor import TorchExecutor
    from dcnr.dataservice.pacer import Pacer
    from dcnr.dataservice.snapshot_store import SnapshotStore, WithholdingSnapshotStore
    from dcnr.inference.processes import PROGRAM, ServingProcesses
    from dcnr.machine import AddressesChanged, Computed, GroupChanged, Member
    from dcnr.membership.identity import sign
    from dcnr.membership.reachability import UNKNOWN, UNREACHABLE, whom_to_ask
    from dcnr.pnode.audit.misbehaving import announced
    from dcnr.pnode.audit.misbehavior_names import WITHHELD
    from dcnr.pnode.continuation import CONTINUATION
    from dcnr.pnode.data_parallel import tasks as model_tasks
    from dcnr.pnode.fence import FENCE
    from dcnr.pnode.pnode import PNodeMachine
    from dcnr.roles.group import lead
    from dcnr.runtime.driver import Driver, Ports
    from dcnr.runtime.forks import FORK_SERVERS
    from dcnr.runtime.process_worker import PROGRAM as COMPUTING
    from dcnr.runtime.process_worker import ProcessWorker
    from dcnr.runtime.tensors import CountedTable
    from dcnr.runtime.worker import ThreadWorker
    from dcnr.session.recipe import PORTABLE
    from dcnr.store.nearby import NearbyTransfer
    from dcnr.transport.grpc.client import OrchestratorClient
    from dcnr.transport.grpc.data_client import DataClient
    from dcnr.transport.grpc.link import Pace
    from dcnr.transport.grpc.relay import Relay
    from dcnr.transport.port_mapping import PortMapper

    table = CountedTable(TorchBackend())
    driver = Driver(table, LIMITS)
    pace = Pace(up=Pacer(options.up_bytes_per_s), down=Pacer(options.down_bytes_per_s))
    # A limit for everything includes the states.
    pacer = Pacer(options.upload_bytes_per_s) if options.up_bytes_per_s == math.inf else pace.up
    shelf = (WithholdingSnapshotStore if WITHHELD in options.misbehave else SnapshotStore)(
        folder, LIMITS, pacer, pace.down
    )
    http_proxy, bootstrap, member = options.http_proxy, options.bootstrap, None
    if options.invite is not None:
        from dcnr.roles.joining import Membership, presence

        member = Membership(folder, options.invite, http_proxy, os.environ)
        bootstrap = member.addresses
        capabilities = replace(capabilities, hostname=alias())
    security = None if member is None else member.security
    executor, liar = TorchExecutor(table), None
    if options.misbehave:
        from dcnr.roles.misbehaving import Liar

        assert security is not None
        liar = Liar(options.misbehave, executor, table, security)
    worker = ThreadWorker(liar.executor if liar else executor, use_idle_time=executor.use_idle_time)
    program = PROGRAM, [str(options.serving_threads)], dict(os.environ), sys.stderr
    # Portable kernels are slower, and a process that has them cannot get rid of them.
    start = (
        partial(FORK_SERVERS.popen, *program, None) if options.portable else partial(FORK_SERVERS.popen_alike, *program)
    )
    signing = None if member is None else partial(sign, folder.key)
    servings = ServingProcesses(folder, LIMITS, start, worker.yield_processor, signing)

    def computing_worker() -> ProcessWorker:
        """It has the kernels of this process, and one thread for each microbatch."""
        arguments = [str(capabilities.threads), PORTABLE if options.portable else "best", str(folder.path)]
        variables = dict(os.environ) | environment.variables(1, portable=options.portable)
        pack = partial(model_tasks.pack, content=lambda ref: table.backend.view(table.get(ref.handle)))
        return ProcessWorker(
            partial(FORK_SERVERS.popen_alike, COMPUTING, arguments, variables, sys.stderr),
            lambda task: pack(liar.task(task) if liar else task),
            model_tasks.unpack,
        )

    hub = await listen_on(
        options.candidates,
        folder,
        "pnode",
        driver,
        None,
        None,
        shelf,
        http_proxy,
        security,
        pace=pace,
        relay=Relay(LIMITS, pace) if options.relay else None,
        answers=servings,
    )

    async def measure_computing() -> Capabilities:
        """With the numeric class of the process in which this PNode contributes. With one thread, it is that of this process."""
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[object] = loop.create_future()
        measuring = computing_worker()
        measuring.start(loop, lambda event: None if outcome.done() else outcome.set_result(event))
        measuring.submit(1, model_tasks.Measure(portable=options.portable))
        found = await outcome
        await asyncio.to_thread(measuring.stop, LIMITS.link_grace_s)
        match found:
            case Computed(result=model_tasks.Measured(numeric_class=numeric_class)):
                return replace(capabilities, contributing_class=numeric_class)
        logger.warning("this machine contributes to no session, because its process has failed: %s", found)
        return capabilities

    if not capabilities.contributing_class:  # The state machine signs sums with it.
        capabilities = await measure_computing()
    machine = PNodeMachine(
        peer=folder.peer,
        incarnation=folder.incarnation,
        capabilities=capabilities,
        bootstrap=bootstrap,
        fence=folder.load(FENCE),
        continuation=folder.load(CONTINUATION),
        limits=replace(LIMITS, task_hopeless_factor=LIMITS.task_hopeless_factor * options.hang_factor),
        seed=seed_of(folder),
        community=None if member is None else member.community,
        presence=None if member is None else presence(member.security, folder),
    )

    orchestrators: dict[PeerId, tuple[str, ...]] = {}
    """Those that have answered, with their addresses, the one that was used first."""

    async def register(address: str) -> Registered:
        if member is not None:
            try:
                await member.join(address)
            except NotAdmitted as error:
                _fail(error)
        if reach is not None:
            await reach.ready(address)
        return await register_at(address)

    async def register_at(address: str) -> Registered:
        driver.post(AddressesChanged(addresses=hub.descriptor.addresses))
        async with OrchestratorClient(address, LIMITS, http_proxy, security) as client:
            said = announced(capabilities, options.misbehave)
            message = Register(descriptor=hub.descriptor, capabilities=said)
            try:
                reply: Registered = await client.call(message, LIMITS.dial_timeout_s)
            except OldStart as error:
                _start_above(folder, error)
            if liar is not None:  # The orchestrator has shown the newest charter.
                liar.check()
            orchestrators[reply.descriptor.peer] = (address, *reply.descriptor.addresses)
            return reply

    told = UNKNOWN

    def report(verdict: Verdict) -> None:
        """How others reach this machine: for `dcnr doctor`, and in short for the volunteer."""
        nonlocal told
        with suppress(OSError):  # The status line tells of a full disk.
            folder.persist_own(REACHABILITY, json.dumps(asdict(verdict)).encode())
        if options.tell is not None and verdict.state != told:
            reason = f": {verdict.reason}. What helps: {verdict.advice}" if verdict.state == UNREACHABLE else ""
            options.tell(f"for other PNodes, this machine is {verdict.state}{reason}")
        told = verdict.state

    async def announce() -> None:
        for addresses in list(orchestrators.values()):
            await register_at(addresses[0])

    regrouped = asyncio.Event()

    def regroup(members: tuple[Member, ...]) -> None:
        nonlocal capabilities
        driver.post(GroupChanged(members=members))
        lent = tuple(each.memory_bytes for each in members)
        capabilities = replace(capabilities, member_bytes=lent, member_threads=sum(each.threads for each in members))
        regrouped.set()

    async def announce_group() -> None:
        """One call after another, so that the newest one counts."""
        while await regrouped.wait():
            regrouped.clear()
            for addresses in list(orchestrators.values()):
                try:
                    await register_at(addresses[0])
                except DCNRError as error:  # The PNode registers again with its next link.
                    logger.info("%s has not heard of the group: %s", addresses[0], error)

    leader = await lead(options.lead, folder.path, capabilities, regroup, options.tell_group) if options.lead else None
    hub.tunnels.orchestrator = driver.orchestrator_address
    mapper = PortMapper()
    reach = None
    if not is_loopback(host_of(hub.listen)):
        from dcnr.transport.grpc.reach import Reach

        reach = Reach(
            hub=hub,
            server=hub.listen,
            orchestrators=lambda: whom_to_ask(orchestrators.values(), LIMITS.reach_asked),
            report=report,
            announce=announce,
            # Never open a port to the world that anybody could command.
            map_port=None if member is None else mapper.map,
            only_confirmed=member is not None,
        )
    stop_on_signals(driver)
    joined = asyncio.create_task(_announce_when_joined(driver, hub))
    tasks = [joined, asyncio.create_task(_watch_pause(folder.path / PAUSED, driver))]
    if leader is not None:
        tasks.append(asyncio.create_task(announce_group()))
    if reach is not None:
        tasks.append(asyncio.create_task(reach.run()))
    if options.tell is not None or leader is not None:
        narrator = Narrator(machine, options.tell or logger.info, security, None if leader is None else leader.note)
        tasks.append(asyncio.create_task(narrator.run()))
        if options.page is not None:
            volunteer = Volunteer(options.page, narrator, capabilities, folder.path / PAUSED, driver.shutdown)
            tasks.append(asyncio.create_task(volunteer.serve()))
    if liar is not None:
        tasks.append(asyncio.create_task(_until_refused(liar.watch(lambda: machine.activity().orchestrators))))
    for task in tasks:
        task.add_done_callback(_log_failure)
    client = DataClient(
        driver.orchestrator_address, table, LIMITS, http_proxy, pacer, hub.channels, pace.down, hub.uplink
    )
    async with client as service:
        transfer = _direct(service, table, options.data_from, folder) if options.data_from else service
        if options.store is not None:
            transfer = NearbyTransfer(transfer, options.store, LIMITS)
        if liar is not None:
            transfer = liar.transfer(transfer)
        try:
            code = await driver.run(
                machine,
                Ports(
                    links=hub,
                    home=folder,
                    sink=sink,
                    workers=(worker, computing_worker()),
                    servings=servings,
                    check_frame=machine.check_frame,
                    transfer=transfer,
                    admit=shelf.admit,
                    return_memory=environment.return_freed_memory,
                    register=register,
                ),
            )
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await mapper.close()
            if leader is not None:
                await leader.close()
    return code, machine.hung


def _fail(error: DCNRError) -> NoReturn:
    sys.stderr.write(f"error: {error}\n")
    end_process(1)


async def _until_refused(work: Awaitable[None]) -> None:
    """End the process when its network refuses it."""
    try:
        await work
    except Refused as error:
        _fail(error)


def _log_failure(task: asyncio.Task[None]) -> None:
    """The PNode works without its background tasks, but the volunteer should know."""
    if not task.cancelled() and (error := task.exception()) is not None:
        logger.error("a background task has failed", exc_info=error)


def _start_above(folder: HomeFolder, error: OldStart) -> NoReturn:
    """The home was restored from a backup. Start again, with a number above the known one."""
    logger.warning("%s; this home was probably restored from a backup, so the process starts again above that", error)
    folder.continue_above(error.known)
    logging.shutdown()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


async def _watch_pause(path: Path, driver: Driver) -> None:
    """While the file exists, the volunteer has paused the PNode."""
    from dcnr.machine import Pause

    paused = False
    while True:
        if await asyncio.to_thread(path.exists) != paused:
            paused = not paused
            driver.post(Pause(on=paused))
        await asyncio.sleep(_LOOK_S)


def _direct(service: DataClient, table: TensorTable, data_from: Sequence[str], folder: HomeFolder) -> ObjectTransfer:
    """Reads rows of tables on these hosts directly. The data service can also do it, so do not wait long."""
    from dcnr.data.remote.direct import DirectTransfer

    limits = replace(LIMITS, store_request_timeout_s=LIMITS.direct_timeout_s)
    sources = open_sources(data_from, only=True, limits=limits)
    return DirectTransfer(service, sources.read, table, sources.permission, folder.path / "tables", limits)


# --- process setup ---------------------------------------------------------------------------------------


async def _announce_when_joined(driver: Driver, hub: LinkHub) -> None:
    await driver.joined.wait()
    announce_ready(hub)


# --- addresses and capabilities ----------------------------------------------------------------------------


def _check_listen(listen: str, insecure: bool) -> None:
    """Refuse addresses other than loopback without ``insecure``, because there is no authentication."""
    host = host_of(listen)
    if not insecure and not is_loopback(host):
        raise UsageError(
            f"{listen} is reachable from other machines: join a community with `dcnr join INVITE`, or listen on 127.0.0.1. On a "
            "network that you trust, `dcnr orchestrator` and `dcnr pnode` also take --insecure"
        )


def _serving_threads(most: int) -> int:
    """One of :data:`SERVING_THREADS`."""
    return max(threads for threads in SERVING_THREADS if threads <= max(most, 1))


def _cores() -> int:
    """Physical ones that this process may use: a second thread on a core does not make products faster."""
    import psutil

    allowed = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    return max(1, min(allowed, psutil.cpu_count(logical=False) or allowed))


def measure_capabilities(threads: int, memory_bytes: int | None, portable: bool) -> Capabilities:
    """What this machine offers. Raises :class:`Unavailable` if there is no memory for VNodes."""
    numeric_class, class_facts, gflops = measure_kernels(threads, portable)
    logger.info("numeric class %s, %.1f GFLOP/s", numeric_class, gflops)
    from dcnr.model.compatibility import catalogue_digest, offered
    from dcnr.session.recipe import FEATURES, PORTABLE
    from dcnr.system.memory import available_bytes

    if memory_bytes is None:
        # The PNodes of a local network share this machine.
        share = max(2, int(os.environ.get("DCNR_PNODES_HERE", "1")))
        memory_bytes = available_bytes() // share - LIMITS.pnode_overhead_bytes
        if memory_bytes <= 0:
            raise Unavailable("there is no free memory for VNodes; use --memory to offer some anyway")
    return Capabilities(
        cores=os.cpu_count() or 1,
        memory_bytes=memory_bytes,
        architecture=platform.machine(),
        numeric_class=numeric_class,
        class_facts=class_facts,
        gflops=gflops,
        threads=threads,
        catalogue=catalogue_digest(),
        hostname=socket.gethostname(),
        node_types=offered(),
        features=tuple(name for name in FEATURES if portable or name != PORTABLE),
        contributing_class=numeric_class if threads == 1 else "",
    )
