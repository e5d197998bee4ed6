"""Lets models, auditors and sessions take turns on PNodes whose memory does not hold them together.

Work that finds no memory queues up, first come, first served, and the PNodes that it needs take no other new work. The memory budget says
which work there has to yield. That first gets something done, and then queues up itself, so nothing starves.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dcnr.ids import PeerId, SessionId
from dcnr.model.memory_budget import Demand, Priority, budget
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.claims import OngoingSessions
from dcnr.orchestrator.inference.replica import Replica
from dcnr.orchestrator.owner import Owner
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.audit_facts import ENDLESS

UNLOAD_S: Final = 15.0
"""Longest wait for a PNode to begin unloading a replica. It does not if another orchestrator leases that too."""
_MODEL_BARRED_S, _SESSION_BARRED_S = 120.0, 600.0
"""Time without a further turn for a waiter to which replicas have yielded in vain. The first outlasts the patience of requests."""
_REST_PER_100_PNODES_S: Final = 0.1
"""Least time between two decisions. Each looks at every PNode, and any PNode's heartbeat can ask for one."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Loaded:
    """A replica or a streaming auditor that could yield its memory."""

    model: str
    """Id of the model version."""
    replica: Replica
    priority: Priority
    end: Callable[[], None]
    requested: bool
    """Whether clients use it. Otherwise it yields at once."""
    busy: bool


Holder = Loaded | Owner


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiter:
    """A model version, its auditor or a session that has found no memory."""

    id: str
    name: str
    priority: Priority
    shortfall: Callable[[Mapping[PeerId, int]], Mapping[PeerId, int]]
    """Given the bytes that PNodes could free, chooses those for the work, and returns the bytes that each lacks; none = it would not fit."""
    may_evict: Callable[[Holder], bool] = lambda holder: True


@dataclass(slots=True, kw_only=True)
class _Turn:
    """The state of one waiter's place in the queue."""

    name: str
    peers: tuple[PeerId, ...] = ()
    loading_at: Instant
    """The last time at which the waiter was not first in line, or a replica in its way was loading."""
    busy_at: Instant
    """The same, or the last time at which such a replica had requests."""
    blocked_at: Instant
    """The last time at which other work was in the waiter's way."""
    trusted_at: Instant
    """The last time at which the waiter did not wait for an untrusted PNode, which could claim to load or unload for ever."""
    has_evicted: bool = False
    steps: dict[SessionId, int] = field(default_factory=dict)
    """For each session in the waiter's way, the steps that it had finished when it was asked to yield."""


class Turns:
    """The queue of the work that waits for memory. ``loaded`` returns the replicas and auditors that this orchestrator leases."""

    def __init__(self, effects: Effects, ongoing: OngoingSessions, loaded: Callable[[], Iterable[Loaded]]) -> None:
        self._effects, self._ongoing, self._loaded = effects, ongoing, loaded
        self._queue: dict[str, _Turn] = {}
        self._advance_at = 0.0
        self._barred: dict[str, Instant] = {}
        """The waiters whose last turn was in vain, each with the time until which it gets no other."""
        self._ended: dict[tuple[PeerId, str], Instant] = {}
        """The replicas that were told to end, each with the time until which its PNode may not have reported that."""
        self._settling: set[SessionId] = set()
        """The sessions that have the checkpoint with which they yield, and wait for the audits of their untrusted hosts."""

    def is_queued(self, id: str) -> bool:
        return id in self._queue

    def next_on(self, peer: PeerId) -> str:
        """The name of the work for which a PNode's memory is being freed, or ''."""
        return next((turn.name for turn in self._queue.values() if peer in turn.peers), "")

    def reclaimable(self, may_evict: Callable[[Holder], bool]) -> Counter[PeerId]:
        """The bytes that each PNode could free, beginning with the PNodes whose work is least important."""
        holders, sizes = self._holders(may_evict), Counter[PeerId]()

        def importance(peer: PeerId) -> int:
            return -min((demand.priority for demand in holders.get(peer, {}).values()), default=Priority.IDLE)

        for peer in sorted(self._effects.nodes, key=importance):
            held_bytes = sum(demand.least_bytes for demand in holders.get(peer, {}).values())
            if (size_bytes := held_bytes + self._ending_bytes(peer)) or peer in self._effects.nodes.promised:
                # Until its next heartbeat, the reservations on a PNode may overlap.
                sizes[peer] = min(size_bytes, self._effects.nodes[peer].capabilities.memory_bytes)
        return sizes

    def _holders(self, may_evict: Callable[[Holder], bool]) -> dict[PeerId, dict[Holder, Demand]]:
        """The work on each PNode that could yield, with the memory that it has there."""
        nodes, owners = self._effects.nodes, self._ongoing()
        holders: dict[PeerId, dict[Holder, Demand]] = {}

        def add(peer: PeerId, holder: Holder, priority: Priority, size_bytes: int) -> None:
            if may_evict(holder):
                holders.setdefault(peer, {})[holder] = Demand(name="", priority=priority, least_bytes=size_bytes)

        for loaded in self._loaded():
            for peer in loaded.replica.hosts:
                state = loaded.replica.state_on(nodes[peer]) if nodes.usable(peer) else None
                if state is not None and state.state != "ending":
                    self._ended.pop((peer, state.serving), None)  # It is leased again.
                    add(peer, loaded, loaded.priority, state.reserved_bytes)
        for peer, node in nodes.items():
            for session, size_bytes in node.reserved.items():
                if session in owners:
                    add(peer, owners[session], Priority.TRAINING, size_bytes)
        return holders

    def _ending_bytes(self, peer: PeerId) -> int:
        """The memory of the replicas that a PNode is unloading."""
        states = self._effects.nodes[peer].servings
        ending = (state for state in states if state.state == "ending" or (peer, state.serving) in self._ended)
        return sum(state.reserved_bytes for state in ending)

    # --- decisions ------------------------------------------------------------------------------------------

    def advance(self, waiters: Sequence[Waiter]) -> None:
        """Updates the queue, promises each PNode to the first waiter that needs it, and lets the work there yield when its turn is over."""
        nodes, now = self._effects.nodes, self._effects.now
        if now < self._advance_at:
            return
        if waiters:
            self._advance_at = now + len(nodes) // 100 * _REST_PER_100_PNODES_S
        self._ended = {replica: until for replica, until in self._ended.items() if until > now}
        self._barred = {id: until for id, until in self._barred.items() if until > now}
        before, self._queue = self._queue, {}
        promised: dict[PeerId, str] = {}
        first_in_line: list[tuple[Waiter, Mapping[PeerId, int]]] = []
        for waiter in _in_order(waiters, list(before)):
            if waiter.id in self._barred:
                continue
            turn = before.get(waiter.id) or _Turn(
                name=waiter.name, loading_at=now, busy_at=now, blocked_at=now, trusted_at=now
            )
            # The PNodes that were chosen before come first, so that work does not yield in vain.
            freed = self.reclaimable(waiter.may_evict)
            missing = waiter.shortfall({peer: freed[peer] for peer in turn.peers}) if turn.peers else {}
            missing = missing or waiter.shortfall(freed)
            # A new waiter that goes before a queued one needs the promise, or that one would keep it.
            taken = {*promised, *nodes.promised_to_others(waiter.id)}
            is_blocked = any(size_bytes > 0 or peer in taken for peer, size_bytes in missing.items())
            if self._is_in_vain(turn, missing):
                if turn.has_evicted and all(map(nodes.usable, turn.peers)):
                    rest_s = _SESSION_BARRED_S if waiter.priority is Priority.TRAINING else _MODEL_BARRED_S
                    self._barred[waiter.id] = Instant(now + rest_s)
                continue
            if not (is_blocked or waiter.id in before):
                continue
            self._queue[waiter.id], turn.peers = turn, tuple(missing)
            if promised.keys().isdisjoint(missing):
                first_in_line.append((waiter, missing))
            else:
                turn.loading_at = turn.busy_at = turn.blocked_at = turn.trusted_at = now
            promised = dict.fromkeys(missing, waiter.id) | promised
        changed, nodes.promised = promised != nodes.promised, promised
        self._settling = set()
        for waiter, missing in first_in_line:
            self._make_room(waiter, missing)
        for owner in self._ongoing().values():
            owner.hold_steps(owner.id in self._settling)
        if changed:
            for owner in self._ongoing().values():
                owner.placing.place_if_waiting()

    def _is_in_vain(self, turn: _Turn, missing: Mapping[PeerId, int]) -> bool:
        """Whether a waiter would not fit, does not use the memory that is free for it, or has waited too long for untrusted PNodes."""
        now, limits = self._effects.now, self._effects.limits
        is_stalled = now - turn.trusted_at > limits.turn_most_s + limits.response_finish_s
        return not missing or now - turn.blocked_at > UNLOAD_S or is_stalled

    def _make_room(self, waiter: Waiter, missing: Mapping[PeerId, int]) -> None:
        """Lets the least important work yield whose memory a waiter lacks."""
        turn, now = self._queue[waiter.id], self._effects.now
        holders, victims = self._holders(waiter.may_evict), dict[Holder, int]()
        untrusted: set[PeerId] = set()
        for peer, missing_bytes in missing.items():
            demands, ending_bytes = holders.get(peer, {}), self._ending_bytes(peer)
            ending_bytes += self._effects.nodes.transient_bytes(self._effects.nodes[peer])
            held_bytes = sum(demand.least_bytes for demand in demands.values())
            victims |= budget(held_bytes + ending_bytes - missing_bytes, demands).missing
            if victims or ending_bytes:
                turn.blocked_at = now
            if missing_bytes > 0 and not trusts(self._effects, self._effects.nodes[peer]):
                untrusted.add(peer)
        replicas = [victim for victim in victims if isinstance(victim, Loaded)]
        sessions = [victim for victim in victims if isinstance(victim, Owner)]
        for owner in sessions:
            self._interrupt(owner, turn)
        is_over = self._is_over(replicas, turn)
        if sessions or not untrusted:
            turn.trusted_at = now
        if sessions:
            return  # Replicas go on answering for as long as a session takes to yield.
        for loaded in replicas:
            if untrusted and untrusted.isdisjoint(loaded.replica.hosts):
                continue  # Trusted PNodes yield last.
            if is_over or not loaded.requested:
                turn.has_evicted = True
                for peer in loaded.replica.hosts:
                    self._ended[peer, loaded.replica.serving] = Instant(now + UNLOAD_S)
                loaded.end()

    def _is_over(self, replicas: Iterable[Loaded], turn: _Turn) -> bool:
        """Whether the turn of these replicas is over: they have had no requests for a while, or enough time for requests that never cease."""
        now, limits = self._effects.now, self._effects.limits
        for loaded in replicas:
            if not loaded.replica.ready:
                turn.loading_at = turn.busy_at = now
            elif loaded.busy:
                turn.busy_at = now
        return now - turn.busy_at >= limits.turn_least_s or now - turn.loading_at >= limits.turn_most_s

    def _interrupt(self, owner: Owner, turn: _Turn) -> None:
        """Places a session anew, without the promised PNodes, once a checkpoint has its finished steps, and at least one of this turn."""
        since, base_step = owner.placing.running_since
        if not owner.running or self._effects.now - since < self._effects.limits.turn_least_s:
            return
        step = owner.checkpoints.needed_step = max(turn.steps.setdefault(owner.id, owner.done_step()), base_step + 1)
        # Saved steps are undone if their audit finds no memory later. Further steps would only add audits.
        if step <= owner.state.newest().step and owner.audits.is_settling(ENDLESS):
            self._settling.add(owner.id)
            return
        # An evaluation would not be repeated, and a commit queues further audits.
        if owner.evaluations.busy or owner.checkpoints.committing or owner.audits.is_open(step):
            return
        # After its last step, a session ends by itself. A full store would keep questions waiting for as long as it is full.
        if step <= owner.state.newest().step < owner.recipe.steps or owner.checkpoints.full:
            self._effects.emit("turn_over", owner.id, {"step": owner.state.newest().step})
            owner.placing.roll_back()


def _in_order(waiters: Sequence[Waiter], queue: Sequence[str]) -> list[Waiter]:
    """Sorts the waiters by their places in the ``queue``, and new ones by priority. ``current`` only waits for the first one.
    Sessions, which are given oldest first, keep that order among themselves."""
    places = {id: place for place, id in enumerate(queue)}
    ordered = sorted(waiters, key=lambda waiter: (places.get(waiter.id, len(places)), waiter.priority))
    sessions = (waiter for waiter in waiters if waiter.priority is Priority.TRAINING)
    ordered = [next(sessions) if waiter.priority is Priority.TRAINING else waiter for waiter in ordered]
    return ordered[:1] + sorted(ordered[1:], key=lambda waiter: waiter.priority is not Priority.CURRENT)
