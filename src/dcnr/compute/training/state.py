"""A VNode's state in memory (weights, accumulated gradients, optimizer state), and its optimizer step."""

from __future__ import annotations

import hashlib
import math
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from dcnr.compute.training.arithmetic import Arithmetic, OptimizerStep, arithmetic_of
from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.published_weights import PublishedWeights
from dcnr.compute.training.quantization import QuantizedDelta, QuantizedGradients, Quantizer, row_count
from dcnr.compute.training.state_object import StateObject, TensorLayout, opening, read, read_weights
from dcnr.compute.training.tensors import Array, Tensor, dtype_name, view
from dcnr.compute.training.update_rules import update_rule
from dcnr.errors import ComputeError
from dcnr.ids import Sha256, VNodeId
from dcnr.model.model import Model
from dcnr.model.node_type import ParameterSpec
from dcnr.model.recipe.recipe import Recipe

EARLIER = "earlier."
"""Key prefix of the weights and quantization scales from before the newest update, which a state also holds with a delay."""
_LAST_CHANGE = "optim.{}.last_change"
"""Key of the optimizer's newest change of a parameter, by which the weights run ahead with weight prediction."""
_PREDICTED_AT_ONCE = 1 << 16
"""Weights that are predicted together, so that temporaries stay small."""


def layout(model: Model, recipe: Recipe, vnode: VNodeId) -> TensorLayout:
    """Returns dtype and shape of every tensor in the VNode's state object, in the object's order."""
    info = model.vnodes[vnode]
    tensors: dict[str, tuple[str, tuple[int, ...]]] = {}
    for spec in info.parameters:
        tensors[f"param.{spec.name}"] = (spec.dtype, spec.shape)
        if info.trainable:
            for slot, kind in update_rule(info, spec, recipe.optimizer).slots().items():
                tensors[f"optim.{spec.name}.{slot}"] = kind
            if recipe.gradient_bits:
                tensors[f"optim.{spec.name}.width"] = ("float32", (row_count(spec.shape),))
            if recipe.weight_prediction:
                tensors[_LAST_CHANGE.format(spec.name)] = (spec.wide_dtype, spec.shape)
            if recipe.delay:
                tensors |= {EARLIER + key: tensors[key] for key in (f"param.{spec.name}", f"optim.{spec.name}.width")}
    return dict(sorted(tensors.items()))


def is_shared(key: str) -> bool:
    """Whether contributors need this tensor of a state object to compute gradients: the weights and the quantization scales."""
    return key.startswith(("param.", EARLIER)) or key.endswith(".width")


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateResult:
    """Result of a VNode's optimizer step. ``metrics`` are (name, value); the update ratio is NaN if the weights were all zero."""

    finite: bool
    """Whether all of the VNode's weights are finite after the optimizer step."""
    metrics: tuple[tuple[str, float], ...]


class VNodeState:
    """Weights of one VNode and, in training, its optimizer. Not thread-safe: one worker owns it."""

    def __init__(
        self, model: Model, recipe: Recipe, vnode: VNodeId, tensors: Mapping[str, Tensor], packed: Any = None
    ) -> None:
        """Builds the state from ``tensors``, keyed as in :func:`layout`, without a copy. If any is missing, it has no optimizer. A frozen
        VNode of an int8 base has none, but what its engine has ``packed``."""
        info = model.vnodes[vnode]
        self.vnode = vnode
        self._arithmetic, self._packed = arithmetic_of(model), packed
        self._specs = {spec.name: spec for spec in info.parameters}
        self._tensors = dict(tensors)
        self.parameters: dict[str, Tensor] = {}
        self.scales: dict[str, Tensor] = {}
        """Quantization scales of the next step's gradients, by parameter; empty without quantization."""
        self._name_tensors()
        self._uses = model.uses(vnode)
        self._gradients: dict[int, Gradients] = {}
        self._totals: dict[int, dict[str, Tensor]] = {}
        self._quantizer: Quantizer | None = None
        """Quantizer of gradients and updates; ``None`` = the recipe does not quantize them."""
        self._quantized: dict[int, QuantizedGradients] = {}
        """The quantized accumulator behind each step's total gradient, from which the next scales are chosen."""
        self._optimizer: OptimizerStep | None = None
        self._objects = weakref.WeakSet[StateObject]()
        """Copy-on-write snapshots that still share this state's memory."""
        self._metrics = tuple(metric for metric in model.metrics.get(vnode, ()) if metric.type != "activation_rms")
        if self.scales:
            self._quantizer = Quantizer(recipe, vnode, self._uses, self.scales, self._arithmetic)
        self._delay = recipe.delay
        self.published: list[PublishedWeights] = []
        """The weights that the next step reads. With a delay, also those of the step after it, which are the newest ones."""
        self._publish()
        if not info.trainable or len(tensors) < len(layout(model, recipe, vnode)):
            return
        rules = [update_rule(info, spec, recipe.optimizer) for spec in info.parameters]
        slots = {rule: {slot: tensors[f"optim.{rule.spec.name}.{slot}"] for slot in rule.slots()} for rule in rules}
        self._optimizer, self._lr_scale = self._arithmetic.optimizer(slots, recipe.optimizer), rules[0].lr_scale

    @staticmethod
    def initial(model: Model, recipe: Recipe, vnode: VNodeId, *, training: bool) -> VNodeState:
        """The initial state, which only depends on the seed, the VNode's id and the parameters' names."""
        heads = model.heads.get(vnode, ()) or (vnode,)
        weights = {
            f"param.{spec.name}": _initial_parameter(spec, heads, recipe.seed, arithmetic_of(model))
            for spec in model.vnodes[vnode].parameters
        }
        return _first_state(model, recipe, vnode, weights, training=training)

    @staticmethod
    def begin(
        model: Model, recipe: Recipe, vnode: VNodeId, source: bytes | memoryview, *, training: bool
    ) -> VNodeState:
        """Returns a state with the weights of another session's state object, and a fresh optimizer state.

        Raises :class:`ComputeError` naming the VNode and the tensor unless the object holds the model's weights.
        """
        try:
            weights = read_weights(source, model.vnodes[vnode].parameters, arithmetic_of(model))
        except (ValueError, RecursionError) as error:
            raise ComputeError(f"VNode {vnode}: state object refused: {error}", vnode) from error
        return _first_state(model, recipe, vnode, weights, training=training)

    @staticmethod
    def load(model: Model, recipe: Recipe, vnode: VNodeId, source: bytes | memoryview, *, training: bool) -> VNodeState:
        """Loads a state object. Raises :class:`ComputeError` naming VNode and tensor unless it has exactly the required tensors.

        The object of a frozen VNode is a release's in every checkpoint, so it may have a smaller dtype.
        """
        if vnode in model.frozen:
            return VNodeState.begin(model, recipe, vnode, source, training=training)
        try:
            tensors = read(source, layout(model, recipe, vnode), arithmetic_of(model), with_optimizer=training)
        except (ValueError, RecursionError) as error:
            raise ComputeError(f"VNode {vnode}: state object refused: {error}", vnode) from error
        return VNodeState(model, recipe, vnode, tensors)

    def without_optimizer(self, model: Model, recipe: Recipe) -> VNodeState:
        """Returns a state that shares these weights and has no optimizer state, for a contributor."""
        return VNodeState(model, recipe, self.vnode, self.shared(), self._packed)

    def shared(self) -> dict[str, Tensor]:
        """Returns the live tensors that gradients depend on: the weights and the quantization scales."""
        return {key: tensor for key, tensor in self._tensors.items() if is_shared(key)}

    def reader(self, *, training: bool) -> PublishedWeights:
        """Returns the weights for a forward pass: for ``training`` those that the next step reads (older with a delay), else the newest."""
        return self.published[0 if training else -1]

    def _named(self, key: str) -> dict[str, Tensor]:
        """Returns, by parameter, those tensors that exist under ``key`` with the parameter's name filled in."""
        return {name: self._tensors[its] for name in self._specs if (its := key.format(name)) in self._tensors}

    def _name_tensors(self) -> None:
        self.parameters.update(self._named("param.{}"))
        self.scales.update(self._named("optim.{}.width"))

    def _publish(self) -> None:
        newest = PublishedWeights(dict(self.parameters), dict(self.scales), self._quantizer, self._packed)
        self.published = [newest] * (1 + self._delay)
        if earlier := self._named(EARLIER + "param.{}"):
            self.published[0] = PublishedWeights(earlier, self._named(EARLIER + "optim.{}.width"), self._quantizer)

    def _wide(self, name: str, tensor: Tensor) -> Tensor:
        """Returns a value of a parameter in the optimizer's dtype: the tensor itself, or its float32 copy."""
        return self._arithmetic.cast(tensor, self._specs[name].wide_dtype)

    def gradients(self, step: int) -> Gradients:
        """Returns the accumulator to which the backward passes of ``step``, the next step, add their gradients."""
        if step not in self._gradients:
            self._gradients[step] = self.published[0].gradients(step)
        return self._gradients[step]

    def _total(self, step: int) -> dict[str, Tensor]:
        """Returns each parameter's gradient of ``step``, summed once over all VNodes that use it (tied weights), in the model's order."""
        if step not in self._totals:
            gradients = self._gradients.pop(step, Gradients())
            total = gradients.total(self._uses)
            if isinstance(gradients, QuantizedGradients):
                self._quantized[step] = gradients
            self._totals[step] = {name: total[name] for name in self.parameters if name in total}
        return self._totals[step]

    def grad_square(self, step: int) -> float:
        """Sum of squares of the summed gradient, in float64, parameters in their declared order."""
        return self._arithmetic.sum_of_squares(self._total(step).values())

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Context for changing the tensors in place. With a delay they get new memory first, because microbatches may be reading the old."""
        for snapshot in self._objects:
            snapshot.detach()
        self._objects.clear()
        self.published = []
        for key in [key for key in self._tensors if key.startswith(EARLIER)]:
            newest = key.removeprefix(EARLIER)
            self._tensors[key] = self._tensors[newest]
            self._tensors[newest] = _copy(self._tensors[key], self._arithmetic)
        self._name_tensors()
        try:
            with np.errstate(all="ignore"):  # The result of an update says whether it is finite.
                yield
        finally:
            self._publish()

    def apply(self, changes: Mapping[str, tuple[QuantizedDelta, Array]]) -> None:
        """Applies the updater's result: for each parameter its quantized update, and the scales of the next gradients."""
        with self._changing():
            for name, (change, scale) in changes.items():
                parameter = self.parameters[name]
                wide = self._wide(name, parameter)
                change.apply(wide)
                if wide is not parameter:
                    parameter[...] = wide
                np.asarray(self.scales[name])[:] = scale

    def update(
        self, *, step: int, learning_rate: float, grad_scale: float, changes: dict[str, QuantizedDelta] | None = None
    ) -> UpdateResult:
        """Runs the optimizer step on the accumulated gradient times ``grad_scale``. ``changes`` gets the finite quantized updates."""
        with self._changing():
            return self._update(step, learning_rate, grad_scale, changes)

    def _update(
        self, step: int, learning_rate: float, grad_scale: float, changes: dict[str, QuantizedDelta] | None
    ) -> UpdateResult:
        gradients, sum_of_squares = self._total(step), self._arithmetic.sum_of_squares
        kinds = {metric.type for metric in self._metrics}
        measured: dict[str, float] = {}
        # Compute this before clipping, because the metric is the norm of the unclipped gradient.
        if "grad_norm" in kinds:
            measured["grad_norm"] = math.sqrt(sum_of_squares(gradients.values()))
        before = {}
        if "update_ratio" in kinds or self._quantizer is not None:
            before = {name: _copy(parameter, self._arithmetic) for name, parameter in self.parameters.items()}
        del self._totals[step]
        if grad_scale != 1.0:
            for gradient in gradients.values():
                gradient *= grad_scale
        updated = {name: self._wide(name, self.parameters[name]) for name in gradients}
        if self._optimizer is not None:
            self._optimizer(updated, gradients, learning_rate)
        last_changes = self._named(_LAST_CHANGE)
        for name in gradients:
            wide = updated.pop(name)
            if self._quantizer is not None:
                old = self._wide(name, before[name])
                if name in last_changes:
                    _predict(np.asarray(old), np.asarray(wide), np.asarray(last_changes[name]))
                change = self._quantizer.publish(step, name, old, wide, keep=changes is not None)
                if changes is not None and change is not None:
                    changes[name] = change
            if wide is not self.parameters[name]:
                # Round once, to nearest, because the update was computed in float32.
                self.parameters[name][...] = wide
        if self._quantizer is not None and step in self._quantized:
            self._quantizer.update_scales(self._quantized.pop(step))
        if "learning_rate" in kinds:
            measured["learning_rate"] = learning_rate * self._lr_scale
        if "weight_norm" in kinds:
            measured["weight_norm"] = math.sqrt(sum_of_squares(self.parameters.values()))
        if "update_ratio" in kinds:
            norm = math.sqrt(sum_of_squares(before.values()))
            for name, tensor in before.items():
                tensor -= self.parameters[name]
            measured["update_ratio"] = math.sqrt(sum_of_squares(before.values())) / norm if norm else math.nan
        return UpdateResult(
            finite=all(map(self._arithmetic.is_finite, self.parameters.values())),
            metrics=tuple((metric.name, measured[metric.type]) for metric in self._metrics),
        )

    def state_object(self) -> StateObject:
        """Returns a copy-on-write snapshot of the current state, which later optimizer steps do not change."""
        made = StateObject(self._tensors)
        self._objects.add(made)
        return made

    def to_bytes(self) -> bytes:
        """Serializes the current weights and optimizer state as a state object (safetensors)."""
        return self.state_object()[:]

    def sha256(self) -> Sha256:
        """Hash of the state object of the current state, without a copy."""
        start, ordered = opening(self._tensors)
        digest = hashlib.sha256(start)
        for _, tensor in ordered:
            digest.update(view(tensor))
        return Sha256(digest.hexdigest())


def _predict(before: Array, after: Array, last_change: Array) -> None:
    """Weight prediction, in place. The weights ``before`` the optimizer step ran ahead by its ``last_change``; those ``after`` it then run
    ahead by the new change. So a delayed step computes its gradients about where the weights are when they are applied."""
    before, after, last_change = before.reshape(-1), after.reshape(-1), last_change.reshape(-1)
    for first in range(0, len(after), _PREDICTED_AT_ONCE):
        chunk = slice(first, first + _PREDICTED_AT_ONCE)
        change = after[chunk] - before[chunk]
        after[chunk] += change - last_change[chunk]
        last_change[chunk] = change


def _copy(tensor: Tensor, arithmetic: Arithmetic) -> Tensor:
    copy = arithmetic.empty(tensor.shape, dtype_name(tensor))
    copy[...] = tensor
    return copy


def _first_state(
    model: Model, recipe: Recipe, vnode: VNodeId, weights: Mapping[str, Tensor], *, training: bool
) -> VNodeState:
    """Returns the state before the first update: the optimizer's tensors and the scales are zero, and the delayed weights equal the newest."""
    tensors = dict(weights)
    for key, (dtype, shape) in layout(model, recipe, vnode).items():
        if training and key not in weights:
            tensors[key] = arithmetic_of(model).empty(shape, dtype)
            tensors[key][...] = weights.get(key.removeprefix(EARLIER), 0)
    return VNodeState(model, recipe, vnode, tensors)


def _initial_parameter(spec: ParameterSpec, heads: Sequence[VNodeId], seed: int, arithmetic: Arithmetic) -> Tensor:
    """The initial value of a parameter. An attention that was merged from separate heads has their values, one after another."""
    if len(heads) == 1:
        return arithmetic.initial(spec, seed, heads[0])
    rows, whole = spec.shape[0] // len(heads), arithmetic.empty(spec.shape, spec.dtype)
    part = replace(spec, shape=(rows, *spec.shape[1:]))
    for index, head in enumerate(heads):
        whole[index * rows : (index + 1) * rows] = arithmetic.initial(part, seed, head)
    return whole
