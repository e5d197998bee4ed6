"""Finds the PNodes on which training needs the memory of served models."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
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
    """The PNodes that each session has claimed. Models that are only kept loaded stay away from them as long as the session lasts, so that
    recoveries and evaluations find the memory free, and no returning replica evicts a contributor."""

    def __init__(self, effects: Effects, ongoing: OngoingSessions) -> None:
        self._effects, self._ongoing = effects, ongoing
        self._claimed: dict[SessionId, set[PeerId]] = {}
        self._searched: dict[SessionId, tuple[Problem, Mapping[PeerId, int]]] = {}
        """The inputs of the last round's placement searches, which are too costly to repeat for a session that goes on waiting."""
        self._needs: dict[SessionId, Mapping[PeerId, int]] = {}

    def waiting(self) -> dict[SessionId, Mapping[PeerId, int]]:
        """This orchestrator's sessions that wait for the memory of models, each with the bytes that it needs on its PNodes.
        They are in the order of their age, and none overtakes an older one whose needs the next search will find."""
        unplaced = {id: owner for id, owner in self._ongoing().items() if owner.active and not owner.running}
        self._needs = {id: self._needs[id] for id in unplaced if id in self._needs}
        waiting = {}
        for id, owner in unplaced.items():
            if id in self._needs:
                waiting[id] = self._needs[id]
            elif owner.phase is Phase.WAITING:
                break
        return waiting

    async def claimed(self, kept: Mapping[PeerId, int], served: Mapping[PeerId, int]) -> set[PeerId]:
        """Returns all claimed PNodes. ``kept``: the bytes that each PNode could free at once, in the order in which they should. ``served``:
        the same with the models that have requests. Those only take turns with this orchestrator's sessions, which it can interrupt again."""
        nodes, owners = self._effects.nodes, self._ongoing()
        self._claimed = {id: self._claimed.get(id, set()) for id in owners}
        before, self._searched = self._searched, {}
        for id, owner in owners.items():
            self._claimed[id] |= {peer for peer, size in kept.items() if 0 < owner.strategy.missing_bytes(peer) <= size}
            if self._claimed[id]:  # Otherwise the replica would move from one contributor to the next.
                self._claimed[id] |= {peer for peer in nodes if owner.strategy.uses(peer) and peer not in kept}
            freed = served if owner.active else kept
            if self._waits(owner) and (freed or nodes.promised):
                self._searched[id] = owner.placing.problem(last_resort=True, together=True), freed
        for id, (problem, freed) in self._searched.items():
            if before.get(id) != (problem, freed) or (id not in self._needs and owners[id].active):
                self._needs[id] = await self._claim_training(owners[id], problem, freed)
        return {peer for peers in self._claimed.values() for peer in peers}

    def _waits(self, owner: Owner) -> bool:
        """Whether a session has no placement. That of another orchestrator counts if no PNode has reported it for a while."""
        unreported = self._effects.now - owner.reported_at > self._effects.limits.recover_wait_s
        return owner.phase is Phase.WAITING or (owner.phase is Phase.FOLLOWED and unreported)

    async def claim(self, session: SessionId, problem: Problem, kept: Mapping[PeerId, int]) -> set[PeerId]:
        """Claims the PNodes of ``kept`` that a placement without training needs, and returns them."""
        for larger, freed in self._enlarged(problem, kept):
            answer = await plan(self._effects, larger)
            if isinstance(answer, Placement):
                return self._add_claim(session, freed.intersection(answer.spots.values()))
        return set()

    async def _claim_training(self, owner: Owner, problem: Problem, kept: Mapping[PeerId, int]) -> dict[PeerId, int]:
        """Claims the PNodes of ``kept`` that a session needs. Returns the bytes of all its hosts and auditors; none = it would not fit."""
        auditors = owner.audits.trusted
        kept = {peer: size_bytes for peer, size_bytes in kept.items() if not owner.placing.is_refused_by(peer)}
        for larger, freed in self._enlarged(problem, kept):
            answer = await auditors.permitted(larger, await plan(self._effects, larger))
            if isinstance(answer, Placement):
                needs = owner.placing.needs_of(answer) | auditors.needs(answer, larger)
                self._add_claim(owner.id, freed.intersection(needs))
                return needs
        return {}

    def _add_claim(self, session: SessionId, peers: set[PeerId]) -> set[PeerId]:
        self._claimed.setdefault(session, set()).update(peers)
        return peers

    def _enlarged(self, problem: Problem, kept: Mapping[PeerId, int]) -> Iterator[tuple[Problem, set[PeerId]]]:
        """Yields the problem with the memory of ever more of the first PNodes of ``kept``, and those PNodes."""
        nodes, rooms = self._effects.nodes, dict[PeerId, int]()
        free = {peer: nodes.free_bytes(nodes[peer], None) for peer in kept if peer in nodes}
        for peer, free_bytes in free.items():
            rooms[peer] = free_bytes + kept[peer]
            larger = (replace(c, memory_bytes=max(c.memory_bytes, rooms.get(c.peer, 0))) for c in problem.candidates)
            yield replace(problem, candidates=tuple(larger)), set(rooms)
