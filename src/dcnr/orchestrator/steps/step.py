"""Tracks a session's microbatches in flight and its hosts' reports, and decides when a step's clipping factor is known and it is done."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from dcnr.ids import PeerId, VNodeId
from dcnr.model.model import Model, Segment
from dcnr.model.recipe.recipe import Recipe, grad_scale, root_mean_square, step_loss
from dcnr.protocol.messages import Loss, SegmentTime


@dataclass(slots=True, kw_only=True)
class _StepReports:
    losses: dict[tuple[int, int], float] = field(default_factory=dict)
    """Reported losses, by (index of the cost, microbatch)."""
    squares: dict[VNodeId, float] = field(default_factory=dict)
    not_finite: set[VNodeId] = field(default_factory=set)
    scale: float | None = None
    updated: set[VNodeId] = field(default_factory=set)
    metrics: dict[str, float] = field(default_factory=dict)
    """Reported metrics of gradients and weights, by name."""
    squares_of: dict[tuple[str, int], float] = field(default_factory=dict)
    """Sums of squares of activations, by (name of the ``activation_rms`` metric, microbatch)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FinishedStep:
    """The results of a finished step. ``losses``: per cost and microbatch. ``scale``: the clipping factor. ``metrics``: the finite ones, by
    name, in the definition's order."""

    step: int
    loss: float
    losses: Mapping[VNodeId, tuple[float, ...]]
    scale: float
    metrics: Mapping[str, float]


def done_before(segments: Sequence[Segment]) -> dict[int, frozenset[int]]:
    """For each segment, the downstream segments that must have finished a microbatch when it has: their gradients led to its own."""
    sends = {edge: segment.index for segment in segments for edge in segment.grads_out}
    before: dict[int, frozenset[int]] = {}
    for segment in reversed(segments):
        consumers = {sends[edge] for edge in segment.grads_in}
        before[segment.index] = frozenset(consumers).union(*(before[index] for index in consumers))
    return before


class StepMachine:
    """Tracks the open microbatches and reports of the steps after ``base_step``. All methods are idempotent, because reports may arrive
    more than once. Reports about VNodes or microbatches that a host was not asked for are ignored."""

    def __init__(
        self,
        *,
        model: Model,
        segments: tuple[Segment, ...],
        recipe: Recipe,
        base_step: int,
        window: int,
        twins: Collection[PeerId] = (),
        is_confirmed: Callable[[int], bool] = lambda step: True,
        audited: bool = False,
    ) -> None:
        """``twins``: the hosts that have a twin, which must finish each microbatch too. ``is_confirmed``: whether the results of a complete step
        are accepted. ``audited``: hosts complete a step with non-finite numbers as well, so that it can be audited."""
        self.recipe = recipe
        self.window = window
        self.updating = tuple(v for v in model.vnodes if model.uses(v))
        """The trained VNodes in the order of ``nodes``, which is the order of the clipping sum."""
        self.base_step = self.done_step = base_step
        self.times: dict[int, SegmentTime] = {}
        """Mean forward and backward time per microbatch that hosts have measured, by segment, for display."""
        self._segments = {s.index: PeerId(s.host) for s in segments}
        self._mirrored = {index for index, host in self._segments.items() if host in twins}
        """Segments that a twin computes, too."""
        self._done_before = done_before(segments)
        self._late: set[tuple[int, int, int]] = set()
        """(segment, step, microbatch) inferred to be done from upstream. The host's own report is still to come, and adds only the timing."""
        self._is_confirmed = is_confirmed
        self._audited = audited
        self._costs = {c.node_id: (i, c.weight) for i, c in enumerate(model.definition.costs)}
        self._weights = tuple(c.weight for c in model.definition.costs)
        self._order = {v: i for i, v in enumerate(model.vnodes)}
        self._metrics = model.definition.metrics
        self._elements = {
            metric.name: model.vnodes[metric.node_id].outputs[metric.slot_id].elements * recipe.batch_size
            for metric in self._metrics
            if metric.type == "activation_rms"
        }
        """Number of activation elements in a step, per ``activation_rms`` metric."""
        self._of_weights = frozenset(m.name for m in self._metrics if m.name not in self._elements)
        self._open: dict[tuple[int, int], set[int]] = {}
        self._next = (base_step + 1, 0)
        self._steps: dict[int, _StepReports] = {}

    # --- opening --------------------------------------------------------------------------------------------

    @property
    def next_step(self) -> int:
        """The step of the microbatch that would be opened next."""
        return self._next[0]

    @property
    def starts_step(self) -> bool:
        """Whether the next microbatch to open is the first of its step."""
        return self._next[1] == 0

    def may_open(self) -> bool:
        return len(self._open) < self.window and self._next[0] <= self.recipe.steps

    def open(self) -> tuple[int, int]:
        """Marks the next microbatch as in flight at all segments, and returns its (step, microbatch)."""
        step, microbatch = key = self._next
        self._open[key] = {*self._segments, *(-1 - index for index in self._mirrored)}
        last = microbatch + 1 == self.recipe.microbatches
        self._next = (step + 1, 0) if last else (step, microbatch + 1)
        self._step(step)
        return key

    def begin(self) -> int:
        """Begins the next data-parallel step, whose microbatches are not opened one by one."""
        step, _ = self._next
        self._next = (step + 1, 0)
        self._step(step)
        return step

    def skip_to(self, step: int) -> None:
        """Skips the steps up to ``step``, which a previous owner has done. A later one that has begun continues."""
        self.base_step = self.done_step = step
        self._next = max(self._next, (step + 1, 0))
        self._steps = {number: known for number, known in self._steps.items() if number > step}

    def reopen(self, last: tuple[int, int] | None) -> None:
        """After a takeover, marks the microbatches up to ``last`` as in flight, because the previous owner has started them."""
        while last is not None and self._next <= last:
            self.open()

    @property
    def closed_step(self) -> int:
        """Newest step that is done and has no open microbatches. A segment without trained parameters may still work on a done step."""
        return min([self.done_step, *(step - 1 for step, _ in self._open)])

    def still_open(self) -> list[tuple[int, int]]:
        """The (step, microbatch) pairs that not every segment has finished, ascending."""
        return sorted(self._open)

    def _step(self, step: int) -> _StepReports:
        return self._steps.setdefault(step, _StepReports())

    def _known(self, step: int) -> _StepReports | None:
        """The step's bookkeeping; ``None`` for a step that is over or was never opened, whose reports are ignored."""
        return self._steps.get(step)

    # --- reports --------------------------------------------------------------------------------------------

    def done(self, segment: int, step: int, microbatch: int, forward_s: float = 0.0, backward_s: float = 0.0) -> bool:
        """Records that a segment has finished a microbatch, in the given time. Returns whether all segments now have."""
        waiting = self._open.get((step, microbatch), set())
        key = segment, step, microbatch
        if segment in waiting or key in self._late:
            self._measure(segment, forward_s, backward_s)
        self._late.discard(key)
        if segment not in waiting:
            return False
        before = waiting & self._done_before[segment]
        self._late |= {(index, step, microbatch) for index in before}
        waiting -= before
        return self._closed(*key)

    def host(self, segment: int) -> PeerId | None:
        """The PNode that computes a segment; ``None`` = there is no such segment."""
        return self._segments.get(segment)

    def mirrored(self, segment: int, step: int, microbatch: int) -> bool:
        """Records that the twin of a segment's host has finished a microbatch. Returns whether all segments and twins now have."""
        return self._closed(-1 - segment, step, microbatch)

    def _closed(self, part: int, step: int, microbatch: int) -> bool:
        waiting = self._open.get((step, microbatch), set())
        if part not in waiting:
            return False
        waiting.remove(part)
        if waiting:
            return False
        del self._open[(step, microbatch)]
        return True

    def unmirror(self, host: PeerId, by: PeerId) -> None:
        """Stops waiting for a host's twin. ``by``: the twin, if it has taken the host's place."""
        for index in [index for index in self._mirrored if self._segments[index] == host]:
            self._mirrored.discard(index)
            self._segments[index] = by or host
            for key in list(self._open):
                self._closed(-1 - index, *key)

    def _measure(self, segment: int, forward_s: float, backward_s: float) -> None:
        peer = self._segments[segment]
        old = self.times.get(
            segment, SegmentTime(segment=segment, peer=peer, forward_s=0.0, backward_s=0.0, microbatches=0)
        )
        count = old.microbatches + 1
        self.times[segment] = SegmentTime(
            segment=segment,
            peer=peer,
            forward_s=old.forward_s + (forward_s - old.forward_s) / count,
            backward_s=old.backward_s + (backward_s - old.backward_s) / count,
            microbatches=count,
        )

    def loss(self, vnode: VNodeId, step: int, microbatch: int, loss: float) -> None:
        known = self._known(step)
        if known is not None and vnode in self._costs and 0 <= microbatch < self.recipe.microbatches:
            known.losses[(self._costs[vnode][0], microbatch)] = loss
            if not math.isfinite(loss):
                known.not_finite.add(vnode)

    def summary(self, step: int, vnode: VNodeId, grad_sq: float, finite: bool) -> None:
        known = self._known(step)
        if known is not None and known.scale is None and vnode in self.updating:
            known.squares[vnode] = grad_sq if finite else math.nan
            if not (finite and grad_sq >= 0):
                known.not_finite.add(vnode)

    def updated(self, step: int, vnode: VNodeId, finite: bool) -> None:
        known = self._known(step)
        if known is not None and vnode in self.updating:
            known.updated.add(vnode)
            if not finite:
                known.not_finite.add(vnode)

    def metrics(self, step: int, values: Iterable[tuple[str, float]]) -> None:
        """Records a step's metrics of gradients and weights, by name."""
        known = self._known(step)
        if known is not None:
            known.metrics.update({name: value for name, value in values if name in self._of_weights})

    def squares(self, step: int, microbatch: int, values: Iterable[tuple[str, float]]) -> None:
        """Records a microbatch's sums of squares of activations, by the metric's name."""
        known = self._known(step)
        if known is not None and 0 <= microbatch < self.recipe.microbatches:
            known.squares_of.update({(name, microbatch): v for name, v in values if name in self._elements})

    def scaled(self, step: int, scale: float) -> None:
        """Records the clipping factor of a data-parallel step, which the updater has computed."""
        known = self._known(step)
        if known is not None:
            known.scale = scale

    def loss_so_far(self, step: int) -> float | None:
        """The loss of a step in progress, from the hosts' reports. ``None`` = the loss of a microbatch is still missing."""
        known = self._known(step)
        complete = known is not None and len(known.losses) == len(self._weights) * self.recipe.microbatches
        return self._total(known) if known is not None and complete else None

    def loss_of(self, step: int, reported: Iterable[Loss]) -> float | None:
        """The loss of a step, from the reported losses of its microbatches. ``None`` = some are missing."""
        whole = _StepReports()
        for loss in reported:
            if loss.step == step and loss.vnode in self._costs:
                whole.losses[(self._costs[loss.vnode][0], loss.microbatch)] = loss.loss
        expected = len(self._weights) * self.recipe.microbatches
        return self._total(whole) if len(whole.losses) == expected else None

    # --- decisions ------------------------------------------------------------------------------------------

    def close(self, step: int) -> float | None:
        """Computes a step's clipping factor, once: when all gradient norms have arrived, and are finite or the step is audited."""
        known = self._known(step)
        if known is None or known.scale is not None or len(known.squares) < len(self.updating):
            return None
        if known.not_finite and not self._audited:
            return None
        norms = [known.squares[v] for v in self.updating]
        known.scale = 1.0 if known.not_finite else grad_scale(norms, self.recipe.clip_norm)
        return known.scale

    def norms(self, step: int) -> dict[VNodeId, float]:
        """The squared norm of each VNode's gradient, as its host has reported it."""
        return dict(self._steps[step].squares)

    def closed(self) -> list[tuple[int, float]]:
        """(step, clipping factor) of the unfinished steps whose factor is known, which the owner resends to a host that reconnects."""
        return [(t, s.scale) for t, s in sorted(self._steps.items()) if s.scale is not None]

    def not_finite(self, step: int) -> VNodeId | None:
        """The first VNode, in the order of ``nodes``, with numbers that are not finite, when all have reported."""
        known = self._known(step)
        if known is None or not known.not_finite:
            return None
        reported = known.squares if self.recipe.clips_globally and not self._audited else known.updated
        if len(reported) < len(self.updating):
            return None
        return min(known.not_finite, key=lambda v: self._order[v])

    def finish_steps(self) -> list[FinishedStep]:
        """Removes and returns the steps that have just been completed, ascending. A step with non-finite numbers is never done."""
        finished = []
        while (known := self._steps.get(self.done_step + 1)) is not None:
            if len(known.updated) < len(self.updating) or not self._is_confirmed(self.done_step + 1):
                break
            if len(known.losses) < len(self._weights) * self.recipe.microbatches or known.not_finite:
                break
            if len(known.squares_of) < len(self._elements) * self.recipe.microbatches:
                break
            total = self._total(known)
            if not math.isfinite(total):  # Every single loss is finite, but their sum is not.
                known.not_finite.update(self._costs)
                break
            self.done_step += 1
            del self._steps[self.done_step]
            finished.append(
                FinishedStep(
                    step=self.done_step,
                    loss=total,
                    losses={
                        cost: tuple(known.losses[index, m] for m in range(self.recipe.microbatches))
                        for cost, (index, _) in self._costs.items()
                    },
                    scale=1.0 if known.scale is None else known.scale,
                    metrics=self._measured(known),
                )
            )
        return finished

    def _measured(self, step: _StepReports) -> dict[str, float]:
        measured = step.metrics | {
            name: root_mean_square(
                [step.squares_of[(name, microbatch)] for microbatch in range(self.recipe.microbatches)], elements
            )
            for name, elements in self._elements.items()
        }
        values = ((metric.name, measured.get(metric.name, math.nan)) for metric in self._metrics)
        return {name: value for name, value in values if math.isfinite(value)}

    def _total(self, step: _StepReports) -> float:
        microbatches = range(self.recipe.microbatches)
        return step_loss(
            [[step.losses[(c, m)] for m in microbatches] for c in range(len(self._weights))], self._weights
        )
