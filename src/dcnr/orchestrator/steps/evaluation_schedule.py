"""Decides when a training session is evaluated on held-out examples: only at committed checkpoints, and one at a time."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from dcnr.errors import ProtocolError
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.events import Evaluated
from dcnr.protocol.session.log import Base, Entry

OnEvaluated = Callable[[Evaluated | str], None]
"""Callback for an evaluation's result, or for the reason why there is none."""


def results_in(entry: bytes) -> dict[int, Mapping[str, Any]]:
    """Extracts the evaluation results from a stored entry of a session's log, by step. A malformed entry has none."""
    try:
        body = Entry.from_bytes(entry).body
        return {int(data["step"]): data for data in (*body.get("earlier_validations", ()), body["validation"])}
    except (ProtocolError, KeyError, TypeError, ValueError):
        return {}


class EvaluationSchedule:
    """Schedules a session's evaluations. ``compute(checkpoint, most examples, callback)`` runs one; then come ``emit`` and ``over``."""

    def __init__(
        self,
        *,
        recipe: Callable[[], Recipe],
        compute: Callable[[Base, int, OnEvaluated], None],
        emit: Callable[[Evaluated], None],
        over: Callable[[], None],
    ) -> None:
        self.busy = False
        self._recipe, self._compute, self._emit, self._over = recipe, compute, emit, over
        self._next = recipe().eval_every
        self._last: Base | None = None
        """The final checkpoint, while it waits for an earlier evaluation. Unlike others it cannot be skipped in favor of a later one."""
        self.newest: Mapping[str, Any] = {}
        self.results: dict[int, Mapping[str, Any]] = {}
        """The result of every evaluation by this owner, by step."""
        self._unlogged: list[Mapping[str, Any]] = []

    def logged(self) -> dict[str, Any]:
        """Evaluation results to put into the log entry that is being written: the newest, and earlier ones that no entry has yet."""
        earlier, self._unlogged = self._unlogged[:-1], []
        if not self.newest:
            return {}
        return {"validation": self.newest, **({"earlier_validations": earlier} if earlier else {})}

    def resume_after(self, step: int) -> None:
        """Schedules the next evaluation after ``step``, up to which everything was evaluated, for example by a previous owner."""
        every = self._recipe().eval_every
        if every:
            self._next = (step // every + 1) * every

    def evaluate_if_due(self, base: Base) -> None:
        """Evaluates a newly committed checkpoint if that is due and no other evaluation is running."""
        recipe = self._recipe()
        due = recipe.eval_every > 0 and (base.step >= self._next or base.step == recipe.steps)
        if self.busy and base.step == recipe.steps:
            self._last = base
        if not due or self.busy:
            return
        self.resume_after(base.step)
        self.busy = True

        def evaluated(result: Evaluated | str) -> None:
            self.busy = False
            if isinstance(result, Evaluated):
                self.newest = self.results[result.step] = result.data()
                self._unlogged.append(self.newest)
                self._emit(result)
            last, self._last = self._last, None
            if last is not None:
                self.evaluate_if_due(last)
            self._over()

        self._compute(base, recipe.eval_batches * recipe.batch_size, evaluated)
