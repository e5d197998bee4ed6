"""How much memory a process needs that answers questions to a model."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from dcnr.config import Limits
from dcnr.ids import VNodeId
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.network import Network


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """Bytes."""

    fixed: int
    """Weights, interpreter and torch."""
    text: int
    """Keys and values of the longest text."""
    least: int
    """For keys and values: with less, a PNode does not serve the model."""


def memory(
    network: Network,
    precision: str,
    limits: Limits,
    vnodes: Collection[VNodeId] | None = None,
    positions: int = 0,
) -> Memory:
    """``network``: the form that is served. ``vnodes``: those of a part of it; ``None`` = all. ``positions``: number of those that are cached,
    if it is fixed."""
    weights, position = serving_bytes(network, precision, vnodes)
    longest = room(network.definition.inputs[0].shape[0])
    least = positions + longest if positions else 2 * min(longest, room(limits.serving_positions_least))
    return Memory(fixed=limits.serving_overhead_bytes + weights, text=position * longest, least=position * least)


def room(length: int) -> int:
    """Positions for which the cache of a text may have room: an eighth more than it holds. One is copied when it grows."""
    return length * 9 // 8 + 128
