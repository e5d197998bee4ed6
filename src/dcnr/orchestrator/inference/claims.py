"""Finds the PNodes on which training needs the memory of a model that is only kept loaded (``FollowReplicas.preemptible``)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from dcnr.ids import PeerId, SessionId
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.placement.planner import plan
from dcnr.orchestrator.placement.problem import Placement, Problem

OngoingSessions = Callable[[], Mapping[SessionId, Owner]]
"""Returns the sessions that any orchestrator runs or tries to place."""


class TrainingClaims:
    """The PNodes that each session has claimed. A claim lasts as long as its session, so that recoveries and evaluations find the memory
    free, and no returning replica evicts a contributor."""

    def __init__(self, effects: Effects, ongoing: OngoingSessions) -> None:
        self._effects, self._ongoing = effects, ongoing
        self._claimed: dict[SessionId, set[PeerId]] = {}
        self._searched: dict[SessionId, tuple[Problem, Mapping[PeerId, int]]] = {}
        """The inputs of the last round's placement searches, which are too costly to repeat for a session that goes on waiting."""

    async def claimed(self, kept: Mapping[PeerId, int]) -> set[PeerId]:
        """Returns all claimed PNodes. ``kept``: the bytes that each PNode could free, in the order in which they should."""
        nodes, owners = self._effects.nodes, self._ongoing()
        self._claimed = {id: self._claimed.get(id, set()) for id in owners}
        unplaced: dict[SessionId, Problem] = {}
        for id, owner in owners.items():
            self._claimed[id] |= {peer for peer, size in kept.items() if 0 < owner.strategy.missing_bytes(peer) <= size}
            if self._claimed[id]:  # Otherwise the replica would move from one contributor to the next.
                self._claimed[id] |= {peer for peer in nodes if owner.strategy.uses(peer) and peer not in kept}
            if kept and self._waits(owner):
                unplaced[id] = owner.placing.problem(last_resort=True, together=True)
        before, self._searched = self._searched, {id: (problem, kept) for id, problem in unplaced.items()}
        for id, problem in unplaced.items():
            if before.get(id) != (problem, kept):
                await self.claim(id, problem, kept)
        return {peer for peers in self._claimed.values() for peer in peers}

    def _waits(self, owner: Owner) -> bool:
        """Whether a session has no placement. That of another orchestrator counts if no PNode has reported it for a while."""
        unreported = self._effects.now - owner.reported_at > self._effects.limits.recover_wait_s
        return owner.phase is Phase.WAITING or (owner.phase is Phase.FOLLOWED and unreported)

    async def claim(self, session: SessionId, problem: Problem, kept: Mapping[PeerId, int]) -> set[PeerId]:
        """Claims and returns the first PNodes of ``kept`` whose memory makes a placement possible; none if that of all does not."""
        nodes, rooms = self._effects.nodes, dict[PeerId, int]()
        free = {peer: nodes.free_bytes(nodes[peer], None) for peer in kept if peer in nodes}
        for peer, free_bytes in free.items():
            rooms[peer] = free_bytes + kept[peer]
            larger = (replace(c, memory_bytes=max(c.memory_bytes, rooms.get(c.peer, 0))) for c in problem.candidates)
            answer = await plan(self._effects, replace(problem, candidates=tuple(larger)))
            if isinstance(answer, Placement):
                needed = rooms.keys() & {*answer.spots.values(), *answer.standbys.values()}
                self._claimed.setdefault(session, set()).update(needed)
                return needed
        return set()
