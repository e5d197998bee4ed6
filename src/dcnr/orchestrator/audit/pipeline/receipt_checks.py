"""Consistency checks of receipts that need no recomputation."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from math import inf, isfinite

from dcnr.community.trust.receipts import StepReceipt, directed_edges
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, VNodeId
from dcnr.model.model import Segment
from dcnr.model.recipe.recipe import step_loss
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.pipeline.audit import Interval


class ReceiptChecks:
    """Checks a session's receipts against its record, model, log, and the hosts' own reports."""

    def __init__(self, context: AuditContext) -> None:
        self._model = context.model
        self._record = context.record
        self._closed: dict[int, tuple[float, Mapping[VNodeId, float]]] = {}
        """Clipping factor and squared gradient norms of each step that this owner has clipped, to compare receipts with."""
        self._losses: dict[int, Mapping[VNodeId, tuple[str, ...]]] = {}
        """Reported losses of the steps finished under this owner, by step and cost, as in :class:`~dcnr.community.trust.receipts.StepReceipt`."""

    def closed(self, step: int, scale: float, norms: Mapping[VNodeId, float]) -> None:
        """Records a step's clipping factor and the gradient norms from which it follows. Receipts must contain both."""
        self._closed[step] = scale, norms

    def done(self, step: int, losses: Mapping[VNodeId, tuple[float, ...]]) -> None:
        """Records the reported microbatch losses of a finished step. Receipts must contain them."""
        self._losses[step] = {cost: tuple(loss.hex() for loss in values) for cost, values in losses.items()}

    def forget(self, until: int = 0, after: float = inf) -> None:
        """Drops the reported losses and norms of the steps up to ``until`` (no audit needs them) and after ``after`` (rolled back)."""
        self._losses = {step: losses for step, losses in self._losses.items() if until < step <= after}
        self._closed = {step: closed for step, closed in self._closed.items() if until < step <= after}

    def check(
        self,
        interval: Interval,
        peer: PeerId,
        claims: Sequence[StepReceipt],
        host: PeerId,
        segments: tuple[Segment, ...],
    ) -> None:
        """Checks that the receipts of ``peer``, which is ``host`` or its twin, are chained and complete. Raises :class:`ProtocolError`."""
        received, sent = directed_edges(host, segments)
        states = {v for s in segments if s.host == host for v in s.states}
        updated = {v for v in states if self._model.uses(v)}
        costs = {self._model.definition.costs[c].node_id for s in segments if s.host == host for c in s.costs}
        microbatches, clipped = self._record().recipe.microbatches, self._record().recipe.clips_globally
        # The first receipt that arrives here may have an unknown predecessor: that of a twin, or one sent to a previous owner.
        if claims[0].previous != interval.checked.get(peer, claims[0].previous):
            raise ProtocolError(f"the receipt for step {claims[0].step} does not follow the one before")
        for claim in claims:
            scale, _ = self._closed.get(claim.step, (claim.grad_scale if clipped else 1.0, {}))
            if claim.states and claim.grad_scale != scale:
                raise ProtocolError(f"the clipping factor of step {claim.step} is wrong")
            for signed, expected in ((claim.received, received), (claim.sent, sent)):
                if signed.keys() != expected or any(len(hashes) != microbatches for hashes in signed.values()):
                    raise ProtocolError(f"the receipt for step {claim.step} lacks tensors")
            if claim.states.keys() != updated or claim.constant.keys() != states - updated:
                raise ProtocolError(f"the receipt for step {claim.step} lacks states")
            if claim.losses.keys() != costs or any(len(values) != microbatches for values in claim.losses.values()):
                raise ProtocolError(f"the receipt for step {claim.step} lacks losses")

    def check_reports(self, peer: PeerId, claims: Sequence[StepReceipt]) -> None:
        """Raises :class:`ProtocolError` if a host has signed other losses or norms than it had reported."""
        for claim in claims:
            losses = self._losses.get(claim.step, claim.losses)
            if any(losses[cost] != values for cost, values in claim.losses.items()):
                raise ProtocolError(f"PNode {peer} has reported other losses in step {claim.step}")
            _, norms = self._closed.get(claim.step, (1.0, {}))
            if norms and claim.squares != {v: norms[v] for v in claim.states if isfinite(norms[v])}:
                raise ProtocolError(f"PNode {peer} has reported other norms of gradients in step {claim.step}")

    def is_finite(self, claims: Collection[StepReceipt]) -> bool:
        """Whether all hosts together have signed finite numbers for a step."""
        losses = {cost: values for claim in claims for cost, values in claim.losses.items()}
        costs = self._model.definition.costs
        total = step_loss([list(map(float.fromhex, losses[c.node_id])) for c in costs], [c.weight for c in costs])
        return isfinite(total) and not any(claim.not_finite for claim in claims)
