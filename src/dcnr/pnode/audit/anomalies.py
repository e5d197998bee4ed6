"""Anomaly detection on the activations and gradients that a pipeline stage receives from other PNodes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from dcnr.community.trust.bounds import Bounds, TensorMeasure
from dcnr.community.trust.receipts import DirectedEdge
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Send
from dcnr.protocol.messages import Direction

KEPT_MOST = 4
"""Number of snapshots for which the anomaly detector saves its bounds. Rollbacks go to the last peer snapshot or two checkpoints."""


class AnomalyDetector:
    """Tracks running bounds of the tensors received on ``directed_edges`` (edge, direction), and reports outliers to the session's owner."""

    def __init__(self, host: Assignment, directed_edges: Collection[DirectedEdge], microbatches: int) -> None:
        self._host = host
        self._directed_edges = directed_edges
        self._microbatches = microbatches
        self._measures: dict[tuple[DirectedEdge, int], list[TensorMeasure]] = {}
        """Norm and direction of each received tensor, by ((edge, direction), step), until all microbatches of the step have arrived."""
        self._bounds: dict[DirectedEdge, Bounds] = {}
        self._saved_bounds: dict[int, dict[DirectedEdge, Bounds]] = {}
        """The anomaly detector's bounds as they were at each step with a snapshot, to be restored after a rollback."""

    def inherit(self, before: AnomalyDetector, base_step: int) -> None:
        """Restores the anomaly bounds that an earlier placement here had after ``base_step``, so that they also apply to a new sender."""
        kept = before._saved_bounds.get(base_step, {})
        self._bounds = {
            directed_edge: bounds for directed_edge, bounds in kept.items() if directed_edge in self._directed_edges
        }
        self.keep(base_step)

    def among(self, edges: Iterable[int], direction: Direction) -> tuple[DirectedEdge, ...]:
        """Returns the (edge, direction) pairs among ``edges`` whose incoming tensors are checked for anomalies."""
        return tuple(directed_edge for edge in edges if (directed_edge := (edge, direction)) in self._directed_edges)

    def measured(self, step: int, directed_edges: Sequence[DirectedEdge], measures: Sequence[TensorMeasure]) -> None:
        """Records the norms and directions of a microbatch's received tensors. When a step has all, reports outliers to the owner."""
        for directed_edge, measure in zip(directed_edges, measures, strict=True):
            of_step = self._measures.setdefault((directed_edge, step), [])
            of_step.append(measure)
            if len(of_step) < self._microbatches:
                continue
            del self._measures[directed_edge, step]
            self._bounds[directed_edge], reason = self._bounds.get(directed_edge, Bounds()).after(of_step)
            if reason:
                host, (edge, direction) = self._host, directed_edge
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
        """Saves the current anomaly bounds for a later rollback, because a snapshot of ``step`` is being taken."""
        self._saved_bounds[step] = dict(self._bounds)
        self._saved_bounds = {s: self._saved_bounds[s] for s in sorted(self._saved_bounds)[-KEPT_MOST:]}
