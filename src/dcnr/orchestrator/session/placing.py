"""Places a session on PNodes, also for every rollback: finds a placement, logs it, and sends tickets to its hosts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

from dcnr.community.membership.roster import Node
from dcnr.ids import Instance, LogIndex, PeerId, VNodeId
from dcnr.orchestrator.community.rules import forbidden, trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.phase import ONGOING, Phase
from dcnr.orchestrator.placement.cost import units_of
from dcnr.orchestrator.placement.numeric_classes import offered_classes
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.placement.problem import Placement, Problem, bytes_needed, offer_for
from dcnr.orchestrator.placement.search import place_updaters
from dcnr.orchestrator.placement.twins import paired
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.session.waiting import why_it_waits
from dcnr.orchestrator.session_log import Body
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session import events
from dcnr.protocol.session.log import Base, Kind, SessionState, Spot, placed


class _Backoff:
    """The wait after a PNode with ``room_bytes`` free has refused a ticket for lack of ``needed_bytes``; ``None`` = for
    another reason. It ends at once if heartbeats show that enough memory has become free, and after ``short_s`` if they
    show some more. Otherwise it takes ``recover_wait_s``, because nothing tells when a disk is cleared."""

    def __init__(
        self, effects: Effects, node: Node, room_bytes: int, needed_bytes: int | None, short_s: float, jitter: float
    ) -> None:
        self._effects, self._needed_bytes, self._short_s, self._jitter = effects, needed_bytes, short_s, jitter
        self._refused_at, self._began_at = effects.now, effects.awake
        self._free_bytes, self._min_free_bytes = node.memory_free_bytes, room_bytes
        self.is_guess = False
        """Whether the wait is ``short_s``: the freed memory may not suffice, or only seem to be free."""

    def may_retry(self, node: Node) -> bool:
        """Whether the wait is over, given the PNode's heartbeats since the previous call."""
        before_bytes, self._free_bytes = self._free_bytes, node.memory_free_bytes
        self._min_free_bytes = min(self._min_free_bytes, before_bytes)
        wait_s, self.is_guess = self._effects.limits.recover_wait_s, False
        if self._needed_bytes is not None and node.pulse.heard_at > self._refused_at:
            if before_bytes < self._needed_bytes <= self._free_bytes:
                return True
            if self._free_bytes > self._min_free_bytes:
                wait_s, self.is_guess = min(self._short_s, wait_s), True
        return self._effects.reached(Instant(self._began_at + wait_s * self._jitter))


class Placing:
    """Places a session, at its start and after every rollback or move."""

    def __init__(self, session: Session, planner: Planner) -> None:
        self._session, self._planner = session, planner
        self.next_kind = Kind.ROLLBACK
        self.placed: events.Placed | None = None
        """The event of the session's newest placement, which is repeated for clients that begin to follow it."""
        self.new_failures: list[tuple[int, str]] = []
        """Failed computations, as (step, VNode), that the log's next placement entry has yet to record."""
        self.running_since = (session.effects.now, 0)
        """When the current placement began to run, and the newest done step then. Speed is measured from there."""
        self.improve_at = session.effects.now
        """The earliest time at which a better placement is looked for."""
        self._refused: dict[PeerId, tuple[int, str]] = {}
        """Per PNode that has refused a ticket, its free bytes at that time and its reason, if that was not memory."""
        self._updating: set[PeerId] = set()
        """PNodes that refused to be an updater, because they are one for a session of another orchestrator."""
        self._waited_after = Instance(0)
        """Instance of the placement after which clients last got a ``Waiting`` event, which is not repeated."""
        self._backoff_s = 0.0
        """The wait before a PNode is tried whose freed memory may not suffice. It doubles until the session runs."""

    @cached_property
    def typical_unit_bytes(self) -> int:
        """The median memory of the model's units: the groups of VNodes that a pipeline cannot split."""
        sizes = sorted(unit.alone_bytes for unit in units_of(self.problem(), [1])[1])
        return sizes[(len(sizes) - 1) // 2]

    def begin_again(self) -> None:
        """Forget refusals and failures, because the session is resumed after it had ended."""
        self.next_kind = Kind.PLACE
        self._refused, self.new_failures = {}, []

    def known_failures(self) -> tuple[tuple[int, str], ...]:
        """The failed computations, as (step, VNode), logged or not. Another one at such a step can end the session."""
        return (*self._session.state.failures, *self.new_failures)

    def lost(self, peer: PeerId) -> None:
        """Forget the refusal of a lost PNode, which may come back with more memory."""
        self._refused.pop(peer, None)

    # --- the placement --------------------------------------------------------------------------------------

    def roll_back(self) -> None:
        """Place the session again at its newest complete snapshot, from which the later steps are recomputed."""
        session = self._session
        if self.next_kind is Kind.MOVE:
            self.next_kind = Kind.ROLLBACK
        if session.checkpoints.committing:
            # All its objects are stored, so write Commit before Rollback. ``Owner.place_if_needed`` continues then.
            session.become(Phase.RECOVERING)
            session.interrupt()
            return
        session.checkpoints.forget()
        self.place()

    def place(self) -> None:
        """Find a placement, append ``Place`` or ``Rollback``, and hand out tickets. A new call replaces others."""
        session = self._session
        if session.phase not in ONGOING:
            return
        session.interrupt()
        if session.phase not in (Phase.STARTING, Phase.ACQUIRING):
            session.become(Phase.RECOVERING)
        session.make_room()
        session.flows.start(self._place())

    async def _place(self) -> None:
        session = self._session
        # If this placement is replaced meanwhile, the next one needs that too.
        await session.effects.flows.run(self._read())
        if session.record.init is not None and session.commits.initial is None and not session.state.commits:
            session.suspend(0, "the initial weights of the session cannot be read")
            return
        if session.checkpoints.wanted and forbidden(session.effects, session.model.id, session.record.dataset):
            # PNodes would refuse its tickets, so the checkpoint for which the suspension waits would never come.
            session.suspend(session.state.newest().step, events.REQUESTED)
            return
        answer = await self._find()
        if answer is not None:
            await self._log(answer)

    async def _read(self) -> None:
        """Read the stored inputs of a placement: the dataset's location, the checkpoints and the loss history."""
        session = self._session
        await self._planner.read_dataset(session.record)
        await session.commits.load()
        # The known history may come from a manifest that is no longer a commit; then start from the beginning.
        if session.done_step() < session.state.newest().step:
            await session.history.load()

    async def _find(self) -> Placement | None:
        """Find a placement and reserve its memory. If there is none, the session waits."""
        session, hopeless = self._session, list[Problem]()
        while True:
            problem, answer = await self._planner.placement(session.record.age, lambda: self._without(hopeless))
            answer = await session.audits.trusted.permitted(problem, answer)
            widest = self.problem(last_resort=True, together=True)
            if isinstance(answer, str):
                hopeless.append(problem)
                if problem == widest:
                    self._wait(answer)
                    return None
                continue  # Other PNodes may be used, or they have changed while nothing was waiting for them.
            if not answer.data_parallel and self._has_updater_on_probation(problem):
                hopeless.append(problem)  # In a pipeline, most PNodes would be idle.
                continue
            trusted = {pnode.peer for pnode in widest.candidates if pnode.trusted}
            if any(pnode.peer in trusted and not pnode.trusted for pnode in problem.candidates):
                continue  # Its certificate was read meanwhile, so it may become an updater.
            needs = self.needs_of(answer)
            if widest.has_room(answer, needs):
                session.effects.nodes.reserve(session.id, needs, updates=session.strategy_of(answer).exclusive)
                session.recovery.reached("decided")
                return answer
            # Another orchestrator has used the memory meanwhile, or a PNode was lost.

    def _has_updater_on_probation(self, problem: Problem) -> bool:
        """Whether the session could be data-parallel with the PNodes on probation that ``problem`` leaves out."""
        wider = self.problem(last_resort=True)
        return problem == self.problem() != wider and isinstance(place_updaters(wider), Placement)

    def _without(self, hopeless: list[Problem]) -> Problem:
        """The next input for the placement search, with less suitable PNodes once stricter inputs are ``hopeless``."""
        problem = self.problem()
        if problem in hopeless:
            problem = self.problem(last_resort=True)
        # PNodes that cannot reach each other may do so later, and then the session continues.
        return problem if problem not in hopeless else self.problem(last_resort=True, together=True)

    def _wait(self, lacking: str) -> None:
        session, ledger, left_out = self._session, self._planner.ledger, self._session.access.left_out()
        reason = why_it_waits(lacking, session.effects, ledger, session.id, self._refused, session.avoided, left_out)
        if session.reason != reason or self._waited_after != session.state.instance:
            session.emit(events.Waiting(reason=reason))
        self._waited_after = session.state.instance
        session.become(Phase.WAITING)
        session.reason = reason
        self.refuse_moves(reason)
        for strategy in session.strategies:
            strategy.release()
        if session.checkpoints.wanted:
            session.suspend(session.state.newest().step, events.REQUESTED)
            return
        session.hosting.release()

    def _free_bytes(self, peer: PeerId, node: Node) -> int:
        """The memory that a PNode has for the session. In another one's turn, the session only keeps where it runs."""
        session, nodes = self._session, self._session.effects.nodes
        if peer in nodes.promised_to_others(session.id) and not (session.running and session.id in node.reserved):
            return 0
        return self.room_bytes(peer)

    def is_refused_by(self, peer: PeerId) -> bool:
        """Whether a PNode has refused the session for another reason than memory."""
        return bool(self._refused.get(peer, (0, ""))[1])

    def room_bytes(self, peer: PeerId) -> int:
        """The memory that other work leaves to the session on a PNode."""
        session, node = self._session, self._session.effects.nodes[peer]
        room, _ = self._refused.get(peer, (node.capabilities.memory_bytes, ""))
        return min(session.effects.nodes.free_bytes(node, session.id, session.model), room)

    def problem(self, *, last_resort: bool = False, together: bool = False) -> Problem:
        """The current input for the placement search: model, recipe and candidate PNodes. ``last_resort``: including
        PNodes on probation. ``together``: including both of a pair that could not reach each other."""
        session = self._session
        classes = [spot.numeric_class for spot in session.state.placement.values()]
        problem = self._planner.problem(
            session.model,
            session.extended(),
            session.node_types,
            self._free_bytes,
            last_resort=last_resort,
            together=together,
            without=session.avoided | {peer for peer in session.effects.nodes if not session.access.admits(peer)},
        )
        prefer = max(sorted(set(classes)), key=classes.count, default="")
        problem = replace(problem, prefer_class=prefer, current=session.state.spots())
        if session.recipe.gradient_bits:
            nodes = session.effects.nodes
            busy = {peer for peer, node in nodes.items() if node.updates not in (None, session.id)} | self._updating
            free = (
                replace(
                    pnode,
                    contributing_class="" if pnode.peer in busy else pnode.contributing_class,
                    portable_class="" if pnode.peer in busy else pnode.portable_class,
                    member_bytes=() if pnode.peer in self._refused else pnode.member_bytes,
                    operator=nodes[pnode.peer].operator,
                    hostname=nodes[pnode.peer].capabilities.hostname,
                )
                for pnode in problem.candidates
            )
            problem = replace(problem, candidates=tuple(free))
        if session.recipe.redundancy == 1:
            return problem
        operators = {peer: node.operator for peer, node in session.effects.nodes.items()}
        return paired(problem, operators, {host: spot.peer for host, spot in session.state.twins.items()})

    def place_if_waiting(self) -> None:
        """Retry the placement of a waiting session, because memory was freed or a PNode has changed."""
        if self._session.phase is Phase.WAITING:
            self.place()

    def readmit_later(self) -> None:
        """Readmit the PNodes that the session has excluded, after ``quarantine_first_s``. A waiting session retries its
        placement then, and also when PNodes that have contradicted each other may work together again."""
        session, limits = self._session, self._session.effects.limits
        excluded = frozenset(session.excluded)

        def readmit() -> None:
            session.excluded.difference_update(excluded)
            for peer in sorted(excluded):
                session.strategy.invite(peer)
            self.place_if_waiting()

        session.effects.after(limits.quarantine_first_s, readmit, session.id)
        session.effects.after(limits.pair_memory_s, self.place_if_waiting, session.id)

    def leaving(self) -> list[PeerId]:
        """The session's connected hosts that must hand over their VNodes, as in a shutdown or a quarantine."""
        nodes = ((peer, self._session.effects.nodes.usable(peer)) for peer in self._session.hosts())
        return sorted(peer for peer, node in nodes if node is not None and not node.available)

    def refuse_moves(self, reason: str) -> None:
        """Tell the hosts that leave that there is no other place for their VNodes, so that they do not wait."""
        for peer in self.leaving():
            self._session.effects.send(peer, m.MoveRefused(session=self._session.id, reason=reason))

    # --- the log --------------------------------------------------------------------------------------------

    def move(self, answer: Placement, base: Base) -> None:
        """Switch the session to the placement ``answer`` at the snapshot ``base``, without recomputing a step."""
        session = self._session
        session.interrupt()
        session.become(Phase.RECOVERING)
        session.make_room()
        self.next_kind = Kind.MOVE
        session.flows.start(self._log(answer, base))

    async def _log(self, answer: Placement, base: Base | None = None) -> None:
        """Append the entry for a placement, then hand out tickets. ``base``: ``None`` = the newest available state."""
        session, nodes = self._session, self._session.effects.nodes
        peers = {*answer.spots.values(), *answer.standbys.values()}
        usable = {peer: nodes.usable(peer) for peer in peers if session.access.admits(peer)}
        offers = {peer: offer_for(session.model, node.capabilities) for peer, node in usable.items() if node}
        if not all(peer in offers and answer.numeric_class in ("", *offered_classes(offers[peer])) for peer in peers):
            self.place()
            return
        spot = {
            peer: Spot(
                peer=peer,
                incarnation=nodes[peer].descriptor.incarnation,
                worker=0,
                numeric_class=answer.numeric_class or offers[peer].numeric_class,
            )
            for peer in peers
        }
        trusted = all(trusts(session.effects, nodes[peer]) for peer in answer.spots.values())
        before, failures = session.state.placement, self.known_failures()
        chosen = await session.effects.flows.run(session.peer_snapshots.choose_base()) if base is None else base

        def body(index: LogIndex) -> dict[str, Any]:
            spots = {vnode: spot[peer] for vnode, peer in answer.spots.items()}
            state = placed(session.state, index=index, placement=spots, window=answer.window, base=chosen)
            standbys = {host: spot[peer] for host, peer in answer.standbys.items()}
            state = replace(state, failures=failures, keepers=session.peer_snapshots.logged(chosen), standbys=standbys)
            state = replace(state, data_parallel=answer.data_parallel)
            if not trusted and not answer.data_parallel:
                state = replace(state, audits=state.audits.untrusted_after(chosen.step))
            return {"folded": state.to_json(), "why": answer.reasons}

        if session.state.last - session.state.epoch >= session.effects.limits.acquire_every:
            # Only here, where tickets follow, because hosts ignore commands of another epoch than their tickets'.
            session.effects.flows.start(session.log.acquire())
        if self.next_kind is Kind.MOVE and chosen.step < session.done_step():
            self.next_kind = Kind.ROLLBACK  # A replay goes on, or the keepers of the newest state were lost.
        await session.effects.flows.run(self._write(body, before, answer))
        gone = any(
            nodes.is_lost(peer, incarnation) or not session.access.admits(peer)
            for peer, incarnation in session.participants().items()
        )
        if gone or (session.state.on_pnodes() and session.peer_snapshots.gone()):
            self.place()  # A host or snapshot holder was lost during the write, before it counted as one.
        else:
            self._ticket()

    async def _write(self, body: Body, before: Mapping[VNodeId, Spot], answer: Placement) -> None:
        """Append a placement's log entry and emit its events, even if the placement is superseded meanwhile."""
        session = self._session
        index = await session.log.written(self.next_kind, body)
        self.new_failures = []
        self.next_kind = Kind.ROLLBACK
        session.recovery.reached("logged")
        new_events = _events(index, before, session.state, answer)
        self.placed = new_events[-1]
        for event in new_events:
            session.emit(event)

    # --- tickets --------------------------------------------------------------------------------------------

    def _ticket(self) -> None:
        """Send the tickets of the logged placement. Results of the previous placement are ignored from here on."""
        session = self._session
        first = not session.done_step() and session.state.instance <= 2
        session.become(Phase.STARTING if first else Phase.RECOVERING)
        base = session.state.base
        self.begin(base.step)
        session.hosting.ticket(session.participants())
        session.audits.began(session.hosting.base())
        if session.done_step() > base.step:
            session.emit(events.Replaying(first=base.step + 1, last=session.done_step()))
            session.checkpoints.fell_back()

    def begin(self, base_step: int) -> None:
        """Reset step tracking, snapshots, strategies and reservations for the logged placement, whoever wrote it."""
        session = self._session
        session.ticketed = True
        session.checkpoints.begin(base_step)
        session.peer_snapshots.begin()
        session.begin_steps(base_step)
        for strategy in session.strategies:
            strategy.begin()
            if strategy is not session.strategy:
                strategy.release()
        self.reserve()
        session.hosting.begin()

    def reserve(self) -> None:
        """Reserve the memory that the logged placement needs on its PNodes and on the auditors of untrusted hosts."""
        session = self._session
        needs = self.needs() | session.audits.trusted.needs(session.state)
        session.effects.nodes.reserve(session.id, needs, updates=session.strategy.exclusive)

    def needs(self) -> dict[PeerId, int]:
        state = self._session.state
        return self._needs(state, state.spots(), {host: spot.peer for host, spot in state.standbys.items()})

    def needs_of(self, placement: Placement) -> dict[PeerId, int]:
        return self._needs(placement, placement.spots, placement.standbys)

    def _needs(
        self, of: SessionState | Placement, spots: Mapping[VNodeId, PeerId], standbys: Mapping[PeerId, PeerId]
    ) -> dict[PeerId, int]:
        model, recipe = self._session.model, self._session.recipe
        return bytes_needed(model, recipe, of.window, spots, standbys, data_parallel=of.data_parallel)

    def ticket_answer(self, peer: PeerId, answer: m.TicketAnswer) -> None:
        session, effects = self._session, self._session.effects
        if answer.instance != session.state.instance or peer not in session.hosting.unticketed or not session.active:
            return
        if answer.accepted:
            session.hosting.unticketed.discard(peer)
            self.start_if_ready()
            return
        refusal = {"peer": peer, "reason": answer.reason, "missing_bytes": answer.missing_bytes}
        effects.emit("ticket_refused", session.id, refusal)
        # After another refusal, nothing may be reserved there any more.
        needed = self.needs().get(peer, 0)
        room = max(0, needed - answer.missing_bytes)
        exclusive = session.strategy.exclusive and answer.reason_code != "disk_limit"
        if exclusive and not answer.missing_bytes:
            self._updating.add(peer)
        else:
            self._refused[peer] = (room, "") if answer.missing_bytes else (0, answer.reason)
        effects.flows.start(self._retry(peer, room, needed if answer.missing_bytes or exclusive else None))
        self.place()

    def avoid(self, peer: PeerId, reason: str) -> None:
        """Leave a host that cannot load its states out of the next placements, as if it had refused its ticket."""
        self._refused[peer] = 0, reason
        self._session.effects.flows.start(self._retry(peer, 0, None))

    async def _retry(self, peer: PeerId, room_bytes: int, needed_bytes: int | None) -> None:
        """Use a PNode again that has refused a ticket, after a :class:`_Backoff`."""
        effects, limits, node = self._session.effects, self._session.effects.limits, self._session.effects.nodes[peer]
        # Jitter keeps sessions of two orchestrators that blocked each other from colliding again.
        jitter, short_s = 0.5 + effects.share(self._session.id), max(self._backoff_s, limits.heartbeat_interval_s)
        backoff = _Backoff(effects, node, room_bytes, needed_bytes, short_s, jitter)
        pause_s = limits.heartbeat_interval_s * jitter
        while self._session.active:
            await effects.pause(pause_s)
            pause_s = limits.heartbeat_interval_s
            if backoff.may_retry(node):
                if backoff.is_guess:  # Each attempt costs a log entry.
                    self._backoff_s = min(2 * short_s, limits.recover_wait_s)
                break
        self._refused.pop(peer, None)
        self._updating.discard(peer)
        self.place_if_waiting()

    def start_if_ready(self) -> None:
        """Begin to compute when all hosts have accepted their tickets, and former ones have released the session."""
        session = self._session
        if not session.hosting.ready or not session.ticketed or session.phase not in (Phase.RECOVERING, Phase.STARTING):
            return
        session.become(Phase.RUNNING)
        session.reason, self._backoff_s = "", 0.0
        session.recovery.reached("ticketed")
        self.started(session.state.base.step)
        session.finish_if_done()  # The base may already be the last step.
        session.advance()

    def started(self, done_step: int) -> None:
        """Record that the placement has begun to run after ``done_step``, and schedule the search for a better one."""
        effects = self._session.effects
        self.running_since = (effects.now, done_step)
        self.improve_at = Instant(effects.now + effects.limits.rebalance_every_s)


def _events(
    index: LogIndex, before: Mapping[VNodeId, Spot], state: SessionState, answer: Placement
) -> tuple[*tuple[events.VNodeMoved | events.ExactnessLost, ...], events.Placed]:
    """The events of the placement at log ``index``: moved VNodes, a change of numeric class, and finally ``Placed``."""
    changes: list[events.VNodeMoved | events.ExactnessLost] = [
        events.VNodeMoved(vnode=vnode, source=before[vnode].peer, target=spot.peer, index=index, why=answer.why[vnode])
        for vnode, spot in state.placement.items()
        if vnode in before and before[vnode].peer != spot.peer
    ]
    old = sorted({spot.numeric_class for spot in before.values()})
    new = sorted({spot.numeric_class for spot in state.placement.values()})
    if (old and old != new) or (not old and len(new) > 1):
        changes.append(events.ExactnessLost(index=index, old=",".join(old), new=",".join(new)))
    return (
        *changes,
        events.Placed(
            index=index,
            base_step=state.base.step,
            window=state.window,
            vnodes={vnode: spot.peer for vnode, spot in state.placement.items()},
            why=dict(answer.why.items()),
            numeric_class=",".join(new),
            twins={host: spot.peer for host, spot in state.standbys.items()},
        ),
    )
