"""The report of ``dcnr chaos``: how long each recovery took, whether a step was lost, and whether the run passed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from dcnr.devtools.faults.chaos_plan import PlannedFault
from dcnr.protocol.session.events import Finished, Placed, SessionEvent, StepDone

if TYPE_CHECKING:
    from dcnr.community.trust.recomputation import RecomputationVerdict

IN_FLIGHT_S = 0.1
"""A step that is reported within this time after a fault was done before it; only the report was late."""
COLUMNS = ("at", "fault", "process", "step", "next step", "regained", "remark")


@dataclass(slots=True, kw_only=True)
class FaultOutcome:
    """One injected fault and the session's recovery from it: a row of the report. Times are in seconds."""

    fault: PlannedFault
    name: str
    """The name that `dcnr up` gives to the process that the fault has hit."""
    at_s: float
    """Seconds from the start of the chaos run until the fault."""
    done_before: int
    """The newest step that was done before the fault."""
    skipped: str = ""
    """The reason why the planned fault was not injected, such as a process that was already dead; '' = it was injected."""
    idle: bool = False
    """Whether the victim was a PNode that hosted nothing of the session."""
    next_step_s: float | None = None
    """Seconds from the fault until the session finished its next step; ``None`` = it has not yet."""
    regain_s: float | None = None
    """Recovery time: seconds from the fault until the session finished a step beyond those done when it was placed again, if it was."""
    lost_step: int = -1
    """Newest finished step when the session was placed again after the fault; -1 = it was not, as when the orchestrator was the victim."""

    @property
    def awaits_placement(self) -> bool:
        """Whether the fault has killed a host of the session, which has not been placed again since."""
        return self.fault.kind == "kill" and self.name.startswith("pnode") and not self.idle and self.lost_step < 0

    @property
    def remark(self) -> str:
        if self.idle and self.lost_step < 0:
            return "idle"
        return self.skipped or ("placed anew" if self.lost_step >= 0 else "")

    def to_json(self) -> dict[str, Any]:
        return {
            "fault": self.fault.kind,
            "process": self.name,
            "at_s": round(self.at_s, 3),
            "lasts_s": self.fault.lasts_s,
            "done_before": self.done_before,
            "next_step_s": self.next_step_s,
            "regain_s": self.regain_s,
            "placed_anew": self.lost_step >= 0,
            "idle": self.idle,
            "skipped": self.skipped,
        }


@dataclass(slots=True, kw_only=True)
class Report:
    """Result of a chaos run, built from the session's events and the faults in the order of their times."""

    step: int
    """The newest finished step of the session that ``dcnr chaos`` watches."""
    rows: list[FaultOutcome] = field(default_factory=list)
    lost_steps: list[int] = field(default_factory=list)
    """Steps that were skipped in the event stream: no ``StepDone`` arrived for them."""
    verdicts: list[RecomputationVerdict] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """Failures other than lost steps and differing bits, such as a session that ended early."""
    finished: bool = False

    def add(self, row: FaultOutcome) -> None:
        self.rows.append(row)

    @property
    def done(self) -> list[FaultOutcome]:
        """Outcomes of the faults that were not skipped."""
        return [row for row in self.rows if not row.skipped]

    def take(self, now_s: float, event: SessionEvent) -> list[FaultOutcome]:
        """Record a session event, ``now_s`` seconds after the start. Returns the faults whose recovery it completes."""
        regained = []
        match event:
            case StepDone():
                self.lost_steps += range(self.step + 1, event.step)
                self.step = max(self.step, event.step)
                for row in self.done:
                    if now_s - row.at_s < IN_FLIGHT_S:
                        row.done_before = self.step
                    if event.step > row.done_before and row.next_step_s is None:
                        row.next_step_s = round(now_s - row.at_s, 3)
                    if event.step > max(row.done_before, row.lost_step) and row.regain_s is None:
                        row.regain_s = round(now_s - row.at_s, 3)
                        regained.append(row)
            case Placed() if self.done:
                # Without a killed host, the newest fault is the most likely cause. Others still wait for their step.
                causes = [row for row in self.done if row.awaits_placement] or self.done[-1:]
                for row in causes:
                    row.lost_step, row.regain_s = self.step, None
            case Finished():
                self.finished = True
            case _:
                pass
        return regained

    @property
    def waiting(self) -> bool:
        """Whether the session has not yet continued after some fault."""
        return any(row.regain_s is None for row in self.done)

    @property
    def went_on(self) -> bool:
        return self.finished or not self.waiting

    def complaints(self) -> Iterator[str]:
        """Why the run failed, one line per reason."""
        yield from self.problems
        if not self.done:
            yield "no fault happened, so nothing was tested"
        if not self.went_on:
            last = next(row for row in self.done if row.regain_s is None)
            yield f"the session did not continue after {last.fault.kind} of {last.name} at {last.at_s:.1f} s"
        if self.lost_steps:
            yield f"steps were lost: {', '.join(map(str, self.lost_steps[:20]))}"
        if not self.verdicts:
            yield "no steps were recomputed, so no bit was compared"
        for verdict in self.verdicts:
            if not verdict.equal:
                yield (
                    f"steps {verdict.base_step + 1} to {verdict.last_step} differ from their recomputation: "
                    + "; ".join(verdict.differences[:3])
                )

    def table(self) -> Iterator[tuple[str, ...]]:
        """Yield the rows of the printed table, with the cells of :data:`COLUMNS`."""
        for row in self.rows:
            lasts = f" {row.fault.lasts_s:.0f} s" if row.fault.lasts_s else ""
            yield (
                f"{row.at_s:.1f} s", row.fault.kind + lasts, row.name, str(row.done_before),
                seconds(row.next_step_s), seconds(row.regain_s), row.remark,
            )  # fmt: skip

    def to_json(self) -> dict[str, Any]:
        complaints = list(self.complaints())
        return {
            "faults": [row.to_json() for row in self.rows],
            "step": self.step,
            "went_on": self.went_on,
            "lost_steps": self.lost_steps,
            "windows": [
                {"first": v.base_step + 1, "last": v.last_step, "equal": v.equal, "sha256": v.sha256_network}
                for v in self.verdicts
            ],
            "holds": not complaints,
            "complaints": complaints,
        }


def seconds(value: float | None) -> str:
    return "-" if value is None else f"{value:.2f} s"
