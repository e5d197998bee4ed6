"""Assigns edges and model inputs to the input slots of a VNode, and explains wrong slot numbers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count

from dcnr.model.graph import Position
from dcnr.model.node_type import NodeType


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotFeed:
    """An edge or a model input that feeds an input slot, as it was written."""

    slot: int
    edge: int | None
    """Index of the edge; ``None`` = a model input."""
    name: str
    """Description of the edge or input, for messages."""
    at: Position | None

    @property
    def key(self) -> str:
        """The key with which a model file chooses the slot."""
        return "slot_id" if self.edge is None else "to_slot"


@dataclass(frozen=True, slots=True, kw_only=True)
class Slots:
    """The slot assignment of one VNode, and its problems, each with a source location (``None`` = the VNode's own)."""

    fed: dict[int, int | None]
    """Edge by input slot; ``None`` = a model input. A misplaced feed gets the slot that its message suggests, to avoid follow-up errors."""
    problems: tuple[tuple[str, Position | None], ...]


def assign_slots(kind: NodeType | None, feeds: Sequence[SlotFeed]) -> Slots:
    """Give every feed its slot. ``kind`` is ``None`` for an unknown type, whose number of slots is unknown too."""
    most = None if kind is None else kind.inputs
    fed: dict[int, int | None] = {}
    misplaced: list[SlotFeed] = []
    for feed in feeds:
        if feed.slot < 0 or (most is not None and feed.slot >= most) or feed.slot in fed:
            misplaced.append(feed)
        else:
            fed[feed.slot] = feed.edge
    free = (slot for slot in (count() if most is None else range(most)) if slot not in fed)
    problems: list[tuple[str, Position | None]] = []
    for feed in misplaced:
        slot = next(free, None)
        problems.append((_misplaced(kind, feed, slot), feed.at))
        if slot is not None:
            fed[slot] = feed.edge
    if kind is not None:
        problems += [(text, None) for text in _missing(kind, fed)]
    return Slots(fed=fed, problems=tuple(problems))


def slot_numbers(slots: int | None) -> str:
    """Describes the valid slot numbers, such as "0 or 1", for a message; ``None`` = any number of slots."""
    if slots is None:
        return "0 or more"
    return "0" if slots < 2 else "0 or 1" if slots == 2 else f"0 to {slots - 1}"


def _misplaced(kind: NodeType | None, feed: SlotFeed, free: int | None) -> str:
    most = None if kind is None else kind.inputs
    if feed.slot < 0 or (most is not None and feed.slot >= most):
        return f"found {feed.key} {feed.slot} at {feed.name}, expected {slot_numbers(most)}"
    problem = f"found input slot {feed.slot} fed a second time by {feed.name}, expected one edge or input per slot"
    if kind is None:
        return problem
    if free is None:
        return f"{problem}: {kind.name} has no free slot, so join the tensors first, with add or stack"
    return f'{problem}: write "{feed.key}: {free}" at this {"input" if feed.edge is None else "edge"}'


def _missing(kind: NodeType, fed: dict[int, int | None]) -> Iterator[str]:
    if kind.inputs is None and len(fed) < 2:
        number = "1 input" if fed else "no inputs"
        yield f"found {number}, expected two or more: edges with to_slot 0, 1 and so on"
        return
    for slot in range(len(fed) if kind.inputs is None else kind.inputs):
        if slot not in fed:
            keys = f' with "to_slot: {slot}"', f' with "slot_id: {slot}"'
            edge, entry = keys if slot else ("", "")
            yield f"found nothing at input slot {slot}, expected an edge{edge} or an input{entry}"
