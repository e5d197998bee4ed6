"""The finished steps and evaluations of a session, as clients hear of them: each once, and in order."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dcnr.ids import PeerId
from dcnr.orchestrator.audit.findings import TRAINING_FLOPS
from dcnr.orchestrator.inference.evaluation_schedule import results_in
from dcnr.orchestrator.steps.targets import UNCOUNTED, load_targets
from dcnr.session import events
from dcnr.session.log import log_key

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class History:
    """See the module's docstring."""

    def __init__(self, owner: Owner) -> None:
        self.steps: list[events.StepDone] = []
        self._owner = owner
        self._shares: tuple[int, Counter[PeerId]] = 0, Counter()
        """An entry of the log, and the FLOP of each PNode in a step with its placement."""
        self._inherited = 0
        """Index of the newest log entry that an earlier owner may have written."""
        self._searched = 0
        """Index of the newest log entry whose evaluation results are in ``_evaluated``."""
        self._evaluated: dict[int, Mapping[str, Any]] = {}

    async def load(self) -> None:
        """Read the history before this start: the steps up to the newest commit, with their losses."""
        known, self._inherited = self._owner.commits, self._owner.state.last
        await known.load_losses()
        self.steps = [
            self._event(step, loss, known.scales.get(step, 1.0), {}) for step, loss in sorted(known.losses.items())
        ]

    async def evaluations(self) -> list[Mapping[str, Any]]:
        """The data of all ``evaluated`` events, by ascending step. Those of earlier owners are read from the log on the first call."""
        owner = self._owner
        entries: dict[int, bytes] = {}

        async def read(index: int) -> None:
            entries[index] = await owner.effects.read(log_key(owner.id, index)) or b""

        while owner.recipe.eval_every and self._searched < self._inherited:
            last = min(self._searched + owner.effects.limits.log_reads, self._inherited)
            await owner.effects.flows.together([read(index) for index in range(self._searched + 1, last + 1)])
            while self._searched < last:  # A concurrent call may have searched some of these entries.
                self._searched += 1
                self._evaluated |= results_in(entries[self._searched])
            entries.clear()
        return [data for _, data in sorted((self._evaluated | owner.evaluations.results).items())]

    async def count_targets(self) -> None:
        """Find out first which targets are ignored, if this orchestrator has not continued the session itself. Raises
        :class:`InvalidData`."""
        owner = self._owner
        if owner.opens.targets is UNCOUNTED:
            owner.opens.targets = await load_targets(owner.effects, owner.network, owner.record)
            self.steps = [replace(event, tokens=self._tokens(event.step)) for event in self.steps]

    def add(self, step: int, loss: float, scale: float, metrics: Mapping[str, float]) -> None:
        """Report a step as done, once: replayed steps are not reported."""
        owner = self._owner
        owner.commits.step_known(step, loss, scale)
        self._count()
        event = self._event(step, loss, scale, metrics)
        if event.step > owner.done_step():
            self.steps.append(event)
            owner.emit(event)
            return
        position = bisect_left(self.steps, event.step, key=lambda known: known.step)
        if self.steps[position].step == event.step:
            self.steps[position] = event  # It may have had a wrong result.

    def _count(self) -> None:
        """Tell the roster what the hosts of a pipeline and their twins have computed for a step."""
        owner, state = self._owner, self._owner.state
        if state.data_parallel:
            return
        if self._shares[0] != state.last:
            self._shares = state.last, Counter()
            for vnode, spot in state.placement.items():
                flops = TRAINING_FLOPS * owner.recipe.batch_size * owner.network.vnodes[vnode].flops_per_row
                self._shares[1].update({each.peer: flops for each in (spot, state.standbys.get(spot.peer, spot))})
        for peer, flops in self._shares[1].items():
            owner.effects.nodes.count(peer, flops)

    def _event(self, step: int, loss: float, scale: float, metrics: Mapping[str, float]) -> events.StepDone:
        owner = self._owner
        return events.StepDone(
            step=step,
            loss=loss,
            learning_rate=owner.recipe.learning_rate(step),
            grad_scale=scale,
            tokens=self._tokens(step),
            metrics=metrics,
            rows=owner.opens.rows_per_step,
        )

    def _tokens(self, step: int) -> int:
        return sum(targets.count for targets in self._owner.opens.valid_targets(step))
