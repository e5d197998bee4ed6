"""Logs for which steps the audits of a pipeline are over."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Instance
from dcnr.orchestrator.audit.pipeline.audit import Interval
from dcnr.orchestrator.session_log import SessionLog
from dcnr.protocol.session.audit_facts import AuditFacts, within


@dataclass(slots=True, kw_only=True)
class _Settlement:
    instance: Instance
    first: int
    last: int


class Settlements:
    """Batches settled intervals until a checkpoint contains them. Those that a crash loses stay unsettled in the log."""

    def __init__(self, log: SessionLog) -> None:
        self._log = log
        self._batch: list[_Settlement] = []

    def add(self, interval: Interval) -> None:
        first, last = interval.first, interval.kept.step
        if within(self._log.state.audits.unsettled, 1, last):
            self._batch.append(_Settlement(instance=interval.instance, first=first, last=last))
            self.write_if_due()

    def write_if_due(self) -> None:
        """Logs the batch if a checkpoint has some of its steps, or their placement has ended."""
        state, batch = self._log.state, self._batch
        if batch and (batch[0].first <= state.newest().step or batch[0].instance != state.instance):
            self._batch = []
            self._log.effects.flows.start(self._log.update_audits(lambda facts: self._applied(batch, facts)))

    def _applied(self, batch: list[_Settlement], facts: AuditFacts) -> AuditFacts:
        for settled in batch:
            last = self._log.state.surviving(settled.instance, settled.last)
            if settled.first <= last:
                facts = facts.settled(settled.first, last)
        return facts
