"""The sizes that the native kernels need to train on an int8 base, from which :mod:`dcnr.model.memory` makes its estimates."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from dcnr.ids import VNodeId
from dcnr.model.int8_base import output_head
from dcnr.model.kv_cache_support import precision_for, serving_bytes
from dcnr.model.lora import INT8
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.types import CATALOGUE

WORKER_BYTES: Final = 140 << 20
"""Memory of a process that runs the kernels, without tensors: the interpreter, NumPy, LLVM and the compiled plans (measured: 125 to 170 MiB)."""
LOGITS_ROWS: Final = 128
"""Number of positions whose logits exist at a time."""
_LOGIT_BYTES: Final = 6
"""Size of a float32 logit and its int16 gradient."""


def packed_bytes(network: Network, vnodes: Iterable[VNodeId] | None = None) -> int:
    """Returns the size of the packed frozen weights of ``vnodes`` (``None`` = all), which processes share; 0 without an int8 base."""
    if not network.int8_base:
        return 0
    return serving_bytes(
        network, precision_for(network, INT8), network.frozen if vnodes is None else network.frozen.intersection(vnodes)
    )[0]


def checkpoint_bytes(network: Network, vnodes: Collection[VNodeId]) -> int:
    """Returns the bytes per example of the tensors between the kernel groups of ``vnodes``, which activation checkpointing keeps."""
    crossing = {
        (edge.source, edge.source_slot)
        for vnode in vnodes
        for edge in (network.definition.edges[index] for index in network.vnodes[vnode].in_edges if index is not None)
        if edge.source in vnodes and network.vnodes[edge.source].group != network.vnodes[vnode].group
    }
    return sum(network.vnodes[vnode].outputs[slot].bytes for vnode, slot in crossing)


def recomputed_bytes(network: Network, vnodes: Iterable[VNodeId] | None = None, *, rows: int) -> int:
    """Returns the further bytes with which a microbatch of ``rows`` examples keeps all its activations, and recomputes none."""
    return rows * sum(map(sum, _activations(network, network.vnodes if vnodes is None else vnodes)))


def logits_bytes(network: Network, vnodes: Collection[VNodeId]) -> int:
    """Returns the bytes of a chunk of logits and of their int16 gradients, if ``vnodes`` have the loss."""
    loss = network.vnodes[network.definition.costs[0].node_id]
    if loss.node.id not in vnodes:
        return 0
    classes = network.vnodes[loss.tied_to].parameters[0].shape[0] if loss.tied_to else loss.inputs[0].shape[-1]
    return _LOGIT_BYTES * LOGITS_ROWS * classes


def workspace_bytes(network: Network, vnodes: Collection[VNodeId], *, rows: int, training: bool) -> int:
    """Returns the bytes of the buffers that all kernel groups use in turn: the activations of the largest, the int16 copy of its widest
    tensor, and in training their gradients; and each node type's temporaries."""
    largest = max((sum(sizes) + max(sizes) // 2 for sizes in _activations(network, vnodes)), default=0)
    infos = (network.vnodes[vnode] for vnode in vnodes)
    scratch = {CATALOGUE[info.node.type].scratch(info.settings, info.inputs, info.outputs) for info in infos}
    gradients = largest if training else 0
    return rows * (largest + gradients + sum(scratch))


def _activations(network: Network, vnodes: Iterable[VNodeId]) -> Iterable[list[int]]:
    """Returns, for each kernel group, the bytes per example of each VNode's activations. Logits are not among them."""
    head, groups = output_head(network), dict[int, list[int]]()
    for info in (network.vnodes[vnode] for vnode in vnodes):
        if info is not head:
            groups.setdefault(info.group, []).append(_activation_bytes(info))
    return groups.values()


def _activation_bytes(info: VNodeInfo) -> int:
    """Returns the bytes per example of a VNode's outputs, and of what its layer saves for the backward pass."""
    kind = CATALOGUE[info.node.type]
    if kind.views:
        return 0
    return sum(spec.bytes for spec in info.outputs) + kind.saved(info.settings, info.inputs, info.outputs)
