"""Cuts a served model into the blocks that a streaming auditor loads one at a time, and estimates that auditor's memory."""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import accumulate, pairwise

from dcnr.base.limits import LIMITS, Limits
from dcnr.ids import VNodeId
from dcnr.model.inference_memory import CacheCost, InferenceMemory, cache_cost, kv_capacity, max_context
from dcnr.model.kv_cache_support import matrices_of, serving_bytes, state_of
from dcnr.model.model import Model


class Blocks:
    """The blocks of a model in its serving form: each embedding, each layer, and the head. A *cut* is an index into :attr:`vnodes`."""

    def __init__(self, model: Model, precision: str) -> None:
        needed = model.upstream([model.results[0].node_id])
        self.vnodes = [vnode for vnode in model.order if vnode in needed]
        infos, edges = [model.vnodes[vnode] for vnode in self.vnodes], model.definition.edges
        self.last_reader: dict[tuple[VNodeId, int], int] = {}
        """For each activation, as (VNode, output slot), the last cut that it crosses."""
        for at, info in enumerate(infos):
            self.last_reader |= {(edges[e].source, edges[e].source_slot): at for e in info.in_edges if e is not None}
        changes, index = [0] * (len(infos) + 1), {vnode: at for at, vnode in enumerate(self.vnodes)}
        for (vnode, slot), reader in self.last_reader.items():
            size_bytes = 4 * math.prod(model.vnodes[vnode].outputs[slot].shape[1:])
            changes[index[vnode] + 1] += size_bytes
            changes[reader + 1] -= size_bytes
        self._row_bytes = list(accumulate(changes))
        head = max((at for at, info in enumerate(infos) if matrices_of(info)), default=0)
        cores = [at for at, info in enumerate(infos) if at == head or state_of(info) or info.node.type == "embedder"]
        narrowest = (min(range(b, a, -1), key=self._row_bytes.__getitem__) for a, b in pairwise(cores))
        self.cuts = 0, *narrowest, len(infos)
        blocks = [self.vnodes[first:end] for first, end in pairwise(self.cuts)]
        costs = [cache_cost(model, precision, block) for block in blocks]
        self._position_bytes = max(cost.position for cost in costs)
        self.state_bytes = LIMITS.max_num_seqs * max(cost.sequence for cost in costs)
        """The memory of a batch's state per sequence in one block."""
        self.block_bytes = self.state_bytes + max(serving_bytes(model, precision, block)[0] for block in blocks)
        """The memory of the largest block's weights, and :attr:`state_bytes`."""

    def token_bytes(self, further_cuts: Iterable[int] = ()) -> int:
        """The memory for each token of a batch: one block's KV cache, and the activations at the widest cut."""
        return max(self._position_bytes + max(self._row_bytes[cut] for cut in (*self.cuts, *further_cuts)), 1)


def auditor_memory(
    model: Model, precision: str, limits: Limits, tokens: int = 0, object_bytes: int = 0, *, mapped: bool = False
) -> InferenceMemory:
    """The memory of a streaming auditor, whose "cache" holds a batch. The arguments are those of :func:`least_auditor_bytes`.
    ``mapped``: a replica or a session on the PNode has downloaded and reserved the base, whose packed file the auditor reads too."""
    blocks, longest = Blocks(model, precision), max_context(model)
    cache, tokens = CacheCost(blocks.token_bytes(), 0), min(tokens or limits.serving_positions_least, longest)
    least = max(cache.bytes(kv_capacity(tokens)), 0 if mapped else object_bytes - blocks.block_bytes)
    return InferenceMemory(
        fixed=limits.serving_overhead_bytes + (blocks.state_bytes if mapped else blocks.block_bytes),
        cache=cache,
        least=least,
        most=max(least, cache.bytes(kv_capacity(max(longest, limits.serving_positions_least)))),
        declared=longest,
        longest=longest,
    )


def least_auditor_bytes(model: Model, precision: str, limits: Limits, tokens: int = 0, object_bytes: int = 0) -> int:
    """The least memory in which a model in its serving form is audited. ``tokens``: the longest prompt with its response; 0 = the length
    for which a PNode must have memory to accept the lease. ``object_bytes``: the largest state, which a download holds in memory."""
    needs = auditor_memory(model, precision, limits, tokens, object_bytes)
    return needs.fixed + needs.least
