"""The examples of each step of a session, and the number of their valid targets."""

from __future__ import annotations

from dcnr.model.metrics import predicts_tokens
from dcnr.model.network import Network
from dcnr.orchestrator.steps.targets import Targets
from dcnr.protocol import messages as m
from dcnr.session.record import Record


class Batches:
    """The training batches of a session, which follow from its record alone."""

    def __init__(self, network: Network, record: Record, targets: Targets) -> None:
        self.network, self.record, self.targets = network, record, targets
        self.rows_per_step = (
            None if predicts_tokens(network) and not network.trims_padding else record.recipe.batch_size
        )
        """Examples per step; ``None`` if throughput is counted in tokens. Of chat examples, only the answers' tokens are known here."""
        self._valid_targets: tuple[m.CostTargets, ...] = ()
        """The valid targets of every step, if all examples have equally many."""

    def valid_targets(self, step: int) -> tuple[m.CostTargets, ...]:
        """For each loss, the number of targets in the whole step that are not ignored."""
        batch_size = self.record.recipe.batch_size
        if self.record.valid_targets_per_row < 0:
            return self.targets.of(self.network, "train", self.record.examples(step, 0, batch_size))
        if not self._valid_targets:
            self._valid_targets = self.targets.of(self.network, "train", range(batch_size))
        return self._valid_targets
