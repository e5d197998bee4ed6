"""The root state machine of an orchestrator: dispatches events to the parts that track PNodes, own sessions, and answer clients."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from dcnr.base.limits import VERSION, Limits
from dcnr.community.membership.community import NO_COMMUNITY, Community
from dcnr.community.membership.discovery import DialTarget
from dcnr.community.membership.gossip import Gossip, Presence
from dcnr.community.membership.identity import Signer
from dcnr.errors import Refused, UsageError
from dcnr.ids import AUDIT, SERVING, Incarnation, PeerId, SessionId
from dcnr.model.recipe.recipe import FEATURES
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.draws import AuditDraws
from dcnr.orchestrator.audit.responses.audits import ResponseAudits
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.community.domains import Domains
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.operators import Operators
from dcnr.orchestrator.community.rules import forbidden
from dcnr.orchestrator.effects import Effects, WallClock
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.inference.serving import Serving
from dcnr.orchestrator.overview import Overview, overview
from dcnr.orchestrator.ownership.leases import Leases
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.ownership.succession import Succession
from dcnr.orchestrator.passing.tracker import WeightTracker
from dcnr.orchestrator.phase import ENDED, OnPhase
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.pnodes import PNodes
from dcnr.orchestrator.primary import PrimaryRole
from dcnr.orchestrator.requests.clients import Clients
from dcnr.orchestrator.requests.delivery import deliver
from dcnr.orchestrator.requests.followers import Followers
from dcnr.orchestrator.requests.set_aside import StoredSetAside
from dcnr.orchestrator.requests.startup import StartupQueue
from dcnr.orchestrator.role import Parts, Role
from dcnr.orchestrator.store_health import WRITES
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    AddressesChanged,
    CommitCopied,
    Computed,
    ComputeFailed,
    DiskFull,
    Effect,
    Event,
    Exit,
    HintWritten,
    Instant,
    Knocked,
    LinkDown,
    LinkUp,
    ObjectRefused,
    Persisted,
    PersistFailed,
    PiecesHashed,
    Planned,
    Received,
    RelayChanged,
    Release,
    Request,
    RequestGone,
    Shutdown,
    StoreChecked,
    StoreContinued,
    StoreCreated,
    StoredWeights,
    StoreFailed,
    StoreGot,
    StoreListed,
    StoreMeasured,
    StoreSpace,
    StoreTaken,
    Tick,
)
from dcnr.protocol.session.lineage import Lineage
from dcnr.protocol.session.log import Author
from dcnr.protocol.session.standby import StandbysSeen


class OrchestratorMachine:
    """The sans-IO state machine of one orchestrator (:mod:`dcnr.protocol.machine`). ``secret`` signs data tokens (16 to 64 random bytes of this
    start). ``wall_clock`` gives the Unix time; its default, the monotonic time, suits only simulations. ``role`` is that of an
    orchestrator that writes the store, unless another is given."""

    def __init__(
        self,
        *,
        peer: PeerId,
        incarnation: Incarnation,
        addresses: tuple[str, ...],
        secret: bytes,
        limits: Limits,
        seed: int,
        wall_clock: WallClock = float,
        store: str = "",
        community: Community | None = None,
        signer: Signer | None = None,
        presence: Presence | None = None,
        lineage: Lineage | None = None,
        on_phase: OnPhase = lambda session, old, new: None,
        role: Role | None = None,
    ) -> None:
        self._role: Role = role or PrimaryRole()
        self.limits = limits
        self._store = store
        self._domains = Domains()
        own = m.Descriptor(
            peer=peer,
            incarnation=incarnation,
            role="orchestrator",
            addresses=addresses,
        )
        self._effects = Effects(
            author=Author(peer=peer, incarnation=incarnation),
            secret=secret,
            limits=limits,
            wall_clock=wall_clock,
            community=community,
            signer=signer,
        )
        self._effects.on_phase = on_phase
        self._effects.may_preempt = self._role.may_preempt
        self._effects.why_no_splits = self._role.why_no_splits
        self._effects.session_states = lambda: {id: owner.status for id, owner in self._sessions.owners.items()}
        self._changes = 0
        """The community's change counter when the charter was last checked for a takeover."""
        self._succession = Succession(self._effects, lineage or Lineage(), store, writes_store=self._role.writes_store)
        self.flows = self._effects.flows.everywhere
        """All running flows: the coroutines of decisions that wait for answers."""
        self._admissions: Admissions | None = None
        self._operators: Operators | None = None
        self._ledger: StoredLedger | None = None
        if community is not None and signer is not None:
            self._ledger = StoredLedger(
                self._effects, community, signer, lambda peer, reason: self._pnodes.quarantine_changed(peer, reason)
            )
        if community is not None:
            self._admissions = Admissions(
                self._effects,
                community,
                lambda: (*self._leases.own_addresses, *self._leases.others()),
                self._charter_changed,
                self._ledger,
                self._role.charter_log,
            )
        planner = Planner(self._effects, self._ledger)
        self._distrust = Distrust(
            self._effects, lambda peer, begins: self._pnodes.distrust_changed(peer, begins), self._role.distrust_prefix
        )
        if self._ledger is not None:
            self._ledger.on_read = self._distrust.ledger_read
            self._distrust.on_expired = lambda peer: self._pnodes.contradiction_expired(peer)
        self._models = ServedModels(
            self._effects, None if self._ledger is None else self._distrust, lambda: self._sessions.ongoing()
        )
        self._serving = Serving(self._effects, planner, self._models.make_room)
        self._leases = Leases(
            effects=self._effects,
            seed=seed,
            addresses=addresses,
            after_round=self._after_round,
            # Only a community's orchestrators have links to each other, by which they notice a start or a failure at once.
            may_idle=store.startswith("s3://") and community is not None,
        )
        self._gossip: Gossip | None = None
        if community is not None and presence is not None:
            self._gossip = Gossip(
                presence=presence,
                community=community,
                sources=(self._leases, self),
                registered=lambda peer: self._pnodes.addresses_of(peer),
                in_use=lambda peer: True,
                emit=lambda kind, data: self._effects.emit(kind, None, data),
                limits=limits,
                seed=seed,
                out=self._effects.out,
            )
        self._draws = AuditDraws(self._effects, lambda: bool(self._leases.others()))
        self._auditors = Auditors(self._effects, self._draws, self._ledger, self._distrust)
        self._response_audits: ResponseAudits | None = None
        if self._admissions is not None:
            self._response_audits = ResponseAudits(
                self._effects,
                self._auditors,
                self._models.audits,
                self._admissions,
                self._distrust,
                self._role.response_contradicted,
            )
        self._sessions = Sessions(
            effects=self._effects,
            planner=planner,
            leases=self._leases,
            evaluate=self._serving.evaluate,
            auditors=self._auditors,
            succession=self._succession,
        )
        self._followers = Followers(self._effects, self._sessions, self._leases.store_health)
        self._effects.on_event = self._followers.tell
        self._clients = Clients(
            effects=self._effects,
            admissions=self._admissions,
            ledger=self._ledger,
            sessions=self._sessions,
            leases=self._leases,
            serving=self._serving,
            models=self._models,
            followers=self._followers,
            submissions=self._role.submissions(self._effects),
        )
        if (machines := self._clients.people.machines) is not None:
            self._operators = Operators(self._effects, machines.community, machines.admissions, machines)
            self._operators.on_standing_changed.append(self._sessions.standing_changed)
            self._operators.on_standing_changed.append(self._models.standing_changed)
            self._operators.on_demotion = self._models.revoke_tokens
            self._operators.session_privacies = self._sessions.privacies
            self._effects.on_session_privacy = self._operators.announce_sessions
        self._leases.owned = lambda: [o.id for o in self._sessions.owners.values() if o.active]
        self._leases.has_sessions = lambda: any(owner.phase not in ENDED for owner in self._sessions.owners.values())
        self._pnodes = PNodes(
            effects=self._effects,
            own=own,
            ledger=self._ledger,
            sessions=self._sessions,
            serving=self._serving,
            models=self._models,
            auditors=self._auditors,
            hosting=self._role,
            admissions=self._admissions,
            operators=self._operators,
        )
        self._set_aside: StoredSetAside | None = None
        if self._admissions is not None and self._operators is not None:
            self._set_aside = StoredSetAside(self._effects, self._clients, self._admissions, self._operators)
        self._tracker = WeightTracker(self._effects, self._clients.releases)
        if self._operators is not None:
            self._operators.on_standing_changed.append(self._tracker.standing_changed)
        self._startup = StartupQueue(self._effects, self._is_starting, self._dispatch)
        self.relays = self._pnodes.relays
        self._started_at: Instant | None = None
        self._last_at = Instant(0.0)
        self._checked_at = Instant(0.0)
        self._role.attach(self._parts())

    def _parts(self) -> Parts:
        return Parts(
            effects=self._effects,
            pnodes=self._pnodes,
            clients=self._clients,
            set_aside=self._set_aside,
            sessions=self._sessions,
            leases=self._leases,
            models=self._models,
            draws=self._draws,
            distrust=self._distrust,
            ledger=self._ledger,
            admissions=self._admissions,
            operators=self._operators,
            response_audits=self._response_audits,
            gossip=self._gossip,
        )

    # --- the machine's interface ----------------------------------------------------------------------------

    def handle(self, now: Instant, event: Event) -> list[Effect]:
        effects = self._effects
        effects.now = now
        if self._role.handle(event):
            event = Tick()
        if self._started_at is None:
            self._started_at = self._last_at = effects.started_at = now
            self._sessions.reading += 1
            self._succession.when_sure(self._begin)
        gap = now - self._last_at
        if gap > 2 * self.limits.heartbeat_interval_s:
            effects.shift(gap)
        self._last_at = now
        if self._gossip is not None and self._gossip.handle(now, event):
            event = Tick()
        match event:
            case Tick() | Persisted() | PersistFailed():
                pass  # Only the list of known peers is persisted here, and the next start can do without it.
            case Received():
                self._received(event)
            case Request():
                self._startup.add(event)
            case RequestGone(id=id):
                self._startup.gone(id)
                self._followers.gone(id)
                self._serving.gone(id)
                self._models.gone(id)
            case LinkUp(peer=peer):
                self._tracker.forget(peer)
                self._pnodes.link_up(event)
                if event.role == "orchestrator":
                    self._succession.tell_standbys()
                    if effects.community is not None and peer not in effects.community.standbys:
                        self._leases.link_up(peer)
            case LinkDown(peer=peer):
                self._tracker.forget(peer)
                self._pnodes.link_down(peer)
                self._leases.link_down(peer)
            case Knocked():
                self._pnodes.knocked(event)
            case RelayChanged():
                self._pnodes.relay_changed(event)
            case AddressesChanged(addresses=addresses):
                self._leases.own_addresses = addresses
                self._pnodes.move(addresses)
                if self._gossip is not None:
                    self._gossip.move(now, addresses)
            case StoreCreated(id=id):
                self._leases.store_health.answered(WRITES, "")  # A session may end before the lease is next renewed.
                self._leases.written()
                effects.answer(id, event)
            case DiskFull(is_full=is_full):
                self._leases.store_health.is_disk_full = is_full
            case StoreFailed(id=id):
                self._leases.store_health.has_refused_write |= event.is_full
                self._leases.hurry()  # A poll has to be repeated, or a write may have taken effect.
                effects.answer(id, event)
            case Planned(id=id) | StoreTaken(id=id) | StoreGot(id=id) | StoreMeasured(id=id):
                effects.answer(id, event)
            case StoreChecked(id=id) | StoreListed(id=id) | StoredWeights(id=id) | PiecesHashed(id=id):
                effects.answer(id, event)
            case Computed(task=id) | ComputeFailed(task=id):
                effects.answer(id, event)
            case HintWritten(reason=reason):
                self._leases.store_health.answered(WRITES, reason)
            case StoreSpace(session=session, reason=reason):
                if session in self._sessions.owners:
                    self._sessions.owners[session].checkpoints.space(reason)
            case ObjectRefused(session=session, peer=peer, reason=reason):
                if session in self._sessions.owners:
                    self._sessions.owners[session].failures.state_refused(peer, reason)
            case CommitCopied(session=session, step=step):
                if session in self._sessions.owners:
                    self._sessions.owners[session].commits.mirrored[event.standby] = step
            case StandbysSeen():
                effects.standbys = event.standbys
                self._pnodes.tell_others(self._pnodes.others, event.living)
            case StoreContinued():
                self._succession.end()
            case Shutdown(reason=reason):
                effects.out.append(Exit(code=0, reason=reason))
            case _:
                raise AssertionError(f"an orchestrator does not handle {type(event).__name__}")
        effects.run_timers()
        if self._operators is not None:
            self._operators.follow_owners()
        self._startup.release_due()
        if effects.community is not None and effects.community.changes != self._changes:
            self._changes = effects.community.changes
            self._succession.charter_changed()
        # A Tick comes at each PNode's liveness deadline, so messages need not trigger this check every time.
        if not isinstance(event, Received) or now - self._checked_at >= self.limits.heartbeat_interval_s:
            self._checked_at = now
            self._pnodes.find_lost()
        if self._gossip is not None:
            self._gossip.time_passed(now)
        out, effects.out[:] = list(effects.out), []
        return out

    def _begin(self) -> None:
        self._sessions.reading -= 1
        self._role.begin()

    def deadline(self) -> Instant | None:
        """Time of the next ``Tick``: at most one heartbeat interval away, so that a pause of this process itself is noticed."""
        times = [self._last_at + self.limits.heartbeat_interval_s]
        times += [n.pulse.deadline(self.limits) for n in self._effects.nodes.values() if not n.gone]
        if self._gossip is not None and (round_at := self._gossip.deadline()) is not None:
            times.append(round_at)
        timer = self._effects.next_timer()
        if timer is not None:
            times.append(timer)
        return Instant(min(times))

    def close(self) -> None:
        self._effects.flows.stop_everywhere()

    def check_frame(self, peer: PeerId, frame: m.TensorFrame) -> str | None:
        return self._serving.check_frame(frame)

    @property
    def ready(self) -> bool:
        """Whether this orchestrator has read its store, and answers requests."""
        return self._started_at is not None and not self._sessions.reading

    def candidates(self) -> tuple[DialTarget, ...]:
        """The standbys, as peers for the gossip to dial. One that has taken over then shows its charter."""
        return tuple(DialTarget(peer=one.peer, addresses=one.direct) for one in self._effects.standbys)

    def overview(self) -> Overview:
        unaudited = len(self._models.unaudited())
        return overview(self._sessions.owners.values(), self._leases.store_health, unaudited_models=unaudited)

    def domains(self) -> tuple[m.DomainState, ...]:
        """The HTTPS certificates that running gateways have reported."""
        return self._domains.states(self._effects.now)

    def trust_expiries(self) -> dict[str, int]:
        """The Unix time at which the trust in known PNodes first ends, by the subject of their certificate."""
        expiries: dict[str, int] = {}
        for certificate in self._operators.in_use() if self._operators else ():
            subject, until_unix_s = certificate.subject, certificate.until_unix_s
            expiries[subject] = min(until_unix_s, expiries.get(subject, until_unix_s))
        return expiries

    def charter_expiry(self) -> int | None:
        """The Unix time at which the charter expires; ``None`` = never, or there is no community."""
        return None if self._effects.community is None else self._effects.community.charter.expires

    def pnodes(self) -> Iterator[m.NodeInfo]:
        """Describes the known PNodes one by one. Events may be handled in between."""
        for peer in list(self._effects.nodes):
            if (node := self._effects.nodes.get(peer)) is not None:
                yield self._pnodes.info(peer, node)

    def _after_round(self, owned: frozenset[SessionId]) -> None:
        """Called after the leases of all orchestrators have been read."""
        self._pnodes.tell_others(self._leases.others(), self._pnodes.standbys)
        if not self._sessions.reading:
            self._sessions.check_owners(owned)
            if self._leases.others():  # Texts are withdrawn and datasets are published there too.
                self._clients.audiences.check_sessions()

    # --- messages of PNodes ---------------------------------------------------------------------------------

    def _received(self, event: Received) -> None:
        peer, message = event.peer, event.message
        node = self._effects.nodes.get(peer)
        if node is None or node.descriptor.incarnation != event.incarnation:
            if isinstance(message, m.TensorFrame) and message.tensor.handle != 0:
                self._effects.out.append(Release(handles=(message.tensor.handle,)))
            if isinstance(message, m.CommunityNews) and self._admissions is not None:
                self._admissions.heard(peer, message)
            return
        node.pulse.heard(self._effects.now, self.limits)
        if isinstance(message, m.TensorFrame):
            self._serving.frame(peer, message)
            return
        if isinstance(message, m.Heartbeat):
            self._succession.heard(message.continuation)
        self._pnodes.heard(peer, node, message)
        match message:
            case m.Heartbeat() | m.Leave() | m.FrameAck():
                return
            case m.CachedWeights() | m.PieceFetched():
                self._tracker.heard(peer, message)
                return
            case m.CommunityNews():
                if self._admissions is not None:
                    self._admissions.heard(peer, message)
                return
            case m.AnswerAudited():
                self._models.audits.heard(peer, message)
                return
            case _:
                pass
        session = SessionId(getattr(message, "session", ""))
        if session.startswith(AUDIT):
            self._auditors.report(peer, session, message)
            return
        if session.startswith(SERVING):
            if isinstance(message, m.TicketAnswer):
                self._serving.ticket_answer(peer, message)
            else:
                self._serving.report(peer, message)
            return
        owner = self._sessions.owners.get(session)
        if owner is not None:
            owner.handle(peer, message)
            if isinstance(message, m.Withdrawn):
                self._sessions.place_if_waiting()

    # --- clients --------------------------------------------------------------------------------------------

    def _is_starting(self) -> bool:
        """Whether the store's orchestrator has yet to read its sessions or certificates. A standby's role decides by itself."""
        lacks_certificates = self._operators is not None and not self._operators.complete
        return self._role.writes_store and (not self.ready or lacks_certificates)

    def _dispatch(self, request: Request) -> None:
        default = partial(self._answer, request.id, request.message, request.local)
        self._effects.respond_with(request.id, self._role.answer(request.id, request.message, default))

    async def _answer(self, request: int, message: Any, local: bool) -> m.Message | None:
        """Answers requests about PNodes, the community and this process, and delegates the others. ``None`` = the response is sent later."""
        match message:
            case m.Register():
                self._pnodes.register(request, message, local)
                return None
            case m.ListNodes():
                return m.NodeList(nodes=tuple(self.pnodes()))
            case m.DrainNode(peer=name, on=on):
                peer = await self._sessions.find_new("", lambda _: self._pnodes.find(name))
                self._pnodes.drain(peer, on)
                return m.Draining(peer=peer, on=on)
            case m.RecallStates():
                return self._pnodes.recall(message)
            case m.ReportDomain(state=state):
                return self._domains.report(state, self._effects.now)
            case m.GetStatus(peer=peer, people=people):
                if people:
                    await self._clients.read_people()
                return self._status(peer)
            case m.Join() | m.CreateInvite() | m.RevokeInvite() | m.BlockPeer() | m.PublishCharter() | m.ListCredit():
                return await self._govern(message)
            case m.Certify() | m.ListCertificates() | m.ListInvites() | m.ReportAnswer() | m.PublishVoteCharter():
                return await self._govern(message)
            case m.DeliverQueue() | m.PublishAuditCharter() | m.CreateCopyInvite():
                return await self._govern(message)
            case m.DeliverSetAside() | m.ListSetAside() | m.AcceptSetAside():
                if self._set_aside is None:
                    raise UsageError(NO_COMMUNITY)
                return await self._set_aside.answer(request, message)
            case _:
                return await self._clients.answer(request, message)

    def _charter_changed(self) -> None:
        """Suspend the sessions that the new charter does not allow. It may name other operators, too."""
        if self._operators is not None:
            self._operators.judge()
        for owner in self._sessions.oldest_first():
            if owner.active and (reason := forbidden(self._effects, owner.model.id, owner.record.dataset)):
                self._effects.emit("session_forbidden", owner.id, {"reason": reason})
                with suppress(Refused):  # It is ending already.
                    owner.control.suspend()
                owner.advance()
        self._clients.audiences.check_sessions()
        self._sessions.place_if_waiting()

    async def _govern(self, message: Any) -> m.Message:
        admissions, operators, response_audits = self._admissions, self._operators, self._response_audits
        if admissions is None or operators is None or response_audits is None:
            raise UsageError(NO_COMMUNITY)
        match message:
            case m.Join() if (machines := self._clients.people.machines) is not None:
                return await machines.join(message)
            case m.CreateInvite():
                return await admissions.create(message)
            case m.CreateCopyInvite():
                return await admissions.create_for_copy(message)
            case m.RevokeInvite():
                return await admissions.revoke(message)
            case m.ListInvites():
                return await admissions.list_invites(message.invite)
            case m.BlockPeer() if (machines := self._clients.people.machines) is not None:
                return await machines.block(message)
            case m.PublishCharter() | m.PublishVoteCharter() | m.PublishAuditCharter():
                return await admissions.publish(message)
            case m.Certify():
                return await operators.certify(message)
            case m.ListCertificates():
                return operators.list()
            case m.ReportAnswer():
                return await response_audits.report(message)
            case m.DeliverQueue() if self._ledger is not None:
                return await deliver(message, self._effects, self._clients, response_audits, operators, self._ledger)
            case m.ListCredit(entries=entries) if self._ledger is not None:
                return self._ledger.credit(entries=entries)
            case _:
                raise AssertionError(f"not a request about the community: {type(message).__name__}")

    def _status(self, peer: PeerId) -> m.Status:
        effects = self._effects
        return m.Status(
            descriptor=self._pnodes.own,
            uptime_s=effects.now - (self._started_at or effects.now),
            nodes=sum(n.usable for n in effects.nodes.values()),
            sessions_running=sum(o.running for o in self._sessions.owners.values()),
            sessions=len(self._sessions.owners),
            store=self._store,
            resident_bytes=0,
            others=self._pnodes.others,
            community="" if effects.community is None else effects.community.id,
            idle=self._pnodes.idle(peer),
            group_idle=self._pnodes.idle(peer, group=True),
            features=tuple(FEATURES),
            unaudited=self._models.unaudited(),
            splits=self._models.comparisons(),
            replica_warnings=self._models.replica_warnings(),
            domains=self.domains(),
            unconfirmed_people=self._clients.people.unconfirmed,
            store_full=self._leases.store_health.is_full,
            lacks_organizer=not peer and self._clients.people.lacks_organizer,
            version=VERSION,
            charter_expires_unix_s=self.charter_expiry() or 0,
            set_aside=0 if self._set_aside is None else self._set_aside.waiting,
            # Idle PNodes poll the status, and learn of their own expiry from ``CommunityNews``.
            expiry_warnings=self._operators.expiry_warnings() if self._operators and not peer else (),
            training_warnings=() if peer else self._clients.releases.unchecked.warnings(),
        )
