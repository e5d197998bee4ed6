"""Idle audits of pipeline stages: idle trusted PNodes recompute the intervals of untrusted hosts that the draw has not selected.

They run beside the drawn audits of later intervals, and can be dropped at any time. One that finds a difference becomes an ordinary audit.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from dcnr.community.trust.intervals import first_difference
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.pipeline.audit import Audit
from dcnr.orchestrator.audit.pipeline.intervals import Intervals
from dcnr.orchestrator.audit.pipeline.verdicts import Verdicts
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages.auditing import PREEMPTED


class IdleAudits:
    """Works off :attr:`Intervals.backlog`. ``passed`` gets each audit that has passed, and ``ended`` is called after each result and each
    drop. An audit with a difference stays in the backlog, with its outcome."""

    def __init__(
        self,
        context: AuditContext,
        intervals: Intervals,
        verdicts: Verdicts,
        passed: Callable[[Audit], None],
        ended: Callable[[], None],
    ) -> None:
        self._context, self._effects, self._auditors = context, context.effects, context.auditors
        self._intervals, self._verdicts, self._passed, self._ended = intervals, verdicts, passed, ended
        self._until: Instant | None = None
        """The time after which the session, whose last step is stored, no longer waits for idle audits."""

    def offer(self, audit: Audit) -> None:
        """Queues the audit of an untrusted host, if a trusted PNode is idle and the host can spare the space and the bandwidth."""
        audit.idle, interval, backlog = True, audit.interval, self._intervals.backlog
        has_room = self._intervals.backlog_takes(interval.kept.step) and self._is_affordable(audit)
        if not has_room or not self._idle_auditors(audit):
            return
        waiting = (each for each in backlog if each.idle and self._auditors.recomputation_of(each) is None)
        before = next(
            (each for each in waiting if (each.host, each.interval.kept) == (audit.host, interval.base)), None
        )
        if before is None:
            backlog.append(audit)
            return
        # Loading a stage can take longer than an interval, so an auditor catches up with one longer audit.
        before.interval = replace(before.interval, kept=interval.kept)
        before.claims, before.receipts = before.claims + audit.claims, (*before.receipts, *audit.receipts)
        before.took_s += audit.took_s

    def advance(self) -> None:
        """Starts the oldest audits that have a free auditor, preempts those whose auditor has other work, and drops those in the session's way."""
        if not self._intervals.backlog or self._context.log.state.newest().step < self._context.record().recipe.steps:
            self._until = None
        elif self._until is None:
            self._until = Instant(self._effects.awake + self._effects.limits.idle_audit_wait_s)
        for audit in list(self._intervals.backlog):
            if not audit.idle:
                continue
            idle = self._idle_auditors(audit)
            running = self._auditors.recomputation_of(audit)
            if not self._is_affordable(audit) or (self._until is not None and not idle):
                self._drop(audit)
            elif running is not None and running.auditor not in idle:
                running.lost(PREEMPTED, reason_code="audit_preempted")
            elif running is None and (auditor := next(filter(self._auditors.is_free, idle), None)):
                self._auditors.start(audit, auditor, self._context.microbatches, partial(self._recomputed, audit))

    def _idle_auditors(self, audit: Audit) -> list[PeerId]:
        """The PNodes that could take an audit now. One may have memory reserved for the session, in order to audit it."""
        state = self._context.log.state
        hosts = {spot.peer for spot in (*state.placement.values(), *state.standbys.values())}
        return self._auditors.idle(self._verdicts.query(audit, trusted=True), hosts)

    def _is_affordable(self, audit: Audit) -> bool:
        late = self._until is not None and self._effects.reached(self._until)
        return not late and self._intervals.can_spare(audit)

    def _drop(self, audit: Audit) -> None:
        self._intervals.backlog.remove(audit)
        if (running := self._auditors.recomputation_of(audit)) is not None:
            running.lost("the audit is dropped")
        self._intervals.release(audit.interval.hosts)
        self._effects.after(0.0, self._ended, self._context.id)

    def _recomputed(self, audit: Audit, outcome: AuditorOutcome) -> None:
        if audit not in self._intervals.backlog or outcome.reason_code == "audit_preempted":
            return
        audit.outcomes.append(outcome)
        if first_difference(audit.claims, outcome.claims):
            audit.idle = False
            self._ended()
            return
        if outcome.claims:
            self._passed(audit)
        elif outcome.withheld:  # Otherwise a liar could refuse just the data of its lies.
            self._auditors.suspect(audit.host.peer)
        self._drop(audit)
