"""The pieces in which the native kernels train a model with little memory. Plans and memory estimates both follow them."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from dcnr.ids import VNodeId
from dcnr.model.int8_base import output_head
from dcnr.model.kv_cache_support import state_of
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.positions import declared_length

CHUNK_TOKENS: Final = 192
"""Number of tokens for which the activations of a feed-forward group exist at a time, if memory is short."""
_SHORT_TOKENS: Final = 256
"""Length of examples up to which chunks save too little."""
LOGITS_ROWS: Final = 128
"""Number of positions whose logits exist at a time."""
_SMALL_ADAPTER_BYTES: Final = 20 << 20
"""Size up to which the kernels keep their copies of a whole adapter. Copying it in each pass would slow small models down."""
_NOT_IN_CHUNKS: Final = frozenset({"embedder", "dropout", "experts"})
"""Node types that need the positions of their tokens, or are slow with few tokens."""


class Block(NamedTuple):
    """A kernel group, and a feed-forward group that alone reads its outputs, such as the halves of a transformer layer. Either may be empty."""

    whole: Sequence[VNodeInfo]
    chunked: Sequence[VNodeInfo] = ()

    @property
    def vnodes(self) -> list[VNodeId]:
        return [info.node.id for info in (*self.whole, *self.chunked)]


def blocks_of(model: Model, vnodes: Iterable[VNodeId]) -> list[Block]:
    """Returns the blocks of ``vnodes``, which are in the order of computation, without the output head and the loss."""
    head, loss = output_head(model), model.definition.costs[0].node_id
    infos = (model.vnodes[vnode] for vnode in vnodes if vnode != loss and model.vnodes[vnode] is not head)
    is_long = declared_length(model.definition) > _SHORT_TOKENS
    blocks: list[Block] = []
    for _, members in itertools.groupby(infos, lambda info: info.group):
        group = list(members)
        if not (is_long and _is_feed_forward(model, group)):
            blocks.append(Block(group))
        elif blocks and not blocks[-1].chunked and border_edges(blocks[-1].whole)[1] == border_edges(group)[0]:
            blocks[-1] = Block(blocks[-1].whole, group)
        else:
            blocks.append(Block((), group))
    return blocks


def _is_feed_forward(model: Model, group: Sequence[VNodeInfo]) -> bool:
    """Whether a kernel group has a hidden layer, and computes each token by itself."""
    for info in group:
        if state_of(info) or info.node.type in _NOT_IN_CHUNKS or info.node.id in model.metrics:
            return False
    return sum(info.node.type == "linear" for info in group) > 1


def border_edges(group: Sequence[VNodeInfo]) -> tuple[list[int], list[int]]:
    """Returns the edges that enter a kernel group, and those that leave it."""
    read = {edge for info in group for edge in info.in_edges if edge is not None}
    written = {edge for info in group for edge in itertools.chain(*info.out_edges)}
    return sorted(read - written), sorted(written - read)


def trained_bytes(model: Model, vnodes: Iterable[VNodeId]) -> int:
    """Returns the size of the LoRA matrices among ``vnodes``."""
    return sum(model.vnodes[vnode].parameter_bytes for vnode in vnodes if vnode not in model.frozen)


def has_large_adapter(model: Model) -> bool:
    """Whether the kernels have copies of the LoRA matrices of only one block at a time."""
    return trained_bytes(model, model.adapter_vnodes) > _SMALL_ADAPTER_BYTES
