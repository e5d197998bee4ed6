"""Shows a session: a line per event, and on a terminal also a bar with loss and speed."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING

import typer

from dcnr.cli.show.output import EXIT_FAILURE, Verbose, duration, out, print_json, printable, say, warn
from dcnr.client.description import EventFormatter, Meter
from dcnr.errors import DCNRError, Unreachable
from dcnr.membership.names import Names
from dcnr.protocol.messages import NodeInfo
from dcnr.session.events import REQUESTED, Other, SessionEvent, StepDone, Suspended
from dcnr.trust.verdict import GONE, OBSTACLES, UNTRUSTED

if TYPE_CHECKING:
    from rich.progress import Progress, TaskID

    from dcnr.client.blocking import Run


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


class SessionDisplay:
    """Base class of the renderers of a session's events: JSON lines, plain lines or a progress bar."""

    def __enter__(self) -> SessionDisplay:
        return self

    def __exit__(self, *_: object) -> None:
        return None

    def show(self, event: SessionEvent) -> None:
        raise NotImplementedError


class JsonView(SessionDisplay):
    """Prints every event as one JSON line."""

    def show(self, event: SessionEvent) -> None:
        if isinstance(event, Other):
            print_json({"event": event.name, **event.values})
        else:
            print_json({"event": event.kind, **event.data()})


class PlainView(SessionDisplay):
    """Prints plain lines, about twenty for the steps of a session."""

    def __init__(self, steps: int, lines: EventLines, done: int) -> None:
        self._meter = Meter(steps, done)
        self._lines = lines
        self._every = max(1, steps // 20)

    def show(self, event: SessionEvent) -> None:
        self._meter.take(event)
        if isinstance(event, StepDone) and (event.step % self._every == 0 or event.step in (1, self._meter.steps)):
            say(f"step {event.step}/{self._meter.steps}  {self._meter.figures()}")
        for line in self._lines.of(event):
            say(line)


class BarView(SessionDisplay):
    """Shows a progress bar with figures, and event lines above it."""

    def __init__(self, steps: int, lines: EventLines, done: int) -> None:
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

        self._meter = Meter(steps, done)
        self._lines = lines
        self._progress: Progress = Progress(
            BarColumn(bar_width=None),
            MofNCompleteColumn(),
            TextColumn("{task.description}"),
            TextColumn("{task.fields[left]}"),
            console=out(),
            expand=True,
        )
        self._task: TaskID = self._progress.add_task("starting", total=steps, left="")

    def __enter__(self) -> BarView:
        self._progress.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._progress.stop()

    def show(self, event: SessionEvent) -> None:
        self._meter.take(event)
        left_s = self._meter.remaining_s
        self._progress.update(
            self._task,
            completed=self._meter.step,
            description=self._meter.figures() or "starting",
            left="" if left_s is None else f"{duration(left_s)} left",
        )
        for line in self._lines.of(event):
            self._progress.console.print(line, markup=False)


def view(steps: int, json: bool, nodes: Callable[[], Iterable[NodeInfo]], done: int) -> SessionDisplay:
    """Returns the renderer of a session's events: JSON lines if asked for, a progress bar on a terminal, else plain lines."""
    if json:
        return JsonView()
    lines = EventLines(nodes)
    return BarView(steps, lines, done) if out().is_terminal else PlainView(steps, lines, done)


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
    with view(steps, json, nodes, done) as shown:
        for event in events:
            shown.show(event)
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
                warn(f"{each.steps:,} step{'s' * (each.steps != 1)} may be wrong: {OBSTACLES[each.obstacle]}")
