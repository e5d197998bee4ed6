"""The one rule by which a PNode's memory is divided: minimums by priority, then headroom, and only then larger KV caches.

A PNode applies it to its work. Orchestrators ask it which work has to yield, and ``dcnr init``, ``train`` and ``vote open`` what will fit.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, NamedTuple

KV_CACHE_SHARE: Final = 1 / 2
"""Share of the unreserved memory by which a KV cache exceeds its minimum. The rest lets most later work start without a resize."""
_PARSER_SHARE: Final = 1 / 8
"""Share of the unreserved memory that a serving process gets for the parsers of grammars."""


class Priority(IntEnum):
    """The kinds of work on a PNode, the most important first."""

    CURRENT = 0
    CURRENT_AUDITOR = 1
    REQUESTED = 2
    """A vote's candidate or any other model that a client uses, or its auditor."""
    PREEMPTIBLE = 3
    """A stage of a split for speed, or a replica that only standbys use."""
    TRAINING = 4
    """A pipeline stage, an updater, or an evaluation."""
    TRAINING_AUDIT = 5
    CONTRIBUTOR = 6
    IDLE = 7
    """Work for which nobody waits: an idle audit, a spare replica, or a model without requests."""

    @staticmethod
    def of_model(*, current: bool, auditor: bool) -> Priority:
        if not current:
            return Priority.REQUESTED
        return Priority.CURRENT_AUDITOR if auditor else Priority.CURRENT


class Caches(NamedTuple):
    """The memory of a serving process beyond its minimum."""

    kv_bytes: int = 0
    parser_bytes: int = 0


NO_CACHES: Final = Caches()


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """The memory that one piece of work asks for."""

    name: str
    priority: Priority
    least_bytes: int
    """The minimum with which the work runs, including ``weights_bytes``."""
    weights: Hashable = None
    """Identifies the file of packed weights that the work maps. It counts once for all demands that name it."""
    weights_bytes: int = 0
    pinned: bool = False
    """Whether the work runs and cannot be evicted, so that its minimum is granted in any case."""
    headroom_bytes: int = 0
    """Memory that caches must leave free beside the work. Only the largest headroom of all demands counts."""
    in_headroom: bool = False
    """Whether the work is what the headroom of other work is for, as an evaluation is for that of its training."""
    most: Caches = NO_CACHES
    """The sizes beyond which larger caches are of no use."""
    cache_scale: float = 1.0
    """Factor on the shares of the unreserved memory that the caches get."""
    held: Caches | None = None
    """The caches of a running process. It keeps them while they fit, so that its context length and its prefix cache stay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    least_bytes: int
    """The demand's minimum, without weights that an earlier grant includes."""
    caches: Caches = NO_CACHES


@dataclass(frozen=True, kw_only=True)
class Budget[User: Hashable]:
    """The division of a PNode's memory."""

    grants: dict[User, Grant]
    missing: dict[User, int]
    """For each demand that gets nothing, the bytes that it lacks."""
    free_bytes: int
    """The memory that is not granted, including the headroom; negative if pinned work exceeds the limit."""
    headroom_bytes: int


def budget[User: Hashable](memory_bytes: int, demands: Mapping[User, Demand]) -> Budget[User]:
    """Divides ``memory_bytes`` among ``demands``. Of two with equal priority, the earlier one comes first."""
    grants: dict[User, Grant] = {}
    missing: dict[User, int] = {}
    mapped: set[Hashable] = set()
    free_bytes, headroom_bytes, occupied_bytes = memory_bytes, 0, 0
    for user in sorted(demands, key=lambda user: (not demands[user].pinned, demands[user].priority)):
        demand = demands[user]
        least_bytes = demand.least_bytes
        if demand.weights in mapped:
            least_bytes -= demand.weights_bytes
        if least_bytes > max(free_bytes, 0) and not demand.pinned:
            missing[user] = least_bytes - free_bytes
            continue
        grants[user] = Grant(least_bytes=least_bytes)
        mapped.add(demand.weights)
        free_bytes -= least_bytes
        if demand.in_headroom:
            occupied_bytes += least_bytes
        else:
            headroom_bytes = max(headroom_bytes, demand.headroom_bytes)
    headroom_bytes = max(headroom_bytes - occupied_bytes, 0)

    for user in sorted(grants, key=lambda user: (demands[user].held is None, demands[user].priority)):
        caches = _caches(demands[user], max(free_bytes - headroom_bytes, 0))
        grants[user] = replace(grants[user], caches=caches)
        free_bytes -= sum(caches)
    return Budget(grants=grants, missing=missing, free_bytes=free_bytes, headroom_bytes=headroom_bytes)


def _caches(demand: Demand, unreserved_bytes: int) -> Caches:
    if demand.held is not None and sum(demand.held) <= unreserved_bytes:
        return demand.held
    usable_bytes = demand.cache_scale * unreserved_bytes
    return Caches(
        kv_bytes=min(demand.most.kv_bytes, int(KV_CACHE_SHARE * usable_bytes)),
        parser_bytes=min(demand.most.parser_bytes, int(_PARSER_SHARE * usable_bytes)),
    )


def needed_bytes(demands: Iterable[Demand]) -> int:
    """The least memory in which :func:`budget` grants all ``demands`` at once, with their headroom."""
    overdrawn = budget(0, dict(enumerate(replace(demand, pinned=True) for demand in demands)))
    return overdrawn.headroom_bytes - overdrawn.free_bytes


def memory_option(size_bytes: int) -> str:
    """The option that gives a PNode at least this much memory, for messages."""
    return f"--memory {-(-size_bytes // 2**20)}MiB"
