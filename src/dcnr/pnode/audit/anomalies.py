"""Anomaly detection on the activations and gradients that a pipeline stage receives from other PNodes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from dcnr.machine import Send
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.protocol import messages as m
from dcnr.protocol.messages import Direction
from dcnr.trust.bounds import Bounds, TensorMeasure
from dcnr.trust.receipts import Way

KEPT_MOST = 4
"""Number of snapshot steps whose bounds are remembered. A rollback goes to the newest peer snapshot or one of two checkpoints."""


class AnomalyDetector:
    """Tracks running bounds of the tensors received on ``ways`` (edge, direction), and reports outliers to the session's owner."""

    def __init__(self, host: Assignment, ways: Collection[Way], microbatches: int) -> None:
        self._host = host
        self._ways = ways
        self._microbatches = microbatches
        self._measures: dict[tuple[Way, int], list[TensorMeasure]] = {}
        """Norms and directions by (way, step), for steps whose microbatches have not all arrived."""
        self._bounds: dict[Way, Bounds] = {}
        self._saved_bounds: dict[int, dict[Way, Bounds]] = {}
        """Saved bounds for each step with a snapshot, to be restored after a rollback."""

    def inherit(self, before: AnomalyDetector, base_step: int) -> None:
        """Restores the bounds that an earlier placement here had after ``base_step``, so that they also apply to a new sender."""
        kept = before._saved_bounds.get(base_step, {})
        self._bounds = {way: bounds for way, bounds in kept.items() if way in self._ways}
        self.keep(base_step)

    def among(self, edges: Iterable[int], direction: Direction) -> tuple[Way, ...]:
        """Returns the watched (edge, direction) pairs among ``edges``."""
        return tuple(way for edge in edges if (way := (edge, direction)) in self._ways)

    def measured(self, step: int, ways: Sequence[Way], measures: Sequence[TensorMeasure]) -> None:
        """Records the measures of one microbatch, and checks the bounds when those of the step are complete."""
        for way, measure in zip(ways, measures, strict=True):
            of_step = self._measures.setdefault((way, step), [])
            of_step.append(measure)
            if len(of_step) < self._microbatches:
                continue
            del self._measures[way, step]
            self._bounds[way], reason = self._bounds.get(way, Bounds()).after(of_step)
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
        """Saves the current bounds, because a snapshot of ``step`` is being taken."""
        self._saved_bounds[step] = dict(self._bounds)
        self._saved_bounds = {s: self._saved_bounds[s] for s in sorted(self._saved_bounds)[-KEPT_MOST:]}
