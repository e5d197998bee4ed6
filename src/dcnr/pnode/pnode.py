"""The root state machine of a PNode: routes each event to the responsible component, and sends heartbeats."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from dcnr.base.limits import Limits
from dcnr.community.membership.community import COMMUNITY, Community, remembered
from dcnr.community.membership.gossip import Gossip, Presence
from dcnr.community.membership.identity import sign
from dcnr.community.trust.readers import Reader, documents_privacy, may_read
from dcnr.errors import DCNRError
from dcnr.ids import Incarnation, PeerId, SessionId, Sha256, is_sha256
from dcnr.model.memory_budget import Priority
from dcnr.pnode.activity import Activity
from dcnr.pnode.authority import Authority
from dcnr.pnode.compute_queue import ComputeQueue
from dcnr.pnode.continuation import Continuation
from dcnr.pnode.data_parallel.contributor import ContributorSession
from dcnr.pnode.data_parallel.group import MachineGroup
from dcnr.pnode.data_parallel.local_step import SumSigner
from dcnr.pnode.data_parallel.sessions import ContributorSessions
from dcnr.pnode.data_parallel.worker_process import INT8_WORKER, ModelProcessManager
from dcnr.pnode.fence import FENCE, Fence
from dcnr.pnode.handover import Handover
from dcnr.pnode.home import HomeCollector
from dcnr.pnode.hosting.host import Host
from dcnr.pnode.hosting.tickets import Hosts
from dcnr.pnode.inference.replicas import LocalReplicas
from dcnr.pnode.jobs import Ids
from dcnr.pnode.links import LinkManager
from dcnr.pnode.memory import PNodeMemory
from dcnr.pnode.pipeline.inputs import answer_to
from dcnr.pnode.quarantine import Quarantine
from dcnr.pnode.tasks import handles_of
from dcnr.pnode.weight_cache import WeightCache
from dcnr.protocol import machine as e
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.messages import FrameStatus

INT8_WITHDRAWN = "int8_withdrawn"
"""Kind of the event after which the PNode must no longer announce that it trains on int8 weights."""
_COMPLETE_EVERY = 20
"""Every this many heartbeats, one includes the rarely changing statement that a mirror has replaced the store."""
_HOME_COPIED = "a process with a copy of this home folder was refused: start it with its own --home"
_HostCommand = m.Replaced | m.StepClose | m.Gather | m.SnapshotAt | m.Committed | m.Abandoned | m.Settled
_FROM_ORCHESTRATORS = (
    *(m.Exchange, m.RecallStates, m.Unneeded, m.NewAddresses, m.Drain),
    *(m.ServeModel, m.AuditAnswer, m.FetchPiece, m.NotPassed),
)
"""Commands that are ignored unless a connected orchestrator sends them, also in a network without identities."""


class PNodeMachine:
    """The state machine (:mod:`dcnr.protocol.machine`) of one PNode.

    ``fence`` and ``continuation`` are the contents of these files in the home. ``bootstrap`` are addresses of
    orchestrators. Without a ``community``, the network has no identities, and the PNode no ``presence``. ``secret`` is
    the key of the tokens with which other PNodes read pieces of releases here.
    """

    def __init__(
        self,
        *,
        peer: PeerId,
        incarnation: Incarnation,
        capabilities: m.Capabilities,
        bootstrap: tuple[str, ...],
        fence: bytes | None,
        limits: Limits,
        seed: int,
        community: Community | None = None,
        presence: Presence | None = None,
        continuation: bytes | None = None,
        secret: bytes = b"",
    ) -> None:
        self.peer = peer
        self.incarnation = incarnation
        self.limits = limits
        self.secret = secret
        self._out: list[e.Effect] = []
        self._now = Instant(0.0)
        self._handled_at: Instant | None = None
        self._heartbeat_at: Instant | None = None
        self._heartbeats = 0
        self._shrunk = False
        """Whether the memory limit was lowered below the reservations. A new placement may also exceed it briefly."""
        self._repeat_at: Instant | None = None
        self._frames_at: Instant | None = None
        self._quarantine = Quarantine(self._out)
        self._restart: tuple[m.WorkerRestart, ...] = ()
        """The newest restart of a worker, if there was one."""
        self._restart_at = Instant(0.0)
        self.hung = ""
        """Set to the reason if the process exits because its compute thread hangs, and should be restarted."""
        self._flows = Flows()
        self.flows = self._flows.everywhere
        """All running flows of this PNode, which the simulator inspects."""
        ids = self._ids = Ids()
        self._compute_queue = ComputeQueue(ids, limits, self._out)
        self._links = LinkManager(bootstrap=bootstrap, limits=limits, seed=seed, out=self._out)
        self._fence = Fence(fence, self._out)
        self.community = community
        self._continuation = Continuation(continuation, "" if community is None else community.id, self._out)
        self._authority = Authority(community, self._links.orchestrators)
        self._links.is_standby = self._authority.is_standby
        self._processes = ModelProcessManager(
            capabilities.threads,
            MachineGroup(capabilities),
            ids,
            self._out,
            self._restarted,
            capabilities.portable_class,
        )
        signing = None if presence is None else partial(sign, presence.signer)
        self._memory = PNodeMemory(capabilities.memory_bytes)
        self._hosts = Hosts(
            peer=peer,
            incarnation=incarnation,
            capabilities=capabilities,
            limits=limits,
            out=self._out,
            ids=ids,
            sign=signing,
            worker=self._compute_queue,
            links=self._links,
            fence=self._fence,
            authority=self._authority,
            flows=self._flows,
            processes=self._processes,
            memory=self._memory,
        )
        self._contributors = ContributorSessions(
            processes=self._processes,
            ids=ids,
            limits=limits,
            out=self._out,
            flows=self._flows,
            fence=self._fence,
            memory=self._memory,
            drop_idle_audits=self._hosts.drop_idle_audits,
            forbids=self._authority.forbids,
            identity=None
            if signing is None
            else SumSigner(peer=peer, numeric_class=capabilities.contributing_class, sign=signing),
        )
        self._hosts.contributors = self._contributors
        self._processes.users = self._hosts, self._contributors
        self._handover = Handover(self._hosts, self._links, limits, self._out, self._heartbeat)
        self._weights: WeightCache = WeightCache(
            peer=peer,
            secret=secret,
            user=self._user_of,
            served=lambda: self._servings.weights(),
            failed=self._transferred,
            ids=ids,
            limits=limits,
            out=self._out,
        )
        gpu, self._accelerator = capabilities.serving_gpu, capabilities.accelerator
        self._servings = LocalReplicas(
            peer,
            self._hosts,
            self._links,
            limits,
            self._out,
            self._heartbeat,
            self._restarted,
            self._weights.need,
            gpu if gpu and not gpu.failure else None,
        )
        self._memory.users = self._hosts, self._contributors, self._servings.memory
        self._home = HomeCollector(
            self._hosts, self._contributors, self._weights, self._authority.store_orchestrators, limits, self._out
        )
        self._remembered = b""
        self._gossip: Gossip | None = None
        if community is not None and presence is not None:
            self._gossip = Gossip(
                presence=presence,
                community=community,
                sources=(),
                registered=lambda peer: (),
                in_use=lambda peer: any(peer in host.neighbours for host in self._hosts.values()),
                emit=lambda kind, data: self._out.append(e.Emit(kind=kind, data=data)),
                limits=limits,
                seed=seed,
                out=self._out,
            )

    # --- the machine's interface ----------------------------------------------------------------------------

    def handle(self, now: Instant, event: e.Event) -> list[e.Effect]:
        gap_s = now - (now if self._handled_at is None else self._handled_at)
        if gap_s > 2 * self.limits.heartbeat_interval_s:
            self._compute_queue.skip(gap_s)
            self._hosts.skip(gap_s)
            self._servings.skip(gap_s)
        self._now = self._handled_at = self._hosts.now = self._contributors.now = now
        if self._gossip is not None and self._gossip.handle(now, event):
            event = e.Tick()
        match event:
            case e.Tick():
                pass
            case e.Received():
                self._received(event)
            case e.LinkUp():
                self._link_up(event)
            case e.LinkDown():
                self._link_down(event)
            case e.Computed() | e.ComputeFailed():
                self._returned(event)
            case e.WorkerActive():
                self._compute_queue.active(now)
            case e.HomeScanned():
                self._home.scanned(now, event)
            case e.WeightsReserved():
                self._weights.reserved(now, event)
            case e.Persisted(key=key) | e.PersistFailed(key=key):
                if key == FENCE:
                    self._fence.persisted(event.reason if isinstance(event, e.PersistFailed) else None)
            case e.Downloaded() | e.Fetched() | e.Kept() | e.Uploaded() | e.TransferFailed():
                self._transferred(event)
            case e.Served():
                self._servings.served(event)
            case e.CachesResized():
                self._servings.resized(event)
            case e.DrawnAgain(peer=peer, message=answered):
                self._out.append(e.Send(peer=peer, message=answered))
            case e.AddressesChanged(addresses=addresses):
                if self._gossip is not None:
                    self._gossip.move(now, addresses)
            case e.GroupChanged(members=members):
                self._processes.regroup(members)
            case e.Pause(on=on, reason=reason):
                self._handover.pause(now, on, reason)
            case e.MemoryOffered(memory_bytes=memory_bytes):
                self._shrunk |= memory_bytes < self._memory.limit_bytes
                self._memory.set_limit(memory_bytes)
            case e.Throttled(seconds=seconds):
                self._compute_queue.skip(seconds)
            case e.Shutdown(reason=reason):
                self._handover.depart(now, reason)
            case _:
                raise AssertionError(f"a PNode does not handle {type(event).__name__}")
        self._time_passed()
        self._grant_gpu()
        self._shrunk = self._shrunk and self._memory.free_bytes() < 0
        if self._gossip is not None and not self._handover.ended:
            self._gossip.time_passed(now)
        self._compute_queue.dispatch(now, self._hosts.values())
        self._weights.advance()
        out, self._out[:] = list(self._out), []
        return out

    def deadline(self) -> Instant | None:
        times = [self._heartbeat_at, self._repeat_at, self._frames_at, *self._hosts.expiry.values()]
        times += self._handover.deadline()
        times += self._servings.deadline()
        times += self._contributors.deadline()
        times += self._links.deadline(self._peers_to_dial())
        if self._gossip is not None:
            times.append(self._gossip.deadline())
        return min((time for time in times if time is not None), default=None)

    def close(self) -> None:
        self._flows.stop_everywhere()

    def check_frame(self, peer: PeerId, frame: m.TensorFrame) -> str | None:
        """Returns why a frame's payload is dropped; ``None`` = it is kept. A refused frame arrives with handle 0."""
        status, reason = self._status(peer, frame)
        return None if status is FrameStatus.ACCEPTED else f"{status.name}: {reason}"

    def activity(self) -> Activity:
        """Returns a summary of this PNode's work, for the volunteer's display."""
        hosted = {
            host.session: (host.tickets.model_name or host.model.definition.name, len(host.own_vnodes))
            for host in self._hosts.values()
            if host.accepted
        }
        process = self._processes.current
        shares = () if process is None or process.cut is None else process.cut.shares
        notice = self._quarantine.in_force(self._now)
        return Activity(
            gpu=process is not None and process.gpu_lanes > 0,
            orchestrators=self._links.linked_addresses(),
            away=self._links.away,
            excluded=self._home.excluded,
            paused=self._handover.paused,
            rest=self._handover.rest,
            exceeded="memory" if self._shrunk else "disk" if self._hosts and self._home.overflows else "",
            memory_bytes=self._memory.limit_bytes,
            drained=self._handover.drained,
            departing=bool(self._handover.reason),
            hosted=hosted,
            servings=self._servings.activity(),
            contributes={
                session: contributor.ticket.model_name or contributor.model.definition.name
                for session, contributor in self._contributors.items()
            },
            quarantine=notice if notice and not notice.only_inference else None,
            distrust=notice if notice and notice.only_inference else None,
            notice_until=self._quarantine.until,
            restart=next(iter(self._restart), None),
            home_problem=self._home.problem,
            home_problem_code=self._home.problem_code,
            members={
                member.address: any(share.address == member.address for share in shares)
                for member in self._processes.group.members
            },
        )

    def may_hold_documents(self) -> bool:
        """Whether this machine may keep the community's documents, as far as it knows."""
        standing = self._standing()
        if self.community is None or standing is None:
            return not self._home.excluded
        return not self._home.excluded and may_read(standing, documents_privacy(self.community.charter))

    def _standing(self) -> Reader | None:
        """This PNode's standing in its community; ``None`` = no orchestrator has told it."""
        community = self.community
        if community is None or community.operator is None:
            return None
        return Reader(trusted=bool(community.operator), person=community.person)

    def _excluded(self) -> None:
        """Ends all work and deletes its files, unless only a standby has refused, which knows less than the store."""
        if self._home.excluded or self._authority.store_orchestrators():
            return
        for host in list(self._hosts.values()):
            self._hosts.drop(host)
        for contributor in self._contributors.active():
            contributor.end()
        self._servings.end_all()
        self._home.exclude(self._now)

    def _restarted(self, session: SessionId, reason: str) -> None:
        """Reports a worker process's restart. Orchestrators are told at once, before the failures that it causes."""
        number = 1 + sum(restart.number for restart in self._restart)
        self._restart = (m.WorkerRestart(number=number, session=session, reason=reason),)
        self._restart_at = self._now
        self._out.append(e.Emit(kind="worker_restarted", session=session or None, data={"reason": reason}))
        self._heartbeat()

    # --- time -----------------------------------------------------------------------------------------------

    def _time_passed(self) -> None:
        now = self._now
        if self._handover.ended:
            return
        if (session := self._compute_queue.hanging(now)) is not None:
            reason = f"the compute thread hung: a task of session {session[:12]} never returned"
            self.hung = "" if self._handover.reason else reason
            if self.hung:
                self._restarted(session, reason)
            self._handover.end(reason, code=1)
        self._handover.time_passed(now)
        if self._handover.ended:
            return
        self._servings.time_passed(now, self._handover.away)
        self._contributors.time_passed(now, self._handover.away or self._home.full)
        self._links.dial(now, self._peers_to_dial())
        self._home.time_passed(now)
        if self._heartbeat_at is None or self._heartbeat_at <= now:
            self._heartbeat_at = Instant(now + self.limits.heartbeat_interval_s)
            self._heartbeat()
        if self._repeat_at is not None and self._repeat_at <= now:
            for host in self._hosts.values():
                host.snapshots.repeat_stored()
            self._repeat_at = None
        if self._repeat_at is None and any(host.snapshots.stored for host in self._hosts.values()):
            self._repeat_at = Instant(now + self.limits.stored_repeat_s)
        resends = (host.outbox.send_again(now) for host in self._hosts.values())
        self._frames_at = min((time for time in resends if time is not None), default=None)
        self._hosts.expire()

    def _grant_gpu(self) -> None:
        if self._servings.gpu is not None:
            process = self._processes.current
            self._servings.gpu.advance(
                self._now,
                trusted=self.community is None or bool(self.community.operator),
                trains=bool(self._hosts or self._contributors),
                trains_on_gpu=bool(self._accelerator) and process is not None and process.worker != INT8_WORKER,
            )

    def _peers_to_dial(self) -> set[PeerId]:
        """Returns the peers that frames or split models wait for. Orchestrators have their bootstrap addresses."""
        return {peer for host in self._hosts.values() for peer in host.outbox.waits_for()} | self._servings.neighbours()

    def _heartbeat(self, *, complete: bool = False) -> None:
        self._heartbeats += 1
        age_s, usual_s = self._compute_queue.oldest(self._now)
        if self._servings.compute:
            usual_s *= self.limits.serving_slowdown
        missed = self._links.missed(self._now)
        # A file that a replica shares with a training session counts as the session's.
        reserving = {file: user for user, file in (self._servings.memory.packed() | self._hosts.packed()).items()}
        message = m.Heartbeat(
            sequence=self._heartbeats,
            memory_free_bytes=max(self._memory.free_bytes(down_to=Priority.TRAINING_AUDIT), 0),
            progress=(
                *(
                    m.Progress(
                        session=host.session,
                        epoch=host.epoch,
                        tasks_done=host.tasks_done,
                        task_age_s=age_s,
                        task_usual_s=usual_s,
                        owner=host.owner,
                        reserved_bytes=host.reserved_bytes,
                    )
                    # Include hosts that are accepted or released only when a task returns.
                    for host in (*self._hosts.values(), *self._hosts.retired)
                    if not host.tickets.preemptible
                ),
                *self._contributors.progress(),
            ),
            leaving=self._handover.hands_over,
            exiting=bool(self._handover.reason),
            unreachable=missed,
            reasons=tuple(map(self._links.reason, missed)),
            stopped=self._handover.stopped,
            servings=self._servings.states(),
            paused=self._handover.paused,
            continuation=self._continuation.statement if complete or self._heartbeats % _COMPLETE_EVERY == 0 else (),
            restart=self._restart if self._now - self._restart_at < self.limits.red_most_s else (),
            inventory=self._home.take_inventory(),
            disk=self._home.take_disk(),
            home_problem=self._home.problem,
            packed=tuple(file.report(user) for file, user in reserving.items() if file.stage is None),
            budget=self._memory.report(),
        )
        for peer in dict.fromkeys(self._links.orchestrators()):
            self._out.append(e.Send(peer=peer, message=message))

    # --- links, tasks and transfers -------------------------------------------------------------------------

    def _link_up(self, event: e.LinkUp) -> None:
        self._links.up(self._now, event)
        if event.role == "orchestrator":
            self._quarantine.reconnected(self._now)
            self._home.excluded = self._home.excluded and self._authority.is_standby(event.peer)
            self._home.report_again(self._now)
            self._heartbeat(complete=True)
            self._weights.link_up(event)
        self._contributors.link_up(event.peer)
        for host in self._hosts.values():
            neighbour = host.neighbours.get(event.peer)
            if neighbour is None or neighbour.incarnation == event.incarnation:
                host.link_up(event.peer)

    def _link_down(self, event: e.LinkDown) -> None:
        self._links.down(self._now, event)
        self._weights.link_down(event.peer)
        self._hosts.drop_audits_of(event.peer)
        if not event.peer and event.reason_code == "excluded":  # An orchestrator has refused the registration.
            self._excluded()

    def _returned(self, event: e.Computed | e.ComputeFailed) -> None:
        if (
            isinstance(event, e.ComputeFailed)
            and event.reason_code == "no_kernels"
            and not self._processes.int8_failure
        ):
            self._processes.int8_failure = event.reason
            self._emit(INT8_WITHDRAWN, reason=event.reason)
        if self._processes.owns(event.task):
            self._processes.returned(event)
            return
        running = self._compute_queue.finished(self._now, event.task)
        host, job = running.host, running.job
        if host.dropped:
            if isinstance(event, e.Computed) and (handles := handles_of(event.result)):
                self._out.append(e.Release(handles=handles))
            self._hosts.release_retired()
        elif isinstance(event, e.Computed):
            job.done(event.result)
        else:
            host.fail(event.vnode or job.vnode, job.step, job.microbatch, "compute", event.reason)

    def _user_of(self, transfer: int) -> SessionId | None:
        """Returns the session whose host or contributor waits for a transfer; ``None`` = none does."""
        users: list[tuple[SessionId, Host | ContributorSession]] = [*self._hosts.items(), *self._contributors.items()]
        return next((session for session, user in users if user.owns(transfer)), None)

    def _transferred(self, event: e.TransferEvent) -> None:
        users: list[WeightCache | Host | ContributorSession]
        users = [self._weights, *self._hosts.values(), *self._contributors.values()]
        if (user := next((user for user in users if user.owns(event.id)), None)) is not None:
            user.transferred(event)
        elif isinstance(event, e.Downloaded):
            self._out.append(e.Release(handles=(event.handle,)))
        elif isinstance(event, e.Fetched):
            self._out.append(e.Release(handles=tuple(tensor.handle for tensor in event.tensors)))

    # --- messages -------------------------------------------------------------------------------------------

    def _received(self, event: e.Received) -> None:
        peer, message = event.peer, event.message
        if reason := self._authority.refuses(peer, message):
            self._emit("command_refused", peer=peer, message=type(message).__name__, reason=reason)
        elif not isinstance(message, _FROM_ORCHESTRATORS) or peer in self._links.orchestrators():
            self._dispatch(peer, message)

    def _dispatch(self, peer: PeerId, message: m.Message) -> None:
        match message:
            case m.TensorFrame():
                self._frame(peer, message)
            case m.FrameAck():
                self._frame_answered(peer, message)
            case m.Tickets():
                self._flows.start(self._hosts.take(peer, message))
            case m.Withdraw():
                self._withdraw(peer, message)
            case m.Contribute():
                self._contribute(message)
            case m.Work():
                self._contributors.work(message)
            case m.Exchange():
                self._contributors.exchange(peer, message)
            case m.Adopt():
                self._flows.start(self._hosts.adopt(peer, message))
            case m.Orchestrators():
                self._learn_orchestrators(peer, message)
            case m.RecallStates():
                self._recall_states(peer, message)
            case m.Unneeded():
                self._home.unneeded(peer, message)
            case m.FetchPiece():
                self._weights.fetch(peer, message)
            case m.NotPassed():
                self._weights.not_passed(message)
            case m.CommunityNews():
                self._community_changed(peer, message)
            case m.NewAddresses():
                self._links.moved(message)
            case m.OpenMicrobatch() | m.Feed() | m.Compare():
                self._compute(peer, message)
            case m.Replaced() | m.StepClose() | m.Gather():
                self._command_host(peer, message, message.instance)
            case m.SnapshotAt() | m.Committed() | m.Abandoned():
                self._command_host(peer, message)
            case m.Settled():
                self._settled(peer, message)
            case m.Marked():
                self._hosts.peer_snapshot_complete(peer, message)
            case m.Guard():
                self._hosts.hold_replicas(peer, message)
            case m.ServeModel():
                self._servings.serve(self._now, peer, message, self._handover.away)
            case m.EndServing(serving=serving):
                self._servings.end(peer, serving)
            case m.AuditAnswer(receipt=receipt, cache_salt=cache_salt):
                self._out.append(e.DrawAgain(peer=peer, receipt=receipt, cache_salt=cache_salt))
            case m.Drain(on=on):
                self._handover.drain(on)
            case m.MoveRefused(session=session):
                self._move_refused(peer, session)
            case m.HomeCopied(hostname=hostname, addresses=addresses):
                self._emit("home_copied", host=hostname, address=",".join(addresses), reason=_HOME_COPIED)
            case m.Quarantined():
                self._quarantine.heard(self._now, message)
            case _:
                self._emit("unexpected_message", peer=peer, message=type(message).__name__)

    def _emit(self, kind: str, **data: str) -> None:
        self._out.append(e.Emit(kind=kind, data=data))

    def _withdraw(self, peer: PeerId, message: m.Withdraw) -> None:
        self._contributors.withdraw(message)
        self._flows.start(self._hosts.withdraw(peer, message))

    def _contribute(self, message: m.Contribute) -> None:
        self._hosts.end_if_replaced(message)
        self._contributors.take(message, self._handover.away)

    def _learn_orchestrators(self, peer: PeerId, message: m.Orchestrators) -> None:
        self._links.learn_orchestrators(self._now, peer, (*message.addresses, *message.standbys))
        self._remember()
        if peer in self._links.orchestrators() and self._continuation.heard(message.continuation):
            self._heartbeat(complete=True)

    def _recall_states(self, peer: PeerId, message: m.RecallStates) -> None:
        """Uploads states of a session that this PNode has hosted. Uploads of states that are not here fail at once."""
        if self._fence.get(message.session) is not None:
            upload = partial(e.Upload, peer=peer, session=message.session, size_bytes=0, token=message.token)
            for sha256 in filter(is_sha256, message.objects):
                self._out.append(upload(id=self._ids.next(), sha256=Sha256(sha256)))

    def _compute(self, peer: PeerId, message: m.OpenMicrobatch | m.Feed | m.Compare) -> None:
        if (host := self._hosts.commanded(peer, message.session, message.epoch, message.instance)) is not None:
            self._hosts.used(host)
            host.obey(peer, message)
        elif isinstance(message, m.OpenMicrobatch) and not self._fence.is_stale(message.session, message.epoch):
            self._out.append(e.Send(peer=peer, message=answer_to(message, "no ticket for this instance here")))

    def _command_host(self, peer: PeerId, message: _HostCommand, instance: int | None = None) -> None:
        if (host := self._hosts.commanded(peer, message.session, message.epoch, instance)) is not None:
            host.obey(peer, message)

    def _settled(self, peer: PeerId, message: m.Settled) -> None:
        session = message.session
        if self._fence.get(session) is not None and not self._fence.refuses(peer, session, message.epoch):
            self._out.append(e.Settle(session=session, step=message.step))  # Also if it has moved away.
            self._command_host(peer, message)

    def _move_refused(self, peer: PeerId, session: SessionId) -> None:
        if (host := self._hosts.get(session)) is not None and host.owner == peer:
            self._handover.move_refused(session)

    def _community_changed(self, peer: PeerId, news: m.CommunityNews) -> None:
        """Applies new charter versions and exclusion lists, and drops what removed orchestrators had ordered."""
        community = self.community
        if community is None:
            return
        if news.rights is not None and not self._authority.is_standby(peer):  # A standby may have missed a removal.
            community.peer_reads.hear(peer, news.rights)
        charters = community.charters
        before, rights = charters.frozen, (self._standing(), charters.envelopes)
        try:
            community.hear(self._from_standby(community, news) if self._authority.is_standby(peer) else news)
        except DCNRError as error:
            self._emit("charter_refused", reason=str(error))
        else:
            if set(charters.envelopes) - set(news.charters):  # The orchestrator lacks a version.
                answer = m.CommunityNews(charters=charters.envelopes, blocked=(), revoked=())
                self._out.append(e.Send(peer=peer, message=answer))
        if charters.frozen not in ("", before):
            self._emit("charter_fork", reason=charters.frozen)
        self._hosts.void(community.charter.orchestrators)
        if (self._standing(), charters.envelopes) != rights:
            self._home.report_again(self._now)
        self._remember()

    def _from_standby(self, community: Community, news: m.CommunityNews) -> m.CommunityNews:
        """Filters a standby's news, which may be stale: it lifts no exclusion, and the store's orchestrators win."""
        known = replace(news, blocked=tuple(community.blocked), revoked=tuple(community.revoked), operator_known=False)
        if self._authority.store_orchestrators():
            return known
        return replace(news, blocked=known.blocked + news.blocked, revoked=known.revoked + news.revoked)

    def _remember(self) -> None:
        """Persists what the next start needs to find the community without its invite."""
        if self.community is None:
            return
        data = remembered(self.community, self._links.known())
        if data != self._remembered:
            self._remembered = data
            self._out.append(e.Persist(key=COMMUNITY, data=data))

    # --- frames ---------------------------------------------------------------------------------------------

    def _status(self, peer: PeerId, frame: m.TensorFrame) -> tuple[FrameStatus, str]:
        host = self._hosts.get(frame.session)
        if frame.target_incarnation != self.incarnation:
            return FrameStatus.STALE, "addressed to another process of this PNode"
        if host is None:
            fence = self._fence.get(frame.session)
            if fence is not None and frame.target_instance < fence.instance:
                return FrameStatus.STALE, f"instance {fence.instance} is current here"
            return FrameStatus.NO_TICKET, "no ticket for this session"
        if frame.target_instance < host.instance or frame.source_instance < host.instance:
            return FrameStatus.STALE, f"instance {host.instance} is current here"
        if not host.accepted or frame.target_instance > host.instance or frame.source_instance > host.instance:
            return FrameStatus.NO_TICKET, f"instance {frame.target_instance} is not yet known here"
        return host.frame_status(peer, frame)

    def _frame(self, peer: PeerId, frame: m.TensorFrame) -> None:
        status, reason = self._status(peer, frame)
        kept = frame.tensor.handle != 0
        if status is FrameStatus.ACCEPTED and not kept:
            status, reason = FrameStatus.NO_TICKET, "the ticket arrived while the frame was being refused"
        host = self._hosts.get(frame.session)
        if status is FrameStatus.DUPLICATE and host is not None:
            host.duplicate_frame(peer, frame)
        self._out.append(e.Send(peer=peer, message=frame.ack(status, reason)))
        if status is FrameStatus.ACCEPTED:
            assert host is not None
            self._hosts.used(host)
            host.frame(frame)
        elif kept:
            self._out.append(e.Release(handles=(frame.tensor.handle,)))

    def _frame_answered(self, peer: PeerId, ack: m.FrameAck) -> None:
        if (host := self._hosts.get(ack.session)) is not None and ack.source_instance == host.instance:
            host.outbox.answered(self._now, peer, ack)
