"""Finds a second updater for a data-parallel session that has only one, or two of one operator, and moves the session onto both."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.base.sizes import mb
from dcnr.ids import PeerId
from dcnr.orchestrator.placement.problem import Problem
from dcnr.orchestrator.placement.search import place_updaters, updating_bytes
from dcnr.orchestrator.session.moves import Moves
from dcnr.orchestrator.session.views import TrainingView
from dcnr.protocol.machine import Instant


class UpdaterRecruiting:
    """Decides whether a second updater is worth the pause of a move."""

    def __init__(
        self,
        session: TrainingView,
        moves: Moves,
        computes: Callable[[PeerId], bool],
        drop: Callable[[PeerId, str], object],
    ) -> None:
        """``computes`` tells whether a PNode contributes to the session, and so has its frozen weights. ``drop`` drops one of two
        updaters, with a reason."""
        self._session, self._moves, self._computes, self._drop = session, moves, computes, drop
        self._next_attempt_at = session.effects.now
        self._attempts = 0
        """Number of attempts to add a second updater to the current placement, for exponential backoff."""

    def begin(self) -> None:
        self._attempts = 0

    def describe(self) -> str:
        """Tells users what a second updater of this session needs, or which PNode qualifies and why it is not used yet."""
        problem, (host,) = self._moves.problem(), self._session.hosts()
        if (second := self._moves.second_updater(place_updaters(problem))) is not None:
            return f"PNode {second[:8]} can become the second updater in a short stop, unless the session is too short for that"
        node = self._session.effects.nodes[host]
        needs = [
            f"{mb(updating_bytes(problem, tuple(problem.model.vnodes)))} of free memory",
            "the same numeric class",
        ]
        if node.operator:
            needs.append("a certificate of an operator (`dcnr trust issue`)")
        return f"a second updater needs a PNode that updates no other session, with {', '.join(needs[:-1])} and {needs[-1]}"

    def start(self) -> None:
        """Look for a second updater among the PNodes that seem to stay, if the session has long enough to go."""
        session, effects, limits = self._session, self._session.effects, self._session.effects.limits
        (since, first), steps, nodes = self._moves.running_since, session.steps, effects.nodes
        if steps is None or steps.done_step <= first or effects.now < self._next_attempt_at:
            return
        (host,) = session.hosts()
        if session.state.two_updaters and not self._of_one_operator():
            return
        # The steps up to the next one are computed before the move.
        left_s = (effects.now - since) / (steps.done_step - first) * (steps.recipe.steps - steps.next_step)
        cost_s = limits.move_cost_s + nodes.upload_s(host, session.peer_snapshots.size_bytes)
        if cost_s > limits.pairing_share * left_s or steps.done_step < session.done_step():
            return
        long_ago = effects.now - limits.rebalance_every_s
        steady = {p for p, node in nodes.items() if node.linked_at <= long_ago and not nodes.on_probation(p)}
        if session.model.frozen:  # The session would stand still while another PNode downloads the base model.
            steady = set(filter(self._computes, steady))
        if session.state.two_updaters:
            steady = {peer for peer in steady if nodes[peer].operator not in ("", nodes[host].operator)}
            steady = {peer for peer in steady if not nodes[peer].capabilities.often_away}
        effects.flows.start(self._recruit(self._moves.restricted_to(steady), cost_s, limits.pairing_share * left_s))

    def _of_one_operator(self) -> bool:
        nodes = self._session.effects.nodes
        operators = {nodes[peer].operator if peer in nodes else "" for peer in self._session.state.updaters}
        return len(operators) == 1 and "" not in operators

    async def _recruit(self, problem: Problem, cost_s: float, most_s: float) -> None:
        """Move to a placement with a second updater. The session is expected to pause for ``cost_s``, and may do so for ``most_s``."""
        session, effects, instance = self._session, self._session.effects, self._session.state.instance
        second = self._moves.second_updater(await self._moves.planned(problem)) if len(problem.candidates) > 1 else None
        if second is None or not session.running or session.state.instance != instance or session.checkpoints.wanted:
            return
        if session.state.two_updaters:  # The next search finds the same PNode.
            (standby,) = session.state.standbys.values()
            self._drop(standby.peer, f"PNode {second[:8]}, of another operator, takes its place")
            return
        # The time doubles with every attempt that was given up.
        cost_s *= 2**self._attempts
        self._attempts += 1
        self._next_attempt_at = Instant(effects.now + cost_s / effects.limits.pairing_share)
        # Speeds are inexact, and contributors may still be getting weights from the host.
        session.peer_snapshots.heir, session.peer_snapshots.stop_s = (
            second,
            min(most_s, 2 * cost_s) + effects.limits.move_patience_s,
        )
        effects.emit("second_updater", session.id, {"peer": second})
        self._moves.drain()
