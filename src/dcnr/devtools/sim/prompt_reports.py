"""Checks the invariant ReportsAtOnce: nothing for which the owner of a data-parallel session waits is left to the
periodic report."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import SessionId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Event, Received, Tick


@dataclass(slots=True)
class _Reported:
    """What the owner of a session has heard from one contributor."""

    last: m.Contribution | None = None
    work: dict[int, m.Work] = field(default_factory=dict)
    """The newest order that the contributor has received for each step."""
    computed: dict[int, set[int]] = field(default_factory=dict)
    """The microbatches of each step that the contributor has reported since that order."""


class ReportChecker:
    """Compares each report that a timer has caused with the contributor's earlier ones. It may only have news of
    microbatches, and only while the contributor has more to compute."""

    def __init__(self) -> None:
        self._reported: dict[tuple[str, int, SessionId], _Reported] = {}
        self._in_tick = False

    def _of(self, process: Process, session: SessionId) -> _Reported:
        return self._reported.setdefault((process.name, process.life, session), _Reported())

    def event(self, process: Process, event: Event) -> None:
        self._in_tick = isinstance(event, Tick)
        if isinstance(event, Received) and isinstance(work := event.message, m.Work):
            reported = self._of(process, work.session)
            known = reported.work.get(work.step)
            if known is None or (known.epoch, known.number) < (work.epoch, work.number):
                reported.work[work.step], reported.computed[work.step] = work, set()

    def sent(self, process: Process, report: m.Contribution) -> None:
        reported = self._of(process, report.session)
        for step in report.steps:
            reported.computed.setdefault(step.step, set()).update(each.microbatch for each in step.computed)
        if self._in_tick and not report.refusal and (news := _awaited_news(reported, report)):
            raise Violation("ReportsAtOnce", f"{process.name} has left {news} to its periodic report")
        reported.last = report


def _awaited_news(reported: _Reported, report: m.Contribution) -> str:
    """Returns what the owner learns from ``report`` and may have waited for; '' = nothing."""
    if (last := reported.last) is None or last.number != report.number:
        return "its answer to an order"
    # An updater is ordered to load no weights: it publishes them.
    loads = any(work.weights for work in reported.work.values() if work.number == report.number)
    if loads and last.version != report.version:
        return "its new weights"
    added = {(step.step, each.number, each.microbatches) for step in last.steps for each in step.sums}
    for step in report.steps:
        if any(each.slices for each in step.sums):
            return f"a written sum of step {step.step}"
        if (work := reported.work.get(step.step)) is None or work.number != step.number:
            continue
        assigned = {number for first, end in (*work.compute, *work.repeat) for number in range(first, end + 1)}
        has_added = any((step.step, each.number, each.microbatches) not in added for each in step.sums)
        if (step.computed or has_added) and assigned <= reported.computed[step.step]:
            return f"its last microbatch of step {step.step}"
    return ""
