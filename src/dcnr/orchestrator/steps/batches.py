"""The examples of each step of a session, their lengths, and the number of their valid targets."""

from __future__ import annotations

import math
from contextlib import suppress

from dcnr.errors import InvalidData
from dcnr.model.metrics import predicts_tokens
from dcnr.model.model import Model
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.steps.targets import Targets, load_lengths
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record

_SIZES_PER_DOUBLING = 8
"""Resolution of microbatch sizes. It is about that of timing, and load balancing is faster with few different sizes."""


class Batches:
    """The training batches of a session, which follow from its record alone."""

    def __init__(self, model: Model, record: Record, targets: Targets) -> None:
        self.model, self.record, self.targets = model, record, targets
        self.rows_per_step = None if predicts_tokens(model) and not model.trims_padding else record.recipe.batch_size
        """Examples per step; ``None`` if throughput is counted in tokens. Of chat examples, only the answers' tokens are known here."""
        self._valid_targets: tuple[m.CostTargets, ...] = ()
        """The valid targets of every step, if all examples have equally many."""
        self._lengths: list[float] | None = None
        """The tokens of each training example as a multiple of the mean; empty = they count as equal; ``None`` = nobody has asked."""

    def measure_examples(self, effects: Effects) -> None:
        """Begins to read the lengths of the examples of a session with an int8 base. No step waits for them."""

        async def read() -> None:
            with suppress(InvalidData):  # The error is reported when the examples are read.
                lengths = await load_lengths(effects, self.record)
                total = max(sum(lengths), 1)
                self._lengths = [max(length, 1) * len(lengths) / total for length in lengths]

        if self._lengths is None and self.model.int8_base and self.model.trims_padding:
            self._lengths = []
            effects.flows.start(read())

    def sizes(self, step: int) -> list[float]:
        """Returns the tokens of each microbatch of a step, roughly, as a multiple of the mean; empty = they count as equal."""
        if not (lengths := self._lengths):
            return []
        recipe = self.record.recipe
        examples = (self.record.examples(step, number, recipe.rows) for number in range(recipe.microbatches))
        sizes = (sum(lengths[row] for row in rows) / recipe.rows for rows in examples)
        return [2 ** (round(_SIZES_PER_DOUBLING * math.log2(size)) / _SIZES_PER_DOUBLING) for size in sizes]

    def valid_targets(self, step: int) -> tuple[m.CostTargets, ...]:
        """For each loss, the number of targets in the whole step that are not ignored."""
        batch_size = self.record.recipe.batch_size
        if self.record.valid_targets_per_row < 0:
            return self.targets.of(self.model, "train", self.record.examples(step, 0, batch_size))
        if not self._valid_targets:
            self._valid_targets = self.targets.of(self.model, "train", range(batch_size))
        return self._valid_targets
