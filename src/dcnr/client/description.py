"""Formats the events of a session as messages for people, and measures its throughput."""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Iterator, Mapping

from dcnr.client.validation import evaluated_rows, scores
from dcnr.community.trust.verdict import FAILED
from dcnr.protocol.session import events as e
from dcnr.protocol.session.notices import NOTICES, Level

FIRST_PHASE, LAST_PHASE = "detected", "regained"
"""Names of the first and last phase of a session's recovery from a lost PNode, as ``RecoveryPhase`` events give them."""
SPEED_STEPS = 20
"""Number of recent steps over which throughput is averaged."""
SPEED_SECONDS = 0.2
"""Shortest time over which throughput is averaged, because steps from before a client began to follow arrive in a burst."""
_FIGURES = re.compile(r"(\d+%) of the predicted work at [^;]*")
_LEVELS: dict[type, Level] = {
    **dict.fromkeys((e.RecoveryPhase, e.CheckpointCommitted), Level.DETAIL),
    **dict.fromkeys(
        (e.PNodeLost, e.Corrected, e.CheckpointAbandoned, e.CheckpointDamaged, e.ExactnessLost), Level.WARNING
    ),
    **dict.fromkeys((e.Waiting, e.StoreIsFull, e.Failed), Level.ERROR),
}


def describe(event: e.SessionEvent, details: bool = False) -> str | None:
    """Formats an event as a terminal line; ``None`` if it only matters to programs. ``details`` adds what a bug report needs."""
    match event:
        case e.Placed():
            hosts = sorted(set(event.vnodes.values()))
            several = "s" if len(hosts) > 1 else ""
            count = f"{len(hosts)} pair{several} of PNodes" if event.twins else f"{len(hosts)} PNode{several}"
            if is_data_parallel(event.why):
                count = f"{'2 updaters' if event.twins else '1 updater'} for data-parallel training"
            start = f"from step {event.base_step}" if event.base_step else "from the beginning"
            entry = f" (log entry {event.index})" if details else ""
            return f"placed {len(event.vnodes)} VNodes on {count} {start}{entry}"
        case e.PNodeLost():
            return f"PNode {event.peer[:8]} lost with {len(event.vnodes)} VNodes: {event.reason}"
        case e.RecoveryPhase():
            return f"recovery: {event.phase} {event.ms:,.1f} ms" if details else None
        case e.Corrected():
            unproven = (
                f"; steps {event.unproven} to {event.first - 1} are kept without a proof" if event.unproven else ""
            )
            check = f" (`dcnr trust check {event.evidence[:12]}`)" if event.evidence else ""
            return f"step {event.step} does not count: {event.reason}{check}. Computing again from step {event.first}{unproven}"
        case e.Replaying():
            return f"replaying steps {event.first} to {event.last}"
        case e.CheckpointCommitted():
            return f"checkpoint of step {event.step} committed ({event.size_bytes / (1 << 20):.1f} MiB)"
        case e.CheckpointAbandoned():
            return f"checkpoint of step {event.step} abandoned: {event.reason}"
        case e.StoreIsFull():
            return f"checkpoints wait for space: {event.reason}"
        case e.CheckpointDamaged():
            return f"checkpoint of step {event.step} is discarded, an older one is used: {event.reason}"
        case e.Evaluated():
            texts = scores(event)
            if event.perplexity is not None and event.top_k is None:
                # Few want to know the accuracy of a language model; it is in the JSON data.
                texts.pop("accuracy", None)
            figures = "".join(f", {name} {value}" for name, value in texts.items())
            return f"validation loss {event.loss:.4f}{figures} at step {event.step} ({evaluated_rows(event)})"
        case e.ExactnessLost(old=""):
            return (
                "the PNodes are of several numeric classes: the last bits of results depend on which of them computes"
            )
        case e.ExactnessLost():
            classes = f" ({event.new[:8]} in place of {event.old[:8]})" if details else ""
            return f"the PNodes are of another numeric class{classes}: the last bits of results may differ from now on"
        case e.Waiting():
            return f"waiting: {event.reason}"
        case e.Resumed():
            return f"resumed at step {event.step}"
        case e.Suspended():
            return f"suspended at step {event.step}: {event.reason}"
        case e.Stopped():
            kept = f"; the last checkpoint is of step {event.step}" if event.step else " without a checkpoint"
            return f"stopped{kept}: {event.reason}" if event.reason else f"stopped{kept}"
        case e.Failed():
            return f"failed: {event.reason}"
        case e.Finished():
            return f"finished {event.step} steps, loss {event.loss:.4f}"
        case e.Other(name=name) if name in NOTICES and NOTICES[name].followed:
            return NOTICES[name].text(event.values)
        case _:
            return None


def explain(kind: str, data: str) -> tuple[Level, str]:
    """Returns the severity and the message of an entry of the event log, whose JSON is ``data``. An unknown kind has no message."""
    match event := e.parse(kind, data):
        case e.Other() if kind in NOTICES:
            failed = event.values.get("result") == FAILED
            return Level.WARNING if failed else NOTICES[kind].level, NOTICES[kind].text(event.values)
        case e.StepDone():
            return Level.DETAIL, f"step {event.step} is done, loss {event.loss:.4f}"
        case e.VNodeMoved():
            return Level.DETAIL, f"VNode {event.vnode} moved from {event.source[:8]} to {event.target[:8]}"
        case e.CheckpointDropped():
            return Level.DETAIL, f"the checkpoint of step {event.step} is deleted"
        case e.Suspended() if event.reason != e.REQUESTED:
            return Level.ERROR, describe(event) or ""
        case _:
            return _LEVELS.get(type(event), Level.INFO), describe(event, isinstance(event, e.RecoveryPhase)) or ""


def is_data_parallel(why: Mapping[str, str]) -> bool:
    """Whether a placement is data-parallel. Events show that only in ``why``, the reason for each VNode's host."""
    return any("it updates the model" in reason for reason in why.values())


def plain_reasons(why: str) -> str:
    """Returns the reasons for a placement without the PNodes' measurements, which only --verbose shows."""
    return _FIGURES.sub(r"its speed and memory fit \1 of the work", why)


class EventFormatter:
    """Formats events as terminal lines. VNodes that move together, often dozens, become one line, and so do the phases of a recovery."""

    def __init__(self, details: bool = False) -> None:
        self._details = details
        self._moved: list[e.VNodeMoved] = []
        self._recovery_ms = 0.0

    def lines(self, event: e.SessionEvent) -> list[str]:
        if isinstance(event, e.VNodeMoved):
            self._moved.append(event)
            return []
        texts = [*self._moves(), describe(event, self._details)]
        if isinstance(event, e.RecoveryPhase) and not self._details:
            self._recovery_ms = event.ms + (0.0 if event.phase == FIRST_PHASE else self._recovery_ms)
            if event.phase == LAST_PHASE:
                texts.append(
                    f"recovered: the interrupted step is done, {self._recovery_ms / 1000:.1f} s after the loss"
                )
        self._moved = []
        return [line for line in texts if line is not None]

    def _moves(self) -> Iterator[str]:
        whys = {(move.source, move.target): move.why for move in self._moved}
        for (source, target), why in whys.items():
            vnodes = [m.vnode for m in self._moved if (m.source, m.target) == (source, target)]
            what = f"VNode {vnodes[0]}" if len(vnodes) == 1 else f"{len(vnodes)} VNodes"
            reason = f": {why}" if self._details else ""
            yield f"{what} moved from {source[:8]} to {target[:8]}{reason}"


class Meter:
    """Tracks the step, the losses and the throughput of a session from its events."""

    def __init__(self, steps: int, done: int = 0) -> None:
        """``done`` is the last step from before following began. The steps up to it arrive at once, and do not count for throughput."""
        self.steps = steps
        self._done = done
        self.step = 0
        self.loss: float | None = None
        self.validation: float | None = None
        self.unit = "tokens"
        """Unit of the throughput: ``tokens`` or, for chats and models that predict none, ``rows`` (examples), as in the keys of logs."""
        self._recent: deque[tuple[float, int]] = deque(maxlen=SPEED_STEPS + 1)

    def take(self, event: e.SessionEvent) -> None:
        match event:
            case e.StepDone():
                self.step, self.loss = event.step, event.loss
                self.unit = "rows" if event.rows else "tokens"
                if event.step > self._done:
                    self._recent.append((time.monotonic(), event.rows or event.tokens))
            case e.Evaluated():
                self.validation = event.loss

    @property
    def per_s(self) -> float:
        """Mean number of ``unit`` per second over the recent steps; 0 if they arrived in a burst and say nothing about the speed."""
        if len(self._recent) < 2:
            return 0.0
        done = sum(count for _, count in self._recent) - self._recent[0][1]
        seconds = self._recent[-1][0] - self._recent[0][0]
        return done / seconds if seconds >= SPEED_SECONDS else 0.0

    @property
    def remaining_s(self) -> float | None:
        """Remaining training time, estimated from the recent steps; ``None`` if they arrived in a burst."""
        if len(self._recent) < 2 or (seconds := self._recent[-1][0] - self._recent[0][0]) < SPEED_SECONDS:
            return None
        return (self.steps - self.step) * seconds / (len(self._recent) - 1)

    def figures(self) -> str:
        """Formats the known measurements, as in ``loss 3.21  validation 3.30  1,234 tokens/s``."""
        parts = []
        if self.loss is not None:
            parts.append(f"loss {self.loss:.4f}")
        if self.validation is not None:
            parts.append(f"validation {self.validation:.4f}")
        if self.per_s:
            parts.append(
                f"{self.per_s:,.{0 if self.per_s >= 10 else 2}f} {'examples' if self.unit == 'rows' else self.unit}/s"
            )
        return "  ".join(parts)
