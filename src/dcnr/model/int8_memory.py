"""The sizes that the native kernels need to train on an int8 base, from which :mod:`dcnr.model.memory` makes its estimates."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from dcnr.ids import VNodeId
from dcnr.model.int8_base import FUSED_HEAD, output_head
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.lora import INT8
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.types import CATALOGUE

WORKER_BYTES: Final = 100 << 20
"""Memory of a data-parallel worker process without tensors: the interpreter, NumPy, LLVM and the kernels."""
LOGITS_ROWS: Final = 128
"""Number of positions whose logits exist at a time."""


def packed_bytes(network: Network, vnodes: Iterable[VNodeId] | None = None) -> int:
    """Returns the size of the packed frozen weights of ``vnodes`` (``None`` = all), which processes share; 0 without an int8 base."""
    if not network.int8_base:
        return 0
    return serving_bytes(network, INT8, network.frozen if vnodes is None else network.frozen.intersection(vnodes))[0]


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
    return rows * sum(_group_bytes(network, network.vnodes if vnodes is None else vnodes).values())


def workspace_bytes(network: Network, vnodes: Collection[VNodeId], *, rows: int, training: bool) -> int:
    """Returns the bytes of the buffers that all kernel groups use in turn: the activations of the largest and their gradients, the int16
    operands of the widest linear layer, and a chunk of logits."""
    head, operands, logits = output_head(network), 0, 0
    for info in (network.vnodes[vnode] for vnode in vnodes):
        if info.node.type == FUSED_HEAD or info is head:
            vocabulary = network.vnodes[info.tied_to or info.node.id].parameters[0].shape[0]
            logits = 6 * LOGITS_ROWS * vocabulary
        elif info.node.id in network.frozen:
            operands = max(operands, _activation_bytes(info) // 2)
    largest = max(_group_bytes(network, vnodes).values(), default=0)
    return rows * (1 + training) * (largest + operands) + logits


def _group_bytes(network: Network, vnodes: Iterable[VNodeId]) -> dict[int, int]:
    """Returns the bytes per example of the activations within each kernel group, by its index."""
    head, sizes = output_head(network), dict[int, int]()
    for info in (network.vnodes[vnode] for vnode in vnodes):
        if info is not head:
            sizes[info.group] = sizes.get(info.group, 0) + _activation_bytes(info)
    return sizes


def _activation_bytes(info: VNodeInfo) -> int:
    """Returns the bytes per example of a VNode's outputs and, for attention, of its queries, keys, values and heads' outputs."""
    if CATALOGUE[info.node.type].views:
        return 0
    widths = {spec.name: spec.shape[0] for spec in info.parameters}
    inner = sum(widths.get(f"{name}.weight", 0) for name in "qkvq")
    return sum(spec.bytes for spec in info.outputs) + (inner and 4 * inner * info.inputs[0].shape[0])
