"""The progress bar of a session."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.client.description import EventFormatter, Meter
from dcnr.protocol.session.events import SessionEvent, StepDone


@contextmanager
def session_bar(steps: int, step: int, enabled: bool = True, done: int = 0) -> Iterator[Callable[[SessionEvent], None]]:
    """Yields a function that feeds a session's events to a progress bar. ``done`` steps are finished, of which this client knows ``step``."""
    meter, teller = Meter(steps, done), EventFormatter()
    meter.step = step
    with progress_bar(status=True, enabled=enabled) as update:
        update(f"step {step} of {steps}", step, steps)

        def take(event: SessionEvent) -> None:
            meter.take(event)
            lines = teller.lines(event)
            if isinstance(event, StepDone):
                left_s = meter.remaining_s
                left = "" if left_s is None else f"  {timedelta(seconds=round(left_s))} left"
                lines = [f"step {event.step} of {steps}  {meter.figures()}{left}"]
            if lines:
                update(lines[-1], meter.step, steps)

        yield take
