"""The asyncio shell around one state machine: queues events, performs effects in tasks and keeps one :class:`~dcnr.protocol.machine.Tick` timer.

All decisions are in the state machine. Events that occur while effects are performed wait in order, so it is never called recursively.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Any

from dcnr.base.limits import Limits
from dcnr.errors import DCNRError, Unreachable
from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.protocol import machine as e
from dcnr.protocol.messages import Message, PartData, Registered, RowsRef, TensorFrame
from dcnr.runtime.driver.clients import PendingCalls
from dcnr.runtime.driver.ports import (
    EventSink,
    Home,
    InferenceService,
    Links,
    ObjectTransfer,
    PieceReader,
    RefusalProbe,
    Store,
)
from dcnr.runtime.driver.process_worker import ProcessWorker
from dcnr.runtime.driver.store_effects import StoreEffects
from dcnr.runtime.driver.tensors import CountedTable
from dcnr.runtime.driver.transfers import Transfers
from dcnr.runtime.driver.worker import ThreadWorker

logger = logging.getLogger(__name__)

EXIT_BUG = 70
"""Exit code after an exception in a state machine or in the driver itself (EX_SOFTWARE of sysexits.h)."""


@dataclass(slots=True, kw_only=True)
class Ports:
    """The I/O implementations that a driver uses. Those that its role does not need are ``None``."""

    links: Links
    home: Home
    sink: EventSink
    workers: Sequence[ThreadWorker | ProcessWorker] = ()
    check_frame: Callable[[PeerId, TensorFrame], str | None] = lambda peer, frame: None
    complete: Callable[[Message], Message] = lambda message: message
    """Hook that adds the process's resident memory to a reply, which a state machine cannot know."""
    # For PNodes.
    transfer: ObjectTransfer | None = None
    get_piece: PieceReader | None = None
    return_memory: Callable[[], None] | None = None
    """Callback that returns freed memory to the operating system when a session has ended here."""
    admit: Callable[[SessionId, str], None] | None = None
    """Callback (session, token) that performs :class:`~dcnr.protocol.machine.Admit`."""
    servings: InferenceService | None = None
    register: Callable[[str], Awaitable[Registered]] | None = None
    """Function that registers this PNode at the orchestrator with the given address (the RPC ``Membership.Register``)."""
    # For orchestrators.
    refuses: RefusalProbe | None = None
    store: Store | None = None
    delete_dataset: Callable[[str], Awaitable[object]] | None = None
    plan: Callable[[Any], Any] | None = None
    """The placement function, which runs in a thread."""


class Driver:
    """Runs one state machine until it emits ``Exit``. Implements ``LinkEvents``; ``clients`` implements ``ClientCalls``.

    It is created before the I/O code that reports to it, and before the state machine, which needs its address. Both are passed to
    :meth:`run`; earlier events wait.
    """

    def __init__(self, table: CountedTable, limits: Limits) -> None:
        self.table = table
        self._limits = limits
        self._events: deque[e.Event] = deque()
        self._draining = False
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self.clients = PendingCalls(limits, self.post)
        self._orchestrators: dict[PeerId, str] = {}
        """The last known address of each orchestrator that this process has registered at or had a connection to."""
        self._direct: dict[PeerId, str] = {}
        """The address without a relay at which each orchestrator has accepted a registration, until one fails there."""
        self._linked: dict[PeerId, e.LinkUp] = {}
        self._dialing: dict[PeerId, list[tuple[PeerId, str]]] = {}
        """Per orchestrator being connected to, the (peer id, address) of each ``Dial`` effect that waits for the outcome; the id may be ''."""
        self.joined = asyncio.Event()
        """Set at the first link to an orchestrator, when a PNode is ready."""
        self._ports: Ports | None = None
        self._exit: asyncio.Future[e.Exit] | None = None

    # --- life ----------------------------------------------------------------------------------------------

    async def run(self, machine: e.Machine, ports: Ports) -> int:
        """Drive the state machine to its ``Exit``; returns the process's exit code, 70 after a bug."""
        self._machine = machine
        self._ports = ports
        self._loop = asyncio.get_running_loop()
        self._exit = self._loop.create_future()
        # One thread keeps writes in order. It is not that of snapshots, so that a fence never waits for one.
        self._fences = concurrent.futures.ThreadPoolExecutor(1, "fences")
        self._transfers = Transfers(
            ports.home, ports.transfer, ports.return_memory, self.table, self._limits, self.post, ports.get_piece
        )
        self._store = None if ports.store is None else StoreEffects(ports.store, self._limits, self.post)
        try:
            for worker in ports.workers:
                worker.start(self._loop, self.post)
            self._events.appendleft(e.Tick())
            self._wake()
            last = await self._exit
        finally:
            machine.close()
            await self._end(ports)
        logger.log(logging.ERROR if last.code else logging.INFO, "exit %d: %s", last.code, last.reason)
        return last.code

    async def _end(self, ports: Ports) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.clients.end()
        await ports.links.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for worker in ports.workers:
            if not await asyncio.to_thread(worker.stop, self._limits.link_grace_s):
                logger.warning("a compute task was still running at the end")
        self._fences.shutdown(wait=True)
        self._transfers.stop()

    def shutdown(self, reason: str) -> None:
        """Ask the state machine to end (SIGTERM, Ctrl-C). Call it on the loop's thread."""
        self.post(e.Shutdown(reason=reason))

    # --- events in -----------------------------------------------------------------------------------------

    def post(self, event: e.Event) -> None:
        """Queue an event. Call it on the loop's thread."""
        self._events.append(event)
        self._wake()

    def _wake(self) -> None:
        if self._exit is not None and not self._draining:
            self._draining = True
            self._loop.call_soon(self._drain)

    def _drain(self) -> None:
        # Handle only the current events, so that other work on the loop can run before new ones.
        for _ in range(len(self._events)):
            if self._exit is None or self._exit.done():
                self._events.clear()
                break
            event = self._events.popleft()
            try:
                for effect in self._machine.handle(e.Instant(self._loop.time()), event):
                    self._perform(effect)
            except Exception as error:  # Neither a state machine nor its driver continues after a bug.
                self._crash(f"handling {event!r:.2000}", error)
                break
        self._draining = False
        if self._events:
            self._wake()
        else:
            self._arm()

    def _arm(self) -> None:
        """Keep one timer at or before the state machine's deadline. For a later deadline, the timer is set again when it fires."""
        deadline = self._machine.deadline()
        if deadline is None or self._exit is None or self._exit.done():
            return
        if self._timer is not None:
            if self._timer.when() <= deadline:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(deadline, self._fire)

    def _fire(self) -> None:
        self._timer = None
        deadline = self._machine.deadline()
        if deadline is not None and deadline <= self._loop.time():
            self.post(e.Tick())
        else:
            self._arm()

    def _crash(self, context: str, error: BaseException) -> None:
        logger.critical("bug while %s", context, exc_info=error)
        if self._exit is not None and not self._exit.done():
            self._exit.set_result(e.Exit(code=EXIT_BUG, reason=f"{type(error).__name__} while {context:.200}"))

    # --- LinkEvents ----------------------------------------------------------------------------------------

    def link_up(self, peer: PeerId, incarnation: Incarnation, role: str, address: str) -> None:
        registered = role != "orchestrator" or peer in self._dialing
        up = e.LinkUp(
            peer=peer,
            incarnation=incarnation,
            role=role,
            address=address,
            registered=registered,
        )
        self._linked[peer] = up
        if role == "orchestrator":
            self._orchestrators[peer] = address
            if registered:
                self.joined.set()
        self.post(up)
        for _, asked in self._dialing.pop(peer, ()):
            if asked != address:  # Two addresses of one orchestrator were tried; this link ends both attempts.
                self.post(replace(up, address=asked))

    def link_down(self, peer: PeerId, reason: str, reason_code: str = "") -> None:
        # Report a failed attempt with the name that the state machine used, because it may not know the real one yet.
        self._linked.pop(peer, None)
        for name, address in self._dialing.pop(peer, [(peer, "")]):
            self.post(e.LinkDown(peer=name, reason=reason, reason_code=reason_code, address=address))

    def received(self, peer: PeerId, incarnation: Incarnation, message: Message) -> None:
        if isinstance(message, PartData) and self._ports is not None and self._ports.servings is not None:
            # Each token of a split model waits for this, and the state machine has nothing to decide about it.
            self._ports.servings.pass_stage_data(peer, message)
        else:
            self.post(e.Received(peer=peer, incarnation=incarnation, message=message))

    def check_frame(self, peer: PeerId, frame: TensorFrame) -> str | None:
        return "the process is starting" if self._ports is None else self._ports.check_frame(peer, frame)

    def is_linked(self, peer: PeerId) -> bool:
        return peer in self._linked

    def orchestrator_address(self, peer: PeerId) -> str:
        """The last address of an orchestrator, preferably one that needs no relay. Raises :class:`Unreachable` if it has never answered."""
        if peer not in self._orchestrators:
            raise Unreachable(f"the address of orchestrator {peer} is not known")
        return self._direct.get(peer, self._orchestrators[peer])

    # --- effects out ---------------------------------------------------------------------------------------

    @property
    def _active_ports(self) -> Ports:
        assert self._ports is not None, "run() has not been called"
        return self._ports

    def _perform(self, effect: e.Effect) -> None:
        ports = self._active_ports
        match effect:
            case e.Send(peer=peer, message=message):
                ports.links.send(peer, message)
            case e.Release(handles=handles):
                for handle in handles:
                    self.table.release(handle)
            case e.Compute(task=task, worker=number, what=what):
                ports.workers[number].submit(task, what)
            case e.Cancel(task=task):
                for worker in ports.workers:
                    worker.cancel(task)
            case e.Emit(kind=kind, session=session, data=data):
                ports.sink.emit(kind, session, data)
            case e.Dial(peer=peer, addresses=addresses):
                if ports.register is not None and (peer == "" or peer in self._orchestrators):
                    self._start(self._register_and_dial(peer, addresses), effect)
                else:
                    ports.links.dial(peer, addresses)
            case e.Knock():
                self._start(self._knock(effect), effect)
            case e.Close(peer=peer, reason=reason):
                ports.links.close(peer, reason, effect.reason_code)
                self.link_down(peer, reason, effect.reason_code)
            case e.Persist(key=key, data=data):
                self._start(self._persist(key, data), effect)
            case e.Exit():
                assert self._exit is not None
                if not self._exit.done():
                    self._exit.set_result(effect)
            case (
                e.Download()
                | e.Keep()
                | e.Fetch(ref=RowsRef())
                | e.FetchRetained()
                | e.ReserveWeights()
                | e.InstallWeights()
            ):
                self._start(self._transfers.perform(effect), effect)
            case e.Fetch(id=id, ref=tuple() as values):
                self._transfers.fetch_inline(id, values)
            case e.Upload(id=id) | e.Obtain(id=id) | e.GetPiece(id=id):
                self._transfers.stoppable[id] = self._start(self._transfers.perform(effect), effect)
            case e.StopUpload(id=id):
                self._transfers.stop_transfer(id)
            case e.Retain():
                self._transfers.retainer.keep(effect)
            case e.Settle(session=session, step=step):
                self._start(self._transfers.retainer.settle(session, step), effect)
            case e.Discard():
                self._start(self._transfers.discard(effect), effect)
            case e.Delete():
                self._start(self._transfers.delete(effect), effect)
            case e.ScanHome():
                self._start(self._transfers.scan(), effect)
            case e.Evict(objects=objects):
                self._start(self._transfers.evict(objects), effect)
            case e.Admit(session=session, token=token):
                assert ports.admit is not None
                ports.admit(session, token)
                self._transfers.retainer.flush()  # The others may ask for tensors.
            case e.Serve():
                assert ports.transfer is not None
                self._start(self._servings.serve(effect, ports.transfer, ports.links, self.post), effect)
            case e.Permit(serving=serving, tokens=tokens, read=read, source=source):
                self._servings.permit(serving, tokens, read, source)
            case e.ResizeCaches():
                self._servings.resize(effect)
            case e.GrantGpu(serving=serving, grant=grant):
                self._servings.grant_gpu(serving, grant)
            case e.DrawAgain():
                self._start(self._servings.draw_again(effect, self.post), effect)
            case e.StopServing(serving=serving, patience_s=patience_s):
                self._servings.stop(serving, patience_s)
            case _ if isinstance(effect, e.StoreRequest):
                self._start(self._store_effects.ask(effect), effect)
            case e.StoreDeleteDataset() if ports.delete_dataset is not None:
                self._start(self._store_effects.delete_dataset(effect, ports.delete_dataset), effect)
            case e.StoreDelete(keys=keys):
                self._start(self._store_effects.delete(keys), effect)
            case e.StoreHint(key=key, data=data, reported=reported):
                self._start(self._store_effects.hint(key, data, reported=reported), effect)
            case e.Plan(id=id, problem=problem):
                self._start(self._plan(id, problem), effect)
            case e.Respond(id=id, message=message, last=last):
                self.clients.respond(id, ports.complete(message), last)
            case _:
                raise AssertionError(f"unknown effect {effect!r:.500}")

    @property
    def _servings(self) -> InferenceService:
        servings = self._active_ports.servings
        assert servings is not None
        return servings

    @property
    def _store_effects(self) -> StoreEffects:
        assert self._store is not None
        return self._store

    def _start(self, work: Coroutine[Any, Any, None], effect: e.Effect) -> asyncio.Task[None]:
        """Runs the coroutine that performs ``effect`` as an asyncio task. An exception that escapes from it is a bug, and ends the process."""
        task = self._loop.create_task(work)
        self._tasks.add(task)

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if not task.cancelled() and (error := task.exception()) is not None:
                self._crash(f"performing {type(effect).__name__}", error)

        task.add_done_callback(ended)
        return task

    # --- a PNode's effects ---------------------------------------------------------------------------------

    async def _register_and_dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None:
        """Register at the first address that answers, then open a link to that orchestrator."""
        register = self._active_ports.register
        assert register is not None
        reason, reason_code = "no address", ""
        for address in addresses:
            try:
                reply = await register(address)
            except DCNRError as error:
                reason = str(error) if address in str(error) else f"{address}: {error}"
                reason_code = error.reason_code
                self._direct = {known: at for known, at in self._direct.items() if at != address}
                continue
            orchestrator = reply.descriptor.peer
            self._orchestrators[orchestrator] = address
            if "/" not in address:
                self._direct[orchestrator] = address
            if peer not in ("", orchestrator):
                reason = f"{address} is now orchestrator {orchestrator}"
                self.post(e.LinkDown(peer=peer, reason=reason))
            elif orchestrator in self._linked:
                # The link to this orchestrator is already open; every attempt must end in LinkUp or LinkDown.
                up = self._linked[orchestrator] = replace(self._linked[orchestrator], address=address, registered=True)
                self.joined.set()
                self.post(up)
                return
            else:
                self._dialing.setdefault(orchestrator, []).append((peer, address))
            self._active_ports.links.dial(orchestrator, (address,))
            return
        address = addresses[0] if addresses else ""
        self.post(e.LinkDown(peer=peer, reason=reason, reason_code=reason_code, address=address))

    async def _persist(self, key: str, data: bytes) -> None:
        try:
            await self._loop.run_in_executor(self._fences, self._active_ports.home.persist, key, data)
        except OSError as error:
            self.post(e.PersistFailed(key=key, reason=str(error)))
        else:
            self.post(e.Persisted(key=key))

    # --- an orchestrator's effects -------------------------------------------------------------------------

    async def _knock(self, effect: e.Knock) -> None:
        refuses = self._active_ports.refuses
        assert refuses is not None
        refused = await refuses(effect.addresses, effect.hostname)
        self.post(e.Knocked(peer=effect.peer, incarnation=effect.incarnation, refused=refused))

    async def _plan(self, id: int, problem: Any) -> None:
        plan = self._active_ports.plan
        assert plan is not None
        self.post(e.Planned(id=id, answer=await asyncio.to_thread(plan, problem)))
