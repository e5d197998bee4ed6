"""A training step of a whole model, as both the single-process reference and the data-parallel worker processes compute it."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.compute.training.engine import Engines, no_engines, program_of
from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.program import Parameters, SegmentOutputs
from dcnr.compute.training.quantization import QuantizedDelta
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.tensors import Tensor
from dcnr.ids import VNodeId
from dcnr.model.model import Model, Segment
from dcnr.model.node_type import Settings
from dcnr.model.recipe.recipe import Recipe, grad_scale
from dcnr.model.types import CATALOGUE

HERE = ""
"""Host name of the VNodes that this process computes."""
Changes = dict[VNodeId, dict[str, QuantizedDelta]]
"""Quantized weight updates by VNode and parameter."""
Outputs = tuple[Sequence[Tensor], Sequence[float], Sequence[tuple[str, float]]]
"""Result of a segment's forward pass: output tensors, losses, and the sums of squares for activation metrics."""
Outcome = tuple[bool, Sequence[tuple[str, float]]]
"""Result of a VNode's optimizer step: whether its weights are finite, and its metrics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardPass:
    """Result of a microbatch's forward pass through the whole model."""

    losses: tuple[float, ...]
    """Unweighted value of each of the model's losses."""
    squares: tuple[tuple[str, float], ...]
    """(metric name, sum of squares) for each activation that a metric of the model names."""
    saved: dict[int, Any] = field(default_factory=dict)
    """What each segment has saved, such as its autograd graph. The backward pass consumes them, to free memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateResult:
    """Result of the whole model's optimizer step. The clipping factor ``grad_scale`` is 1 without clipping and with clipping per VNode."""

    grad_scale: float
    metrics: tuple[tuple[str, float], ...]
    not_finite: tuple[VNodeId, ...]


class WholeModel:
    """Runs forward, backward and the optimizer step over all segments of a model. It is stateless, so threads can share it."""

    def __init__(
        self,
        model: Model,
        recipe: Recipe,
        placement: Mapping[VNodeId, str] | None = None,
        engines: Engines = no_engines,
    ) -> None:
        """``placement`` assigns VNodes to hosts, which decides the segments. It cannot change a bit."""
        self.model, self.recipe, self.engines = model, recipe, engines
        self.hosts = placement or dict.fromkeys(model.order, HERE)
        self.segments = model.segments(self.hosts)
        self.programs = tuple(program_of(model, segment, engines) for segment in self.segments)
        self.holders = tuple(vnode for vnode, info in model.vnodes.items() if info.parameters)
        self.owned = tuple(vnode for vnode in self.holders if vnode not in model.frozen)
        """VNodes whose states belong to the session: all with parameters, except those that keep the weights of a release."""
        definition = model.definition
        self.columns = tuple(
            dict.fromkeys([*(i.column for i in definition.inputs), *(cost.target for cost in definition.costs)])
        )
        """Dataset columns that a microbatch needs."""
        # In the order of ``nodes``, which is also the order of the sum over squares.
        self.trained = tuple(
            node.id for node in definition.nodes if model.vnodes[node.id].trainable and model.uses(node.id)
        )

    def forward(
        self,
        parameters: Parameters,
        columns: Mapping[str, Tensor],
        valid_targets: Sequence[int],
        *,
        step: int,
        first_row: int,
        training: bool,
        spare_bytes: int = 0,
    ) -> ForwardPass:
        """Runs a microbatch's forward pass locally. ``columns`` are [batch, ...]; ``valid_targets`` per loss, over the whole step."""
        saved: dict[int, Any] = {}

        def run(segment: Segment, inputs: Sequence[Tensor], valid: Sequence[int]) -> Outputs:
            done = self.forward_of(
                segment.index,
                parameters,
                inputs,
                valid,
                step=step,
                first_row=first_row,
                training=training,
                spare_bytes=spare_bytes,
            )
            if done.saved is not None:
                saved[segment.index] = done.saved
            return done.outputs, done.losses, done.squares

        return replace(self.forward_by(run, columns, valid_targets), saved=saved)

    def forward_by(
        self,
        run: Callable[[Segment, Sequence[Tensor], Sequence[int]], Outputs],
        columns: Mapping[str, Tensor],
        valid_targets: Sequence[int],
    ) -> ForwardPass:
        """Runs a microbatch's forward pass through all segments in order. ``run`` calls :meth:`forward_of` on the segment's machine."""
        definition = self.model.definition
        edges: dict[int, Tensor] = {}
        losses = [0.0] * len(definition.costs)
        squares: list[tuple[str, float]] = []
        for segment in self.segments:
            inputs = [
                *(edges.pop(edge) for edge in segment.in_edges),
                *(columns[definition.inputs[index].column] for index in segment.inputs),
                *(columns[definition.costs[index].target] for index in segment.costs),
            ]
            outputs, its_losses, its_squares = run(segment, inputs, [valid_targets[index] for index in segment.costs])
            edges.update(zip(segment.out_edges, outputs, strict=True))
            for index, loss in zip(segment.costs, its_losses, strict=True):
                losses[index] = loss
            squares += its_squares
        return ForwardPass(losses=tuple(losses), squares=tuple(squares))

    def forward_of(
        self,
        segment: int,
        parameters: Parameters,
        inputs: Sequence[Tensor],
        valid_targets: Sequence[int],
        *,
        step: int,
        first_row: int,
        training: bool,
        spare_bytes: int = 0,
        check: Callable[[], None] = lambda: None,
    ) -> SegmentOutputs:
        """Runs the forward pass of one segment."""
        return self.programs[segment].forward(
            parameters=parameters,
            inputs=inputs,
            valid_targets=valid_targets,
            seed=self.recipe.seed,
            step=step,
            first_row=first_row,
            training=training,
            deferred=self.recipe.weight_gradients == "step",
            spare_bytes=spare_bytes,
            check=check,
        )

    def backward(self, passed: ForwardPass, weights: Mapping[VNodeId, Gradients], *, microbatch: int) -> None:
        """Runs a microbatch's backward pass locally, and accumulates the weight gradients, some of them deferred, in ``weights``."""
        self.backward_by(
            lambda segment, grads: self.programs[segment.index].backward(
                passed.saved.pop(segment.index), grads, weights=weights, microbatch=microbatch
            )
        )

    def backward_by(self, run: Callable[[Segment, Sequence[Tensor]], Sequence[Tensor]]) -> None:
        """Runs a microbatch's backward pass through the segments in reverse order. ``run`` computes one segment, on its machine."""
        grads: dict[int, Tensor] = {}
        for segment in reversed(self.segments):
            if segment.backward:
                outputs = run(segment, [grads.pop(edge) for edge in segment.grads_in])
                grads.update(zip(segment.grads_out, outputs, strict=True))

    def update(self, states: Mapping[VNodeId, VNodeState], step: int) -> UpdateResult:
        """Clips the gradients of all VNodes, and runs their optimizer step locally."""
        trained = {vnode: states[vnode] for vnode in self.trained}
        squares = {vnode: state.grad_square(step) for vnode, state in trained.items()}
        return self.update_by(lambda clip_factors: self.update_of(trained, step, clip_factors), squares)

    def update_by(
        self, run: Callable[[Mapping[VNodeId, float]], Mapping[VNodeId, Outcome]], squares: Mapping[VNodeId, float]
    ) -> UpdateResult:
        """Computes clipping factors from the squared gradient norms, and lets ``run`` call :meth:`update_of` wherever the VNodes are."""
        norm, each = self.recipe.clip_norm, self.recipe.clips_vnode
        scale = 1.0 if each else grad_scale([squares[vnode] for vnode in self.trained], norm)
        outcomes = run({vnode: grad_scale([squares[vnode]], norm) if each else scale for vnode in self.trained})
        return UpdateResult(
            grad_scale=scale,
            metrics=tuple(metric for vnode in self.trained for metric in outcomes[vnode][1]),
            not_finite=tuple(vnode for vnode in self.trained if not outcomes[vnode][0]),
        )

    def update_of(
        self,
        states: Mapping[VNodeId, VNodeState],
        step: int,
        clip_factors: Mapping[VNodeId, float],
        changes: Changes | None = None,
    ) -> dict[VNodeId, Outcome]:
        """Runs the optimizer step of the given VNodes. ``changes`` gets their quantized weight updates."""
        outcomes: dict[VNodeId, Outcome] = {}
        for vnode, state in states.items():
            applied = state.update(
                step=step,
                learning_rate=self.recipe.learning_rate(step),
                grad_scale=clip_factors[vnode],
                changes=None if changes is None else changes.setdefault(vnode, {}),
            )
            outcomes[vnode] = applied.finite, applied.metrics
        return outcomes


def valid_targets(type_name: str, settings: Settings, target: Tensor) -> int:
    """Returns the number of targets that count for a loss: those that are not ignored, or all if the loss ignores none."""
    ignored = CATALOGUE[type_name].ignored(settings)
    return math.prod(target.shape) if ignored is None else int((target != ignored).sum())
