"""Memory and compute estimates of VNodes, for admission and placement. They decide where something is computed, never what."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from dcnr.ids import VNodeId
from dcnr.model.int8_blocks import trained_bytes
from dcnr.model.int8_memory import WORKER_BYTES, bank_bytes, checkpoint_bytes, packed_bytes, workspace_bytes
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.node_type import DTYPE_BYTES, compute_dtype
from dcnr.model.types import CATALOGUE, orthogonalised

ELEMENT_FLOPS = 32
"""Time that an elementwise kernel takes per input element, in matrix multiplication FLOPs (measured on one CPU thread, forward and
backward: add 21, layernorm 36, cross entropy and gelu 46)."""
BACKWARD_WORK = 3.0
"""A training step costs about three forward passes: the backward pass has two matrix multiplications for each forward one."""
FROZEN_WORK = 2.0
"""Forward passes that a training step costs in a layer with frozen weights, whose backward pass computes no weight gradient."""
RECOMPUTED_WORK = 0.7
"""Forward passes that activation checkpointing adds with an int8 base. It skips the last product of each kernel group."""
_KERNEL_COPIES = 2
"""Copies of a bank of the adapters' weights that the native kernels keep, and as many of its gradients."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """Estimated memory of VNodes on one host, in bytes by purpose."""

    weights: int
    """Bytes of the parameters, and of their copies for nodes that compute in another dtype."""
    gradients: int
    """Bytes of the gradient accumulators: one per node that uses a trainable parameter, and as many again per step of update delay."""
    optimizer: int
    snapshot: int
    """Bytes of one copy of weights and optimizer state, for the checkpoint that is being written. The frozen weights of LoRA are in none."""
    activations: int
    """Bytes that in-flight microbatches keep: activations, tensors from other hosts, and the inputs of deferred weight gradients."""
    transient: int
    """Peak temporary bytes of one task: a node's tensors again, its kernel's workspace and its largest weight gradient; or, for an update,
    the old weights (for ``update_ratio`` or quantized updates) and float32 copies of bfloat16 weights."""

    @property
    def total(self) -> int:
        return self.weights + self.gradients + self.optimizer + self.snapshot + self.activations + self.transient


def memory(
    model: Model,
    vnodes: Iterable[VNodeId],
    *,
    rows: int,
    window: int,
    training: bool,
    delay: int = 0,
    weight_prediction: bool = False,
    optimizer: str = "adamw",
    momentum: float = 0.0,
    weight_gradients: str = "microbatch",
    gradient_bits: int = 0,
    data_parallel: bool = False,
) -> Memory:
    """Estimate the memory of ``vnodes`` on one host, with ``window`` in-flight microbatches of ``rows`` examples each.

    The other options are the session's; a node's own optimizer overrides ``optimizer``. A tied weight counts at its holder.
    ``data_parallel``: the host is an updater. With an int8 base, its states then are in the process of the kernels, which writes them without a copy.
    """
    hosted = [model.vnodes[vnode] for vnode in vnodes]
    here = {info.node.id for info in hosted}
    weights = gradients = state = kept = largest = updating = 0
    casts: dict[tuple[VNodeId, str, str], int] = {}
    for info in hosted:
        weights += info.parameter_bytes
        casts |= _casts(model, info)
        task = 2 * rows * info.activation_bytes_per_row
        task += CATALOGUE[info.node.type].working(info.settings, info.inputs, rows)
        largest = max(largest, task + (_gradient_at_once(model, info) if training else 0))
        if training:
            if not CATALOGUE[info.node.type].views:
                kept += info.activation_bytes_per_row
            kept += _factor_bytes(model, info) if weight_gradients == "step" else 0
            gradients += _gradient_bytes(model, info, delay)
            state += _update_state_bytes(info, optimizer, momentum, delay, weight_prediction)
            compared = gradient_bits > 0 or any(
                metric.type == "update_ratio" for metric in model.metrics.get(info.node.id, ())
            )
            widened = sum(p.wide_bytes for p in info.parameters if p.wide_dtype != p.dtype)
            previous_weights = info.parameter_bytes if compared else 0
            updating = max(updating, widened + previous_weights)
        else:
            # Without a backward only what leaves is kept; the rest is freed as the task runs.
            kept += _leaving_bytes(model, info, here)
        kept += _arriving_bytes(model, info, here)
    need = Memory(
        weights=weights + sum(casts.values()),
        gradients=gradients,
        optimizer=state,
        snapshot=weights - _frozen_bytes(model, here) + state if training else 0,
        activations=window * rows * kept,
        transient=max(largest, updating),
    )
    if not model.int8_base:
        return need
    adapters = weights - _frozen_bytes(model, here)
    # With full activation checkpointing. Memory that is free keeps more (:func:`~dcnr.model.int8_memory.recomputed_bytes`).
    borders = sum(_arriving_bytes(model, info, here) + _leaving_bytes(model, info, here) for info in hosted)
    # A pipeline stage sends all its adapters to the process of the kernels for each pass, and gets their gradients back.
    copies = _KERNEL_COPIES * (adapters if training and not data_parallel else bank_bytes(model, here))
    checkpoints = checkpoint_bytes(model, here) if training else 0
    return replace(
        need,
        weights=packed_bytes(model, here) + adapters + copies,
        gradients=gradients + copies if training else 0,
        snapshot=0 if data_parallel else need.snapshot,
        activations=window * rows * (borders + checkpoints),
        transient=workspace_bytes(model, here, rows=rows, training=training),
    )


def contributor_bytes(
    model: Model,
    vnodes: Iterable[VNodeId] | None = None,
    *,
    rows: int,
    threads: int,
    window: int = 0,
    delay: int = 0,
    updates: bool = False,
) -> int:
    """Estimate the memory of a data-parallel contributor that computes ``threads`` microbatches in parallel.

    It has no optimizer, but each microbatch's gradients beside their sum, and with a ``delay`` the weights and sums of two steps. If
    several machines share the model, one has only ``vnodes``, with ``window`` microbatches in flight; waiting ones take a byte per gradient
    value. ``updates``: it is an updater too, and the result is what it needs in addition to the :func:`memory` of a ``data_parallel`` host. With an int8
    base, all threads compute one microbatch.
    """
    held = tuple(model.vnodes if vnodes is None else vnodes)
    if model.int8_base:
        return _int8_contributor_bytes(model, held, rows=rows, window=window or 1, delay=delay, updates=updates)
    window = window or threads
    need = memory(model, held, rows=rows, window=window, training=True, weight_gradients="step")
    frozen = _frozen_bytes(model, held)
    steps = frozen + (1 + delay) * (need.weights - frozen + need.gradients)
    waiting = (window - threads) * need.gradients // 4
    total = steps + need.activations + threads * (need.gradients + need.transient) + waiting
    # A host's estimate has the frozen weights and one microbatch already. Without LoRA they count twice, as released PNodes demand.
    return total - (frozen + need.activations // window + need.transient if updates and model.frozen else 0)


def _int8_contributor_bytes(
    model: Model, held: tuple[VNodeId, ...], *, rows: int, window: int, delay: int, updates: bool
) -> int:
    need = memory(model, held, rows=rows, window=window, training=True, data_parallel=True)
    adapters = trained_bytes(model, held)
    # A sum, the gradients of one microbatch, those that wait in a group, and with a delay the weights and sum of another step.
    # Gradients that wait for their credit take the place of the updater's total, which only exists after all microbatches.
    own = (2 + 2 * delay) * adapters + (window - 1) * adapters // 4
    if len(held) == len(model.vnodes):
        own += WORKER_BYTES
    if updates:
        return own + need.activations - need.activations // window
    return own + need.weights + need.gradients + need.activations + need.transient


def state_bytes(
    model: Model,
    vnodes: Iterable[VNodeId],
    *,
    optimizer: str,
    momentum: float,
    delay: int = 0,
    weight_prediction: bool = False,
) -> int:
    """Returns the bytes of weights and optimizer state of ``vnodes`` in training, which is about the size of their stored states."""
    infos = [model.vnodes[vnode] for vnode in vnodes if vnode not in model.frozen]
    states = sum(_update_state_bytes(info, optimizer, momentum, delay, weight_prediction) for info in infos)
    return states + sum(info.parameter_bytes for info in infos)


def unit_cost(model: Model, unit: Iterable[int]) -> int:
    """Returns the forward cost per example of a part of a model (kernel group indexes), in matmul FLOPs, which placement balances."""
    return sum(forward_cost(model.vnodes[vnode]) for group in unit for vnode in model.groups[group].vnodes)


def forward_cost(info: VNodeInfo) -> int:
    """Returns the forward cost of a VNode per example, in matmul FLOPs."""
    return info.flops_per_row + ELEMENT_FLOPS * sum(spec.elements for spec in info.inputs)


def training_passes(model: Model, vnode: VNodeId) -> float:
    """Returns the cost of a VNode's forward and backward pass, in forward passes. With an int8 base, that is with full activation
    checkpointing."""
    passes = FROZEN_WORK if (model.vnodes[vnode].tied_to or vnode) in model.frozen else BACKWARD_WORK
    return passes + (RECOMPUTED_WORK if model.int8_base else 0.0)


def edge_bytes(model: Model, edge: int) -> int:
    """Returns the bytes per example that an edge carries forward. Its gradient, if it has one, is as large."""
    entry = model.definition.edges[edge]
    return model.vnodes[entry.source].outputs[entry.source_slot].bytes


def _frozen_bytes(model: Model, vnodes: Iterable[VNodeId]) -> int:
    return sum(model.vnodes[vnode].parameter_bytes for vnode in vnodes if vnode in model.frozen)


def _gradient_bytes(model: Model, info: VNodeInfo, delay: int) -> int:
    if not info.trainable:
        return 0
    tied = sum(user != info.node.id for user in model.uses(info.node.id))
    # Uses by other nodes are of the shared weight alone.
    shared = sum(p.wide_bytes for p in info.parameters if p.name == CATALOGUE[info.node.type].tensor)
    return (delay + 1) * (sum(p.wide_bytes for p in info.parameters) + tied * shared)


def _factor_bytes(model: Model, info: VNodeInfo) -> int:
    """Returns the bytes per example that a node keeps to compute its weight gradients later, apart from backward."""
    kind = CATALOGUE[info.node.type]
    summed = info.trainable or (info.tied_to is not None and info.node.id in model.uses(info.tied_to))
    if not summed or all(len(p.shape) < 2 for p in kind.parameters(info.settings)):
        return 0
    return kind.factors(info.settings, info.inputs, info.outputs)


def _casts(model: Model, info: VNodeInfo) -> dict[tuple[VNodeId, str, str], int]:
    """Returns the bytes of a node's parameter copies in its compute dtype, by (holder, name, dtype), so that nodes share equal ones."""
    kind, dtype = CATALOGUE[info.node.type], compute_dtype(info.settings)
    if not kind.casts_weights:
        return {}
    read = [(info.node.id, p) for p in info.parameters]
    if info.tied_to is not None:
        read += [(info.tied_to, p) for p in model.vnodes[info.tied_to].parameters if p.name == kind.tensor]
    return {(holder, p.name, dtype): p.elements * DTYPE_BYTES[dtype] for holder, p in read if p.dtype != dtype}


def _gradient_at_once(model: Model, info: VNodeInfo) -> int:
    """Returns the bytes of the largest weight gradient that backward creates at this node, a tied weight included."""
    made = [p.wide_bytes for p in info.parameters] if info.trainable else []
    if info.tied_to is not None and info.node.id in model.uses(info.tied_to):
        shared = CATALOGUE[info.node.type].tensor
        made += [p.wide_bytes for p in CATALOGUE[info.node.type].parameters(info.settings) if p.name == shared]
    return max(made, default=0)


def _update_state_bytes(info: VNodeInfo, optimizer: str, momentum: float, delay: int, weight_prediction: bool) -> int:
    """Returns the bytes of a VNode's training state beside its newest weights."""
    if not info.trainable:
        return 0
    last_change = sum(parameter.wide_bytes for parameter in info.parameters) if weight_prediction else 0
    return _optimizer_bytes(info, optimizer, momentum) + delay * info.parameter_bytes + last_change


def _optimizer_bytes(info: VNodeInfo, session: str, session_momentum: float) -> int:
    own = info.settings["optimizer"]
    kind = session if own is None else own
    if kind == "sgd":
        return sum(p.wide_bytes for p in info.parameters) if session_momentum else 0
    copies = (1 if kind == "muon" and orthogonalised(info.node.type, p) else 2 for p in info.parameters)
    return sum(count * p.wide_bytes for count, p in zip(copies, info.parameters, strict=True))


def _arriving_bytes(model: Model, info: VNodeInfo, here: set[VNodeId]) -> int:
    """Returns the bytes per example of a node's inputs from other hosts or the dataset, and of the gradients sent back for them."""
    total = 0
    for spec, edge in zip(info.inputs, info.in_edges, strict=True):
        if edge is None:
            total += spec.bytes
        elif model.definition.edges[edge].source not in here:
            total += spec.bytes * (2 if edge in model.gradient_edges else 1)
    return total


def _leaving_bytes(model: Model, info: VNodeInfo, here: set[VNodeId]) -> int:
    edges = model.definition.edges
    return sum(
        spec.bytes
        for spec, slot in zip(info.outputs, info.out_edges, strict=True)
        if not slot or any(edges[edge].target not in here for edge in slot)
    )
