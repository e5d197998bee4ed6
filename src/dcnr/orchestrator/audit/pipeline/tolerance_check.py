"""A recomputation by a PNode of another numeric class, whose results are never equal but close.

It computes only the first step of the interval, because weights drift apart with every update. When it has signed its receipt, it reads
what the audited PNode has sent in that step from those who have received it, and reports how far that is from its own tensors.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dcnr.community.trust.receipts import DirectedEdge
from dcnr.community.trust.tolerance import SKETCH
from dcnr.ids import Epoch, PeerId, VNodeId
from dcnr.orchestrator.audit.pipeline.audit import Audit
from dcnr.orchestrator.audit.pipeline.recomputing import Recomputation
from dcnr.protocol import messages as m


class ToleranceCheck(Recomputation):
    """A recomputation on another numeric class, which compares tensors within a tolerance instead of comparing hashes."""

    def __init__(self, *, audit: Audit, **options: Any) -> None:
        assert audit.across is not None
        self._receivers = audit.across
        self._left: list[m.Compare] = []
        """Tensor comparisons that the auditor has yet to answer. Only the first was sent, so that it needs little memory."""
        self._deviations: list[m.Deviation] = []
        self._losses: dict[int, dict[VNodeId, float]] = {}
        """The auditor's losses, by microbatch and cost."""
        super().__init__(audit=replace(audit, claims=audit.claims[:1]), **options)

    def _ticket(self) -> m.Tickets:
        return replace(super()._ticket(), compared=True)

    def report(self, message: m.Message) -> None:
        if isinstance(message, m.Compared):
            self._compared(message)
        elif isinstance(message, m.Loss):
            self._losses.setdefault(message.microbatch, {})[message.vnode] = message.loss
        else:
            super().report(message)

    def _computed(self) -> None:
        audit, sent = self.audit, self.audit.claims[0].sent
        by_receiver: dict[PeerId, list[DirectedEdge]] = {}
        for directed_edge in sorted(self._receivers):
            by_receiver.setdefault(self._receivers[directed_edge].host.peer, []).append(directed_edge)
        self._left = [
            m.Compare(
                session=self.id,
                epoch=Epoch(0),
                instance=audit.interval.instance,
                step=audit.interval.first,
                microbatch=microbatch,
                tensors=tuple(
                    m.KeptTensor(edge=edge, direction=direction, sha256=sent[edge, direction][microbatch])
                    for edge, direction in directed_edges
                ),
                keeper=receiver,
                addresses=self._receivers[directed_edges[0]].host.addresses,
                token=audit.token,
            )
            for microbatch in range(audit.microbatches)
            for receiver, directed_edges in by_receiver.items()
        ]
        self._effects.send(self.auditor, self._left[0])

    def _compared(self, answer: m.Compared) -> None:
        """Handles the answer to the pending ``Compare``, and sends the next. Duplicates, which come on new links, are ignored."""
        if self._over or not self._left:
            return
        asked = self._left[0]
        if (answer.microbatch, answer.keeper) != (asked.microbatch, asked.keeper):
            return
        if [len(deviation.sketch) for deviation in answer.deviations] != [SKETCH] * len(asked.tensors):
            self.lost("the auditor has given an invalid comparison")
            return
        self._heard_at = self._effects.awake
        # The loss of a microbatch is a part of that of the step.
        loss = self.audit.microbatches * min(self._losses.get(asked.microbatch, {}).values(), default=0.0)
        for tensor, deviation in zip(asked.tensors, answer.deviations, strict=True):
            tolerance = self._receivers[tensor.edge, tensor.direction].tolerance(loss)
            sketch = tuple(part / tolerance for part in deviation.sketch)
            self._deviations.append(m.Deviation(error=deviation.error / tolerance, sketch=sketch))
        self._left.pop(0)
        if self._left:
            self._effects.send(self.auditor, self._left[0])
        else:
            self._finish(
                replace(
                    self._result(),
                    deviations=tuple(self._deviations),
                    reason="its numeric class is another one: the largest difference is "
                    f"{max(deviation.error for deviation in self._deviations):.3g} times the tolerance",
                )
            )
