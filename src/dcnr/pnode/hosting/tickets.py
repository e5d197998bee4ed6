"""The life cycle of this PNode's hosts: tickets, adoption by a new owner, withdrawal, and the replicas of peer snapshots."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Hashable
from dataclasses import dataclass, replace
from functools import partial

from dcnr.base.limits import Limits
from dcnr.base.sizes import mb
from dcnr.errors import DCNRError, ProtocolError, Refused
from dcnr.ids import Epoch, Incarnation, Instance, NetworkId, PeerId, SessionId, is_sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.memory_budget import Budget, Demand, Priority
from dcnr.model.model import Model
from dcnr.model.recipe.columns import Pairs
from dcnr.model.rewrite import for_serving
from dcnr.pnode.authority import Authority
from dcnr.pnode.compute_queue import ComputeQueue
from dcnr.pnode.data_parallel.contributor import ContributorSession
from dcnr.pnode.data_parallel.sessions import ContributorSessions
from dcnr.pnode.data_parallel.tasks import shared
from dcnr.pnode.data_parallel.updater import UpdaterHost
from dcnr.pnode.data_parallel.worker_process import ModelProcess, ModelProcessManager
from dcnr.pnode.fence import Fence
from dcnr.pnode.hosting.assignment import Sign
from dcnr.pnode.hosting.host import Host
from dcnr.pnode.hosting.snapshots import SnapshotWriter
from dcnr.pnode.jobs import Ids
from dcnr.pnode.links import LinkManager
from dcnr.pnode.memory import PNodeMemory
from dcnr.pnode.packed_files import PackedFile, mapping
from dcnr.pnode.pipeline.host import PipelineHost
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Admit, Discard, Effect, Emit, Instant, Send, Settle
from dcnr.protocol.machine.flow import Asked, Flows
from dcnr.protocol.messages.auditing import PREEMPTED
from dcnr.protocol.messages.registration import NO_TORCH
from dcnr.protocol.session.light_pnodes import lacks_torch
from dcnr.protocol.session.log import Entry, Kind
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import release_in


@dataclass(eq=False, repr=False, kw_only=True)
class Hosts(dict[SessionId, Host]):
    """This PNode's hosts, by session. It creates and drops them, and asks for their memory. Effects are appended to ``out``."""

    peer: PeerId
    incarnation: Incarnation
    capabilities: m.Capabilities
    limits: Limits
    out: list[Effect]
    ids: Ids
    sign: Sign | None
    worker: ComputeQueue
    links: LinkManager
    fence: Fence
    authority: Authority
    flows: Flows
    processes: ModelProcessManager
    memory: PNodeMemory

    def __post_init__(self) -> None:
        self.now = Instant(0.0)
        self.retired: list[Host] = []
        """Dropped hosts whose compute tasks have not returned."""
        self.expiry: dict[SessionId, Instant] = {}
        """Expiry time, by session, of an unused temporary host, or of the files that are kept for audits of a session that has left."""
        self._models: dict[tuple[NetworkId, tuple[str, ...], Pairs], Model] = {}
        self._replicas_held: dict[SessionId, Epoch] = {}
        """Sessions for which this PNode is a replica holder, each with the epoch of the owner that requested it."""
        self._former: dict[SessionId, SnapshotWriter] = {}
        """Snapshots of audited sessions that have left. If one returns, its new host must not delete those that audits still need."""
        self.contributors: ContributorSessions | None = None
        self.reserve_disk: Callable[[SessionId, int], str] = lambda session, size_bytes: ""
        """Reserves bytes in the home for a session. Returns why the disk limit has no room for them, or ''."""

    def commanded(self, peer: PeerId, session: SessionId, epoch: Epoch, instance: int | None = None) -> Host | None:
        """Returns the accepted host that a command is for, if any. Answers a command of an older epoch with ``StaleEpoch``."""
        if self.fence.refuses(peer, session, epoch):
            return None
        host = self.get(session)
        if host is None or not host.accepted or host.epoch != epoch:
            return None
        return host if instance is None or host.instance == instance else None

    def skip(self, gap_s: float) -> None:
        """Postpones the expiry of temporary hosts and audit files by ``gap_s`` seconds, for which this process was suspended."""
        self.expiry = {session: Instant(at + gap_s) for session, at in self.expiry.items()}

    # --- memory ---------------------------------------------------------------------------------------------

    def _users(self) -> list[Host]:
        # The last task of a dropped idle audit must not make the PNode refuse the work for which it was dropped.
        return [*self.values(), *(host for host in self.retired if not host.tickets.preemptible)]

    def demands(self) -> dict[Hashable, Demand]:
        return {host: self._demand(host) for host in self._users()}

    def _demand(self, host: Host) -> Demand:
        work, priority = "training", Priority.TRAINING
        if host.tickets.preemptible:
            work, priority = "idle audit", Priority.IDLE
        elif host.auditing:
            work, priority = "audit", Priority.TRAINING_AUDIT
        elif host.serving:
            work = "evaluation"
        demand = Demand(
            name=f"{work} of session {host.stored_in[:8]}",
            priority=priority,
            least_bytes=host.reserved_bytes,
            pinned=priority is Priority.TRAINING or host.dropped,
        )
        if host.model.int8_base:
            # Training has the room for its evaluations from the start, so that they shrink no cache.
            headroom_bytes = self.limits.pnode_overhead_bytes + host.headroom_bytes
            demand = replace(demand, headroom_bytes=headroom_bytes, in_headroom=host.serving)
        return mapping(demand, host.packed)

    def obey(self, plan: Budget[Hashable]) -> None:
        for host in [host for host in self.values() if host in plan.missing]:
            self.drop(host)
            self._answer(host.owner, host.tickets, PREEMPTED, plan.missing[host], reason_code="audit_preempted")

    def open_passes(self) -> int:
        return sum(host.open_passes() for host in self._users())

    def contributing(self) -> list[ContributorSession]:
        return [] if self.contributors is None else self.contributors.active()

    def packed(self) -> dict[str, PackedFile]:
        """Returns the files of packed weights that training sessions have reserved, by session."""
        return {session: host.packed for session, host in self.items() if host.packed and not host.temporary}

    # --- the worker process of a data-parallel session ------------------------------------------------------

    def process_changed(self, process: ModelProcess) -> None:
        """Ignores new weights in the worker process, because the updater has made them itself."""

    def process_lost(self, process: ModelProcess, reason: str, reason_code: str) -> None:
        if (host := self.get(process.session)) is not None:
            host.process_lost(process, reason, reason_code)

    # --- tickets --------------------------------------------------------------------------------------------

    async def take(self, peer: PeerId, tickets: m.Tickets) -> None:
        """Accepts a ticket when the fence is written and the previous host's tasks have returned, or refuses it with a reason."""
        if self.fence.refuses(peer, tickets.session, tickets.epoch):
            return
        old = self.get(tickets.session)
        if old is not None:
            if old.instance == tickets.instance and old.epoch == tickets.epoch:
                self.used(old)
                if old.accepted:
                    self._answer(peer, tickets)
                return
            if old.instance > tickets.instance:
                self._answer(peer, tickets, f"instance {old.instance} is current here")
                return
            self.drop(old)
        try:
            host = self._build(tickets)
        except (DCNRError, ValueError, KeyError, TypeError) as error:
            # The ticket is invalid: answer with the reason and continue.
            self._answer(peer, tickets, f"the ticket cannot be used: {error}")
            return
        if old is not None:
            host.inherit(old)
        elif tickets.session in self._former:
            host.snapshots.inherit(self._former[tickets.session])
        if no_room := self.reserve_disk(tickets.session, host.disk_bytes()):
            self._answer(peer, tickets, no_room, reason_code="disk_limit")
            return
        if missing := self._take_memory(host):
            free = host.reserved_bytes - missing
            self._answer(peer, tickets, f"needs {mb(host.reserved_bytes)}, {mb(free)} are free", missing)
            return
        self[tickets.session] = host
        self.expiry.pop(tickets.session, None)
        self._former.pop(tickets.session, None)
        for neighbour in tickets.neighbours:
            if neighbour.peer != self.peer:
                self.links.know(neighbour)
        if host.temporary:
            self._accept_ready()
            return
        reason = await self._raise_fence(tickets.session, tickets.epoch, tickets.owner, tickets.instance)
        if host.dropped:
            return
        if reason is None:
            host.fence_written = True
            self._accept_ready()
        else:
            self.drop(host)
            self.out.append(Emit(kind="fence_not_written", data={"session": tickets.session, "reason": reason}))
            self._answer(peer, tickets, f"its home folder cannot be written: {reason}")

    def _raise_fence(self, session: SessionId, epoch: Epoch, owner: PeerId, instance: int) -> Asked[str | None]:
        return self.fence.raise_to(session, epoch, owner, instance, self.authority.key(session))

    def _build(self, tickets: m.Tickets) -> Host:
        for name in (tickets.session, tickets.trained or tickets.session):
            if not _is_name(name):
                raise ValueError(f"{name!r} is not a valid session id")
        for state in tickets.states:
            if not all(holder.addresses for holder in state.holder):
                raise ValueError(f"the PNode that keeps the state of {state.vnode} has no address")
            if state.sha256 and not is_sha256(state.sha256):
                raise ValueError(f"{state.sha256!r} is not a sha256")
        record = Record.from_bytes(tickets.record)
        if reason := self.authority.forbids(tickets.network, record.dataset):
            raise Refused(reason)
        model = self._model_of(tickets, record)
        if model.int8_base and self.processes.int8_failure:
            raise Refused(self.processes.int8_failure)
        if lacks_torch(model, self.capabilities):
            raise Refused(NO_TORCH)
        # The only place where the PNode chooses between data-parallel and pipeline-parallel training.
        kind = partial(UpdaterHost, processes=self.processes) if tickets.contributed else PipelineHost
        host: Host = kind(
            tickets=tickets,
            model=model,
            spare_bytes=self.memory.activation_bytes,
            recipe=record.recipe,
            me=self.peer,
            incarnation=self.incarnation,
            ids=self.ids,
            limits=self.limits,
            out=self.out,
            sign=self.sign,
            numeric_class=INT8_CLASS if model.int8_base else self.capabilities.numeric_class,
            order=None if tickets.serving else record.order,
            from_release=bool(release_in(record.init)),
            flows=Flows(beside=self.flows),
        )
        host.reserved_bytes, host.headroom_bytes = host.needed_bytes(), host.evaluation_bytes()
        return host

    def _model_of(self, tickets: m.Tickets, record: Record) -> Model:
        """Returns the analyzed model of a ticket. Models are cached while they are hosted."""
        # Requested outputs need the inference form of the model; without outputs, losses are computed as in training.
        outputs = tickets.serving and tickets.results
        rewrites = for_serving(record.rewrites) if outputs else record.rewrites
        form = tickets.network, rewrites, record.recipe.columns
        if (known := self._models.get(form)) is not None:
            return known
        written = analyse(from_canonical_json(tickets.definition))
        if written.id != tickets.network:
            raise ValueError("the definition does not match the model's id")
        model = record.computed(written, rewrites)
        self._models = {n: v for n, v in self._models.items() if any(h.model is v for h in self.values())}
        self._models[form] = model
        return model

    def _take_memory(self, host: Host) -> int:
        """Gets a new host its memory, for which less important work yields. Returns the bytes that are missing; 0 = it has got them."""
        memory = self.memory
        if host.tickets.preemptible:
            return memory.beyond_free_bytes(host, self._demand(host))
        self.drop_idle_audits()
        # The host is accepted only when its predecessors have released their memory.
        gone = [retired for retired in self.retired if _frees_memory_for(retired) == host.session]
        host.fit(memory.free_bytes(gone, down_to=Priority.TRAINING_AUDIT))
        plan = memory.plan(host, replace(self._demand(host), pinned=False), gone)
        if host not in plan.missing:
            memory.apply(plan)
        return plan.missing.get(host, 0)

    def _accept_ready(self) -> None:
        """Accept hosts whose fence is written and whose predecessors' tasks have ended, unless a cache still has their memory."""
        if self.memory.shrinking:
            return
        busy = set(map(_frees_memory_for, self.retired))
        for host in self.values():
            if not host.accepted and (host.temporary or (host.fence_written and host.session not in busy)):
                self._accept(host)

    def memory_returned(self) -> None:
        """Begins the hosts and contributors that have waited for shrinking caches."""
        self._accept_ready()
        for contributor in self.contributing():
            contributor.waits_for_memory = False
            contributor.advance()

    def _accept(self, host: Host) -> None:
        host.begin()
        self.used(host)
        self._answer(host.owner, host.tickets)

    def _answer(
        self, peer: PeerId, tickets: m.Tickets, reason: str = "", missing: int = 0, reason_code: str = ""
    ) -> None:
        answer = m.TicketAnswer(
            session=tickets.session,
            epoch=tickets.epoch,
            instance=tickets.instance,
            accepted=not reason,
            reason=reason,
            reason_code=reason_code,
            missing_bytes=missing,
        )
        self.out.append(Send(peer=peer, message=answer))

    # --- a new owner ----------------------------------------------------------------------------------------

    async def adopt(self, peer: PeerId, message: m.Adopt) -> None:
        """Fences out the previous owner of a session, and reports the state of its host to the new one."""
        session, epoch = message.session, message.epoch
        if self.fence.refuses(peer, session, epoch):
            return
        if reason := _no_acquire(message):
            self.out.append(Emit(kind="unexpected_message", data={"peer": peer, "message": "Adopt", "reason": reason}))
            return
        host, fence = self.get(session), self.fence.get(session)
        if host is None or not host.accepted or host.epoch != epoch:
            instance = fence.instance if fence else 0
            failed = await self._raise_fence(session, epoch, message.owner, instance) is not None
            if failed or self.fence.is_stale(session, epoch):
                return  # The owner will retry, or a newer owner asks.
            host = self.get(session)
        if host is not None and not host.accepted and host.epoch == epoch:
            return  # The owner has sent its own tickets meanwhile.
        if host is not None and not host.accepted:
            self.drop(host)  # No owner knows of this host yet: the new one sends its own tickets.
            host = None
        if host is None:
            self.out.append(Send(peer=peer, message=m.Adopted(session=session, epoch=epoch, instance=Instance(0))))
        else:
            host.adopt(message)

    def void(self, orchestrators: Collection[str]) -> None:
        """Forgets the epochs and drops the hosts of orchestrators that have left the charter. ``orchestrators`` are the remaining keys."""
        for session in dict.fromkeys((*self.fence.void(orchestrators), *self.authority.void(orchestrators))):
            self._replicas_held.pop(session, None)
            if (host := self.get(session)) is not None:
                self.drop(host)

    # --- the end of a host ----------------------------------------------------------------------------------

    async def withdraw(self, peer: PeerId, message: m.Withdraw) -> None:
        session, epoch = message.session, message.epoch
        if self.fence.refuses(peer, session, epoch):
            return
        host, fence = self.get(session), self.fence.get(session)
        if host is not None and host.instance < message.before:
            self.drop(host)
        if message.forget_snapshots and fence is not None and session not in self:
            # The session has ended: delete its snapshots, also those of an earlier host.
            self.out += [Discard(session=session, keep=()), Settle(session=session)]
        if message.forget_snapshots and _is_name(session):
            self._replicas_held.pop(session, None)
            self.out += [
                Admit(session=session, token=""),
                Discard(session=session, keep=(), guarded=True),
                Discard(session=shared(session), keep=()),
                Discard(session=shared(session), keep=(), guarded=True),
            ]
        instance = fence.instance if fence is not None and epoch > fence.epoch else None
        if instance is not None and await self._raise_fence(session, epoch, peer, instance) is not None:
            return  # The owner will retry.
        self.out.append(Send(peer=peer, message=m.Withdrawn(session=session, epoch=epoch, before=message.before)))

    def newest(self, session: SessionId) -> int:
        """The index of the newest entry of a session's log that this PNode has heard of."""
        fence = self.fence.get(session)
        return max(self._replicas_held.get(session, 0), 0 if fence is None else max(fence.epoch, fence.instance))

    def purge(self, session: SessionId) -> None:
        """Deletes all files of a session that is not hosted here, and accepts no more of them. Its fence stays."""
        self._replicas_held.pop(session, None)
        self.out += [
            Admit(session=session, token=""),
            Discard(session=session, keep=()),
            Discard(session=session, keep=(), guarded=True),
            Settle(session=session),
        ]

    def end_if_replaced(self, ticket: m.Contribute) -> None:
        """Drops an updater that was replaced while it was away, and that is now asked to contribute like any other PNode."""
        host = self.get(ticket.session)
        if host is not None and host.replaced_by(ticket):
            self.drop(host)

    def used(self, host: Host) -> None:
        """Postpones the expiry of an inference or audit host. Incoming tensors count as use, because a middle stage gets nothing else."""
        if host.temporary and host.accepted:
            self.expiry[host.session] = Instant(self.now + host.tickets.time_to_live_s)

    def expire(self) -> None:
        """Drops the temporary hosts and the audit files that have expired."""
        for session in [session for session, at in self.expiry.items() if at <= self.now]:
            del self.expiry[session]
            if session in self:
                self.drop(self[session])
            else:
                self._former.pop(session, None)
                self.out.append(Settle(session=session))

    def drop(self, host: Host) -> None:
        host.retire()
        del self[host.session]
        self.expiry.pop(host.session, None)
        if host.receipts.wanted and not host.temporary:  # Its last steps may still be audited.
            self.expiry[host.session] = Instant(self.now + self.limits.retained_s)
            self._former[host.session] = host.snapshots
        self.retired.append(host)
        self.release_retired()

    def drop_idle_audits(self) -> None:
        """Frees the memory of idle audits for work that arrives."""
        for host in [host for host in self.values() if host.tickets.preemptible]:
            self.drop(host)
            self._answer(host.owner, host.tickets, PREEMPTED, reason_code="audit_preempted")

    def drop_audits_of(self, orchestrator: PeerId) -> None:
        """Frees the memory of the audits of an orchestrator whose link has closed. It gives them up, or has crashed and forgotten them."""
        for host in [host for host in self.values() if host.auditing and host.owner == orchestrator]:
            self.drop(host)

    def release_retired(self) -> None:
        """Releases the memory of the dropped hosts that have no running task."""
        busy = self.worker.busy()
        done = [host for host in self.retired if host not in busy]
        self.retired = [host for host in self.retired if host in busy]
        for host in done:
            host.release()
        if done:
            self._accept_ready()

    # --- replicas of peer snapshots -------------------------------------------------------------------------

    def hold_replicas(self, peer: PeerId, message: m.Guard) -> None:
        """Becomes a replica holder of the session's peer snapshots, unless the request comes from an older owner."""
        session, epoch = message.session, message.epoch
        if peer not in self.links.orchestrators() or not _is_name(session) or self.fence.refuses(peer, session, epoch):
            return
        if epoch >= self._replicas_held.get(session, epoch):
            self._replicas_held[session] = epoch
            self.out.append(Admit(session=session, token=message.token))

    def peer_snapshot_complete(self, peer: PeerId, message: m.Marked) -> None:
        """Handles a complete peer snapshot: deletes the older replicas and the host's own older states."""
        session, epoch = message.session, message.epoch
        if peer not in self.links.orchestrators() or self.fence.refuses(peer, session, epoch):
            return
        if self._replicas_held.get(session) == epoch:
            self.out.append(Discard(session=session, keep=message.keep, guarded=True))
        if (host := self.commanded(peer, session, epoch)) is not None:
            host.obey(peer, message)


def _frees_memory_for(dropped: Host) -> SessionId:
    """The session whose next host waits for a dropped host's memory. The evaluation of a LoRA session yields to its training."""
    return dropped.stored_in if dropped.serving and dropped.model.frozen else dropped.session


def _is_name(session: SessionId) -> bool:
    """Whether a session id is safe as the name of a folder."""
    return bool(re.fullmatch(r"[0-9a-zA-Z_-]+", session))


def _no_acquire(message: m.Adopt) -> str:
    """Why an ``Adopt`` is refused, or ''. Its sender must have written the ``Acquire`` of its epoch."""
    try:
        entry = Entry.from_bytes(message.acquire)
    except ProtocolError as error:
        return str(error)
    right = entry.kind is Kind.ACQUIRE and int(entry.index) == int(message.epoch) and entry.author.peer == message.owner
    return "" if right else f"entry {entry.index} ({entry.kind.value}) is not the Acquire of epoch {message.epoch}"
