"""A session's entry in the dashboard: its progress, curves, throughput and placement."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from dcnr.client.description import SPEED_SECONDS, SPEED_STEPS, plain_reasons
from dcnr.client.requests import ENDED_STATES
from dcnr.community.membership.names import Names
from dcnr.errors import DCNRError
from dcnr.protocol import messages as m
from dcnr.protocol.session.events import Evaluated, Placed, SessionEvent, StepDone, StoreIsFull, parse
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import shown_source

LOST_MACHINES = 40
"""Most lost machines that a session's curves show, the newest ones: more lines would hide the curves."""


class Curve:
    """A curve of values by step, downsampled to at most ``most`` points that each average the same number of steps."""

    def __init__(self, most: int) -> None:
        self._most, self._width = most, 1
        self._sums: dict[int, tuple[float, float, int]] = {}
        """For each bucket of consecutive steps, which is one point of the curve: sum of step numbers, sum of values, and count."""

    def add(self, step: int, value: float) -> None:
        self._include((step - 1) // self._width, (step, value, 1))
        while len(self._sums) > self._most:
            narrow, self._sums, self._width = self._sums, {}, 2 * self._width
            for place, sums in narrow.items():
                self._include(place // 2, sums)

    def _include(self, place: int, more: tuple[float, float, int]) -> None:
        steps, values, count = self._sums.get(place, (0.0, 0.0, 0))
        self._sums[place] = steps + more[0], values + more[1], count + more[2]

    def points(self) -> dict[str, float]:
        means = ((steps / count, float(f"{values / count:.5g}")) for steps, values, count in self._sums.values())
        return {str(round(step)): value for step, value in means if math.isfinite(value)}  # Rounding may overflow.


class SparseCurve:
    """A curve of at most ``most`` points whose values may arrive in any order and repeatedly. Downsampling keeps each bucket's last one."""

    def __init__(self, most: int) -> None:
        self._most, self._width = most, 1
        self._kept: dict[int, tuple[int, float]] = {}

    def add(self, step: int, value: float) -> None:
        place = (step - 1) // self._width
        if step >= self._kept.get(place, (step, value))[0]:
            self._kept[place] = step, value
        while len(self._kept) > self._most:
            self._width *= 2
            self._kept = {place // 2: point for place, point in sorted(self._kept.items())}

    def points(self) -> dict[str, float]:
        rounded = ((step, float(f"{value:.5g}")) for step, value in sorted(self._kept.values()))
        return {str(step): value for step, value in rounded if math.isfinite(value)}


class WatchedRun:
    """The dashboard's state of one session, built from its events. ``points``: the most points of a curve."""

    def __init__(self, info: m.SessionInfo, points: int) -> None:
        self.info = info
        self.seen = 0
        """Newest step in the loss curve."""
        self.complete = False
        """Whether the dashboard has read the session's event stream to its end, and so has all its evaluations."""
        self.elsewhere = False
        """Whether another orchestrator owns the session, so that its events are missing from the event log that the dashboard reads."""
        self.why: Mapping[str, str] = {}
        """For each PNode, why the orchestrator placed VNodes of this session there, as the dashboard shows it."""
        self.full = ""
        """Reason why the store refuses checkpoints; '' = it accepts them."""
        self.record: Record | None = None
        """The session's record; ``None`` if a later version has written it."""
        with suppress(DCNRError):
            self.record = Record.from_bytes(info.record)
        self._old = info.step
        """The session's step when the dashboard began to follow it. Steps up to it are replayed, so they say nothing about speed."""
        self._losses, self._validations = Curve(points), SparseCurve(points)
        self._learning_rates = Curve(points)
        self._unit_s = Curve(points)
        """Seconds per token or example. The inverse of their mean is the throughput; a mean of throughputs would hide stalls."""
        self._lost: deque[dict[str, Any]] = deque(maxlen=LOST_MACHINES)
        self._done: deque[tuple[int, float, int]] = deque(maxlen=SPEED_STEPS + 1)
        """(step, Unix time, tokens or examples) of the session's newest steps, from which the dashboard computes throughput."""
        self._timed_step = 0
        """Newest step that has arrived with its true time, and so in order with the losses of machines; 0 = none has."""
        self._unit = "tokens"

    @property
    def ongoing(self) -> bool:
        return self.info.state not in ENDED_STATES

    @property
    def state(self) -> str:
        """The session's state. It is still recovering while it computes lost steps again."""
        return "recovering" if self.info.state == "running" and self.info.steps_to_replay else self.info.state

    @property
    def loaded(self) -> bool:
        """Whether the dashboard has received the session's past events, so that its loss curve is complete."""
        return self.seen >= min(self.info.step, self.info.committed_step) if self.ongoing else self.complete

    @property
    def has_contributors(self) -> bool:
        """Whether the session is data-parallel and was running at the time of the newest event."""
        hosts = {place.peer for place in self.info.placement}
        return bool(self._done and self.record and self.record.recipe.gradient_bits) and len(hosts) <= 1

    def take(self, event: SessionEvent, unix_s: float, *, logged: bool) -> None:
        """Applies an event: a possibly old one of the orchestrator's event log (``logged``), or one of the session's stream of all steps."""
        self.complete &= logged  # The stream continues, so the session was resumed.
        match event:
            case StepDone():
                self._unit = "rows" if event.rows else "tokens"
                if not logged and event.step > self.seen:
                    self.seen = event.step
                    self._losses.add(event.step, event.loss)
                    self._learning_rates.add(event.step, event.learning_rate)
                if (logged or (self.elsewhere and event.step > self._old)) and event.step > self._timed_step:
                    self._time(event.step, unix_s, event.rows or event.tokens)
            case Evaluated():
                self._validations.add(event.step, event.loss)
            case Placed():
                self.why = {peer: plain_reasons(event.why.get(vnode, "")) for vnode, peer in event.vnodes.items()}
            case StoreIsFull():
                self.full = event.reason
            case _ if event.kind == "checkpoint_committed":
                self.full = ""
            case _ if event.kind in ENDED_STATES:
                self._done.clear()  # A pause says nothing about the speed.
                self.complete |= not logged

    def _time(self, step: int, unix_s: float, count: int) -> None:
        if self._done and count:
            before, begun_s, _ = self._done[-1]
            self._unit_s.add(step, max(unix_s - begun_s, 0.0) / (step - before) / count)
        self._done.append((step, unix_s, count))
        self._timed_step = step

    def lose(self, peer: str) -> None:
        """Notes that a machine was lost after the newest step, if that step is known."""
        # The loss of an updater is reported twice, and a step may end in between.
        repeated = any(one["peer"] == peer and one["step"] >= self._timed_step - 1 for one in self._lost)
        if self._timed_step and not repeated:
            self._lost.append({"step": self._timed_step, "peer": peer})

    def speed(self) -> dict[str, float]:
        """Returns the throughput and the remaining time, or nothing if they are unknown."""
        if self.state != "running" or len(self._done) < 2:
            return {}
        (first, begun_s, _), (last, ended_s, count) = self._done[0], self._done[-1]
        if ended_s - begun_s < SPEED_SECONDS:
            return {}
        step_s = (ended_s - begun_s) / (last - first)
        return {"per_s": float(f"{count / step_s:.3g}"), "left_s": round((self.info.steps - self.info.step) * step_s)}

    def row(self, names: Names) -> dict[str, Any]:
        info = self.info
        for lost in self._lost:  # The orchestrator forgets the name of a lost machine after a while.
            lost.setdefault("name", names.of(lost["peer"][:12]))
        if info.validation:
            self.take(parse(Evaluated.kind, info.validation), 0.0, logged=True)
        return {
            "name": info.name or info.shown_model,
            "model": info.shown_model,
            "dataset": info.dataset,
            "state": self.state,
            "steps_to_replay": info.steps_to_replay,
            "step": info.step,
            "steps": info.steps,
            **({"loss": info.loss} if info.step and math.isfinite(info.loss) else {}),
            "checkpoint": info.committed_step,
            "created_unix_s": info.created_unix_s,
            "unit": self._unit,
            **self.speed(),
            "losses": self._losses.points(),
            "validations": self._validations.points(),
            "learning_rates": self._learning_rates.points(),
            "speeds": {step: float(f"{1 / unit_s:.3g}") for step, unit_s in self._unit_s.points().items() if unit_s},
            "lost": list(self._lost),
            "placement": {place.vnode: place.peer for place in info.placement},
            "twins": {twin.peer: twin.twin for twin in info.twins},
            "settings": self._settings(),
        }

    def _settings(self) -> dict[str, Any]:
        if self.record is None:
            return {}
        recipe, init = self.record.recipe, self.record.init
        return {
            "optimizer": recipe.optimizer.kind,
            "learning rate": self.info.learning_rate or recipe.optimizer.lr,
            "schedule": recipe.schedule.kind,
            "warm-up": recipe.schedule.warmup,
            "weight decay": recipe.optimizer.weight_decay,
            "batch size": recipe.batch_size,
            "microbatches": recipe.microbatches,
            "clip norm": recipe.clip_norm,
            "gradient bits": recipe.gradient_bits or "not quantized",
            **({"delta bits": recipe.delta_bits} if recipe.delta_bits else {}),
            "delay": f"{recipe.delay}, with weight prediction" if recipe.weight_prediction else recipe.delay,
            "redundancy": recipe.redundancy,
            "exact": "mixed: repeating the run gives other bits" if recipe.mixed else recipe.exact,
            **({} if recipe.lora is None else {"LoRA": str(recipe.lora), "base precision": recipe.base_precision}),
            "seed": str(recipe.seed),  # JavaScript would round it.
            "began with": "random weights" if init is None else shown_source(init, self.info.init_release),
        }
