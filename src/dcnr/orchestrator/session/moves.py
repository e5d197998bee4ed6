"""Moves VNodes away from a host that leaves, is drained or quarantined or cannot reach another host, or to a better placement, such as one
with a second updater.

A move recomputes no step. The session begins no step beyond a chosen one until the state after it is complete, as a peer snapshot or a
checkpoint. Then everything is placed again from there, without the hosts that leave.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Protocol

from dcnr.ids import PeerId
from dcnr.orchestrator.audit.pipeline.audits import Audits
from dcnr.orchestrator.placement.planner import plan
from dcnr.orchestrator.placement.problem import Placement, Problem
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.strategy import Strategy
from dcnr.orchestrator.session.views import TrainingView
from dcnr.protocol.machine import Instant


class MovableSession(TrainingView, Protocol):
    """The interface of a session to its :class:`Moves`."""

    @property
    def strategy(self) -> Strategy: ...

    @property
    def audits(self) -> Audits: ...


class Moves:
    """Moves a running session to another placement without recomputing a step."""

    def __init__(self, session: MovableSession, placing: Placing) -> None:
        self._session, self._placing = session, placing
        self._planning = False
        self._found: Problem | None = None
        """The input of the placement search whose result the session is moving to, so that the same search is not repeated."""
        self._hopeless: tuple[Problem, str] | None = None
        """The newest placement search that found no replacement for leaving hosts, and why. It is not repeated until its input changes."""
        self._confined: Problem | None = None
        """The newest placement search that failed to separate two hosts that cannot reach each other. It is not repeated unchanged."""

    @property
    def running_since(self) -> tuple[Instant, int]:
        return self._placing.running_since

    def problem(self) -> Problem:
        """The placement problem for a move: without the PNodes that leave, and without one of two that cannot reach each other."""
        return self._placing.problem(last_resort=True)

    async def planned(self, problem: Problem) -> Placement | str:
        self._planning = True
        answer = await plan(self._session.effects, problem)
        answer = await self._session.audits.trusted.permitted(problem, answer)
        self._planning = False
        return answer

    def drain(self) -> None:
        """Drain the steps in flight: begin no step after the next snapshot. The owner then calls :meth:`place`."""
        self._session.peer_snapshots.wanted = True
        self._session.strategy.advance()

    def move_if_needed(self) -> None:
        """Start a move if a host leaves or another placement would be much better, unless one is in progress."""
        session, effects = self._session, self._session.effects
        if self._planning or not session.running:
            return
        if not self._has_exiting_host():  # A twin may have taken its place.
            session.checkpoints.stay()
        # If one of two updaters leaves, the other one goes on alone.
        if self._placing.leaving() and not session.state.two_updaters:
            problem = self.problem()
            if self._hopeless is not None and self._hopeless[0] == problem:
                self._dismiss_leaving(self._hopeless[1])
            elif not (session.peer_snapshots.wanted and self._found == problem):
                effects.flows.start(self._replace_leaving(problem))
        elif effects.now >= self._placing.improve_at and not session.peer_snapshots.wanted:
            self._placing.improve_at = Instant(effects.now + effects.limits.rebalance_every_s)
            session.strategy.improve_placement()

    async def _replace_leaving(self, problem: Problem) -> None:
        """Look for a placement without the hosts that leave, once per placement problem."""
        session = self._session
        answer = await self.planned(problem)
        if not session.running or not self._placing.leaving():
            return
        if problem != self.problem():
            self.move_if_needed()  # Meanwhile other hosts leave too, or a PNode has joined.
        elif isinstance(answer, str):
            self._hopeless = problem, answer
            session.effects.emit("no_place_to_move", session.id, {"from": self._placing.leaving(), "reason": answer})
            self._stay(answer)
        else:
            self._found = problem
            if not session.peer_snapshots.wanted:
                session.effects.emit("moving", session.id, {"from": self._placing.leaving()})
            self.drain()
            session.checkpoints.stay()

    def _stay(self, reason: str) -> None:
        self._session.peer_snapshots.release()
        self._dismiss_leaving(reason)
        self._session.strategy.advance()

    def _dismiss_leaving(self, reason: str) -> None:
        """Tells the leaving hosts that their VNodes have nowhere to go. One that then exits first stores a checkpoint."""
        if not self._has_exiting_host() or self._session.checkpoints.part():
            self._placing.refuse_moves(reason)

    def _has_exiting_host(self) -> bool:
        return any(self._session.effects.nodes[peer].exiting for peer in self._placing.leaving())

    def place(self) -> None:
        """Place the drained session from its complete snapshot. Until a new placement is logged, it can still continue with the old one."""
        if not self._planning:
            heir = None if self._placing.leaving() else self._session.peer_snapshots.heir
            problem = self.problem() if heir is None else self.restricted_to({heir})
            self._session.effects.flows.start(self._place(problem, pairing=heir is not None))

    async def _place(self, problem: Problem, *, pairing: bool) -> None:
        session, instance = self._session, self._session.state.instance

        def complete() -> bool:
            return session.running and session.peer_snapshots.held() and session.state.instance == instance

        answer = await self.planned(problem)
        if not complete():
            return
        if isinstance(answer, str):
            self._stay(answer)
            return
        if pairing and self.second_updater(answer) is None:  # It has gone meanwhile.
            session.peer_snapshots.release()
            session.strategy.advance()
            return
        self._planning = True
        base = await session.peer_snapshots.choose_base()
        self._planning = False
        if complete() and session.steps is not None and base.step < session.steps.done_step:
            # The session has continued, while the store took its time with the manifest. The next state is moved instead.
            session.strategy.advance()
        elif complete():
            self._placing.move(answer, base)

    def restricted_to(self, others: Collection[PeerId]) -> Problem:
        """The placement problem with only the current hosts and ``others`` as candidates."""
        problem, hosts = self.problem(), self._session.hosts()
        return replace(problem, candidates=tuple(c for c in problem.candidates if c.peer in hosts or c.peer in others))

    def second_updater(self, answer: Placement | str) -> PeerId | None:
        """The second updater that a placement adds. ``None`` = it has none, or it would also move the current updater."""
        if isinstance(answer, str) or answer.spots != self._session.state.spots():
            return None
        return answer.second_updater

    def separate_if_partitioned(self, peer: PeerId) -> None:
        """If a host has not reached another one for long, although both are connected, place everything again without one of the two. If
        there is no such place, the session continues where it is as soon as they reach each other."""
        session, effects, hosts = self._session, self._session.effects, self._session.hosts()
        if self._planning or not session.running or peer not in hosts:
            return
        late = Instant(effects.now - effects.limits.pair_patience_s)
        cut = [other for other, since in effects.nodes[peer].unreachable.items() if since <= late and other in hosts]
        if other := next((other for other in cut if effects.nodes.usable(other) is not None), None):
            effects.nodes.cut_off[frozenset((peer, other))] = Instant(effects.now + effects.limits.pair_memory_s)
            if (problem := self.problem()) != self._confined:
                effects.flows.start(self._separate(problem, peer, other))

    async def _separate(self, problem: Problem, peer: PeerId, other: PeerId) -> None:
        session = self._session
        answer = await self.planned(problem)
        if not session.running or other not in session.effects.nodes[peer].unreachable:
            return
        if isinstance(answer, str):
            self._confined = problem
            session.effects.emit("no_path", session.id, {"peers": sorted((peer, other))})
        else:
            session.effects.emit("parted", session.id, {"peers": sorted((peer, other))})
            self._placing.roll_back()
