"""Moves a running pipeline to a faster placement, to one in which more stages have a twin, or back to data-parallel training."""

from __future__ import annotations

from dcnr.orchestrator.placement.cost import predicted
from dcnr.orchestrator.placement.problem import Problem
from dcnr.orchestrator.session.moves import Moves
from dcnr.orchestrator.session.views import TrainingView

_REBALANCE_SHARE = 0.8
"""Share to which a move must shrink the predicted time of the slowest pipeline stage, because predictions are
inexact."""
_REBALANCE_FACTOR = 3.0
"""Multiple of its cost that a move of a session must save over the rest of the run."""


class Rebalancing:
    """Decides whether a better pipeline placement is worth the pause of a move."""

    def __init__(self, session: TrainingView, moves: Moves) -> None:
        self._session, self._moves = session, moves
        self._weighed: Problem | None = None
        """The input of the last search for a faster pipeline placement. The search is not repeated until its input changes."""

    def start(self) -> None:
        if (problem := self._moves.problem()) != self._weighed:
            self._session.effects.flows.start(self._rebalance(problem))

    async def _rebalance(self, problem: Problem) -> None:
        """Move if the predicted gain, at the measured speed, is much larger than the cost of a move, or if a stage can get a twin."""
        session, effects = self._session, self._session.effects
        answer = await self._moves.planned(problem)
        steps, state, limits = session.steps, session.state, effects.limits
        classes = {c.peer: c.numeric_class for c in problem.candidates}
        now = {v: spot.peer for v, spot in state.placement.items()}
        if isinstance(answer, str) or steps is None or not session.running:
            return
        if steps.done_step < session.done_step():
            return  # A better placement waits until the replay has caught up.
        after = {answer.numeric_class or classes[peer] for peer in answer.spots.values()}
        if {spot.numeric_class for spot in state.placement.values()} != after:
            return  # Another numeric class would cost exactness.
        if answer.data_parallel:  # The recipe asks for it, and the pipeline only stood in.
            effects.emit("updater_found", session.id, {"peer": next(iter(answer.spots.values()))})
            self._moves.drain()
            return
        since, first = self._moves.running_since
        done = steps.done_step - first
        if done < limits.rebalance_steps:
            return  # Its speed is not known yet.
        self._weighed = problem
        alone = set(now.values()) - state.twins.keys() if answer.standbys else set()
        if alone:
            effects.emit("pairing", session.id, {"peers": sorted(alone)})
            self._moves.drain()
            return
        if not set(now.values()) <= set(classes):
            return
        before_s = max(stage.seconds for stage in predicted(problem, now).values())
        after_s = max((stage.seconds for stage in answer.stages.values()), default=before_s)
        step_s = (effects.now - since) / done
        gain_s = (1.0 - after_s / before_s) * step_s * (steps.recipe.steps - steps.next_step) if before_s > 0 else 0.0
        # At worst, the host with the slowest uplink sends all states.
        speeds = [effects.nodes.upload_speed(peer).bytes_per_s for peer in session.hosts()]
        sending_s = max((session.peer_snapshots.size_bytes / speed for speed in speeds if speed), default=0.0)
        cost_s = limits.move_cost_s + sending_s
        if after_s > _REBALANCE_SHARE * before_s or gain_s < _REBALANCE_FACTOR * cost_s:
            return
        session.peer_snapshots.stop_s = limits.move_patience_s + 2 * sending_s  # Speeds are inexact.
        effects.emit(
            "rebalancing",
            session.id,
            {"gain_s": round(gain_s, 3), "cost_s": round(cost_s, 3), "stage_s": [before_s, after_s]},
        )
        self._moves.drain()
