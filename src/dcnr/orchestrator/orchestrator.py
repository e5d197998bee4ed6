"""The root state machine of an orchestrator: dispatches events to its parts for PNodes, sessions and clients."""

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
from dcnr.orchestrator.role import CommunityParts, Parts, Role
from dcnr.orchestrator.store_health import WRITES
from dcnr.protocol import machine as e
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.lineage import Lineage
from dcnr.protocol.session.log import Author
from dcnr.protocol.session.standby import StandbysSeen

_STORE_ANSWERS = e.StoreTaken | e.StoreGot | e.StoreMeasured | e.StoreChecked | e.StoreListed | e.StoredWeights


class OrchestratorMachine:
    """The sans-IO state machine of one orchestrator (:mod:`dcnr.protocol.machine`). ``secret`` signs data tokens (16 to
    64 random bytes of this start). ``wall_clock`` gives the Unix time; its default, the monotonic time, suits only
    simulations. A ``community`` needs a ``signer``. The default ``role`` writes the store."""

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
        self.limits, self._store = limits, store
        self._role = role = role or PrimaryRole()
        self._started_at: Instant | None = None
        self._last_at = self._checked_at = Instant(0.0)
        self._changes = 0
        """The community's change counter when the charter was last checked for a takeover."""
        # The parts call each other in cycles, so a callback to a part that is made later is a lambda.
        self._effects = effects = Effects(
            author=Author(peer=peer, incarnation=incarnation),
            secret=secret,
            limits=limits,
            wall_clock=wall_clock,
            community=community,
            signer=signer,
            on_event=lambda record: self._followers.tell(record),
            on_phase=on_phase,
            on_session_privacy=lambda: self._community.operators.announce_sessions() if self._community else None,
            may_preempt=role.may_preempt,
            why_no_splits=role.why_no_splits,
            session_states=lambda: {id: owner.status for id, owner in self._sessions.owners.items()},
        )
        self.flows = effects.flows.everywhere
        """All running flows: the coroutines of decisions that wait for answers."""
        self._domains = Domains()
        self._succession = Succession(effects, lineage or Lineage(), store, writes_store=role.writes_store)
        self._distrust = distrust = Distrust(
            effects,
            changed=lambda peer, begins: self._pnodes.distrust_changed(peer, begins),
            on_expired=lambda peer: self._pnodes.contradiction_expired(peer),
            prefix=role.distrust_prefix,
        )
        self._leases = leases = Leases(
            effects=effects,
            seed=seed,
            addresses=addresses,
            after_round=self._after_round,
            owned=lambda: [owner.id for owner in self._sessions.owners.values() if owner.active],
            has_sessions=lambda: any(owner.phase not in ENDED for owner in self._sessions.owners.values()),
            # Only a community's orchestrators have links to each other, which show a start or a failure at once.
            may_idle=store.startswith("s3://") and community is not None,
        )
        ledger, admissions = (None, None) if community is None else self._make_records(community)
        planner, draws = Planner(effects, ledger), AuditDraws(effects, lambda: bool(leases.others()))
        self._models = ServedModels(effects, None if community is None else distrust, lambda: self._sessions.ongoing())
        self._serving = Serving(effects, planner, self._models.make_room)
        self._auditors = Auditors(effects, draws, ledger, distrust)
        self._sessions = Sessions(
            effects=effects,
            planner=planner,
            leases=leases,
            evaluate=self._serving.evaluate,
            auditors=self._auditors,
            succession=self._succession,
        )
        self._followers = Followers(effects, self._sessions, leases.store_health)
        self._clients = Clients(
            effects=effects,
            admissions=admissions,
            ledger=ledger,
            sessions=self._sessions,
            leases=leases,
            serving=self._serving,
            models=self._models,
            followers=self._followers,
            submissions=role.submissions(effects),
        )
        self._tracker = WeightTracker(effects, self._clients.releases)
        self._community = None if ledger is None else self._make_community_parts(ledger)
        self._pnodes = PNodes(
            effects=effects,
            own=m.Descriptor(peer=peer, incarnation=incarnation, role="orchestrator", addresses=addresses),
            ledger=ledger,
            sessions=self._sessions,
            serving=self._serving,
            models=self._models,
            auditors=self._auditors,
            hosting=role,
            admissions=admissions,
            operators=self._community.operators if self._community else None,
        )
        self.relays = self._pnodes.relays
        self._gossip = None if community is None or presence is None else self._make_gossip(community, presence, seed)
        self._startup = StartupQueue(effects, self._is_starting, self._dispatch)
        parts = Parts(
            effects=effects,
            pnodes=self._pnodes,
            clients=self._clients,
            sessions=self._sessions,
            leases=leases,
            models=self._models,
            draws=draws,
            distrust=distrust,
            community=self._community,
        )
        role.attach(parts)

    def _make_records(self, community: Community) -> tuple[StoredLedger, Admissions]:
        """Makes a community's ledger and admissions, on which most other parts build."""
        assert self._effects.signer is not None
        ledger = StoredLedger(
            self._effects,
            community,
            self._effects.signer,
            changed=lambda peer, reason: self._pnodes.quarantine_changed(peer, reason),
            on_read=self._distrust.ledger_read,
        )
        return ledger, Admissions(
            self._effects,
            community,
            lambda: (*self._leases.own_addresses, *self._leases.others()),
            self._charter_changed,
            ledger,
            self._role.charter_log,
        )

    def _make_community_parts(self, ledger: StoredLedger) -> CommunityParts:
        effects, machines, models = self._effects, self._clients.people.machines, self._models
        assert machines is not None
        admissions, contradicted = machines.admissions, self._role.response_contradicted
        operators = Operators(
            effects,
            machines.community,
            admissions,
            machines,
            on_standing_changed=[part.standing_changed for part in (self._sessions, models, self._tracker)],
            on_demotion=models.revoke_tokens,
            session_privacies=self._sessions.privacies,
        )
        audits = ResponseAudits(effects, self._auditors, models.audits, admissions, self._distrust, contradicted)
        return CommunityParts(
            ledger=ledger,
            admissions=admissions,
            machines=machines,
            operators=operators,
            set_aside=StoredSetAside(effects, self._clients, admissions, operators),
            response_audits=audits,
        )

    def _make_gossip(self, community: Community, presence: Presence, seed: int) -> Gossip:
        return Gossip(
            presence=presence,
            community=community,
            sources=(self._leases, self),
            registered=self._pnodes.addresses_of,
            in_use=lambda peer: True,
            emit=lambda kind, data: self._effects.emit(kind, None, data),
            limits=self.limits,
            seed=seed,
            out=self._effects.out,
        )

    # --- the machine's interface ----------------------------------------------------------------------------

    def handle(self, now: Instant, event: e.Event) -> list[e.Effect]:
        effects = self._effects
        effects.now = now
        if self._role.handle(event):
            event = e.Tick()
        if self._started_at is None:
            self._started_at = self._last_at = effects.started_at = now
            self._sessions.reading += 1
            self._succession.when_sure(self._begin)
        gap = now - self._last_at
        if gap > 2 * self.limits.heartbeat_interval_s:
            effects.shift(gap)
        self._last_at = now
        if self._gossip is not None and self._gossip.handle(now, event):
            event = e.Tick()
        match event:
            case e.Tick() | e.Persisted() | e.PersistFailed():
                pass  # Only the list of known peers is persisted here, and the next start can do without it.
            case e.Received():
                self._received(event)
            case e.Request():
                self._startup.add(event)
            case e.RequestGone(id=id):
                self._startup.gone(id)
                self._followers.gone(id)
                self._serving.gone(id)
                self._models.gone(id)
            case e.LinkUp(peer=peer):
                self._tracker.forget(peer)
                self._pnodes.link_up(event)
                if event.role == "orchestrator":
                    self._succession.tell_standbys()
                    if effects.community is not None and peer not in effects.community.standbys:
                        self._leases.link_up(peer)
            case e.LinkDown(peer=peer):
                self._tracker.forget(peer)
                self._pnodes.link_down(peer)
                self._leases.link_down(peer)
            case e.Knocked():
                self._pnodes.knocked(event)
            case e.RelayChanged():
                self._pnodes.relay_changed(event)
            case e.AddressesChanged(addresses=addresses):
                self._leases.own_addresses = addresses
                self._pnodes.move(addresses)
                if self._gossip is not None:
                    self._gossip.move(now, addresses)
            case e.StoreCreated(id=id):
                self._leases.store_health.answered(WRITES, "")  # A session may end before the lease is next renewed.
                self._leases.written()
                effects.answer(id, event)
            case e.DiskFull(is_full=is_full):
                self._leases.store_health.is_disk_full = is_full
            case e.StoreFailed(id=id):
                self._leases.store_health.has_refused_write |= event.is_full
                self._leases.hurry()  # A poll has to be repeated, or a write may have taken effect.
                effects.answer(id, event)
            case e.Planned(id=id) | e.PiecesHashed(id=id) | e.Computed(task=id) | e.ComputeFailed(task=id):
                effects.answer(id, event)
            case _ if isinstance(event, _STORE_ANSWERS):
                effects.answer(event.id, event)
            case e.HintWritten(reason=reason):
                self._leases.store_health.answered(WRITES, reason)
            case e.StoreSpace(session=session, reason=reason):
                if session in self._sessions.owners:
                    self._sessions.owners[session].checkpoints.space(reason)
            case e.ObjectRefused(session=session, peer=peer, reason=reason):
                if session in self._sessions.owners:
                    self._sessions.owners[session].failures.state_refused(peer, reason)
            case e.CommitCopied(session=session, step=step):
                if session in self._sessions.owners:
                    self._sessions.owners[session].commits.mirrored[event.standby] = step
            case StandbysSeen():
                effects.standbys = event.standbys
                self._pnodes.tell_others(self._pnodes.others, event.living)
            case e.StoreContinued():
                self._succession.end()
            case e.Shutdown(reason=reason):
                effects.out.append(e.Exit(code=0, reason=reason))
            case _:
                raise AssertionError(f"an orchestrator does not handle {type(event).__name__}")
        effects.run_timers()
        if self._community is not None:
            self._community.operators.follow_owners()
        self._startup.release_due()
        if effects.community is not None and effects.community.changes != self._changes:
            self._changes = effects.community.changes
            self._succession.charter_changed()
        # A Tick comes at each PNode's liveness deadline, so messages need not trigger this check every time.
        if not isinstance(event, e.Received) or now - self._checked_at >= self.limits.heartbeat_interval_s:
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
        """Time of the next ``Tick``: at most one heartbeat interval away, so that this process notices its pauses."""
        times = [self._last_at + self.limits.heartbeat_interval_s]
        times += [node.pulse.deadline(self.limits) for node in self._effects.nodes.values() if not node.gone]
        if self._gossip is not None and (round_at := self._gossip.deadline()) is not None:
            times.append(round_at)
        if (timer := self._effects.next_timer()) is not None:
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
        return tuple(DialTarget(peer=standby.peer, addresses=standby.direct) for standby in self._effects.standbys)

    def overview(self) -> Overview:
        unaudited = len(self._models.unaudited())
        return overview(self._sessions.owners.values(), self._leases.store_health, unaudited_models=unaudited)

    def domains(self) -> tuple[m.DomainState, ...]:
        """The HTTPS certificates that running gateways have reported."""
        return self._domains.states(self._effects.now)

    def trust_expiries(self) -> dict[str, int]:
        """The Unix time at which the trust in known PNodes first ends, by the subject of their certificate."""
        expiries: dict[str, int] = {}
        for certificate in self._community.operators.in_use() if self._community else ():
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

    def _received(self, event: e.Received) -> None:
        peer, message = event.peer, event.message
        node = self._effects.nodes.get(peer)
        if node is None or node.descriptor.incarnation != event.incarnation:
            if isinstance(message, m.TensorFrame) and message.tensor.handle != 0:
                self._effects.out.append(e.Release(handles=(message.tensor.handle,)))
            if isinstance(message, m.CommunityNews) and self._community is not None:
                self._community.admissions.heard(peer, message)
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
                pass
            case m.CachedWeights() | m.PieceFetched():
                self._tracker.heard(peer, message)
            case m.CommunityNews():
                if self._community is not None:
                    self._community.admissions.heard(peer, message)
            case m.AnswerAudited():
                self._models.audits.heard(peer, message)
            case _:
                self._received_for_session(peer, SessionId(getattr(message, "session", "")), message)

    def _received_for_session(self, peer: PeerId, session: SessionId, message: m.Message) -> None:
        if session.startswith(AUDIT):
            self._auditors.report(peer, session, message)
        elif session.startswith(SERVING) and isinstance(message, m.TicketAnswer):
            self._serving.ticket_answer(peer, message)
        elif session.startswith(SERVING):
            self._serving.report(peer, message)
        elif (owner := self._sessions.owners.get(session)) is not None:
            owner.handle(peer, message)
            if isinstance(message, m.Withdrawn):
                self._sessions.place_if_waiting()

    # --- clients --------------------------------------------------------------------------------------------

    def _is_starting(self) -> bool:
        """Whether the store's orchestrator has yet to read its sessions or certificates. A standby's role decides."""
        lacks_certificates = self._community is not None and not self._community.operators.complete
        return self._role.writes_store and (not self.ready or lacks_certificates)

    def _dispatch(self, request: e.Request) -> None:
        default = partial(self._answer, request.id, request.message, request.local)
        self._effects.respond_with(request.id, self._role.answer(request.id, request.message, default))

    async def _answer(self, request: int, message: Any, local: bool) -> m.Message | None:
        """Answers requests about PNodes, the community and this process. ``None`` = the response is sent later."""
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
            case m.Join():
                return await self._in_community.machines.join(message)
            case m.BlockPeer():
                return await self._in_community.machines.block(message)
            case m.CreateInvite():
                return await self._in_community.admissions.create(message)
            case m.CreateCopyInvite():
                return await self._in_community.admissions.create_for_copy(message)
            case m.RevokeInvite():
                return await self._in_community.admissions.revoke(message)
            case m.ListInvites(invite=invite):
                return await self._in_community.admissions.list_invites(invite)
            case m.PublishCharter() | m.PublishVoteCharter() | m.PublishAuditCharter():
                return await self._in_community.admissions.publish(message)
            case m.Certify():
                return await self._in_community.operators.certify(message)
            case m.ListCertificates():
                return self._in_community.operators.list()
            case m.ReportAnswer():
                return await self._in_community.response_audits.report(message)
            case m.ListCredit(entries=entries):
                return self._in_community.ledger.credit(entries=entries)
            case m.DeliverQueue():
                parts = self._in_community
                audits, operators = parts.response_audits, parts.operators
                return await deliver(message, self._effects, self._clients, audits, operators, parts.ledger)
            case m.DeliverSetAside() | m.ListSetAside() | m.AcceptSetAside():
                return await self._in_community.set_aside.answer(request, message)
            case _:
                return await self._clients.answer(request, message)

    @property
    def _in_community(self) -> CommunityParts:
        """The community's parts, for a request that needs them. Raises :class:`UsageError` without a community."""
        if self._community is None:
            raise UsageError(NO_COMMUNITY)
        return self._community

    def _charter_changed(self) -> None:
        """Suspend the sessions that the new charter does not allow. It may name other operators, too."""
        if self._community is not None:
            self._community.operators.judge()
        for owner in self._sessions.oldest_first():
            if owner.active and (reason := forbidden(self._effects, owner.model.id, owner.record.dataset)):
                self._effects.emit("session_forbidden", owner.id, {"reason": reason})
                with suppress(Refused):  # It is ending already.
                    owner.control.suspend()
                owner.advance()
        self._clients.audiences.check_sessions()
        self._sessions.place_if_waiting()

    def _status(self, peer: PeerId) -> m.Status:
        effects = self._effects
        return m.Status(
            descriptor=self._pnodes.own,
            uptime_s=effects.now - (self._started_at or effects.now),
            nodes=sum(node.usable for node in effects.nodes.values()),
            sessions_running=sum(owner.running for owner in self._sessions.owners.values()),
            sessions=len(self._sessions.owners),
            store=self._store,
            resident_bytes=0,
            others=self._pnodes.others,
            community="" if effects.community is None else effects.community.id,
            idle=self._pnodes.idle(peer),
            idle_code=self._pnodes.idle_code(peer),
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
            set_aside=0 if self._community is None else self._community.set_aside.waiting,
            # Idle PNodes poll the status, and learn of their own expiry from ``CommunityNews``.
            expiry_warnings=self._community.operators.expiry_warnings() if self._community and not peer else (),
            training_warnings=() if peer else self._clients.releases.unchecked.warnings(),
        )
