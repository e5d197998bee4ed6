"""Tracks the credit of a session's contributors, and the steps in which sums of untrusted ones were applied without an audit.

If such a contributor later fails an audit, the session rolls back to a checkpoint from before these steps.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from dcnr.community.trust.ledger import SettledWork
from dcnr.community.trust.verdict import FAILED, PASSED, UNAUDITED
from dcnr.ids import Instance, PeerId, Sha256
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.findings import DOUBTS_MOST, TRAINING_FLOPS
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.community.rules import may_audit, trusts
from dcnr.orchestrator.data_parallel.load_balancing import Quota
from dcnr.orchestrator.session.corrections import Corrections
from dcnr.orchestrator.session.views import SessionView
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol.machine import Instant


@dataclass(slots=True, kw_only=True)
class _Unaudited:
    """The steps in which unaudited sums of one untrusted PNode were applied."""

    first: int
    """The first step in which the PNode's gradients were applied without a trusted auditor: two untrusted PNodes may confirm each other."""
    since: int
    """The first step since the PNode's last passed audit in which its gradients were applied unaudited; 0 = there is none."""


class ContributorTrust:
    """Decides which contributors are audited and which are excluded, across steps. Without a community, all are trusted."""

    def __init__(self, session: SessionView, auditors: Auditors, corrections: Corrections) -> None:
        self._session, self.auditors, self._corrections = session, auditors, corrections
        self._flops = (
            TRAINING_FLOPS * session.recipe.rows * sum(info.flops_per_row for info in session.model.vnodes.values())
        )
        """Training FLOPs of one microbatch."""
        self._unaudited: dict[PeerId, _Unaudited] = {}
        self._inherited: set[PeerId] | None = None
        """PNodes that may have contributed to steps of a previous owner; ``None`` = this owner has not begun a step."""
        self._all_until = 0
        """The step up to which every untrusted gradient sum is audited, because the steps are recomputed after a non-finite result."""
        self._credit: dict[PeerId, SettledWork] = {}
        """Per contributor, the credit that is not in the ledger yet."""
        self._settled_at = session.effects.now
        self._doubts: dict[PeerId, list[Instant]] = {}
        self._forgiven: dict[PeerId, Instant] = {}
        self._unchecked: dict[PeerId, int] = {}
        """Per trusted contributor, the first step since its last passed audit in which its gradients were applied."""
        self._faulty_gpus: dict[PeerId, int] = {}
        """Contributors whose GPUs this session no longer uses, with the step in which a sum exceeded the tolerance."""
        self.idle_wait_s = session.effects.limits.idle_audit_wait_s
        """The remaining time for which steps may wait for idle audits. Each step adds a share of its duration."""

    def is_idle(self, peer: PeerId) -> bool:
        """Whether a PNode is trusted, and has no other work than this session."""
        auditors, nodes = self.auditors, self._session.effects.nodes
        return auditors.is_trusted(peer) and nodes[peer].is_idle(but=self._session.id) and auditors.is_free(peer)

    def is_untrusted(self, peer: PeerId) -> bool:
        """Whether no operator certifies a PNode, so that its sums may be wrong on purpose."""
        effects = self._session.effects
        return effects.community is not None and not (peer in effects.nodes and trusts(effects, effects.nodes[peer]))

    def may_audit(self, peer: PeerId) -> bool:
        return may_audit(self._session.effects, peer, self._session.state.audits)

    def has_auditor(self, peers: Iterable[PeerId]) -> bool:
        """Whether one of these contributors is trusted and may audit."""
        return any(not self.is_untrusted(peer) and self.may_audit(peer) for peer in peers)

    def newcomers(self, peers: Iterable[PeerId]) -> Quota:
        """The quota for contributors that have not passed enough audits, if the charter limits their share of a session."""
        community, count = self._session.effects.community, self._session.recipe.microbatches
        percent = None if community is None else community.charter.limits.get("unvetted")
        if percent is None:
            return Quota()
        return Quota(peers={peer for peer in peers if not self.auditors.is_proven(peer)}, most=count * percent // 100)

    def may_use_gpu(self, peer: PeerId) -> bool:
        node = self._session.effects.nodes.get(peer)
        offered = node is not None and bool(node.capabilities.accelerator)
        return offered and self._session.recipe.mixed and peer not in self._faulty_gpus

    def gpu_failure(self, peer: PeerId) -> str:
        return f"its sum of step {self._faulty_gpus[peer]} exceeded the tolerance" if peer in self._faulty_gpus else ""

    def drawn(self, peers: Iterable[PeerId], trusted: Mapping[PeerId, float], step: int) -> set[PeerId]:
        """Draw the contributors whose sums of a step are audited. One random number decides for all, so that few steps wait for audits.

        Unless they are suspected, ``trusted`` ones are only checked for faulty hardware: at the lowest audit rate, times their value.
        """
        share = int(self._session.effects.draw_key(), 16) / 2**128
        audit_all = step <= self._all_until or step == self._session.recipe.steps
        floor, rate = self._session.effects.limits.audit_floor, self.auditors.rate
        checked = {peer for peer, factor in trusted.items() if rate(peer) >= 1 or share < floor * factor}
        suspects = self._session.state.audits.suspects
        return checked | {peer for peer in peers if audit_all or suspects(peer) or share < rate(peer)}

    # --- what has counted -----------------------------------------------------------------------------------

    def begin_step(self, step: int) -> None:
        """At this owner's first step, note who may have unaudited sums from a previous owner. If that one was cut off, its newest steps
        are not in the ledger, but PNodes that are not proven were audited in them."""
        session = self._session
        if self._inherited is None and session.effects.community is not None:
            proven = filter(self.auditors.is_proven, session.effects.nodes if session.taken_over else ())
            self._inherited = self.auditors.took_part(session.id).union(proven) if step > 1 else set()

    def leave(self) -> None:
        """Write pending credit to the ledger, and forget who took part: another orchestrator may own the session until this one does again."""
        self.settle()
        self._inherited = None

    def counted(self, step: int, microbatches: Mapping[PeerId, int], passed: Mapping[PeerId, Sequence[PeerId]]) -> None:
        """Credit the contributors of a finished step. ``passed``: the auditors of those whose sums were all audited."""
        effects = self._session.effects
        for peer, count in microbatches.items():
            effects.nodes.count(peer, self._session.id, count * self._flops)
        if effects.community is None:
            return
        for peer, count in microbatches.items():
            work, before = self._work(peer, step, count, UNAUDITED), self._credit.pop(peer, None)
            if peer in passed:
                self.auditors.settle(filter(None, (before, replace(work, result=PASSED, auditors=tuple(passed[peer])))))
            else:
                self._credit[peer] = replace(before, last=step, flops=before.flops + work.flops) if before else work
            if not self.is_untrusted(peer):
                self._unchecked[peer] = step + 1 if peer in passed else self._unchecked.get(peer, step)
            if self.is_untrusted(peer) and (
                peer in self._unaudited or all(map(self.is_untrusted, passed.get(peer, ())))
            ):
                record = self._unaudited.setdefault(peer, _Unaudited(first=self._first(peer) or step, since=0))
                record.since = 0 if peer in passed else record.since or step
        if effects.now - self._settled_at > effects.limits.ledger_interval_s:
            self.settle()

    def accrued(self) -> list[SettledWork]:
        """The contributors' work that the next :meth:`settle` gives to the ledger."""
        return list(self._credit.values())

    def settle(self) -> None:
        """Append to the ledger the contributors' credit that has accumulated since the last call."""
        works, self._credit, self._settled_at = self._credit, {}, self._session.effects.now
        if works:
            self.auditors.settle(works.values())

    def _work(self, peer: PeerId, step: int, microbatches: int, result: str) -> SettledWork:
        session, flops = self._session, microbatches * self._flops
        instance = Instance(session.state.instance)
        return SettledWork(
            peer=peer, session=session.id, instance=instance, first=step, last=step, flops=flops, result=result
        )

    def _first(self, peer: PeerId) -> int:
        """The first step in which a PNode may have lied unnoticed; 0 = there is none."""
        if peer in self._unaudited:
            return self._unaudited[peer].first
        return int(peer in (self._inherited or ()))  # A previous owner knew more.

    def keeps(self, step: int, contributors: Collection[PeerId]) -> bool:
        """Whether a step's checkpoint is the newest one before the unaudited sums of one of ``contributors``. If that is the initial state,
        the first checkpoint is kept: a session rolls back to its beginning only as long as it has that one."""
        kept = self._corrections.kept(step)
        later = [each for each in kept if each > step]
        after = 0 if kept[:2] == [0, step] else step
        here = (record for peer, record in self._unaudited.items() if peer in contributors)
        return any(after < record.since <= min(later, default=record.since) for record in here)

    # --- what follows ---------------------------------------------------------------------------------------

    def log_conviction(self, peer: PeerId, step: int) -> None:
        """Log the verdict against a contributor ahead of :meth:`failed`, because its evidence may take minutes to upload."""
        wrong = self._caught(peer, step, f"PNode {peer[:12]} computed a wrong sum of gradients", final=False)
        if wrong.unproven:
            self._corrections.log_verdict(replace(wrong, suspect=peer))

    def failed(self, peer: PeerId, step: int, auditors: Sequence[PeerId], evidence: Sha256) -> None:
        """Record and exclude a contributor whose sum two auditors have found to be wrong."""
        names = " and ".join(auditor[:12] for auditor in auditors)
        reason = f"PNode {peer[:12]} computed a wrong sum of gradients, as PNodes {names} have found"
        wrong = replace(self._caught(peer, step, reason), peer=peer, suspect=peer, evidence=evidence)
        self._credit.pop(peer, None)
        work = replace(self._work(peer, step, 0, FAILED), auditors=tuple(auditors), evidence=evidence)
        self._exclude(peer, wrong)
        self._corrections.after_verdicts(partial(self.auditors.settle, [work]))

    def contradicted(self, peer: PeerId, step: int, by: PeerId, *, excused: bool) -> None:
        """Exclude from the session a contributor whose sum only one trusted auditor has contradicted. The ledger gets no failed audit.
        The contributor is distrusted, unless it is ``excused`` because rounding may explain the difference."""
        reason = (
            f"PNode {by[:12]}, which is trusted, got another result than PNode {peer[:12]}, and no other one can decide"
        )
        self.auditors.suspect(peer)
        wrong = self._wrong([peer], step, reason)
        self._exclude(peer, wrong if excused else replace(wrong, suspect=peer))
        if not excused:
            self._corrections.after_verdicts(partial(self.auditors.distrust, peer, self._session.id))

    def forgives(self, peer: PeerId) -> bool:
        """Whether a discarded sum that rounding may explain has no further consequence than closer audits. That holds once an hour."""
        effects = self._session.effects
        before, self._forgiven[peer] = self._forgiven.get(peer), effects.now
        self.auditors.suspect(peer)
        return before is None or effects.now - before >= effects.limits.quarantine_first_s

    def gpu_differs(self, peer: PeerId, step: int) -> None:
        """Go on without the GPU of a contributor whose sum exceeded the tolerance, and recompute what it may have spoiled. It is not
        accused, unless it goes on using that GPU."""
        reason = f"the GPU of PNode {peer[:12]} computed a sum of gradients beyond the tolerance, so its CPU takes over"
        wrong = self._caught(peer, step, reason)
        self.auditors.suspect(peer)
        if self._faulty_gpus.setdefault(peer, step) + self._session.recipe.delay < step:
            self._exclude(peer, wrong)
        elif wrong.unproven:
            self._corrections.roll_back(wrong)

    def doubt(self, peer: PeerId, *, delay: bool = False) -> None:
        """Record a strike against an untrusted contributor for a bad report, or for a ``delay`` that no pause excuses. Two within an hour
        exclude it from the session."""
        effects = self._session.effects
        if self.is_untrusted(peer) and not (delay and self.auditors.excuses(peer)):
            recent = [at for at in self._doubts.get(peer, ()) if effects.now - at < effects.limits.quarantine_first_s]
            self._doubts[peer] = [*recent, effects.now]
            self.auditors.suspect(peer)
            if len(self._doubts[peer]) >= DOUBTS_MOST:
                self._exclude(peer, None)

    def not_finite(self, step: int) -> bool:
        """Handle a non-finite step that unaudited sums may have caused: recompute the steps since them, and audit every sum. Returns
        ``False`` if there are no such sums."""
        peers = [peer for peer, record in self._unaudited.items() if record.since]
        if not peers or step <= self._all_until:
            return False
        self._all_until = step
        wrong = self._wrong(peers, step, "it is not finite, and not all sums of gradients before it were audited")
        since = min(self._unaudited[peer].since for peer in peers)
        self._corrections.roll_back(replace(wrong, unproven=since))
        return True

    def _caught(self, peer: PeerId, step: int, reason: str, *, final: bool = True) -> WrongResult:
        """The rollback for a wrong sum of one contributor. A trusted one's sums are in doubt since its last passed audit."""
        if (since := self._unchecked.pop(peer, step)) < step:
            self._unaudited.setdefault(peer, _Unaudited(first=since, since=since))
        wrong = self._wrong([peer], step, reason)
        if final and not self.is_untrusted(peer):
            self._unaudited.pop(peer, None)
        return wrong

    def _wrong(self, peers: Sequence[PeerId], step: int, reason: str) -> WrongResult:
        """The rollback for wrong sums of ``peers``: to before their first unaudited steps or, if no such checkpoint is left, their newest."""
        session = self._session
        since = min((self._unaudited[peer].since or step for peer in peers if peer in self._unaudited), default=step)
        commits = [commit.step for commit in session.state.commits]
        before = max((each for each in commits if each < since), default=min(commits, default=0))
        return WrongResult(
            instance=session.state.instance,
            step=step,
            base=RestorePoint(step=before, states={}),
            reason=reason,
            unproven=min(map(self._first, peers)),
            counted=min(map(self._first, peers)),
        )

    def _exclude(self, peer: PeerId, wrong: WrongResult | None) -> None:
        self._session.excluded.add(peer)
        if wrong is not None and wrong.unproven:
            self._corrections.roll_back(wrong)
        else:  # No wrong sum has counted.
            if wrong is not None:
                self._corrections.log_verdict(wrong, counted=False)
            self._corrections.readmit_later()

    def begin(self) -> None:
        """Forget the unaudited steps after the snapshot from which a new placement starts, because they are recomputed."""
        base = self._session.state.base.step
        self.settle()
        self._unaudited = {peer: record for peer, record in self._unaudited.items() if record.first <= base}
        self._unchecked = {peer: since for peer, since in self._unchecked.items() if since <= base}
        for record in self._unaudited.values():
            record.since = record.since if record.since <= base else 0
