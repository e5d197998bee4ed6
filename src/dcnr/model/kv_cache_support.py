"""Decides which models support KV-cached decoding, instead of recomputing the whole sequence for each token, and sizes their cache."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.ids import VNodeId
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.node_type import integer
from dcnr.model.types import CATALOGUE

ATTENTION = ("attention", "attention_head")
"""Node types that have a KV cache."""


def why_no_kv_cache(network: Network) -> str:
    """Returns why a model, as written or rewritten for serving, cannot use a KV cache; '' = it can. It may still be unable to generate."""
    if not network.results:
        return "the model has no output"
    result = network.results[0]
    needed = network.upstream([result.node_id])
    entries = [entry for entry in network.definition.inputs if entry.node_id in needed]
    if len({entry.name for entry in entries}) != 1 or entries[0].dtype != "int64" or len(entries[0].shape) != 1:
        return "the model does not have exactly one input, a sequence of tokens"
    for vnode in network.order:
        if vnode in needed and (reason := _mixes(network.vnodes[vnode])):
            return f"VNode {vnode!r} {reason}"
    if len(network.vnodes[result.node_id].outputs[result.slot_id].shape) != 2:
        return f"output {result.name!r} is not [tokens, vocabulary]"
    return ""


def _mixes(info: VNodeInfo) -> str:
    kind = CATALOGUE[info.node.type]
    if kind.name in ATTENTION and not kind.package:
        return "" if info.settings["causal"] else "attends to later positions"
    if kind.by_position(info.settings, info.inputs, info.outputs):
        return ""
    return f"of type {kind.name!r} mixes positions"


def serving_bytes(network: Network, precision: str, vnodes: Collection[VNodeId] | None = None) -> tuple[int, int]:
    """Returns the bytes of the weights of ``vnodes`` (``None`` = all) for inference, and the bytes of their float32 KV cache per token.

    ``network``: the model as rewritten for serving. ``precision``: that of the weights, ``fp16`` or ``float32``.
    """
    size = 2 if precision == "fp16" else 4
    weights = position = 0
    for vnode in network.upstream([network.results[0].node_id]) if vnodes is None else vnodes:
        info = network.vnodes[vnode]
        kind = CATALOGUE[info.node.type]
        weights += size * sum(spec.elements for spec in info.parameters)
        if info.tied_to is not None:  # A matrix multiplication needs another layout than a lookup: two copies.
            shared = (spec for spec in network.vnodes[info.tied_to].parameters if spec.name == kind.tensor)
            weights += size * sum(spec.elements for spec in shared)
        if kind.name in ATTENTION and not kind.package:
            heads = integer(info.settings, "num_kv_heads") if "num_kv_heads" in info.settings else 1
            position += 8 * heads * integer(info.settings, "head_dim")
    return weights, position
