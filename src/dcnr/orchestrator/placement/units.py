"""The graph that placement partitions: units of VNodes that must be colocated, and the links between them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from dcnr.ids import VNodeId


@dataclass(slots=True, kw_only=True)
class UnitLink:
    """All edges between two placement units. If the units are on different PNodes, both pay the transfer time."""

    unit: int
    frames: int = 0
    bytes: int = 0
    """Bytes per microbatch, gradients included."""
    kept_bytes: int = 0
    """Bytes that this group of VNodes needs to buffer the connection's tensors for all microbatches in flight, if it crosses PNodes."""
    kept_there_bytes: int = 0
    """Bytes that the other group of VNodes needs to buffer the connection's tensors, if the two are on different PNodes."""


@dataclass(slots=True, kw_only=True)
class Unit:
    """A group of VNodes that must be on one PNode: the smallest piece that placement assigns, with its work and memory."""

    vnodes: tuple[VNodeId, ...]
    gflop: float
    """GFLOP of these VNodes per microbatch, scaled up because kernels reach only a share of a PNode's peak speed."""
    alone_bytes: int
    """Memory that this group of VNodes needs on a PNode that hosts nothing else."""
    held_bytes: int
    """Memory that this group of VNodes always needs, without buffers for tensors of other PNodes. It adds up over a PNode's groups."""
    transient_bytes: int
    """Memory that this group of VNodes needs only while it computes. Only the largest such value on a PNode counts."""
    links: dict[int, UnitLink] = field(default_factory=dict)
    """This VNode group's traffic with each group that it has edges with, by that group's index."""


def paired(units: Sequence[Unit]) -> list[int]:
    """Heavy-edge matching, which coarsens the graph: pairs units, most traffic first. Returns each unit's index in the coarser graph."""
    partner = list(range(len(units)))
    links = sorted((-link.bytes, unit, other) for unit, one in enumerate(units) for other, link in one.links.items())
    for _, unit, other in links:
        if partner[unit] == unit and partner[other] == other:
            partner[unit], partner[other] = other, unit
    numbers: dict[int, int] = {}
    return [numbers.setdefault(min(unit, other), len(numbers)) for unit, other in enumerate(partner)]


def merged(units: Sequence[Unit], part_of: Sequence[int]) -> list[Unit]:
    """Coarsens the placement graph: merges the VNode groups that :func:`paired` has given the same index in ``part_of``."""
    members: list[list[Unit]] = [[] for _ in range(max(part_of) + 1)]
    for unit, whole in zip(units, part_of, strict=True):
        members[whole].append(unit)
    return [_merge(parts, whole, part_of) for whole, parts in enumerate(members)]


def _merge(parts: Sequence[Unit], whole: int, part_of: Sequence[int]) -> Unit:
    links: dict[int, UnitLink] = {}
    for part in parts:
        for link in part.links.values():
            other = part_of[link.unit]
            if other != whole:
                total = links.setdefault(other, UnitLink(unit=other))
                total.frames += link.frames
                total.bytes += link.bytes
                total.kept_bytes += link.kept_bytes
                total.kept_there_bytes += link.kept_there_bytes
    held, transient = sum(part.held_bytes for part in parts), max(part.transient_bytes for part in parts)
    return Unit(
        vnodes=tuple(vnode for part in parts for vnode in part.vnodes),
        gflop=sum(part.gflop for part in parts),
        alone_bytes=held + transient + sum(link.kept_bytes for link in links.values()),
        held_bytes=held,
        transient_bytes=transient,
        links=links,
    )
