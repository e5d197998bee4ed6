"""The audits of one pipeline-parallel session, from receipts to the consequences of a wrong result. An interval's receipts are stored when
all hosts have signed it, and only then does a draw pick the stages that other PNodes recompute."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from dcnr.community.trust.draws import Draw
from dcnr.community.trust.intervals import IntervalReceipts, contradictions, first_difference
from dcnr.community.trust.ledger import SettledWork
from dcnr.community.trust.receipts import StepReceipt, directed_edges
from dcnr.community.trust.verdict import FAILED, PASSED, UNAUDITED, WITHHELD, is_not_shown, is_withheld, last_receipts
from dcnr.errors import ProtocolError
from dcnr.ids import Instance, PeerId, VNodeId
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.findings import AuditFindings
from dcnr.orchestrator.audit.pipeline.audit import Audit, Interval
from dcnr.orchestrator.audit.pipeline.disagreements import Disagreements
from dcnr.orchestrator.audit.pipeline.idle_audits import IdleAudits
from dcnr.orchestrator.audit.pipeline.intervals import WAITING_MOST, Intervals
from dcnr.orchestrator.audit.pipeline.receipt_checks import ReceiptChecks
from dcnr.orchestrator.audit.pipeline.settlements import Settlements
from dcnr.orchestrator.audit.pipeline.trusted_auditors import TrustedAuditors
from dcnr.orchestrator.audit.pipeline.verdicts import Verdicts
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.community.rules import may_audit
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol import messages as m
from dcnr.protocol.session.audit_facts import ENDLESS, within


class Audits:
    """Entry point of a pipeline-parallel session's audits. Without a community there are no receipts, and it does nothing."""

    def __init__(self, context: AuditContext) -> None:
        self._context = context
        self._effects = context.effects
        self._auditors = context.auditors
        self._log = context.log
        self._session = context.session
        self._checks = ReceiptChecks(context)
        self._findings = AuditFindings(context)
        self._intervals = intervals = Intervals(context, self._checks, self._audit_next)
        self._verdicts = Verdicts(context, lambda: intervals.ended)
        self._disagreements = Disagreements(context, self._checks, self._findings, intervals, self._verdicts)
        self.idle = IdleAudits(context, intervals, self._verdicts, self._idle_passed, self._idle_ended)
        self.trusted = TrustedAuditors(context)
        self._settlements = Settlements(context.log)
        self._former_hosts: set[PeerId] = set()
        """The hosts with which the session was acquired or resumed, until a placement begins. The ledger may lack their newest work."""
        self.decide = self._disagreements.decide
        self.leave_out = self._findings.leave_out
        self.wait_for_distrust = self._auditors.wait_for_distrust
        peer_snapshots = context.peer_snapshots
        peer_snapshots.on_kept, peer_snapshots.needed = self._kept, intervals.states_of
        peer_snapshots.urgent = intervals.is_full
        peer_snapshots.keeps_commit(
            lambda step: any(base.step == step for base in intervals.bases()) or context.session.keeps(step)
        )

    @property
    def wanted(self) -> bool:
        """Whether hosts must sign receipts."""
        return self._context.wanted

    @property
    def busy(self) -> bool:
        """Whether audits of some of the session's steps are still queued or running."""
        return bool(self._intervals.unsettled() or self._intervals.backlog)

    @property
    def lagging(self) -> bool:
        """Whether the next step must wait for earlier audits, because those of untrusted hosts are never skipped."""
        return bool(self._log.state.audits.unsettled) and len(self._intervals.unsettled()) > WAITING_MOST

    def is_open(self, step: int) -> bool:
        """Whether a drawn audit of this step or an earlier one is still queued or running."""
        return any(interval.first <= step for interval in self._intervals.unsettled())

    def is_settling(self, step: int) -> bool:
        """Whether untrusted hosts' steps up to this one are being audited, or the result is being logged."""
        unsettled = bool(within(self._log.state.audits.unsettled, 1, step))
        return unsettled and self._session.running and (self.is_open(step) or self._log.appending)

    def log_untrusted_hosts(self) -> None:
        """Logs the open steps as unsettled if the placement has not: a twin has stepped in, or a host's certificate has ended."""
        state, nodes = self._log.state, self._effects.nodes
        if not self.wanted or self._log.appending or within(state.audits.unsettled, ENDLESS, ENDLESS):
            return
        if any(
            peer in nodes and nodes[peer].operator_known and not nodes[peer].operator for peer in state.spots().values()
        ):
            step = (self._unsettled_base() or state.newest()).step
            self._effects.flows.start(self._log.update_audits(lambda facts: facts.untrusted_after(step)))

    def _unsettled_base(self) -> RestorePoint | None:
        return next((interval.base for interval in self._intervals.unsettled()), self._intervals.base)

    def _kept(self, kept: RestorePoint) -> None:
        self._settlements.write_if_due()
        self._intervals.kept(kept)
        state = self._log.state
        if state.data_parallel and state.audits.unsettled and not self._intervals.unsettled():
            # No later interval will settle the steps of an earlier pipeline, whose audits were cut off.
            self._effects.flows.start(self._log.update_audits(lambda facts: facts.abandoned(state.base.step)))

    def require_auditors(self) -> None:
        """Rolls back the unsettled steps if an untrusted host has no trusted auditor any more."""
        if not self.wanted:
            return
        for node in self._effects.nodes.values():
            if not node.gone and (not node.operator_known or (node.operator and not node.linked)):
                return  # An auditor may just be connecting.
        state, base = self._log.state, self._unsettled_base()
        if (
            base is not None
            and base.step < self._context.record().recipe.steps
            and (hosts := self.trusted.obstacles(state))
        ):
            self._session.roll_back(_unaudited(state.instance, base, min(hosts)))

    def inherit(self) -> None:
        """Notes the hosts of a session that this owner has acquired or resumed, before it places the session again."""
        self._former_hosts = set(self._log.state.spots().values())

    def began(self, start: RestorePoint, *, taken_over: Sequence[RestorePoint] = ()) -> None:
        """Restarts auditing for a placement that starts from ``start``. After a takeover, it is unknown what the previous owner has
        audited: ``taken_over`` are then the saved states from which steps can be recomputed."""
        self._kept(start)  # The steps before it count, although their placement has ended.
        self._disagreements.end()
        self._intervals.begin(start, taken_over)
        self.idle.advance()
        hosts = {*self._log.state.spots().values(), *(twin.peer for twin in self._log.state.twins.values())}
        self._findings.unproven = {
            peer: min(step, start.step + 1)
            for peer, step in self._findings.unproven.items()
            if step <= start.step or peer in hosts
        }
        if self._effects.community is not None and self._former_hosts and (taken_over or start.step):
            # Only a previous owner knew which of their steps the draws have spared.
            for peer in sorted(self._former_hosts | self._auditors.took_part(self._context.id)):
                self._findings.unproven.setdefault(peer, 1)
        self._former_hosts = set()

    def undo_contradicted(self, host: PeerId) -> None:
        """Rolls back the work of a host that the stored log distrusts, but has not replaced. Such a log has no verdict,
        so the session returns to its oldest checkpoint."""
        state = self._log.state
        oldest = RestorePoint(step=min((commit.step for commit in state.commits), default=0), states={})
        reason = f"a trusted PNode got another result than PNode {host[:12]}, at this step or another one"
        self._session.roll_back(
            WrongResult(instance=state.instance, step=oldest.step + 1, base=oldest, reason=reason, unproven=1)
        )

    def end(self) -> None:
        """Cancels all audits, because the session has ended or another orchestrator owns it."""
        self._disagreements.end()
        self._intervals.end()
        self._auditors.stop(self._context.id)

    # --- host reports ---------------------------------------------------------------------------------------

    def closed(self, step: int, scale: float, norms: Mapping[VNodeId, float]) -> None:
        """Records a step's clipping factor and gradient norms, which the receipts must match."""
        if self.wanted:
            self._checks.closed(step, scale, norms)

    def done(self, step: int, losses: Mapping[VNodeId, tuple[float, ...]]) -> None:
        """Records the reported losses of a finished step, which the receipts must match."""
        if self.wanted:
            self._checks.done(step, losses)
            self.idle.advance()

    def receipt(self, peer: PeerId, message: m.Receipt) -> StepReceipt | None:
        """Handles a receipt of a host or twin, and returns it parsed; ``None`` = it is not needed, or malformed."""
        claim = self._intervals.receipt(peer, message)
        if claim is not None:
            for stored in self._intervals.stored_before(peer, message.step):
                self.contradicts(peer, stored)
            self._audit_next()
            self._disagreements.wake_up()
        return claim

    def late_receipt(self, peer: PeerId, message: m.Receipt) -> None:
        """Handles a receipt from a host of an earlier placement."""
        if self._intervals.late_receipt(peer, message):
            self._audit_next()

    def contradicts(self, peer: PeerId, message: m.Stored) -> bool:
        """Whether a host has uploaded another state than its receipt names. If so, it is excluded and the session rolls back."""
        receipt = self._intervals.contradicted(peer, message)
        if receipt is None:
            return False
        if peer in self._context.excluded:
            return True  # The session is about to continue without it.
        interval = self._intervals.up_to(message.step)
        interval.first = message.step
        if message.statement:
            self._findings.accuse_of_storing(interval, peer, receipt, message.statement)
        reason = f"PNode {peer[:12]} has stored another state of VNode {message.vnode} than it had computed"
        self._session.roll_back(self._findings.proven(interval, peer, message.step, reason))
        self._findings.settle([self._findings.work(interval, peer, peer, FAILED)])
        return True

    def unusual(self, peer: PeerId, message: m.Unusual) -> None:
        """Handles an anomaly report: raises the audit rate of the sender, and of the reporter too, to deter baseless accusations."""
        state, suspected = self._log.state, self._intervals.suspected
        hosts = {peer: peer for peer in state.spots().values()} | {
            spot.peer: host for host, spot in state.twins.items()
        }
        if not self.wanted or message.instance != state.instance or peer not in hosts:
            return
        segments = self._context.segments(state)
        directed_edge = message.edge, message.direction
        senders = [host for host in state.spots().values() if directed_edge in directed_edges(host, segments)[1]]
        if not senders or directed_edge not in directed_edges(hosts[peer], segments)[0] or senders[0] in suspected:
            return
        sender = senders[0]
        suspected |= {sender, peer}
        self._auditors.suspect(sender, peer)
        data = {"peer": sender, "by": peer, "edge": message.edge, "step": message.step, "reason": message.reason}
        self._effects.emit("suspected", self._context.id, data)

    def report(self, peer: PeerId, message: m.Message) -> bool:
        """Handles a report that a frame arrived twice with different bytes, so sender or reporter lies. ``False`` = another message."""
        if not self.wanted or not isinstance(message, m.TaskFailed) or message.cause != "divergence":
            return False
        state = self._log.state
        sender = state.placement.get(message.vnode)
        if sender is not None and sender.peer != peer and self._session.running:
            self._findings.blame(state, sender.peer, peer)
            base = self._intervals.up_to(message.step).base
            reason = f"PNode {peer[:12]} has reported: {message.reason}"
            self._session.roll_back(WrongResult(instance=state.instance, step=message.step, base=base, reason=reason))
        return True

    def audit_not_finite(self, step: int, reporter: PeerId, confirmed: Callable[[bool], None]) -> bool:
        """Has the steps up to one with non-finite numbers recomputed before ``reporter`` is believed. ``False`` = nobody can audit them."""
        return self._intervals.add_not_finite(step, reporter, confirmed)

    # --- an interval ----------------------------------------------------------------------------------------

    def _audit_next(self) -> None:
        disputed = next((audit for audit in self._intervals.backlog if not audit.idle), None)
        if disputed is not None and self._intervals.current is None:
            self._intervals.backlog.remove(disputed)
            self._intervals.current = disputed.interval
            self._effects.flows.start(self._resolve(disputed))
        elif (due := self._intervals.next()) is not None:
            self._effects.flows.start(self._audit(*due))

    async def _audit(self, interval: Interval, signed: IntervalReceipts) -> None:
        """Audits the hosts that the lottery selects for a range of steps, one after another, so that a few PNodes can audit each other."""
        for peer in sorted(interval.hosts):
            self._context.peer_snapshots.admit(peer)
        claims = self._claims(interval, signed)
        draws = await self._auditors.draws.draw(signed)
        if not interval.withdrawn and not self._intervals.ended:
            audits = self._drawn(interval, signed, claims, draws)
            while audits and (interval.reporter is None or interval.wrong is None):
                audit = audits.pop()
                self._decided(audit, await self._verdicts.of_host(audit))
        self._auditors.draws.over(signed, interval.answers)
        if (
            interval.reporter is None
            and interval.wrong is None
            and not interval.withdrawn
            and not self._intervals.ended
        ):
            self._record_coverage(interval)
        self._settle(interval, self._works(interval, signed))

    def _record_coverage(self, interval: Interval) -> None:
        """Logs whether a trusted PNode could audit every untrusted host of an interval. If not, the charter may demand a rollback."""
        is_trusted, obstacles = self._auditors.is_trusted, self.trusted.obstacles(interval.state)
        unchecked = []
        for host in interval.hosts:
            # A host that the draw has spared has no result.
            result, auditors = interval.results.get(host, (UNAUDITED if interval.obstacle else PASSED, ()))
            covered = result == PASSED and (host not in obstacles or any(map(is_trusted, auditors)))
            if not covered and not is_trusted(host):
                unchecked.append(host)
        if not unchecked:
            self._settlements.add(interval)
            return
        for host in unchecked:
            if host not in obstacles:  # The next placement could be the same, and fail in the same way for ever.
                self._findings.doubt(host, interval.instance)
        self._wrong(interval, _unaudited(interval.instance, interval.base, unchecked[0]))

    async def _resolve(self, audit: Audit) -> None:
        """Continues an idle audit that has found a difference like a drawn one."""
        self._decided(audit, await self._verdicts.of_host(audit))
        self._settle(audit.interval, [self._work(audit)])

    def _idle_passed(self, audit: Audit) -> None:
        self._decided(audit, PASSED)
        self._auditors.settle([self._work(audit)])
        if self._findings.unproven.get(audit.host.peer) == audit.interval.first:
            self._findings.unproven[audit.host.peer] = audit.interval.kept.step + 1

    def _idle_ended(self) -> None:
        self._audit_next()
        self.idle.advance()
        self._session.settled()

    def _work(self, audit: Audit) -> SettledWork:
        """The ledger item of an idle audit, which supersedes the one that calls the same steps unaudited."""
        interval, peer = audit.interval, audit.host.peer
        return self._findings.work(interval, peer, peer, *interval.results[peer])

    def _claims(self, interval: Interval, signed: IntervalReceipts) -> dict[PeerId, tuple[StepReceipt, ...]]:
        """Parses and checks the receipts of each host. Hosts whose receipts are invalid are left out."""
        segments = self._context.segments(interval.state)
        by_peer: dict[PeerId, tuple[StepReceipt, ...]] = {}
        for peer, host in interval.hosts.items():
            try:
                claims = signed.claims(peer, host.incarnation, self._effects.verify)
                self._checks.check(interval, peer, claims, peer, segments)
                if peer in self._intervals.first_hosts:
                    self._checks.check_reports(peer, claims)
            except ProtocolError as error:
                self._effects.emit("receipt_refused", self._context.id, {"peer": peer, "reason": str(error)})
                interval.checked.pop(peer, None)
                if peer in signed.receipts:  # No honest PNode signs this.
                    interval.results[peer] = WITHHELD, ()
                    reason = f"PNode {peer[:12]} has given an invalid receipt"
                    self._wrong(interval, self._findings.proven(interval, peer, interval.first, reason))
                else:
                    findings = self._findings
                    self._wrong(interval, findings.paused(interval, peer) or findings.not_shown(interval, peer))
                continue
            by_peer[peer] = tuple(claims)
            interval.checked[peer] = claims[-1].id
        for number, step in enumerate(interval.steps):
            if different := contradictions({peer: claims[number] for peer, claims in by_peer.items()}):
                self._wrong(interval, self._findings.contradiction(interval, step, different))
                return {}
        return by_peer

    def _drawn(
        self,
        interval: Interval,
        signed: IntervalReceipts,
        claims: Mapping[PeerId, tuple[StepReceipt, ...]],
        draws: Sequence[Draw],
    ) -> list[Audit]:
        """Returns the audits of the hosts that the lottery has selected, to be run from the end of the list."""
        audits, reporter, facts = [], interval.reporter, self._log.state.audits
        if reporter is not None:
            self._compare_with_report(interval, claims, reporter)
        for peer, host in interval.hosts.items():
            twin = interval.state.twins.get(peer)
            if (
                peer in claims
                and twin is not None
                and twin == self._log.state.twins.get(peer)
                and may_audit(self._effects, twin.peer, facts)
            ):
                interval.results[peer] = PASSED, (twin.peer,)
                continue
            # Together, all draws hit it as often as one alone would.
            rate = 1.0 - (1.0 - self._auditors.rate(peer)) ** (1 / len(draws)) if reporter is None else 1.0
            drawn = facts.suspects(peer) or any(draw.share(peer) < rate for draw in draws)
            if drawn and peer in claims and not interval.obstacle:
                audits.append(self._verdicts.audit(interval, host, claims[peer], signed.receipts[peer], draws))
                continue
            self._findings.unproven.setdefault(peer, interval.first)
            if drawn and peer in claims:
                interval.obstacles[peer] = interval.obstacle
                self._findings.report(interval, peer, UNAUDITED)
            elif peer in claims and not interval.obstacle and not self._auditors.is_trusted(peer):
                self.idle.offer(self._verdicts.audit(interval, host, claims[peer], signed.receipts[peer], draws))
        if reporter is not None:
            audits.sort(key=lambda audit: audit.host.peer == reporter)
        return audits

    def _compare_with_report(
        self, interval: Interval, claims: Mapping[PeerId, tuple[StepReceipt, ...]], reporter: PeerId
    ) -> None:
        """Convicts a host that has reported non-finite numbers although the receipts have only finite ones."""
        whole = claims.keys() == interval.hosts.keys() and reporter in self._intervals.first_hosts
        if whole and self._checks.is_finite([each[-1] for each in claims.values()]):
            interval.results[reporter] = WITHHELD, ()
            reason = f"PNode {reporter[:12]} has reported numbers that are not finite, and has signed others"
            self._wrong(interval, self._findings.proven(interval, reporter, interval.kept.step, reason))

    def _decided(self, audit: Audit, result: str) -> None:
        interval, outcomes, peer = audit.interval, audit.outcomes, audit.host.peer
        without = [outcome.auditor for outcome in outcomes if outcome.withheld]
        waited = [outcome.auditor for outcome in outcomes if outcome.lacks_inputs]
        if result in (WITHHELD, UNAUDITED) and waited and (repeat := self._findings.paused(interval, peer)):
            self._wrong(interval, repeat)
            result = UNAUDITED
        elif result in (WITHHELD, UNAUDITED) and is_not_shown(outcomes) and self._auditors.may_blame(peer, waited):
            self._wrong(interval, self._findings.not_shown(interval, peer, unreachable=not is_withheld(outcomes)))
            if self._effects.nodes.is_lost(peer, audit.host.incarnation):
                result = UNAUDITED  # It was restarted, which is no fault.
        elif result == UNAUDITED and (is_not_shown(outcomes) or any(o.withheld or o.unreachable for o in outcomes)):
            # Only one PNode could audit it, or only untrusted ones, so it is unknown who is to blame.
            self._auditors.suspect(peer, *waited)
            if without and self._auditors.may_blame(peer, without):
                interval.not_shown.add(peer)
        auditors = tuple(outcome.auditor for outcome in outcomes if outcome.claims)
        differing_steps = (first_difference(audit.claims, outcome.claims) for outcome in outcomes)
        step = next(filter(None, differing_steps), 0)
        if result == FAILED:
            self._findings.accuse(audit, peer, step, audit.receipts, outcomes)
        else:
            self._auditors.archive.discard(outcomes)
        if result == UNAUDITED and audit.obstacle:
            if (fault := self._findings.undecided(audit, step)) is not None:
                self._wrong(interval, fault)
                if fault.suspect:
                    self._session.after_verdicts(partial(self._auditors.distrust, peer, self._context.id))
            else:
                interval.obstacles[peer] = audit.obstacle
        self._findings.report(interval, peer, result, auditors, outcomes)
        interval.answers += last_receipts(outcomes)
        interval.results[peer] = result, auditors
        if result == FAILED:
            names = " and ".join(auditor[:12] for auditor in auditors)
            reason = f"PNode {peer[:12]} computed a wrong result, as PNodes {names} have found"
            self._wrong(interval, self._findings.proven(interval, peer, step, reason))
        if result != PASSED:
            self._findings.unproven.setdefault(peer, interval.first)

    def _wrong(self, interval: Interval, fault: WrongResult) -> None:
        """Logs a wrong result in a range of audited steps. The rollback waits until the other hosts' audits have finished."""
        fault = self._session.log_verdict(fault)
        if interval.wrong is None or fault.base.step < interval.wrong.base.step:
            interval.wrong = fault

    def _settle(self, interval: Interval, works: list[SettledWork]) -> None:
        """Concludes the audits of a step range: records the work in the ledger, rolls back after a wrong result, and starts the next."""
        intervals, confirms = self._intervals, interval.reporter is not None
        intervals.current = None
        if interval.withdrawn or confirms:  # The same steps are computed again, and are settled later.
            works = [work for work in works if work.peer in interval.results]
        elif interval.wrong is None:  # Otherwise the session returns to the base, which the hosts would delete.
            intervals.settle(interval.kept.step, interval.hosts)
        self._findings.settle(works)
        if interval.wrong is not None:
            self._session.carry_out(interval.wrong)
        elif confirms and not interval.withdrawn and not intervals.ended:
            interval.confirmed(all(interval.results.get(host, ("",))[0] == PASSED for host in interval.hosts))
        self._session.settled()
        self._audit_next()
        self.idle.advance()

    def _works(self, interval: Interval, signed: IntervalReceipts) -> list[SettledWork]:
        """The ledger items for a range of steps: one for each host, and for each twin that agreed with it."""
        twins = {
            peer: auditors[0]
            for peer, (_, auditors) in interval.results.items()
            if peer in interval.state.twins and auditors
        }
        works = []
        for host in interval.hosts:
            lost = self._effects.nodes.is_lost(host, interval.hosts[host].incarnation)
            unaudited = UNAUDITED if host in signed.receipts or lost else WITHHELD
            result, auditors = interval.results.get(host, (unaudited, ()))
            works.append(self._findings.work(interval, host, host, result, auditors))
            if host in twins:
                works.append(self._findings.work(interval, host, twins[host], result, (host,)))
        return works


def _unaudited(instance: Instance, base: RestorePoint, host: PeerId) -> WrongResult:
    reason = f"no trusted PNode could audit PNode {host[:12]}"
    return WrongResult(instance=instance, step=base.step + 1, base=base, reason=reason)
