"""The main loop of ``dcnr demo``: follows the session, kills a PNode halfway, and records the results."""

from __future__ import annotations

import math
import queue
import re
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

import psutil

from dcnr.base.platform import machine
from dcnr.cli.show.output import Verbose
from dcnr.cli.verification.session import collect
from dcnr.client.description import EventFormatter, Meter
from dcnr.devtools.faults.screen import PNodeRow, Screen
from dcnr.errors import DCNRError
from dcnr.ids import VNodeId
from dcnr.protocol.session.events import (
    CheckpointCommitted,
    Evaluated,
    Finished,
    Placed,
    RecoveryPhase,
    Replaying,
    SessionEvent,
    StepDone,
)

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run
    from dcnr.community.trust.recomputation import RecomputationVerdict, RecordedSteps
    from dcnr.model.model import Model
    from dcnr.runtime.local.supervisor import LocalNetwork

PROMPT = "    def __init__(self"
"""Prompt of the demo's samples. So little training is enough for a plausible method body, but not for choosing a method's name."""
SAMPLE_TOKENS = 48
TEMPERATURE, TOP_P = 0.65, 0.9
"""Sampling parameters of the demo: with a lower temperature the model repeats itself, with a higher one it invents words."""
POLL_INTERVAL_S = 1.0
"""How often the display updates the PNodes' colours and memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyPress:
    character: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionEnded:
    """The session has ended; ``error`` says why if it did not finish."""

    error: DCNRError | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BackgroundResult:
    """Background work is done: ``then`` receives its result on the main thread."""

    then: Callable[[Any], None]
    result: Any
    error: DCNRError | None


QueueItem = SessionEvent | KeyPress | SessionEnded | BackgroundResult | None
"""An item of the :class:`EventQueue`; ``None`` = nothing arrived in time."""


class EventQueue:
    """One queue through which background threads pass session events, key presses and results to the main thread."""

    def __init__(self) -> None:
        self._queue: queue.Queue[tuple[float, QueueItem]] = queue.Queue()
        self.arrived_at = 0.0
        """Monotonic time at which the last item that :meth:`next` has returned was put into the queue."""

    def next(self, timeout_s: float = POLL_INTERVAL_S) -> QueueItem:
        try:
            self.arrived_at, item = self._queue.get(timeout=timeout_s)
        except queue.Empty:
            return None
        return item

    def _put(self, item: QueueItem) -> None:
        self._queue.put((time.monotonic(), item))

    def follow(self, run: Run, after_step: int = 0) -> None:
        """Put a session's events into the queue from a background thread, without ``StepDone`` of steps up to ``after_step``."""

        def read() -> None:
            for event in run.events(after_step):
                self._put(event)

        self._start(read, lambda _, error: SessionEnded(error=error))

    def work(self, what: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Run ``what`` in the background. Its result is put into the queue."""
        self._start(what, lambda result, error: BackgroundResult(then=then, result=result, error=error))

    def _start(self, what: Callable[[], Any], outcome: Callable[[Any, DCNRError | None], QueueItem]) -> None:
        def run() -> None:
            try:
                self._put(outcome(what(), None))
            except DCNRError as error:
                self._put(outcome(None, error))
            except CancelledError:
                pass  # The client was closed, so the result is not needed any more.

        threading.Thread(target=run, daemon=True).start()

    @contextmanager
    def keys(self) -> Iterator[bool]:
        """Queue key presses during the block if there is a terminal. Yields whether there is one."""

        def reading(read: Callable[[], bytes]) -> None:
            while character := read():
                self._put(KeyPress(character=character.decode(errors="replace")))

        with machine.key_presses() if sys.stdout.isatty() else nullcontext() as read:
            if read is not None:
                threading.Thread(target=reading, args=(read,), daemon=True).start()
            yield read is not None


@dataclass(slots=True, kw_only=True)
class DemoResults:
    """Losses, recovery times, generated text and verification result of the demo, for its summary."""

    losses: dict[int, float] = field(default_factory=dict)
    validations: list[tuple[int, float]] = field(default_factory=list)
    killed: int | None = None
    killed_at_step: int = 0
    placed_again: bool = False
    base_step: int = 0
    recovery: list[RecoveryPhase] = field(default_factory=list)
    replayed: int = 0
    finished: bool = False
    train_s: float = 0.0
    tokens: int = 0
    text_early: str = ""
    text: str = ""
    recorded: RecordedSteps | None = None
    verdict: RecomputationVerdict | None = None

    @property
    def loss_fell(self) -> bool:
        """Whether the mean loss of the last tenth of the steps is below that of the first, and the validation loss fell if measured twice."""
        losses = [self.losses[step] for step in sorted(self.losses)]
        tenth = max(1, len(losses) // 10)
        fell = len(losses) > 1 and sum(losses[-tenth:]) < sum(losses[:tenth])
        return fell and (len(self.validations) < 2 or self.validations[-1][1] < self.validations[0][1])

    @property
    def survived(self) -> bool:
        return self.killed is not None and self.placed_again and self.finished

    @property
    def equal(self) -> bool:
        return self.verdict is not None and self.verdict.equal


class DemoRun:
    """Follows a session to its end, kills a PNode halfway, and records the results."""

    def __init__(self, local: LocalNetwork, net: Client, run: Run, model: Model, steps: int) -> None:
        self._local, self._net, self._run, self._model = local, net, run, model
        self._events = EventQueue()
        self._meter = Meter(steps)
        self._formatter = EventFormatter(Verbose.on)
        self._rows = [
            PNodeRow(number=number, peer=child.peer, pid=child.pid) for number, child in enumerate(local.pnodes, 1)
        ]
        self._screen = Screen(self._meter, self._rows)
        self._choosing = False
        self._collecting = False
        self._sampled = False
        self._polling = False
        self._polled_at = -math.inf
        self._ended = False
        self._pending = 0
        self.results = DemoResults()

    def run(self) -> DemoResults:
        """Run until the session has ended and all background work is done. Raises the error if the session fails."""
        begun = time.monotonic()
        self._events.follow(self._run)
        with self._screen, self._events.keys() as keyboard:
            self._keyboard = keyboard
            while not self._ended or self._pending:
                self._hint()
                self._poll()
                match self._events.next():
                    case KeyPress(character=character):
                        self._key(character)
                    case SessionEnded(error=None):
                        self._ended = True
                        self.results.train_s = time.monotonic() - begun
                    case SessionEnded(error=DCNRError() as error):
                        raise error
                    case BackgroundResult(error=DCNRError() as error):
                        self._pending -= 1
                        self._screen.line(f"could not: {error}", "red")
                    case BackgroundResult(then=then, result=result):
                        self._pending -= 1
                        then(result)
                    case SessionEvent() as event:
                        self._event(event)
                    case _:
                        pass
        return self.results

    def _background(self, what: Callable[[], Any], then: Callable[[Any], None]) -> None:
        self._pending += 1
        self._events.work(what, then)

    # --- events --------------------------------------------------------------------------------------------

    def _event(self, event: SessionEvent) -> None:
        self._meter.take(event)
        results = self.results
        match event:
            case StepDone():
                results.losses[event.step] = event.loss
                results.tokens += event.tokens
                self._screen.stepped()
                if event.step >= self._meter.steps // 2 and results.killed is None:
                    self._kill(self._busiest())
            case Placed():
                self._placed(event)
            case RecoveryPhase():
                results.recovery.append(event)
            case Replaying():
                results.replayed = event.last - event.first + 1
            case Evaluated():
                results.validations.append((event.step, event.loss))
            case CheckpointCommitted():
                self._committed(event)
            case Finished():
                results.finished = True
            case _:
                pass
        for line in self._formatter.lines(event):
            style = "bold yellow" if isinstance(event, RecoveryPhase | Replaying) else "dim"
            self._screen.line(self._numbered(line), style)

    def _numbered(self, line: str) -> str:
        """Replace the PNode ids in a line by the numbers that the display shows."""
        for row in self._rows:
            line = re.sub(rf"(PNode )?{row.peer[:8]}[0-9a-f]*", f"PNode {row.number}", line)
        return line

    def _placed(self, event: Placed) -> None:
        placement = {VNodeId(vnode): peer for vnode, peer in event.vnodes.items()}
        hosts = [segment.host for segment in self._model.segments(placement)]
        for row in self._rows:
            row.vnodes = [vnode for vnode, peer in placement.items() if peer == row.peer]
            row.segments = hosts.count(row.peer)
        if self.results.killed is not None and not self.results.placed_again:
            self.results.placed_again = True
            self.results.base_step = event.base_step
        self._screen.moved()

    def _committed(self, event: CheckpointCommitted) -> None:
        if not self._sampled:
            self._sampled = True
            self._background(self._sample, partial(setattr, self.results, "text_early"))
        if self.results.placed_again and not self._collecting and event.step > self.results.base_step:
            # Collect now, while the commit before the kill is stored: older ones are deleted as training continues.
            self._collecting = True
            work = partial(collect, self._net, self._run, self.results.base_step, event.step)
            self._background(work, partial(setattr, self.results, "recorded"))

    def _sample(self) -> str:
        return "".join(self._net.generate(self._run.id, PROMPT, SAMPLE_TOKENS, TEMPERATURE, TOP_P, 1))

    # --- the kill ------------------------------------------------------------------------------------------

    def _busiest(self) -> PNodeRow:
        return max(self._rows, key=lambda row: (len(row.vnodes), -row.number))

    def _key(self, character: str) -> None:
        can_kill, was_choosing = self.results.killed is None, self._choosing
        self._choosing = can_kill and character == "k"
        if can_kill and was_choosing and character.isdigit() and 1 <= int(character) <= len(self._rows):
            self._kill(self._rows[int(character) - 1])

    def _kill(self, row: PNodeRow) -> None:
        self._local.kill(row.number - 1)
        self.results.killed, self.results.killed_at_step = row.number, self._meter.step
        row.state, row.vnodes, row.segments = "dead", (), 0
        self._choosing = False
        self._screen.line(f"SIGKILL to PNode {row.number} (process {row.pid}) at step {self._meter.step}", "bold red")

    def _hint(self) -> None:
        if self._choosing:
            self._screen.hint = f"which PNode should be killed? 1 to {len(self._rows)}"
        elif self._keyboard and self.results.killed is None:
            self._screen.hint = (
                f"press k and a number to kill a PNode; otherwise PNode {self._busiest().number} is killed halfway"
            )
        else:
            self._screen.hint = ""

    # --- colours and memory --------------------------------------------------------------------------------

    def _poll(self) -> None:
        now = time.monotonic()
        if self._polling or self._ended or now < self._polled_at + POLL_INTERVAL_S:
            return
        self._polling = True
        self._polled_at = now
        self._background(self._nodes, self._polled)

    def _nodes(self) -> Any:
        """Ask the orchestrator for its PNodes; ``None`` if it does not respond. The next poll retries."""
        try:
            return self._net.nodes()
        except DCNRError:
            return None

    def _polled(self, nodes: Any) -> None:
        self._polling = False
        if nodes is None:
            return
        colours = {node.descriptor.peer: node.colour for node in nodes}
        for row in self._rows:
            if row.state == "dead":
                continue
            row.state = colours.get(row.peer, "gone")
            try:
                row.memory_bytes = psutil.Process(row.pid).memory_info().rss
            except psutil.NoSuchProcess:
                row.state = "dead"
