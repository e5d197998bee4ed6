"""Sessions that something happens to. They have no end in sight, so they are under way however late it happens, and are suspended soon
after it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from dcnr.client.blocking import Client, Run
from dcnr.errors import Unavailable
from dcnr.protocol.session.events import RecoveryPhase, SessionEvent, StepDone, Suspended, parse
from tests.waiting import until

ENDLESS = 10_000
"""The steps of such a session."""
WORK_FOR_ALL: dict[str, Any] = {"batch_size": 48, "microbatches": 48}
"""Options for a test that waits for a contributor's audit. The updater finishes a few tiny microbatches before the others have loaded the
step's weights, so that they would get work only by chance."""


def recorded[Kind](client: Client, run: Run, kind: type[Kind]) -> list[Kind]:
    """Such events in the orchestrator's event log. A stream of the session lacks those that came before it was opened."""
    events = (parse(record.kind, record.data) for record in client.events() if record.session == run.id)
    return [event for event in events if isinstance(event, kind)]


class Following:
    """One stream of the events of a session, from its first step on."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._events = iter(run)
        self.seen: list[SessionEvent] = []

    def all[Kind](self, kind: type[Kind]) -> list[Kind]:
        """Of the events so far."""
        return [event for event in self.seen if isinstance(event, kind)]

    def until[Kind](self, kind: type[Kind], condition: Callable[[Kind], object] = lambda event: True) -> Kind:
        """The next such event."""
        for event in self._events:
            self.seen.append(event)
            if isinstance(event, kind) and condition(event):
                return event
        raise AssertionError(f"the session has ended with {self.seen[-1]}")

    def until_step(self, step: int) -> int:
        """Returns the number of the next step that is not before this one."""
        return self.until(StepDone, lambda event: event.step >= step).step

    def until_further_step(self) -> None:
        """Until a step is done that is not even under way yet. The stream may be far behind the session."""
        # An orchestrator that has just started reports the step of the newest commit, then that of its log, and only then new ones.
        step = -1
        for _ in range(3):
            step = self._after(step)
        self.until_step(step)

    def _after(self, step: int) -> int:
        """The first later step at which the session is seen running."""
        seen = [step]

        def is_later() -> bool:
            with suppress(Unavailable):  # Its orchestrator has just started.
                info = self._run.info()
                seen[0] = info.step if info.state == "running" else step
            return seen[0] > step

        until(is_later)
        return seen[0]

    def until_regained(self) -> None:
        self.until(RecoveryPhase, lambda event: event.phase == "regained")

    def suspend(self) -> int:
        """Returns the step whose state is stored. Also asserts that each step was told once."""
        self._run.suspend()
        self.until(Suspended)
        stored = self._run.manifest(self._run.files()).step
        steps = [event.step for event in self.all(StepDone)]
        assert steps == list(range(1, max(stored, len(steps)) + 1))
        return stored
