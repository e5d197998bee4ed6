"""The sizes that the native kernels need to train on an int8 base, from which :mod:`dcnr.model.memory` makes its estimates."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from dcnr.ids import VNodeId
from dcnr.model.int8_blocks import CHUNK_TOKENS, LOGITS_ROWS, Block, blocks_of, has_large_adapter, trained_bytes
from dcnr.model.kv_cache_support import precision_for, serving_bytes
from dcnr.model.lora import INT8
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.positions import declared_length
from dcnr.model.types import CATALOGUE

WORKER_BYTES: Final = 128 << 20
"""Memory of a process that runs the kernels, without tensors: the interpreter, NumPy, LLVM and the compiled plans."""
SECOND_WORKER_BYTES: Final = 64 << 20
"""Memory of an evaluation's process beside that of training, with which it shares the code of all libraries."""
_LOGIT_BYTES, _LOGIT_GRADIENT_BYTES = 4, 2
_PASSED_TENSORS: Final = 2
"""Tensors between blocks that exist at a time besides the checkpoints: one that is read, and one that is written."""


def packed_bytes(model: Model, vnodes: Iterable[VNodeId] | None = None) -> int:
    """Returns the size of the packed frozen weights of ``vnodes`` (``None`` = all), which processes share; 0 without an int8 base."""
    if not model.int8_base:
        return 0
    return serving_bytes(
        model, precision_for(model, INT8), model.frozen if vnodes is None else model.frozen.intersection(vnodes)
    )[0]


def bank_bytes(model: Model, vnodes: Collection[VNodeId]) -> int:
    """Returns the size of the LoRA matrices of ``vnodes`` of which the kernels have copies at one time."""
    if not has_large_adapter(model):
        return trained_bytes(model, vnodes)
    return max((trained_bytes(model, block.vnodes) for block in _blocks(model, vnodes)), default=0)


def checkpoint_bytes(model: Model, vnodes: Collection[VNodeId]) -> int:
    """Returns the bytes per example of the tensors between the blocks of ``vnodes``, which activation checkpointing keeps."""
    recomputed = {block.whole[0].group for block in _blocks(model, vnodes) if block.whole and block.chunked}
    crossing = {
        (edge.source, edge.source_slot)
        for vnode in vnodes
        for edge in (model.definition.edges[index] for index in model.vnodes[vnode].in_edges if index is not None)
        if edge.source in vnodes and model.vnodes[edge.source].group != model.vnodes[vnode].group
    }
    sources = ((model.vnodes[vnode], slot) for vnode, slot in crossing)
    return sum(info.outputs[slot].bytes for info, slot in sources if info.group not in recomputed)


def recomputed_bytes(model: Model, *, rows: int) -> int:
    """Returns the further bytes with which a microbatch of ``rows`` examples keeps all its activations, and recomputes none."""
    blocks = _blocks(model, model.vnodes)
    activations = sum(_activation_bytes(model.vnodes[vnode]) for block in blocks for vnode in block.vnodes)
    without_chunks = 2 * max((_group_bytes(block.chunked) for block in blocks), default=0)
    return rows * (activations + without_chunks)


def workspace_bytes(model: Model, vnodes: Collection[VNodeId], *, rows: int, training: bool) -> int:
    """Returns the bytes of the buffers that all kernel groups and the loss use in turn (:class:`dcnr.compute.qlora.planner.Planner`).

    All parts of a model count the workspace of its largest block, so that joining two parts never needs more than the larger one.
    """
    working, temporaries = _scratch_bytes(_Model(model.id, model.rewrites, model), rows, training)
    return max(working, _logits_bytes(model, vnodes, training)) + temporaries


@dataclass(frozen=True, slots=True)
class _Model:
    """A model as the key of a cache. Placement asks for the memory of hundreds of its parts."""

    id: str
    rewrites: tuple[str, ...]
    model: Model = field(compare=False)


@lru_cache(maxsize=4)
def _scratch_bytes(key: _Model, rows: int, training: bool) -> tuple[int, int]:
    """Returns the bytes of the activations, gradients and chunks of a model's largest block, and those of all temporaries."""
    model = key.model
    blocks, directions = blocks_of(model, model.order), 2 if training else 1
    activations = rows * max(sum(map(_activation_bytes, block.whole)) for block in blocks)
    int16_copy = rows * max(_group_bytes(block.whole) for block in blocks) - activations
    chunk = directions * max(_group_bytes(block.chunked) for block in blocks)
    chunk = chunk * CHUNK_TOKENS // declared_length(model.definition)
    working = activations + max(activations, chunk) if training else max(activations, chunk)
    infos = model.vnodes.values()
    temporaries = sum({CATALOGUE[info.node.type].scratch(info.settings, info.inputs, info.outputs) for info in infos})
    passed = max((_activation_bytes(block.chunked[-1]) for block in blocks if block.chunked), default=0)
    temporaries += _PASSED_TENSORS * passed + (passed if training else 0)  # The loss has a gradient too.
    return working, directions * int16_copy + rows * temporaries


def _logits_bytes(model: Model, vnodes: Collection[VNodeId], training: bool) -> int:
    """Returns the bytes of a chunk of logits and of their int16 gradients, if ``vnodes`` have the loss."""
    loss = model.vnodes[model.definition.costs[0].node_id]
    if loss.node.id not in vnodes:
        return 0
    classes = model.vnodes[loss.tied_to].parameters[0].shape[0] if loss.tied_to else loss.inputs[0].shape[-1]
    return (_LOGIT_BYTES + (_LOGIT_GRADIENT_BYTES if training else 0)) * LOGITS_ROWS * classes


def _blocks(model: Model, vnodes: Iterable[VNodeId]) -> list[Block]:
    return blocks_of(model, filter(set(vnodes).__contains__, model.order))


def _group_bytes(group: Sequence[VNodeInfo]) -> int:
    """Returns the bytes per example of a kernel group's activations, and of the int16 copy of its widest tensor."""
    sizes = list(map(_activation_bytes, group))
    return sum(sizes) + max(sizes, default=0) // 2


def _activation_bytes(info: VNodeInfo) -> int:
    """Returns the bytes per example of a VNode's outputs, and of what its layer saves for the backward pass."""
    kind = CATALOGUE[info.node.type]
    if kind.views:
        return 0
    return sum(spec.bytes for spec in info.outputs) + kind.saved(info.settings, info.inputs, info.outputs)
