"""The wiring of a running PNode: its state machine, connected with the transport, the home folder and the compute workers.

Importing this module loads NumPy and gRPC, so do it only after :mod:`dcnr.compute.training.environment` has prepared the process.
"""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import math
import os
import sys
from collections.abc import Awaitable, Coroutine, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from dcnr.base.installation import has_torch
from dcnr.base.limits import LIMITS
from dcnr.base.platform import allocator, children, processes
from dcnr.base.platform.cores import physical_cores
from dcnr.base.platform.machine_name import alias
from dcnr.base.sizes import mb
from dcnr.community.membership.identity import sign
from dcnr.community.membership.reachability import UNKNOWN, UNREACHABLE, ReachabilityVerdict, whom_to_ask
from dcnr.compute.datasets.remote.opening import open_sources
from dcnr.errors import DCNRError, NotAdmitted, OldStart, Refused
from dcnr.model.recipe.recipe import LORA_INT8
from dcnr.model.weight_formats import GGUF_FORMAT
from dcnr.pnode.activity import Activity, short_sentence
from dcnr.pnode.audit.misbehaving import announced
from dcnr.pnode.audit.misbehavior_names import WITHHELD, response_periods
from dcnr.pnode.continuation import CONTINUATION
from dcnr.pnode.data_parallel import tasks as model_tasks
from dcnr.pnode.fence import FENCE
from dcnr.pnode.limits import VolunteerLimits
from dcnr.pnode.pnode import INT8_WITHDRAWN, PNodeMachine
from dcnr.pnode.process.capabilities import default_memory_bytes
from dcnr.pnode.process.copy_keeper import CopyKeeper
from dcnr.pnode.process.disk_check import check_disk
from dcnr.pnode.process.group import lead
from dcnr.pnode.process.kernel_process import KernelProcess
from dcnr.pnode.process.limiter import Limiter
from dcnr.pnode.process.options import REACHABILITY, PNodeOptions
from dcnr.pnode.process.registrations import Registrations
from dcnr.pnode.process.serving_gpu import failure_advice, find_serving_gpu
from dcnr.pnode.process.training_pause import TrainingPause
from dcnr.pnode.process.training_workers import TrainingWorkers
from dcnr.pnode.process.volunteer import Narrator, VolunteerDashboard, local_time, warn_of_expiry
from dcnr.pnode.workers.executor import TorchExecutor, tensor_backend
from dcnr.pnode.workers.serving.processes import PROGRAM, ServingProcesses
from dcnr.protocol.machine import AddressesChanged, GroupChanged, Member, MemoryOffered, Pause
from dcnr.protocol.messages import Capabilities, Register, Registered, ServingGpu
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.data_service.snapshot_store import SnapshotStore, WithholdingSnapshotStore
from dcnr.runtime.driver.driver import Driver, Ports
from dcnr.runtime.driver.ports import EventSink, ObjectTransfer
from dcnr.runtime.driver.process_worker import ProcessWorker
from dcnr.runtime.driver.tensors import CountedTable
from dcnr.runtime.driver.worker import ThreadWorker
from dcnr.runtime.home.addresses import is_local
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.home.throttle import Throttle
from dcnr.runtime.process.descriptors import within_descriptors
from dcnr.runtime.process.forgetting import forget_when, forgetting_if_refused
from dcnr.runtime.process.joining import Membership, presence
from dcnr.runtime.process.lifecycle import announce_ready, end_process, listen_on, seed_of, stop_on_signals
from dcnr.runtime.process.state import copy_home, standby_home
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.nearby import NearbyTransfer, with_copied_pieces
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.link import BandwidthLimits
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.reach import Reach
from dcnr.runtime.transport.grpc.relay import Relay
from dcnr.runtime.transport.port_mapping import PortMapper

if TYPE_CHECKING:
    from dcnr.runtime.transport.grpc.group import Leader

logger = logging.getLogger("dcnr.pnode.process.main")

_IDLE_CHECK_S = 3.0
"""Interval at which an idle PNode returns freed memory. It is repeated because other threads free their buffers after the work has ended."""


class PNodeProcess:
    """The components of one running PNode, and the callbacks between them. :meth:`run` reads from start to shutdown."""

    hub: LinkHub
    machine: PNodeMachine
    sink: EventSink

    def __init__(self, options: PNodeOptions, folder: HomeFolder, capabilities: Capabilities) -> None:
        self.options, self.folder = options, folder
        self.table = CountedTable(tensor_backend(torch=has_torch()))
        self.driver = Driver(self.table, LIMITS)
        self.pace = BandwidthLimits(up=Pacer(options.up_bytes_per_s), down=Pacer(options.down_bytes_per_s))
        self.pacer = Pacer(options.upload_bytes_per_s, within=self.pace.up)
        kind = WithholdingSnapshotStore if WITHHELD in options.misbehave else SnapshotStore
        self.snapshots = kind(folder, LIMITS, self.pacer, self.pace.down)
        invite = options.invite
        self.member = None if invite is None else Membership(folder, invite, options.http_proxy, os.environ)
        self.bootstrap = options.bootstrap if self.member is None else self.member.addresses
        self.security = None if self.member is None else self.member.security
        self.capabilities = capabilities if self.member is None else replace(capabilities, hostname=alias())
        self.throttle = Throttle()
        self._serving_threads = options.serving_threads or physical_cores()
        self.pause = TrainingPause(self.throttle, options.threads + self._serving_threads)
        kernels = KernelProcess(options.threads, lambda child: self.throttle.track(child, pausable=lambda: True))
        executor, self.liar = TorchExecutor(self.table, lambda: kernels, folder.weights.spare_bytes), None
        if options.misbehave:
            from dcnr.pnode.process.misbehaving import Liar

            assert self.security is not None
            self.liar = Liar(tuple(options.misbehave), executor, self.table, self.security)
        self.worker = ThreadWorker(
            self.liar.executor if self.liar else executor,
            executor.use_idle_time,
            self.throttle.gate,
            kernels.cpu_seconds,
            lambda: self.throttle.training_paused,
        )
        self.training = TrainingWorkers(options, folder.path, self._pack, self.throttle, folder.weights.spare_bytes)
        self.training_workers: Sequence[ProcessWorker] = ()
        self.relay = Relay(within_descriptors(), self.pace) if options.relay else None
        self.limiter = Limiter(self, options)
        # `dcnr join` passes on the saved limits as options. If such a limit is removed, the default applies, not the option.
        saved = self.limiter.limits
        self._unlimited_rates = (
            math.inf if saved.up else options.up_bytes_per_s,
            math.inf if saved.down else options.down_bytes_per_s,
        )
        if saved.memory is not None and saved.memory == options.memory_bytes:
            self.capabilities = replace(self.capabilities, memory_bytes=max(default_memory_bytes(), 1))
        self._limits, self._often_away = saved, False
        self.narrator: Narrator | None = None
        self._has_volunteer = asyncio.Event()
        """Set when somebody reads the status or has set a limit. Only then the PNode asks the orchestrator why it is idle."""
        self.reach: Reach | None = None
        self.registrations = Registrations(self._send_registration, self.driver.is_linked)
        self.reachability = UNKNOWN

    async def run(
        self, addresses: list[str], store: FolderStore | None, hang_factor: int, sink: EventSink
    ) -> tuple[int, str]:
        """Listens on the first free address and runs until shutdown. Returns the exit code, and the reason if the process must restart."""
        options, folder, driver, pace = self.options, self.folder, self.driver, self.pace
        self.sink = sink
        folder.weights.limit_bytes = options.cache_limit_bytes
        copy, other_store = copy_home(folder.path), standby_home() / "store" if store is None else store.root
        folder.weights.nearby = copy / "store" / WEIGHTS, other_store / WEIGHTS
        servings = self._serving_processes()
        self.hub = hub = await listen_on(
            addresses,
            folder,
            "pnode",
            driver,
            None,
            None,
            self.snapshots,
            options.http_proxy,
            self.security,
            pace=pace,
            relay=self.relay,
            answers=servings,
        )
        self.capabilities = await self.training.offered(self.capabilities)
        if options.gpu:
            self.capabilities = replace(self.capabilities, serving_gpu=await asyncio.to_thread(self._serving_gpu))
        self.training_workers = self.training.workers()
        self.machine = machine = self._state_machine(hang_factor)
        await self.limiter.update()  # Before the first link, so that a resting PNode gets no work.
        leader = None
        if options.lead:
            leader = await lead(options.lead, folder.path, self.capabilities, self._on_group, options.tell_group)
        hub.tunnels.orchestrator = driver.orchestrator_address
        mapper = PortMapper()
        self.reach = None if is_local(hub.listen) else self._reach(mapper)
        stop_on_signals(driver)
        tasks = [asyncio.create_task(work) for work in self._background_work(machine, leader, servings)]
        for task in tasks:
            task.add_done_callback(_log_failure)
        async with DataClient(
            driver.orchestrator_address,
            self.table,
            LIMITS,
            options.http_proxy,
            self.pacer,
            hub.channels,
            pace.down,
            hub.uplink,
        ) as service:
            transfer = self._transfer(service, store)
            try:
                ports = Ports(
                    links=hub,
                    home=folder,
                    sink=self,
                    workers=(self.worker, *self.training_workers),
                    servings=servings,
                    check_frame=machine.check_frame,
                    transfer=transfer,
                    get_piece=with_copied_pieces(service.get_piece, copy),
                    admit=self.snapshots.admit,
                    return_memory=allocator.return_freed_memory,
                    register=self._register,
                )
                code = await driver.run(machine, ports)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                await mapper.close()
                if leader is not None:
                    await leader.close()
        return code, machine.hung

    # --- components ----------------------------------------------------------------------------------------

    def _serving_processes(self) -> ServingProcesses:
        arguments, environment = [self._serving_threads], dict(os.environ)

        async def start() -> children.AsyncChild:
            # A new program, because the fork servers have loaded torch.
            return self.throttle.track(await children.start_async(PROGRAM, arguments, environment))

        signing = None if self.member is None else partial(sign, self.folder.key)
        kind = ServingProcesses
        if periods := response_periods(self.options.misbehave):
            from dcnr.pnode.process.misbehaving import LyingServingProcesses

            kind = LyingServingProcesses
        settings = {"key_file": str(self.folder.key_file.absolute()), "misbehave": periods}
        settings["device"] = self.options.device
        callbacks = self.pause.request_arrived, self.throttle.measure
        return kind(self.folder, LIMITS, start, self.worker.yield_processor, signing, settings, *callbacks)

    def _serving_gpu(self) -> ServingGpu:
        options = self.options
        gpu = find_serving_gpu(options.device, options.gpu_memory_bytes)
        tell = options.tell or partial(logger.warning, "GPU: %s")
        if not gpu.failure:
            tell(
                f"if this PNode is trusted, {gpu.name} serves the models that fit into {mb(gpu.memory_bytes)}, agree with the CPU, "
                "and are faster there"
            )
        else:
            tell(failure_advice(gpu))
        return gpu

    def _pack(self, task: Any) -> bytes:
        """Serializes a task for a data-parallel worker process."""
        table = self.table
        task = self.liar.task(task) if self.liar else task
        return model_tasks.pack(task, lambda ref: table.backend.view(table.get(ref.handle)))

    def _state_machine(self, hang_factor: int) -> PNodeMachine:
        folder, member = self.folder, self.member
        return PNodeMachine(
            peer=folder.peer,
            incarnation=folder.incarnation,
            capabilities=self.capabilities,
            bootstrap=self.bootstrap,
            fence=folder.load(FENCE),
            continuation=folder.load(CONTINUATION),
            limits=replace(LIMITS, task_hopeless_factor=LIMITS.task_hopeless_factor * hang_factor),
            seed=seed_of(folder),
            secret=self.snapshots.secret,
            community=None if member is None else member.community,
            presence=None if member is None else presence(member.security, folder),
        )

    def _reach(self, mapper: PortMapper) -> Reach:
        return Reach(
            hub=self.hub,
            server=self.hub.listen,
            orchestrators=lambda: whom_to_ask(self.registrations.orchestrators(), LIMITS.reach_asked),
            report=self._on_reachability,
            announce=self.registrations.changed,
            # Outside a community, anybody could command the PNode through a mapped port.
            map_port=None if self.member is None else mapper.map,
            only_confirmed=self.member is not None,
        )

    def _transfer(self, service: DataClient, store: FolderStore | None) -> ObjectTransfer:
        """Returns the PNode's transfer of examples and states: the data service, with direct reads and injected faults as configured."""
        transfer: ObjectTransfer = service
        if self.options.data_from:
            from dcnr.runtime.data_service.direct import DirectTransfer

            # The data service can also read these tables, so the timeout is short.
            limits = replace(LIMITS, store_request_timeout_s=LIMITS.direct_timeout_s)
            sources, cache = open_sources(self.options.data_from, only=True, limits=limits), self.folder.path / "tables"
            claim = self.folder.space.claim
            transfer = DirectTransfer(service, sources.read, self.table, sources.permission, cache, limits, claim)
        if store is not None:
            transfer = NearbyTransfer(transfer, store, LIMITS)
        return transfer if self.liar is None else self.liar.transfer(transfer)

    # --- registration --------------------------------------------------------------------------------------

    async def _register(self, address: str) -> Registered:
        await self._join(address)
        if self.reach is not None:
            await self.reach.ready(address)
        reply = await self._register_with_admission(address)
        if self.reach is not None:
            self.reach.check_again()
        return reply

    async def _register_with_admission(self, address: str) -> Registered:
        """Registers, and renews the admission if the orchestrator shows a charter without its signer, as after a takeover."""
        try:
            return await self.registrations.register(address)
        except Refused:
            if self.member is None or self.member.is_admitted:
                raise
        await self._join(address)
        return await self.registrations.register(address)

    async def _join(self, address: str) -> None:
        """Gets the admission to the community, if there is one. A PNode that is refused deletes what it holds, and ends."""
        if self.member is not None:
            await _exit_on(NotAdmitted, forgetting_if_refused(self.member.join(address), self.folder.path))

    async def _send_registration(self, address: str) -> Registered:
        self.driver.post(AddressesChanged(addresses=self.hub.descriptor.addresses))
        async with OrchestratorClient(address, LIMITS, self.options.http_proxy, self.security) as client:
            capabilities = announced(self.offered(), tuple(self.options.misbehave))
            message = Register(descriptor=self.hub.descriptor, capabilities=capabilities, secret=self.snapshots.secret)
            try:
                reply: Registered = await client.call(message, LIMITS.dial_timeout_s)
            except OldStart as error:
                _restart_above(self.folder, error)
            if self.liar is not None:  # The orchestrator has shown the newest charter.
                self.liar.check()
            return reply

    def _on_reachability(self, verdict: ReachabilityVerdict) -> None:
        """Saves how other PNodes reach this one for `dcnr doctor`, and tells the volunteer of a change."""
        with suppress(OSError):  # The status line reports a full disk.
            self.folder.persist_own(REACHABILITY, json.dumps(asdict(verdict)).encode())
        if self.options.tell is not None and verdict.state != self.reachability:
            reason = f": {verdict.reason}. What helps: {verdict.advice}" if verdict.state == UNREACHABLE else ""
            self.options.tell(f"for other PNodes, this machine is {verdict.state}{reason}")
        self.reachability = verdict.state

    def _on_group(self, members: tuple[Member, ...]) -> None:
        self.driver.post(GroupChanged(members=members))
        memory, threads = tuple(each.memory_bytes for each in members), sum(each.threads for each in members)
        self.capabilities = replace(self.capabilities, member_bytes=memory, member_threads=threads)
        self.registrations.changed()

    def emit(self, kind: str, session: str | None, data: Mapping[str, Any]) -> None:
        """Logs an event of the state machine. If the int8 kernels have failed, the PNode registers again without their features."""
        self.sink.emit(kind, session, data)
        if kind == INT8_WITHDRAWN:
            features = tuple(
                name for name in self.capabilities.features if name not in (LORA_INT8, GGUF_FORMAT.feature)
            )
            self.capabilities = replace(self.capabilities, features=features)
            self.registrations.changed()

    # --- the volunteer's limits (``LimitedPNode``) ---------------------------------------------------------

    def activity(self) -> Activity:
        return self.machine.activity()

    def status(self) -> str:
        if self.narrator is not None:
            return self.narrator.lasting
        return short_sentence(self.activity().lasting(), local_time)

    def disk_bytes(self) -> int:
        return self.folder.space.used_bytes

    def rest(self, reason: str) -> None:
        self.driver.post(Pause(on=bool(reason), reason=reason))

    def abort_workers(self) -> None:
        for worker in self.training_workers:
            worker.abort()

    def offer(self, limits: VolunteerLimits, *, often_away: bool, relays: bool) -> None:
        before, self._limits, self._often_away = self.offered(), limits, often_away
        if limits != VolunteerLimits():
            self._has_volunteer.set()
        self.folder.space.limit_bytes = limits.disk
        self.pace.up.set_rate(limits.up or self._unlimited_rates[0])
        self.pace.down.set_rate(limits.down or self._unlimited_rates[1])
        if self.relay is not None:
            self.relay.enable(relays)
        self.driver.post(MemoryOffered(memory_bytes=self.offered().memory_bytes))
        if self.offered() != before:
            self.registrations.changed()

    def offered(self) -> Capabilities:
        """Returns the PNode's capabilities within its volunteer's limits."""
        limits, own = self._limits, self.capabilities
        share, upload = limits.cpu or 1.0, min(self.options.upload_bytes_per_s, limits.up or self._unlimited_rates[0])
        return replace(
            own,
            memory_bytes=limits.memory or own.memory_bytes,
            gflops=share * own.gflops,
            kernel_gflops=share * own.kernel_gflops,
            portable_gflops=share * own.portable_gflops,
            upload_limit_bytes_per_s=float(upload) if upload < math.inf else 0.0,
            often_away=self._often_away,
        )

    # --- background tasks ----------------------------------------------------------------------------------

    def _background_work(
        self, machine: PNodeMachine, leader: Leader | None, servings: ServingProcesses
    ) -> Iterator[Coroutine[Any, Any, None]]:
        options = self.options
        yield self._announce_when_joined()
        yield self.limiter.run()
        yield self.throttle.run()
        yield self.pause.run(machine.activity, servings.is_answering)
        yield self.registrations.run()
        yield self._return_memory_when_idle()
        if self.reach is not None:
            yield self.reach.run()
        tell, tell_member = options.tell or logger.info, leader.note if leader else None
        narrator = Narrator(
            machine, tell, self.security, tell_member, lambda: self.limiter.throttling or self.pause.status
        )
        if options.tell is not None or leader is not None:
            self._has_volunteer.set()
        yield self._narrate(narrator)
        if self.security is not None:
            yield warn_of_expiry(machine.peer, self.security.community, options.tell)
        if self.member is not None:
            yield forget_when(lambda: not machine.may_hold_documents(), self.folder.path)
            yield check_disk(self.driver.joined, narrator.ask, self.folder, tell)
            yield CopyKeeper(
                member=self.member,
                home=self.folder.path,
                http_proxy=options.http_proxy,
                pacer=self.pace.down,
                tell=tell,
            ).run()
        if options.page is not None:
            yield VolunteerDashboard(
                options.page, narrator, self.limiter, self.offered, options.home, self.driver.shutdown
            ).serve()
        if options.metrics is not None:
            from dcnr.pnode.process.metrics import PNodeMetrics

            metrics = PNodeMetrics(activity=machine.activity, pace=self.pace, space=self.folder.space)
            yield options.metrics.serve(metrics.collect, community=self.security is not None)
        if self.liar is not None:
            yield _exit_on(Refused, self.liar.watch(lambda: machine.activity().orchestrators))

    async def _narrate(self, narrator: Narrator) -> None:
        await self._has_volunteer.wait()
        self.narrator = narrator
        await narrator.run()

    async def _return_memory_when_idle(self) -> None:
        """Gives the memory of finished work back to the system, which the allocator would keep for the next tensors."""
        worked = True
        while True:
            await asyncio.sleep(_IDLE_CHECK_S)
            if not (working := self.activity().working):
                if worked:
                    gc.collect()
                await asyncio.to_thread(allocator.return_freed_memory)
            worked = working

    async def _announce_when_joined(self) -> None:
        await self.driver.joined.wait()
        announce_ready(self.hub)


async def _exit_on(kind: type[DCNRError], work: Awaitable[object]) -> None:
    """Awaits ``work``, and ends the process with an error message if it raises ``kind``."""
    try:
        await work
    except kind as error:
        sys.stderr.write(f"error: {error}\n")
        end_process(1)


def _log_failure(task: asyncio.Task[None]) -> None:
    """Logs the exception of a background task. The PNode keeps running without the task."""
    if not task.cancelled() and (error := task.exception()) is not None:
        logger.error("a background task has failed", exc_info=error)


def _restart_above(folder: HomeFolder, error: OldStart) -> NoReturn:
    """Restarts the process with an incarnation above the one that the orchestrator knows, after the home was restored from a backup."""
    logger.warning("%s; this home was probably restored from a backup, so the process starts again above that", error)
    folder.continue_above(error.known)
    logging.shutdown()
    processes.replace([sys.executable, *sys.orig_argv[1:]])
