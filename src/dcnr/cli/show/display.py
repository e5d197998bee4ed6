"""Shows a session: a line per event, and on a terminal also a bar with loss and speed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from dcnr.base.platform.shell import quote
from dcnr.cli.show.output import EXIT_FAILURE, Verbose, duration, out, print_json, printable, say, warn
from dcnr.client.description import EventFormatter, Meter
from dcnr.community.membership.names import Names
from dcnr.community.trust.verdict import GONE, OBSTACLES, UNTRUSTED
from dcnr.errors import DCNRError, Unreachable
from dcnr.protocol.messages import NodeInfo
from dcnr.protocol.session.events import REQUESTED, Other, SessionEvent, StepDone, Suspended

if TYPE_CHECKING:
    from dcnr.client.blocking import Run

_STEP_LINES = 20
"""Approximate number of a session's steps that are printed where there is no progress bar."""


class EventLines:
    """Formats a session's events as lines for people, with the names of PNodes in place of their ids."""

    def __init__(self, nodes: Callable[[], Iterable[NodeInfo]]) -> None:
        self._formatter = EventFormatter(Verbose.on)
        self._nodes = nodes
        self._names = Names()
        self._asked: set[str] = set()
        """Ids of PNodes whose names have already been looked up."""

    def of(self, event: SessionEvent) -> list[str]:
        return [self.named(line) for line in self._formatter.lines(event)]

    def named(self, line: str) -> str:
        if new := self._names.unknown_in(line) - self._asked:
            self._asked |= new
            with suppress(DCNRError):  # Then the id is shown.
                self._names = Names(self._nodes(), ids=Verbose.on)
        return printable(self._names.in_text(line))


def _print_event(event: SessionEvent) -> None:
    if isinstance(event, Other):
        print_json({"event": event.name, **event.values})
    else:
        print_json({"event": event.kind, **event.data()})


@contextmanager
def _plain_view(meter: Meter, lines: EventLines) -> Iterator[Callable[[SessionEvent], None]]:
    """Yields a function that prints events as plain lines."""
    every = max(1, meter.steps // _STEP_LINES)

    def show(event: SessionEvent) -> None:
        meter.take(event)
        if isinstance(event, StepDone) and (event.step % every == 0 or event.step in (1, meter.steps)):
            say(f"step {event.step}/{meter.steps}  {meter.figures()}")
        for line in lines.of(event):
            say(line)

    yield show


@contextmanager
def _bar_view(meter: Meter, lines: EventLines) -> Iterator[Callable[[SessionEvent], None]]:
    """Yields a function that shows events as a progress bar with figures, and lines above it."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

    texts = TextColumn("{task.description}"), TextColumn("{task.fields[left]}")
    progress = Progress(BarColumn(bar_width=None), MofNCompleteColumn(), *texts, console=out(), expand=True)
    task = progress.add_task("starting", total=meter.steps, left="")

    def show(event: SessionEvent) -> None:
        meter.take(event)
        left_s = meter.remaining_s
        left = "" if left_s is None else f"{duration(left_s)} left"
        progress.update(task, completed=meter.step, description=meter.figures() or "starting", left=left)
        for line in lines.of(event):
            progress.console.print(line, markup=False)

    with progress:
        yield show


def follow(
    events: Iterable[SessionEvent],
    steps: int,
    json: bool,
    nodes: Callable[[], Iterable[NodeInfo]] = tuple,
    done: int = 0,
) -> bool:
    """Shows a session's events until it ends, passing on exceptions of the iteration. Returns False if it was suspended other than by a
    user's request. ``nodes`` asks the network for its PNodes. ``done``: number of steps that were done before."""
    event: SessionEvent | None = None
    view = _bar_view if out().is_terminal else _plain_view
    with nullcontext(_print_event) if json else view(Meter(steps, done), EventLines(nodes)) as show:
        for event in events:
            show(event)
    return not isinstance(event, Suspended) or event.reason == REQUESTED


def follow_or_detach(
    run: Run,
    steps: int,
    network: str | None,
    json: bool,
    log_dir: Path | None,
    nodes: Callable[[], Iterable[NodeInfo]] = tuple,
    done: int = 0,
) -> bool:
    """Runs :func:`follow` to the session's end, with ``log_dir`` from the first step that is not in its files. Ctrl-C leaves the session
    running, prints how to follow it again, and returns False. Exits with 1 if it was suspended because of a problem."""
    where = f" --network {quote(network)}" if network else ""
    kept = f" --log-dir {quote(str(log_dir))}" if log_dir is not None else ""
    again = f"dcnr session follow {run.id}{where}{kept}"
    try:
        if log_dir is None:
            fine = follow(run, steps, json, nodes, done)
        else:
            from dcnr.cli.show.log_dir import EventRecorder

            with EventRecorder(log_dir, run.id) as log:
                fine = follow(log.record(run.events(log.last_step)), steps, json, nodes, done)
    except KeyboardInterrupt:
        warn("detached; the session continues")
        warn(f"  follow it: {again}")
        warn(f"  stop it:   dcnr session stop {run.id}{where}")
        return False
    except Unreachable as error:
        raise Unreachable(
            f"{error}. The session continues when its network does; then follow it with `{again}`"
        ) from error
    if not fine:
        warn(f"once this is solved, continue the session: dcnr session resume {run.id}{where}")
        raise typer.Exit(EXIT_FAILURE)
    _warn_of_doubts(run)
    return True


def _warn_of_doubts(run: Run) -> None:
    """Warns if the weights may be wrong, because a differing audit result could not be confirmed or steps could not be checked."""
    with suppress(Unreachable):  # The session has ended, whether or not the orchestrator still answers.
        for each in run.info().unaudited:
            if each.obstacle in (UNTRUSTED, GONE):
                warn(f"{each.steps:,} step{'s' if each.steps != 1 else ''} may be wrong: {OBSTACLES[each.obstacle]}")
