"""A VNode's state in memory (weights, accumulated gradients, optimizer state), and its optimizer step."""

from __future__ import annotations

import hashlib
import math
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor

from dcnr.compute import optimizers
from dcnr.compute.backend import DTYPES, sum_of_squares, view
from dcnr.compute.philox import initial
from dcnr.compute.published_weights import PublishedWeights
from dcnr.compute.quantization import QuantizedDelta, QuantizedGradients, Quantizer, row_count
from dcnr.compute.state_object import StateObject, TensorLayout, opening, read, read_weights
from dcnr.compute.weight_gradients import Gradients
from dcnr.errors import ComputeError
from dcnr.ids import Sha256, VNodeId
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.node_type import ParameterSpec
from dcnr.model.types import orthogonalised
from dcnr.session.recipe import Optimizer, Recipe

MUON_MOMENTUM = 0.95
"""Momentum of a node that chooses muon in a session with another optimizer, whose momentum has another meaning."""
EARLIER = "earlier."
"""Key prefix of the weights and quantization scales from before the newest update, which a state also holds with a delay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _UpdateRule:
    """The optimizer and hyperparameters of one parameter."""

    algorithm: str
    weight_decay: float
    lr_scale: float

    def slots(self, spec: ParameterSpec, recipe: Recipe) -> dict[str, tuple[str, tuple[int, ...]]]:
        """Returns dtype and shape of each tensor of the parameter's optimizer state, by name."""
        match self.algorithm:
            case "adam" | "adamw":
                # Fused kernels always count steps in float32.
                return {
                    "exp_avg": (spec.wide_dtype, spec.shape),
                    "exp_avg_sq": (spec.wide_dtype, spec.shape),
                    "step": ("float32", ()),
                }
            case "sgd" if _sgd_momentum(recipe.optimizer) == 0.0:
                return {}
            case _:
                return {"momentum_buffer": (spec.wide_dtype, spec.shape)}


def _rule(info: VNodeInfo, spec: ParameterSpec, recipe: Recipe) -> _UpdateRule:
    """Returns a parameter's update rule. A node's settings override the session's. Only parameters with two or more dimensions decay."""
    settings = info.settings
    algorithm, decay, lr_scale = settings["optimizer"], settings["weight_decay"], settings["lr_scale"]
    algorithm = recipe.optimizer.kind if algorithm is None else algorithm
    decay = recipe.optimizer.weight_decay if decay is None else decay
    assert isinstance(algorithm, str)
    assert isinstance(decay, float)
    assert isinstance(lr_scale, float)
    if algorithm == "muon" and not orthogonalised(info.node.type, spec):
        algorithm = "adamw"
    return _UpdateRule(algorithm=algorithm, weight_decay=decay if len(spec.shape) >= 2 else 0.0, lr_scale=lr_scale)


def _sgd_momentum(chosen: Optimizer) -> float:
    """Returns the momentum of a node that uses SGD. The session's ``momentum`` applies only to the session's own optimizer."""
    return chosen.momentum if chosen.kind == "sgd" else chosen.sgd_momentum


def _optimizer(algorithm: str, groups: list[dict[str, Any]], recipe: Recipe) -> torch.optim.Optimizer:
    chosen = recipe.optimizer
    which: dict[str, Any] = {"fused": chosen.implementation == "fused", "foreach": chosen.implementation == "foreach"}
    match algorithm:
        case "adam":
            return torch.optim.Adam(groups, betas=chosen.betas, eps=chosen.eps, **which)
        case "adamw":
            return torch.optim.AdamW(groups, betas=chosen.betas, eps=chosen.eps, **which)
        case "sgd":
            return torch.optim.SGD(groups, momentum=_sgd_momentum(chosen), **which)
        case "muon":
            momentum = chosen.momentum if chosen.kind == "muon" else MUON_MOMENTUM
            kind = optimizers.WideMuon if chosen.muon_dtype == "float32" else torch.optim.Muon
            return kind(groups, momentum=momentum, adjust_lr_fn="match_rms_adamw")
        case _:
            raise AssertionError(algorithm)


def layout(network: Network, recipe: Recipe, vnode: VNodeId) -> TensorLayout:
    """Returns dtype and shape of every tensor in the VNode's state object, in the object's order."""
    info = network.vnodes[vnode]
    tensors: dict[str, tuple[str, tuple[int, ...]]] = {}
    for spec in info.parameters:
        tensors[f"param.{spec.name}"] = (spec.dtype, spec.shape)
        if info.trainable:
            for slot, kind in _rule(info, spec, recipe).slots(spec, recipe).items():
                tensors[f"optim.{spec.name}.{slot}"] = kind
            if recipe.gradient_bits:
                tensors[f"optim.{spec.name}.width"] = ("float32", (row_count(spec.shape),))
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

    def __init__(self, network: Network, recipe: Recipe, vnode: VNodeId, tensors: Mapping[str, Tensor]) -> None:
        """Builds the state from ``tensors``, keyed as in :func:`layout`, without a copy. If any is missing, it has no optimizer."""
        info = network.vnodes[vnode]
        self.vnode = vnode
        self.parameters = {spec.name: tensors[f"param.{spec.name}"] for spec in info.parameters}
        self._tensors = dict(tensors)
        # The tensor that the optimizer updates: the parameter itself, or its float32 copy during an update.
        self._updated = {
            spec.name: self.parameters[spec.name]
            if spec.wide_dtype == spec.dtype
            # This is empty between updates, but has the same number of axes, which Muon checks.
            else torch.empty((0,) * len(spec.shape), dtype=DTYPES[spec.wide_dtype])
            for spec in info.parameters
        }
        self._uses = network.uses(vnode)
        self._gradients: dict[int, Gradients] = {}
        self._totals: dict[int, dict[str, Tensor]] = {}
        self._quantizer: Quantizer | None = None
        """Quantizer of gradients and updates; ``None`` = the recipe does not quantize them."""
        self._quantized: dict[int, QuantizedGradients] = {}
        """The quantized accumulator behind each step's total gradient, from which the next scales are chosen."""
        self._optimizers: list[torch.optim.Optimizer] = []
        self._objects: list[weakref.ref[StateObject]] = []
        """Copy-on-write snapshots that still share this state's memory."""
        self._metrics = tuple(metric for metric in network.metrics.get(vnode, ()) if metric.type != "activation_rms")
        self.scales = {
            spec.name: tensors[key] for spec in info.parameters if (key := f"optim.{spec.name}.width") in tensors
        }
        """Quantization scales of the next step's gradients, by parameter; empty without quantization."""
        if self.scales:
            self._quantizer = Quantizer(recipe, vnode, self._uses, self.scales)
        self._delay = recipe.delay
        self.published: list[PublishedWeights] = []
        """The weights that the next step reads. With a delay, also those of the step after it, which are the newest ones."""
        self._publish()
        if not info.trainable or len(tensors) < len(layout(network, recipe, vnode)):
            return
        groups: dict[str, list[dict[str, Any]]] = {}
        for spec in info.parameters:
            rule = _rule(info, spec, recipe)
            parameter = self._updated[spec.name]
            groups.setdefault(rule.algorithm, []).append(
                {"params": [parameter], "lr": 0.0, "weight_decay": rule.weight_decay, "lr_scale": rule.lr_scale}
            )
        for algorithm, members in groups.items():
            optimizer = _optimizer(algorithm, members, recipe)
            for spec in info.parameters:
                rule = _rule(info, spec, recipe)
                if rule.algorithm == algorithm:
                    # torch itself would start with zeros. Creating them here gives version 0 the same tensors as all others.
                    optimizer.state[self._updated[spec.name]] = {
                        slot: tensors[f"optim.{spec.name}.{slot}"] for slot in rule.slots(spec, recipe)
                    }
            self._optimizers.append(optimizer)

    @staticmethod
    def initial(network: Network, recipe: Recipe, vnode: VNodeId, *, training: bool) -> VNodeState:
        """The initial state, which only depends on the seed, the VNode's id and the parameters' names."""
        tensors: dict[str, Tensor] = {}
        specs = {f"param.{spec.name}": spec for spec in network.vnodes[vnode].parameters}
        for key, (dtype, shape) in layout(network, recipe, vnode).items():
            if key in specs:
                tensors[key] = _initial_parameter(specs[key], network.heads.get(vnode, ()) or (vnode,), recipe.seed)
            elif training:
                tensors[key] = torch.zeros(shape, dtype=DTYPES[dtype])
        return VNodeState(network, recipe, vnode, _first_state(tensors))

    @staticmethod
    def begin(
        network: Network, recipe: Recipe, vnode: VNodeId, source: bytes | memoryview, *, training: bool
    ) -> VNodeState:
        """Returns a state with the weights of another session's state object, and a fresh optimizer state.

        Raises :class:`ComputeError` naming the VNode and the tensor unless the object holds the model's weights.
        """
        whole = layout(network, recipe, vnode)
        try:
            tensors = read_weights(source, {key: kind for key, kind in whole.items() if key.startswith("param.")})
        except (ValueError, RecursionError) as error:
            raise ComputeError(f"VNode {vnode}: state object refused: {error}", vnode) from error
        if training:
            for key, (dtype, shape) in whole.items():
                if key not in tensors:
                    tensors[key] = torch.zeros(shape, dtype=DTYPES[dtype])
        return VNodeState(network, recipe, vnode, _first_state(tensors))

    @staticmethod
    def load(
        network: Network, recipe: Recipe, vnode: VNodeId, source: bytes | memoryview, *, training: bool
    ) -> VNodeState:
        """Loads a state object. Raises :class:`ComputeError` naming VNode and tensor unless it has exactly the required tensors.

        The object of a frozen VNode is a release's in every checkpoint, so it may have a smaller dtype.
        """
        if vnode in network.frozen:
            return VNodeState.begin(network, recipe, vnode, source, training=training)
        try:
            tensors = read(source, layout(network, recipe, vnode), with_optimizer=training)
        except (ValueError, RecursionError) as error:
            raise ComputeError(f"VNode {vnode}: state object refused: {error}", vnode) from error
        return VNodeState(network, recipe, vnode, tensors)

    def without_optimizer(self, network: Network, recipe: Recipe) -> VNodeState:
        """Returns a state that shares these weights and has no optimizer state, for a contributor."""
        return VNodeState(network, recipe, self.vnode, self.shared())

    def shared(self) -> dict[str, Tensor]:
        """Returns the live tensors that gradients depend on: the weights and the quantization scales."""
        return {key: tensor for key, tensor in self._tensors.items() if is_shared(key)}

    def form(self, name: str) -> tuple[torch.Size, torch.dtype]:
        """Shape and dtype of the gradient of a parameter."""
        return self.parameters[name].shape, self._updated[name].dtype

    def weight(self, name: str, dtype: torch.dtype) -> Tensor:
        """Returns the newest value of a parameter, in the dtype of a kernel."""
        return self.published[-1].weight(name, dtype)

    def reader(self, *, training: bool) -> Callable[[str, torch.dtype], Tensor]:
        """Returns a getter of parameters: for ``training`` those that the next step reads (older with a delay), else the newest."""
        return self.published[0 if training else -1].weight

    def _publish(self) -> None:
        newest = PublishedWeights(self.parameters, self.scales, self._quantizer)
        earlier = {key.removeprefix(EARLIER): each for key, each in self._tensors.items() if key.startswith(EARLIER)}
        self.published = [newest] * (1 + self._delay)
        if earlier:
            weights = {name: earlier[f"param.{name}"] for name in self.parameters}
            scales = {name: earlier[f"optim.{name}.width"] for name in self.parameters}
            self.published[0] = PublishedWeights(weights, scales, self._quantizer)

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
        return sum_of_squares(self._total(step).values())

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Context for changing the tensors in place. With a delay they get new memory first, because microbatches may be reading the old."""
        for known in self._objects:
            if (used := known()) is not None:
                used.detach()
        self._objects.clear()
        self.published = []
        for key in [key for key in self._tensors if key.startswith(EARLIER)]:
            newest = self._tensors[key.removeprefix(EARLIER)]
            self._tensors[key] = newest.data
            newest.data = newest.clone()
        try:
            yield
        finally:
            self._publish()

    def apply(self, changes: Mapping[str, tuple[QuantizedDelta, Tensor]]) -> None:
        """Applies the updater's result: for each parameter its quantized update, and the scales of the next gradients."""
        with self._changing():
            for name, (change, scale) in changes.items():
                parameter = self.parameters[name]
                wide = parameter.to(self._updated[name].dtype)
                change.apply(wide)
                if wide is not parameter:
                    parameter.copy_(wide)
                self.scales[name].copy_(scale)

    def update(
        self, *, step: int, learning_rate: float, grad_scale: float, changes: dict[str, QuantizedDelta] | None = None
    ) -> UpdateResult:
        """Runs the optimizer step on the accumulated gradient times ``grad_scale``. ``changes`` gets the finite quantized updates."""
        with self._changing():
            return self._update(step, learning_rate, grad_scale, changes)

    def _update(
        self, step: int, learning_rate: float, grad_scale: float, changes: dict[str, QuantizedDelta] | None
    ) -> UpdateResult:
        gradients = self._total(step)
        kinds = {metric.type for metric in self._metrics}
        measured: dict[str, float] = {}
        # Compute this before clipping, because the metric is the norm of the unclipped gradient.
        if "grad_norm" in kinds:
            measured["grad_norm"] = math.sqrt(sum_of_squares(gradients.values()))
        before = {}
        if "update_ratio" in kinds or self._quantizer is not None:
            before = {name: parameter.clone() for name, parameter in self.parameters.items()}
        del self._totals[step]
        for name, gradient in gradients.items():
            if grad_scale != 1.0:
                gradient.mul_(grad_scale)
            updated = self._updated[name]
            if updated is not self.parameters[name]:
                updated.data = self.parameters[name].to(updated.dtype)
            updated.grad = gradient
        for optimizer in self._optimizers:
            for group in optimizer.param_groups:
                group["lr"] = learning_rate * group["lr_scale"]
            optimizers.step(optimizer)
        for name in gradients:
            updated = self._updated[name]
            updated.grad = None
            if self._quantizer is not None:
                change = self._quantizer.publish(
                    step, name, before[name].to(updated.dtype), updated, keep=changes is not None
                )
                if changes is not None and change is not None:
                    changes[name] = change
            if updated is not self.parameters[name]:
                # Round once, to nearest, because the update was computed in float32.
                self.parameters[name].copy_(updated)
                updated.data = updated.new_empty((0,) * updated.dim())
        if self._quantizer is not None and step in self._quantized:
            self._quantizer.update_scales(self._quantized.pop(step))
        if "learning_rate" in kinds:
            measured["learning_rate"] = self._optimizers[0].param_groups[0]["lr"]
        if "weight_norm" in kinds:
            measured["weight_norm"] = math.sqrt(sum_of_squares(self.parameters.values()))
        if "update_ratio" in kinds:
            norm = math.sqrt(sum_of_squares(before.values()))
            for name, tensor in before.items():
                tensor.sub_(self.parameters[name])
            measured["update_ratio"] = math.sqrt(sum_of_squares(before.values())) / norm if norm else math.nan
        return UpdateResult(
            # A sum is finite only if every term is; it needs one pass and no memory.
            finite=all(math.isfinite(parameter.sum().item()) for parameter in self.parameters.values()),
            metrics=tuple((metric.name, measured[metric.type]) for metric in self._metrics),
        )

    def state_object(self) -> StateObject:
        """Returns a copy-on-write snapshot of the current state, which later optimizer steps do not change."""
        made = StateObject(self._tensors)
        self._objects = [*(known for known in self._objects if known() is not None), weakref.ref(made)]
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


def _first_state(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Fills a new state's delayed tensors with its newest ones, which are equal before the first update."""
    return {
        key: each.copy_(tensors[key.removeprefix(EARLIER)]) if key.startswith(EARLIER) else each
        for key, each in tensors.items()
    }


def _initial_parameter(spec: ParameterSpec, heads: Sequence[VNodeId], seed: int) -> Tensor:
    """The initial value of a parameter. An attention that was merged from separate heads has their values, one after another."""
    part = replace(spec, shape=(spec.shape[0] // len(heads), *spec.shape[1:]))
    parts = [initial(part, seed=seed, vnode=head, dtype=DTYPES[spec.dtype]) for head in heads]
    return parts[0] if len(parts) == 1 else torch.cat(parts)
