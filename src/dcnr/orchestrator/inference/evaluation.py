"""Evaluation: the loss and accuracy of a checkpoint on held-out examples."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from dcnr.ids import PeerId
from dcnr.model import metrics
from dcnr.orchestrator.inference.read_only import ReadOnlyPlacement
from dcnr.orchestrator.steps.evaluation_schedule import OnEvaluated
from dcnr.protocol import messages as m
from dcnr.protocol.session.events import Evaluated


@dataclass(kw_only=True, eq=False)
class Evaluation(ReadOnlyPlacement):
    """Runs the first ``examples`` held-out examples through a checkpoint, in pipelined microbatches. It is not retried if it is lost."""

    examples: int
    targets: tuple[m.CostTargets, ...]
    """Number of valid targets of each cost node, in all microbatches together."""
    then: OnEvaluated
    losses: dict[tuple[int, int], m.Loss] = field(default_factory=dict)
    """Reported losses, by microbatch and index of the cost node."""

    @property
    def window(self) -> int:
        return self.segments + 1

    def _open_next(self) -> None:
        # Count from the oldest open microbatch: hosts forget what is further behind the newest one than the window.
        while self.newest_step - self.done_step < self.window:
            if (first := self.newest_step * self.rows) >= self.examples:
                return
            self._open(rows=tuple(range(first, min(first + self.rows, self.examples))), targets=self.targets)

    def report(self, peer: PeerId, message: m.Message) -> None:
        costs = [cost.node_id for cost in self.model.definition.costs]
        if isinstance(message, m.Loss) and message.step in self.waiting and message.vnode in costs:
            self.losses[message.step, costs.index(message.vnode)] = message
        super().report(peer, message)

    def _on_microbatch_done(self) -> None:
        if self.done_step * self.rows < self.examples:
            self.advance()
            return
        loss = sum(
            cost.weight * sum(report.loss for report in self._reports(index))
            for index, cost in enumerate(self.model.definition.costs)
        )
        self.close()
        if math.isfinite(loss):
            self.then(self._result(loss))
        else:
            self._on_lost(f"the loss is {loss}, which is not finite")

    def _on_lost(self, reason: str) -> None:
        self.effects.emit("evaluation_skipped", self.source.id, {"step": self.base.step, "reason": reason})
        self.then(reason)

    _on_refused = _on_lost

    def _reports(self, cost: int) -> list[m.Loss]:
        """The losses of the cost node with this index, in the order of the microbatches."""
        return [self.losses[step, cost] for step in range(1, self.newest_step + 1) if (step, cost) in self.losses]

    def _result(self, loss: float) -> Evaluated:
        model, cost = self.model, metrics.classifier(self.model)
        accuracies: list[float] = []
        if cost is not None and self.top_k:
            index = model.definition.costs.index(cost)
            counts = [report.correct for report in self._reports(index)]
            # The counts come from PNodes, so their shape is checked.
            if len(counts) == self.newest_step and all(len(correct) == len({1, self.top_k}) for correct in counts):
                targets = max(self.targets[index].count, 1)
                accuracies = [sum(column) / targets for column in zip(*counts, strict=True)]
        perplexity = metrics.predicts_tokens(model) and metrics.is_entropy(model.definition)
        return Evaluated(
            step=self.base.step,
            loss=loss,
            rows=self.examples,
            held_out=self.source.record.rows_validation,
            accuracy=accuracies[0] if accuracies else None,
            top_k=self.top_k if len(accuracies) > 1 else None,
            top_k_accuracy=accuracies[1] if len(accuracies) > 1 else None,
            perplexity=metrics.perplexity(loss) if perplexity else None,
        )
