"""Lets replicas take turns on a decoder that applies one adapter at a time, and for which a change of the adapter costs several steps."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dcnr.compute.inference.sequences import Sequence

TURN_STEPS: Final = 16
"""Decode steps in a turn. The responses of other replicas pause meanwhile: for a quarter of a second at 64 tokens per second."""


class AdapterTurns:
    """Chooses the replica whose sequences a step computes, round robin."""

    def __init__(self) -> None:
        self._replica, self._steps_left = 0, 0

    def choose(self, running: Iterable[Sequence]) -> list[Sequence]:
        """Returns those of the ``running`` sequences whose turn it is."""
        sequences = list(running)
        replicas = sorted({seq.replica for seq in sequences})
        if replicas and (not self._steps_left or self._replica not in replicas):
            self._replica = next((replica for replica in replicas if replica > self._replica), replicas[0])
            self._steps_left = TURN_STEPS
        return [seq for seq in sequences if seq.replica == self._replica]

    def count_step(self, *, prefills: bool) -> None:
        """Notes a step. One that ``prefills`` ends the turn, because it takes as long as many others."""
        self._steps_left = 0 if prefills else self._steps_left - 1
