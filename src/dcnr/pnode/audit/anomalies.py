"""Watches what one host receives from other PNodes, and tells the owner of the session when it is unusual."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from dcnr.machine import Send
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.protocol import messages as m
from dcnr.protocol.messages import Direction
from dcnr.trust.bounds import Bounds, TensorMeasure
from dcnr.trust.receipts import Way

KEPT_MOST = 4
"""Number of steps with a kept state whose bounds are remembered. Sessions return to the newest mark or one of two commits."""


class AnomalyDetector:
    """See the module's docstring. ``ways``: what is watched."""

    def __init__(self, host: Assignment, ways: Collection[Way], microbatches: int) -> None:
        self._host = host
        self._ways = ways
        self._microbatches = microbatches
        self._measures: dict[tuple[Way, int], list[TensorMeasure]] = {}
        """Of steps with microbatches that have not arrived."""
        self._bounds: dict[Way, Bounds] = {}
        self._kept: dict[int, dict[Way, Bounds]] = {}
        """By step with a kept state."""

    def inherit(self, before: AnomalyDetector, base_step: int) -> None:
        """Continue with the bounds that an earlier placement here had after ``base_step``. So they also hold for a PNode that takes the
        place of another one."""
        kept = before._kept.get(base_step, {})
        self._bounds = {way: bounds for way, bounds in kept.items() if way in self._ways}
        self.keep(base_step)

    def among(self, edges: Iterable[int], direction: Direction) -> tuple[Way, ...]:
        """Those of the edges that are watched."""
        return tuple(way for edge in edges if (way := (edge, direction)) in self._ways)

    def measured(self, step: int, ways: Sequence[Way], measures: Sequence[TensorMeasure]) -> None:
        """What has arrived for a microbatch."""
        for way, measure in zip(ways, measures, strict=True):
            found = self._measures.setdefault((way, step), [])
            found.append(measure)
            if len(found) < self._microbatches:
                continue
            del self._measures[way, step]
            self._bounds[way], reason = self._bounds.get(way, Bounds()).after(found)
            if reason:
                host, (edge, direction) = self._host, way
                # It may be lost: it only makes audits more frequent.
                message = m.Unusual(
                    session=host.session,
                    instance=host.instance,
                    step=step,
                    edge=edge,
                    direction=direction,
                    reason=reason,
                )
                host.out.append(Send(peer=host.owner, message=message))

    def keep(self, step: int) -> None:
        """The state after this step is being stored."""
        self._kept[step] = dict(self._bounds)
        self._kept = {s: self._kept[s] for s in sorted(self._kept)[-KEPT_MOST:]}
