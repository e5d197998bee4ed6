"""Moves VNodes away from a host that leaves, is drained or quarantined or cannot reach another host, or to a better placement, such as one
with a second updater.

A move costs no step. The session opens nothing beyond some step until the state after that step is complete, on PNodes or
as a commit. Then everything is placed again from there, without the hosts that leave.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.machine import Instant
from dcnr.model.memory import mb
from dcnr.orchestrator.placement.cost import predicted
from dcnr.orchestrator.placement.problem import Placement, Problem
from dcnr.orchestrator.placement.refusals import usable
from dcnr.orchestrator.placement.search import updated, updating_bytes
from dcnr.protocol import messages as m

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Moves:
    """See the module's docstring."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._planning = False
        self._found: Problem | None = None
        """The situation for which a placement was found, to which a move is in progress."""
        self._hopeless: tuple[Problem, str] | None = None
        """The situation for which no placement was found, and the reason."""
        self._confined: Problem | None = None
        """The situation for which there was no placement without two hosts that cannot reach each other."""
        self._weighed: Problem | None = None
        """The situation for which no better placement was found."""
        self._weigh_at = owner.effects.now
        self._since = (owner.effects.now, 0)
        """When the placement started to run, and after which step."""
        self._pair_at = owner.effects.now
        """When a session with one updater may stop for a second one again."""
        self._pairings = 0
        """Number of such attempts since a placement has started."""

    def began(self, done_step: int) -> None:
        """Called when a placement starts to run."""
        effects = self._owner.effects
        self._since, self._pairings = (effects.now, done_step), 0
        self._weigh_at = Instant(effects.now + effects.limits.rebalance_every_s)

    def leaving(self) -> list[PeerId]:
        """Hosts that have to hand over their VNodes."""
        found = ((peer, self._owner.effects.nodes.usable(peer)) for peer in self._owner.hosts())
        return sorted(peer for peer, node in found if node is not None and not node.available)

    def _problem(self) -> Problem:
        """Without the PNodes that leave, and without one of two that cannot reach each other."""
        return self._owner.placing.problem(last_resort=True)

    async def _planned(self, problem: Problem) -> Placement | str:
        self._planning = True
        answer = await self._owner.effects.planned(problem)
        self._planning = False
        return answer

    def _empty_pipeline(self) -> None:
        """Open nothing beyond the next state that is complete. Then :meth:`place` is called."""
        self._owner.peer_snapshots.wanted = True
        self._owner.advance()

    def move_if_needed(self) -> None:
        """Start a move if a host leaves or another placement would be much better, unless one is in progress."""
        owner, effects = self._owner, self._owner.effects
        if self._planning or not owner.running or owner.state.two_updaters:  # One of them just goes on alone.
            return
        if self.leaving():
            problem = self._problem()
            if self._hopeless is not None and self._hopeless[0] == problem:
                self.refuse(self._hopeless[1])
            elif not (owner.peer_snapshots.wanted and self._found == problem):
                effects.flows.start(self._replace_leaving(problem))
        elif effects.now >= self._weigh_at and not owner.peer_snapshots.wanted:
            self._weigh_at = Instant(effects.now + effects.limits.rebalance_every_s)
            if owner.state.data_parallel:
                self._pair_if_worthwhile()
                return
            problem = self._problem()
            if problem != self._weighed:
                effects.flows.start(self._rebalance(problem))

    async def _replace_leaving(self, problem: Problem) -> None:
        """Look for a placement without the hosts that leave, once for every situation."""
        owner = self._owner
        answer = await self._planned(problem)
        if not owner.running or not self.leaving():
            return
        if problem != self._problem():
            self.move_if_needed()  # Meanwhile other hosts leave too, or a PNode has joined.
        elif isinstance(answer, str):
            self._hopeless = problem, answer
            owner.effects.emit("no_place_to_move", owner.id, {"from": self.leaving(), "reason": answer})
            self._stay(answer)
        else:
            self._found = problem
            if not owner.peer_snapshots.wanted:
                owner.effects.emit("moving", owner.id, {"from": self.leaving()})
            self._empty_pipeline()

    def _stay(self, reason: str) -> None:
        self._owner.peer_snapshots.release()
        self.refuse(reason)
        self._owner.advance()

    def place(self) -> None:
        """Called when the pipeline is empty and the state is complete. Until a new placement is found and logged, the session
        can still continue with the old one."""
        if not self._planning:
            heir = None if self.leaving() else self._owner.peer_snapshots.heir
            problem = self._problem() if heir is None else self._with({heir})
            self._owner.effects.flows.start(self._place(problem, pairing=heir is not None))

    async def _place(self, problem: Problem, *, pairing: bool) -> None:
        owner, instance = self._owner, self._owner.state.instance

        def complete() -> bool:
            return owner.running and owner.peer_snapshots.held() and owner.state.instance == instance

        answer = await self._planned(problem)
        if not complete():
            return
        if isinstance(answer, str):
            self._stay(answer)
            return
        if pairing and self._second(answer) is None:  # It has gone meanwhile.
            owner.peer_snapshots.release()
            owner.advance()
            return
        self._planning = True
        base = await owner.peer_snapshots.choose_base()
        self._planning = False
        if complete() and base.step < owner.done_step():
            # The session has continued, while the store took its time with the manifest. The next state is moved instead.
            owner.advance()
        elif complete():
            owner.placing.move(answer, base)

    async def _rebalance(self, problem: Problem) -> None:
        """Move only if the predicted gain, at the measured speed, is much larger than the cost of a move, or if parts that only one PNode
        computes can get a second one."""
        owner, effects = self._owner, self._owner.effects
        answer = await self._planned(problem)
        steps, state, limits = owner.steps, owner.state, effects.limits
        classes = {c.peer: c.numeric_class for c in problem.candidates}
        now = {v: spot.peer for v, spot in state.placement.items()}
        if isinstance(answer, str) or steps is None or not owner.running:
            return
        if {spot.numeric_class for spot in state.placement.values()} != {classes[p] for p in answer.spots.values()}:
            return  # Another numeric class would cost exactness.
        since, first = self._since
        done = steps.done_step - first
        if done < limits.rebalance_steps or steps.done_step < owner.done_step():
            return  # Its speed is not known yet, or it computes steps again.
        self._weighed = problem
        alone = set(now.values()) - state.twins.keys() if answer.standbys else set()
        if alone:
            effects.emit("pairing", owner.id, {"peers": sorted(alone)})
            self._empty_pipeline()
            return
        if not set(now.values()) <= set(classes):
            return
        before_s = max(stage.seconds for stage in predicted(problem, now).values())
        after_s = max((stage.seconds for stage in answer.stages.values()), default=before_s)
        step_s = (effects.now - since) / done
        gain_s = (1.0 - after_s / before_s) * step_s * (steps.recipe.steps - steps.next_step) if before_s > 0 else 0.0
        # At most, the host with the slowest line sends all states.
        speeds = [effects.nodes.upload_speed(peer).bytes_per_s for peer in owner.hosts()]
        sending_s = max((owner.peer_snapshots.size_bytes / speed for speed in speeds if speed), default=0.0)
        cost_s = limits.move_cost_s + sending_s
        if after_s > limits.rebalance_share * before_s or gain_s < limits.rebalance_factor * cost_s:
            return
        owner.peer_snapshots.stop_s = limits.move_patience_s + 2 * sending_s  # Speeds are inexact.
        effects.emit(
            "rebalancing",
            owner.id,
            {"gain_s": round(gain_s, 3), "cost_s": round(cost_s, 3), "stage_s": [before_s, after_s]},
        )
        self._empty_pipeline()

    def _with(self, others: Collection[PeerId]) -> Problem:
        """With the hosts and these PNodes only."""
        problem, hosts = self._problem(), self._owner.hosts()
        return replace(problem, candidates=tuple(c for c in problem.candidates if c.peer in hosts or c.peer in others))

    def _second(self, answer: Placement | str) -> PeerId | None:
        """The second updater of a placement in which the first one stays."""
        if isinstance(answer, str) or not answer.data_parallel or answer.spots != self._owner.state.spots():
            return None
        return next(iter(answer.standbys.values()), None)

    def second_updater(self) -> str:
        """For people: what a second updater of this session needs, or which PNode qualifies and why it is not used yet."""
        problem, (host,) = self._problem(), self._owner.hosts()
        if (second := self._second(updated(problem, usable(problem)[0]))) is not None:
            return f"PNode {second[:8]} can become the second updater in a short stop, unless the session is too short for that"
        node = self._owner.effects.nodes[host]
        needs = [
            f"{mb(updating_bytes(problem, tuple(problem.network.vnodes)))} of free memory",
            "the same numeric class",
        ]
        if node.operator:
            needs.append("a certificate of another operator (`dcnr trust issue`)")
        return f"a second updater needs a PNode that updates no other session, with {', '.join(needs[:-1])} and {needs[-1]}"

    def _pair_if_worthwhile(self) -> None:
        """Look for a second updater among the PNodes that seem to stay, if the session has long enough to go."""
        owner, effects, limits = self._owner, self._owner.effects, self._owner.effects.limits
        (since, first), steps, nodes = self._since, owner.steps, effects.nodes
        if steps is None or steps.done_step <= first or effects.now < self._pair_at:
            return
        (host,) = owner.hosts()
        # The steps up to the next one are computed before the move.
        left_s = (effects.now - since) / (steps.done_step - first) * (steps.recipe.steps - steps.next_step)
        cost_s = limits.move_cost_s + nodes.upload_s(host, owner.peer_snapshots.size_bytes)
        if cost_s > limits.pairing_share * left_s or steps.done_step < owner.done_step():
            return
        long_ago = effects.now - limits.rebalance_every_s
        steady = {p for p, node in nodes.items() if node.linked_at <= long_ago and not nodes.on_probation(p)}
        effects.flows.start(self._pair(self._with(steady), cost_s, limits.pairing_share * left_s))

    async def _pair(self, problem: Problem, cost_s: float, most_s: float) -> None:
        """The session is expected to stop for ``cost_s``, and may do so for ``most_s``."""
        owner, effects, instance = self._owner, self._owner.effects, self._owner.state.instance
        second = self._second(await self._planned(problem)) if len(problem.candidates) > 1 else None
        if second is None or not owner.running or owner.state.instance != instance or owner.checkpoints.wanted:
            return
        # The time doubles with every attempt that was given up.
        cost_s *= 2**self._pairings
        self._pairings += 1
        self._pair_at = Instant(effects.now + cost_s / effects.limits.pairing_share)
        # Speeds are inexact, and contributors may still be getting weights from the host.
        owner.peer_snapshots.heir, owner.peer_snapshots.stop_s = (
            second,
            min(most_s, 2 * cost_s) + effects.limits.move_patience_s,
        )
        effects.emit("second_updater", owner.id, {"peer": second})
        self._empty_pipeline()

    def part_if_cut_off(self, peer: PeerId) -> None:
        """If a host has not reached another one for long, although both are connected, place everything again without one of the two. If
        there is no such place, the session continues where it is as soon as they reach each other."""
        owner, effects, hosts = self._owner, self._owner.effects, self._owner.hosts()
        if self._planning or not owner.running or peer not in hosts:
            return
        late = Instant(effects.now - effects.limits.pair_patience_s)
        cut = [other for other, since in effects.nodes[peer].unreachable.items() if since <= late and other in hosts]
        if other := next((other for other in cut if effects.nodes.usable(other) is not None), None):
            effects.nodes.cut_off[frozenset((peer, other))] = Instant(effects.now + effects.limits.pair_memory_s)
            if (problem := self._problem()) != self._confined:
                effects.flows.start(self._part(problem, peer, other))

    async def _part(self, problem: Problem, peer: PeerId, other: PeerId) -> None:
        owner = self._owner
        answer = await self._planned(problem)
        if not owner.running or other not in owner.effects.nodes[peer].unreachable:
            return
        if isinstance(answer, str):
            self._confined = problem
            owner.effects.emit("no_path", owner.id, {"peers": sorted((peer, other))})
        else:
            owner.effects.emit("parted", owner.id, {"peers": sorted((peer, other))})
            owner.placing.roll_back()

    def refuse(self, reason: str) -> None:
        """Tell the hosts that leave that there is no other place, so that they do not wait."""
        for peer in self.leaving():
            self._owner.effects.send(peer, m.MoveRefused(session=self._owner.id, reason=reason))
