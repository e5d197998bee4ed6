"""Gives every VNode of a session a place: finds a placement, writes it to the log, and hands out tickets."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dcnr.ids import Instance, LogIndex, PeerId, VNodeId
from dcnr.machine import Instant
from dcnr.membership.roster import Node
from dcnr.orchestrator.placement.problem import Placement, Problem, bytes_needed
from dcnr.orchestrator.session.phase import ONGOING, Phase
from dcnr.orchestrator.session.waiting import why_it_waits
from dcnr.orchestrator.session_log import Body
from dcnr.protocol import messages as m
from dcnr.session import events
from dcnr.session.log import Base, Kind, SessionState, Spot, placed

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Placing:
    """See the module's docstring. ``node_types``: marks that PNodes must have."""

    def __init__(self, owner: Owner, node_types: frozenset[str]) -> None:
        self.ticketed = False
        """Whether tickets were sent for the newest placement. Answers to older tickets are ignored."""
        self.next_kind = Kind.ROLLBACK
        self._owner = owner
        self.node_types = node_types
        self._refused: dict[PeerId, tuple[int, str]] = {}
        """PNodes that refused tickets: their free memory, and any other reason."""
        self._updating: set[PeerId] = set()
        """PNodes that refused to update this model, because they do that for the session of another orchestrator."""
        self._waited_after = Instance(0)
        """The newest placement after which followers were told that the session waits."""
        self._backoff_s = 0.0
        """The shortest pause after a refusal, if earlier retries have not let the session run."""

    def begin_again(self) -> None:
        """The session had ended, and an entry that resumes it is in the log."""
        self.next_kind = Kind.PLACE
        self._refused = {}

    def lost(self, peer: PeerId) -> None:
        """A PNode that comes back may have more memory."""
        self._refused.pop(peer, None)

    # --- the placement --------------------------------------------------------------------------------------

    def roll_back(self) -> None:
        """Return to the newest complete state and compute everything after it again."""
        owner = self._owner
        if self.next_kind is Kind.MOVE:
            self.next_kind = Kind.ROLLBACK
        if owner.checkpoints.committing:
            # All its objects are stored, so write Commit before Rollback. ``Owner.place_if_needed`` continues from there.
            owner.become(Phase.RECOVERING)
            owner.interrupt()
            return
        owner.checkpoints.forget()
        self.place()

    def place(self) -> None:
        """Find a placement, append ``Place`` or ``Rollback``, and hand out tickets. A newer call replaces older ones."""
        owner = self._owner
        if owner.phase not in ONGOING:
            return
        owner.interrupt()
        if owner.phase not in (Phase.STARTING, Phase.ACQUIRING):
            owner.become(Phase.RECOVERING)
        owner.flows.start(self._place())

    async def _place(self) -> None:
        owner = self._owner
        # If this placement is replaced meanwhile, the next one needs that too.
        await owner.effects.flows.run(self._read())
        if owner.record.init is not None and owner.commits.initial is None and not owner.state.commits:
            owner.suspend(0, "the initial weights of the session cannot be read")
            return
        answer = await self._find()
        if answer is not None:
            await self._log(answer)

    async def _read(self) -> None:
        """Read what placements depend on."""
        owner = self._owner
        await owner.planner.locate(owner.record.dataset)
        await owner.commits.load()
        # The known history may come from a manifest that is no longer a commit; then start from the beginning.
        if owner.done_step() < owner.state.newest().step:
            await owner.history.load()

    async def _find(self) -> Placement | None:
        """Find a placement and reserve its memory. If there is none, the session waits."""
        owner, hopeless = self._owner, list[Problem]()
        while True:
            problem, answer = await owner.planner.placement(owner.record.age, lambda: self._without(hopeless))
            everybody = self.problem(last_resort=True, together=True)
            if isinstance(answer, str):
                hopeless.append(problem)
                if problem == everybody:
                    self._wait(
                        why_it_waits(
                            answer, owner.effects, owner.planner.ledger, owner.id, self._refused, owner.audits.wrong
                        )
                    )
                    return None
                continue  # Other PNodes may be used, or they have changed meanwhile, when nothing was waiting for them.
            needs = bytes_needed(
                owner.network,
                owner.recipe,
                answer.window,
                answer.spots,
                answer.standbys,
                data_parallel=answer.data_parallel,
            )
            # A pair of a pipeline is one candidate.
            if everybody.has_room(
                {peer: needs[peer] for peer in (needs if answer.data_parallel else answer.spots.values())},
                groups=answer.data_parallel,
            ):
                owner.effects.nodes.reserve(owner.id, needs, updates=answer.data_parallel)
                owner.recovery.reached("decided")
                return answer
            # Another orchestrator has used the memory meanwhile, or a PNode was lost.

    def _without(self, hopeless: list[Problem]) -> Problem:
        """The problem to solve next: with more PNodes if there is no placement on the better ones."""
        found = self.problem()
        if found in hopeless:
            found = self.problem(last_resort=True)
        # Those that cannot reach each other may do so later, and then the session continues.
        return found if found not in hopeless else self.problem(last_resort=True, together=True)

    def _wait(self, reason: str) -> None:
        owner = self._owner
        if owner.reason != reason or self._waited_after != owner.state.instance:
            owner.emit(events.Waiting(reason=reason))
        self._waited_after = owner.state.instance
        owner.become(Phase.WAITING)
        owner.reason = reason
        owner.moves.refuse(reason)
        owner.contributors.end()
        if owner.checkpoints.wanted:
            owner.suspend(owner.state.newest().step, events.REQUESTED)
            return
        owner.hosting.release()

    def problem(self, *, last_resort: bool = False, together: bool = False) -> Problem:
        """The current placement problem. ``last_resort``: including PNodes on probation. ``together``: including both of a pair that could
        not reach each other."""
        owner = self._owner
        classes = [s.numeric_class for s in owner.state.placement.values()]

        def free_bytes(peer: PeerId, node: Node) -> int:
            room, _ = self._refused.get(peer, (node.capabilities.memory_bytes, ""))
            return min(owner.effects.nodes.free_bytes(node, owner.id), room)

        problem = owner.planner.problem(
            owner.network,
            owner.extended(),
            self.node_types,
            free_bytes,
            last_resort=last_resort,
            together=together,
            without=owner.audits.wrong,
        )
        prefer = max(sorted(set(classes)), key=classes.count, default="")
        problem = replace(problem, prefer_class=prefer, current=owner.state.spots())
        if owner.recipe.gradient_bits:
            nodes = owner.effects.nodes
            busy = {peer for peer, node in nodes.items() if node.updates not in (None, owner.id)} | self._updating
            free = (
                replace(
                    c,
                    contributing_class="" if c.peer in busy else c.contributing_class,
                    member_bytes=() if c.peer in self._refused else c.member_bytes,
                    operator=nodes[c.peer].operator,
                    hostname=nodes[c.peer].capabilities.hostname,
                )
                for c in problem.candidates
            )
            problem = replace(problem, candidates=tuple(free))
        return owner.twins.paired(problem) if owner.recipe.redundancy > 1 else problem

    # --- the log --------------------------------------------------------------------------------------------

    def move(self, answer: Placement, base: Base) -> None:
        """Place everything again from ``base``, without withdrawing a step."""
        owner = self._owner
        owner.interrupt()
        owner.become(Phase.RECOVERING)
        self.next_kind = Kind.MOVE
        owner.flows.start(self._log(answer, base))

    async def _log(self, answer: Placement, base: Base | None = None) -> None:
        """Append the entry for a placement, then hand out tickets. ``base``: ``None`` = the newest available state."""
        owner, nodes = self._owner, self._owner.effects.nodes
        peers = {*answer.spots.values(), *answer.standbys.values()}
        if any(nodes.usable(peer) is None for peer in peers):
            self.place()
            return
        spot = {
            peer: Spot(
                peer=peer,
                incarnation=nodes[peer].descriptor.incarnation,
                worker=0,
                numeric_class=offered.contributing_class if answer.data_parallel else offered.numeric_class,
            )
            for peer in peers
            for offered in [nodes[peer].capabilities]
        }
        before, failures = owner.state.placement, owner.failures.known()
        chosen = await owner.effects.flows.run(owner.peer_snapshots.choose_base()) if base is None else base

        def body(index: LogIndex) -> dict[str, Any]:
            spots = {v: spot[peer] for v, peer in answer.spots.items()}
            state = placed(owner.state, index=index, placement=spots, window=answer.window, base=chosen)
            twins = {host: spot[twin] for host, twin in answer.standbys.items()}
            state = replace(state, failures=failures, keepers=owner.peer_snapshots.logged(chosen), standbys=twins)
            state = replace(state, data_parallel=answer.data_parallel)
            return {"folded": state.to_json(), "why": answer.reasons}

        if owner.state.last - owner.state.epoch >= owner.effects.limits.acquire_every:
            # Do this only here, where tickets follow, because hosts ignore commands of another epoch than their tickets'.
            owner.effects.flows.start(owner.log.acquire())
        if self.next_kind is Kind.MOVE and chosen.step < owner.done_step():
            self.next_kind = Kind.ROLLBACK  # The PNodes that kept the newest state were lost meanwhile.
        await owner.effects.flows.run(self._write(body, before, answer))
        gone = any(nodes.is_lost(peer, incarnation) for peer, incarnation in owner.everybody().items())
        if gone or (owner.state.on_pnodes() and owner.peer_snapshots.gone()):
            self.place()  # It was lost while the entry was being written, before it was registered as a host or keeper.
        else:
            self._ticket()

    async def _write(self, body: Body, before: Mapping[VNodeId, Spot], answer: Placement) -> None:
        """Append the entry. It is written even if another placement is wanted meanwhile."""
        owner = self._owner
        index = await owner.log.written(self.next_kind, body)
        owner.failures.logged()
        self.next_kind = Kind.ROLLBACK
        owner.recovery.reached("logged")
        found = _events(index, before, owner.state, answer)
        owner.placed = found[-1]
        for event in found:
            owner.emit(event)

    # --- tickets --------------------------------------------------------------------------------------------

    def _ticket(self) -> None:
        """End the previous placement. Results of its instances are ignored from here on."""
        owner = self._owner
        first = not owner.done_step() and owner.state.instance <= 2
        owner.become(Phase.STARTING if first else Phase.RECOVERING)
        base = owner.state.base
        owner.twins.begin(base.step)
        self.begin(base.step)
        owner.hosting.ticket(owner.everybody())
        owner.audits.began(owner.hosting.base())
        if owner.done_step() > base.step:
            owner.emit(events.Replaying(first=base.step + 1, last=owner.done_step()))
            owner.checkpoints.fell_back()

    def begin(self, base_step: int) -> None:
        """Set up everything that follows from the logged placement, whichever orchestrator wrote it."""
        owner = self._owner
        self.ticketed = True
        owner.checkpoints.begin(base_step)
        owner.peer_snapshots.begin()
        owner.opens.clear()
        owner.begin_steps(base_step)
        owner.contributors.begin()
        owner.updaters.begin()
        owner.effects.nodes.reserve(owner.id, self.needs(), updates=owner.state.data_parallel)
        owner.hosting.begin()

    def needs(self) -> dict[PeerId, int]:
        """Bytes that the logged placement needs on each PNode."""
        owner, state = self._owner, self._owner.state
        twins = {host: spot.peer for host, spot in state.standbys.items()}
        return bytes_needed(
            owner.network, owner.recipe, state.window, state.spots(), twins, data_parallel=state.data_parallel
        )

    def ticket_answer(self, peer: PeerId, answer: m.TicketAnswer) -> None:
        owner, effects = self._owner, self._owner.effects
        if answer.instance != owner.state.instance or peer not in owner.hosting.unticketed or not owner.active:
            return
        if answer.accepted:
            owner.hosting.unticketed.discard(peer)
            self.start_if_ready()
            return
        effects.emit(
            "ticket_refused",
            owner.id,
            {"peer": peer, "reason": answer.reason, "missing_bytes": answer.missing_bytes},
        )
        # After another refusal, nothing may be reserved there any more.
        needed = self.needs().get(peer, 0)
        room = max(0, needed - answer.missing_bytes)
        if owner.state.data_parallel and not answer.missing_bytes:
            self._updating.add(peer)
        else:
            self._refused[peer] = (room, "") if answer.missing_bytes else (0, answer.reason)
        for_memory = bool(answer.missing_bytes) or owner.state.data_parallel
        effects.flows.start(self._retry(peer, room, needed, for_memory=for_memory))
        self.place()

    async def _retry(self, peer: PeerId, room_bytes: int, needed_bytes: int, *, for_memory: bool) -> None:
        """Use a PNode again that refused a ticket of ``needed_bytes`` when it had ``room_bytes`` free. ``for_memory``: do so as soon as
        its heartbeats show that enough memory has become free, or after a backoff if they show some more. Otherwise it takes about
        ``recover_wait_s``, because nothing tells when a disk is cleared."""
        effects, limits = self._owner.effects, self._owner.effects.limits
        # Jitter keeps sessions of two orchestrators that blocked each other from colliding again.
        jitter, node = 0.5 + effects.share(self._owner.id), effects.nodes[peer]
        until = Instant(effects.awake + limits.recover_wait_s * jitter)
        backoff_s = max(self._backoff_s, limits.heartbeat_interval_s)
        backed_off = Instant(effects.awake + backoff_s * jitter)
        pause_s, least_bytes, refused_at = limits.heartbeat_interval_s * jitter, room_bytes, effects.now
        while not effects.reached(until) and self._owner.active:
            before_bytes = node.memory_free_bytes
            least_bytes = min(least_bytes, before_bytes)
            await effects.pause(pause_s)
            pause_s = limits.heartbeat_interval_s
            if not for_memory or node.pulse.heard_at <= refused_at:
                continue
            if before_bytes < needed_bytes <= node.memory_free_bytes:
                break
            if node.memory_free_bytes > least_bytes and effects.reached(backed_off):
                # Each attempt costs a log entry, so back off in case the memory does not suffice, or only seems to be free.
                self._backoff_s = min(2 * backoff_s, limits.recover_wait_s)
                break
        self._refused.pop(peer, None)
        self._updating.discard(peer)
        self._owner.place_if_waiting()

    def start_if_ready(self) -> None:
        """Begin to compute when all hosts have accepted their tickets, and all former ones have released the session."""
        owner = self._owner
        if not owner.hosting.ready or not self.ticketed or owner.phase not in (Phase.RECOVERING, Phase.STARTING):
            return
        owner.become(Phase.RUNNING)
        owner.reason, self._backoff_s = "", 0.0
        owner.recovery.reached("ticketed")
        owner.moves.began(owner.state.base.step)
        owner.finish_if_done()  # The base may already be the last step.
        owner.advance()


def _events(
    index: LogIndex, before: Mapping[VNodeId, Spot], state: SessionState, answer: Placement
) -> tuple[*tuple[events.VNodeMoved | events.ExactnessLost, ...], events.Placed]:
    """Events for log entry ``index``: what moved, and where everything is now."""
    found: list[events.VNodeMoved | events.ExactnessLost] = [
        events.VNodeMoved(vnode=v, source=before[v].peer, target=spot.peer, index=index, why=answer.why[v])
        for v, spot in state.placement.items()
        if v in before and before[v].peer != spot.peer
    ]
    old = sorted({s.numeric_class for s in before.values()})
    new = sorted({s.numeric_class for s in state.placement.values()})
    if (old and old != new) or (not old and len(new) > 1):
        found.append(events.ExactnessLost(index=index, old=",".join(old), new=",".join(new)))
    return (
        *found,
        events.Placed(
            index=index,
            base_step=state.base.step,
            window=state.window,
            vnodes={v: s.peer for v, s in state.placement.items()},
            why=dict(answer.why.items()),
            numeric_class=",".join(new),
            twins={host: spot.peer for host, spot in state.standbys.items()},
        ),
    )
