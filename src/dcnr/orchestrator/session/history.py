"""The finished steps and evaluations of a session, as clients hear of them: each once, and in order."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.batches import Batches
from dcnr.orchestrator.steps.commits import Commits
from dcnr.orchestrator.steps.evaluation_schedule import EvaluationSchedule, results_in
from dcnr.orchestrator.steps.targets import UNCOUNTED, load_targets
from dcnr.protocol.session import events
from dcnr.protocol.session.log import log_key


class History:
    """The ``step_done`` and ``evaluated`` events of a session, including those of earlier owners."""

    def __init__(
        self,
        log: SessionLog,
        commits: Commits,
        batches: Batches,
        evaluations: EvaluationSchedule,
        recipe: Callable[[], Recipe],
    ) -> None:
        self._effects, self._id, self._log, self._commits = log.effects, log.id, log, commits
        self._batches, self._evaluations, self._recipe = batches, evaluations, recipe
        self.steps: list[events.StepDone] = []
        self._inherited = 0
        """Index of the newest session log entry that an earlier owner may have written. Its evaluation results are searched for up to here."""
        self._searched = 0
        """Index up to which the session log has been searched for the evaluation results of earlier owners."""
        self._evaluated: dict[int, Mapping[str, Any]] = {}

    @property
    def done_step(self) -> int:
        return self.steps[-1].step if self.steps else 0

    async def load(self) -> None:
        """Load the losses of the steps up to the newest checkpoint from the store."""
        known, self._inherited = self._commits, self._log.state.last
        await known.load_losses()
        self.steps = [
            self._event(step, loss, known.scales.get(step, 1.0), {}) for step, loss in sorted(known.losses.items())
        ]

    async def evaluations(self) -> list[Mapping[str, Any]]:
        """The data of all ``evaluated`` events, by ascending step. Those of earlier owners are read from the log on the first call."""
        entries: dict[int, bytes] = {}

        async def read(index: int) -> None:
            entries[index] = await self._effects.read(log_key(self._id, index)) or b""

        while self._recipe().eval_every and self._searched < self._inherited:
            last = min(self._searched + self._effects.limits.log_reads, self._inherited)
            await self._effects.flows.together([read(index) for index in range(self._searched + 1, last + 1)])
            while self._searched < last:  # A concurrent call may have searched some of these entries.
                self._searched += 1
                self._evaluated |= results_in(entries[self._searched])
            entries.clear()
        return [data for _, data in sorted((self._evaluated | self._evaluations.results).items())]

    async def count_targets(self) -> None:
        """Count the dataset's targets that enter the loss, and correct the token counts of past steps. That is only needed if this
        orchestrator has not owned the session so far. Raises :class:`InvalidData`."""
        if self._batches.targets is UNCOUNTED:
            self._batches.targets = await load_targets(self._effects, self._batches.model, self._batches.record)
            self.steps = [replace(event, tokens=self._tokens(event.step)) for event in self.steps]

    def add(self, step: int, loss: float, scale: float, metrics: Mapping[str, float]) -> None:
        """Emit the ``step_done`` event of a new step. A step that is recomputed after a rollback only replaces its entry in the history."""
        event = self._event(step, loss, scale, metrics)
        if event.step > self.done_step:
            self.steps.append(event)
            self._effects.emit(event.kind, self._id, event.data())
            return
        position = bisect_left(self.steps, event.step, key=lambda known: known.step)
        if self.steps[position].step == event.step:
            self.steps[position] = event  # It may have had a wrong result.

    def _event(self, step: int, loss: float, scale: float, metrics: Mapping[str, float]) -> events.StepDone:
        return events.StepDone(
            step=step,
            loss=loss,
            learning_rate=self._recipe().learning_rate(step),
            grad_scale=scale,
            tokens=self._tokens(step),
            metrics=metrics,
            rows=self._batches.rows_per_step,
        )

    def _tokens(self, step: int) -> int:
        return sum(targets.count for targets in self._batches.valid_targets(step))
