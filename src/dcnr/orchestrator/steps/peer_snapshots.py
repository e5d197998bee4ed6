"""Peer snapshots: states between commits, kept by each host and one *replica holder* (together the *keepers*), for fast recovery.

A peer snapshot is complete when the step is done and every VNode's state after it is on two PNodes. Then a failure costs only the steps
since the snapshot, as long as one keeper of each state is left. The store is not used until a rollback starts from it. Peer snapshots are
best effort: one that fails is dropped. Two updaters have the newest state anyway, so they take one only for a move. The protocol and
the events call a peer snapshot "mark", and its replica holder "guard".
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from dcnr.ids import PeerId, Sha256, VNodeId
from dcnr.model.model import Model
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.checkpoints import Checkpoints
from dcnr.orchestrator.steps.commits import Commits, RestorePoint
from dcnr.orchestrator.steps.save_interval import SaveInterval
from dcnr.orchestrator.steps.snapshots import PendingSnapshot, SnapshotOwner, Snapshots
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.checkpoint import StoredState
from dcnr.protocol.session.grants import READ_ONLY, Grant, sender_name
from dcnr.protocol.session.log import PLACING, Base
from dcnr.protocol.session.memory import stored_state_bytes

_STATE_SLACK_BYTES = 1 << 20
"""What the grant for a state allows beyond twice its estimated size: the header of its object, and buffers."""
_PEER_SNAPSHOT_COST_S = 0.02
"""Smallest assumed cost of a peer snapshot, because its copies and writes take time that is not measured."""
_LOSS_PRIOR_S = 600.0
"""Assumed time between failures of PNodes before the first one is observed. Volunteers' machines come and go."""


@dataclass(slots=True, kw_only=True)
class PeerSnapshot(PendingSnapshot):
    """A peer snapshot in progress."""

    keepers: dict[VNodeId, tuple[m.Neighbour, ...]]
    """PNodes that will have the state of a VNode: its host and the host's replica holder."""
    replica_holders: Mapping[PeerId, m.Neighbour]
    """The replica holder of each host: the other PNode that keeps its states."""


class PeerSnapshots(Snapshots[PeerSnapshot]):
    """Schedules and takes a session's peer snapshots, and offers the newest complete one as the starting state of a rollback or move."""

    def __init__(
        self, *, log: SessionLog, model: Model, commits: Commits, checkpoints: Checkpoints, owner: SnapshotOwner
    ) -> None:
        updating = tuple(v for v in model.vnodes if model.uses(v))
        super().__init__(log=log, commits=commits, owner=owner, vnodes=updating)
        self.newest: RestorePoint | None = None
        self._checkpoints = checkpoints
        checkpoints.on_commit = self._overtaken
        self._bytes = {vnode: stored_state_bytes(model, owner.recipe, [vnode]) for vnode in updating}
        """Size of each trained VNode's state."""
        self.size_bytes = sum(self._bytes.values())
        self.heir: PeerId | None = None
        """Destination of a planned move. It becomes the replica holder of the move's snapshot, so that the states are sent only once."""
        self.stop_s = log.effects.limits.move_patience_s
        """How long the session may stand still for the snapshot that a move needs."""
        self._deadline_pending = False
        """Whether the timeout for a move's snapshot (``stop_s``) is still to be started, when the snapshot's step is done."""
        limits = log.effects.limits
        self._save_interval = SaveInterval(
            log.effects.now,
            prior_s=_LOSS_PRIOR_S,
            least_s=limits.peer_snapshot_least_s,
            cost_factor=limits.peer_snapshot_cost_factor,
            urgent_factor=limits.peer_snapshot_urgent_factor,
        )
        self.replica_holders: set[PeerId] = set()
        """PNodes that were told to keep and serve states of the session, hosts included."""
        self.on_kept: Callable[[RestorePoint], None] = lambda kept: None
        """Called with every complete peer snapshot and every commit."""
        self.needed: Callable[[PeerId], Collection[Sha256]] = lambda peer: ()
        """Callback with the hashes of the states that a PNode must keep for audits and rollbacks, besides the newest peer snapshot's."""
        self.urgent: Callable[[int], bool] = lambda step: False
        """Callback that tells whether audits need a peer snapshot after a step, earlier than recovery alone would."""
        self._avoid_until: dict[PeerId, Instant] = {}
        """PNodes that failed to keep a state, and until when they are not asked again."""
        self.token = log.effects.token(f"marks/{log.id}{READ_ONLY}")
        """Access token with which PNodes read this session's objects at each other."""

    # --- the peer snapshot as a base ------------------------------------------------------------------------

    def base(self) -> RestorePoint | None:
        """The newest complete peer snapshot, if it is newer than the newest checkpoint and each of its states is on a connected PNode."""
        snapshot = self.newest
        if snapshot is None or snapshot.step <= self._log.state.newest().step:
            return None
        return snapshot if all(self._keepers(snapshot, v) for v in snapshot.keepers) else None

    @property
    def committing_step(self) -> int:
        """Step of the commit in progress; 0 = there is none."""
        return self._checkpoints.step_in_flight

    def keeps_commit(self, uses: Callable[[int], bool]) -> None:
        """Installs ``uses``, which tells whether the commit of a step is still needed and must not be dropped."""
        self._commits.in_use = uses

    def gone(self) -> bool:
        """Whether there is no peer snapshot to recover from: none exists, or all PNodes that held one of its states are lost."""
        snapshot, lost, bars = self.newest, self._effects.nodes.is_lost, self._owner.access.bars
        return snapshot is None or any(
            all(lost(k.peer, k.incarnation) or bars(k.peer) for k in keepers) for keepers in snapshot.keepers.values()
        )

    async def choose_base(self) -> Base:
        """Chooses the state from which a new placement starts: the newest checkpoint, or a newer peer snapshot, whose manifest is stored."""
        while (snapshot := self.base()) is not None:
            previous = self._log.state.newest()
            states = {v: state for v, state in self._states(snapshot).items() if state is not None}
            base = await self._commits.write(snapshot.step, states)
            while self._log.appending:  # That entry comes first, and may invalidate the commit.
                await self._log.outcome()
            if self._log.state.newest() == previous:
                return base
            # The manifest refers to a commit that is not the newest one any more.
        return self._log.state.newest()

    def _keepers(self, snapshot: RestorePoint, vnode: VNodeId) -> list[m.Neighbour]:
        """The connected PNodes that hold a VNode's state in a peer snapshot, with their current addresses."""
        return [self._effects.nodes.neighbour(k.peer) for k in snapshot.keepers[vnode] if self._is_here(k)]

    def _is_here(self, keeper: m.Neighbour) -> bool:
        node = self._effects.nodes.usable(keeper.peer)
        is_barred = self._owner.access.bars(keeper.peer)  # It is told to delete the states.
        return node is not None and node.descriptor.incarnation == keeper.incarnation and not is_barred

    def _states(self, snapshot: RestorePoint | PeerSnapshot) -> dict[VNodeId, StoredState | None]:
        """All states of a peer snapshot. Those of VNodes that are not trained come from the newest commit."""
        return self._commits.states(self._log.state.newest().manifest) | {
            v: snapshot.states[v] for v in snapshot.keepers
        }

    def holders(self) -> dict[VNodeId, m.Neighbour]:
        """For a start from a peer snapshot, chooses the PNode to read each state from, and sends it the token. Tickets must follow."""
        snapshot, state = self.newest, self._log.state
        if snapshot is None or snapshot.step != state.base.step or not state.on_pnodes():
            return {}
        holders = {}
        for vnode in snapshot.keepers:
            host = state.placement[vnode].peer
            # A host refuses a holder without an address. One that is not back at its relay yet has none, but may soon have its former one.
            reachable = [k for k in self._keepers(snapshot, vnode) if k.addresses]
            recorded = list(snapshot.keepers[vnode])
            keepers = reachable or [k for k in recorded if k.addresses and self._is_here(k)] or recorded
            # A leaving PNode may end at any moment, and one that did not answer may have ended.
            keepers.sort(key=lambda k: (self._effects.nodes.in_doubt(k.peer), self._effects.nodes.is_leaving(k.peer)))
            holders[vnode] = next((k for k in keepers if k.peer == host), keepers[0])
        # The keepers of a previous owner's snapshot know its token. Send the new one only when tickets with it follow: hosts that already
        # have tickets use the old one, and PNodes accept two tokens.
        for peer in sorted({holder.peer for holder in holders.values()} - self.replica_holders):
            self.admit(peer)
        return holders

    def drop_keeper(self, vnode: VNodeId, keeper: m.Neighbour) -> None:
        """Stops using a PNode as the source of a VNode's state in the newest peer snapshot, because reading it there has failed."""
        self._effects.nodes.doubt(keeper.peer)
        snapshot = self.newest
        if snapshot is not None and vnode in snapshot.keepers:
            snapshot.keepers[vnode] = tuple(k for k in snapshot.keepers[vnode] if k.peer != keeper.peer)

    def logged(self, base: Base) -> dict[VNodeId, tuple[m.Neighbour, ...]]:
        """The PNodes that hold each VNode's state, to log with a placement that starts from the newest peer snapshot; otherwise empty."""
        snapshot = self.newest
        if snapshot is None or base.manifest is None or base.step != snapshot.step or base == self._log.state.newest():
            return {}
        return dict(snapshot.keepers)

    def recall(self) -> None:
        """After a takeover, recovers from the log which PNodes hold the peer snapshot that the placement began with, if nothing is newer."""
        state = self._log.state
        if state.since not in PLACING:
            return
        manifest = None if state.base.manifest is None else self._commits.manifests.get(state.base.manifest)
        if manifest is None or not state.on_pnodes() or not state.keepers.keys() <= manifest.states.keys():
            return
        self.newest = RestorePoint(step=state.base.step, states=manifest.states, keepers=dict(state.keepers))

    def _overtaken(self, step: int) -> None:
        """Drops a peer snapshot that a new commit has overtaken. Hosts delete its states, even if the commit turns out to be damaged."""
        if self.newest is not None and self.newest.step <= step:
            self.newest = None
        manifest = self._log.state.newest().manifest
        if manifest is not None:
            self.on_kept(RestorePoint(step=step, states=self._commits.manifests[manifest].states))

    def return_to(self, kept: RestorePoint) -> None:
        """Falls back to an older restore point, because newer ones contain wrong results. If it is a commit, no peer snapshot is left."""
        self.newest = kept if kept.keepers else None

    def forget(self) -> None:
        """Drops the newest peer snapshot, because its states could not be read."""
        self.newest = None

    # --- placements and owners ------------------------------------------------------------------------------

    def begin(self) -> None:
        """Called when a placement starts. A peer snapshot of the previous placement that is in progress is dropped."""
        self._current = None
        self.release()
        self._save_interval.saved(self._effects.now, 0.0)

    def end(self) -> None:
        """Forgets all peer snapshots, because another orchestrator owns the session."""
        self._current = self.newest = None
        self.release()

    def release(self) -> None:
        """Cancels a move's request for a peer snapshot, so that steps may be opened again."""
        self.wanted = self._deadline_pending = False
        self._hold = 0
        self.heir, self.stop_s = None, self._effects.limits.move_patience_s

    def release_keepers(self) -> None:
        """Tells the PNodes that hold peer snapshots for others to delete them, because the session has ended."""
        for peer in sorted(self.replica_holders):
            self._effects.send(peer, m.Marked(session=self._id, epoch=self._log.state.epoch, step=0))

    def lost(self) -> None:
        """Records the loss of a host. The more losses, the more often peer snapshots are taken."""
        self._save_interval.lost()

    # --- when -----------------------------------------------------------------------------------------------

    def _is_taken(self, step: int) -> bool:
        return super()._is_taken(step) or step == self._checkpoints.step_in_flight or self._is_complete(step)

    def _is_complete(self, step: int) -> bool:
        if self._checkpoints.committing:
            return False  # The commit goes first, because it belongs to this placement's instances.
        return super()._is_complete(step) or (self.newest is not None and self.newest.step == step)

    def _gate(self, step: int) -> bool:
        if self._current is not None:
            return True
        stored = self._checkpoints.step_in_flight == step
        # A move does not wait for the next commit, which may begin much later if the store is slow.
        if not (stored or self.wanted) and (
            self._log.state.two_updaters
            or self._checkpoints.due(step)
            or not self._save_interval.due(self._effects.now, urgent=self.urgent(step))
        ):
            return True
        taken = not stored and self._take(step)
        if self.wanted and (stored or taken):
            self._hold_at(step)
        return not taken

    def _hold_at(self, step: int) -> None:
        """Pauses training after ``step`` for a limited time, so that VNodes can move from its snapshot without recomputing steps."""
        self._hold = step
        # A data-parallel step can take longer than a session may stop.
        self._deadline_pending = self._owner.long_steps
        if not self._deadline_pending:
            self._limit_stop(step)

    def step_done(self) -> None:
        steps = self._owner.steps
        if self._deadline_pending and steps is not None and 0 < self._hold <= steps.done_step:
            self._deadline_pending = False
            self._limit_stop(self._hold)
        super().step_done()

    def _limit_stop(self, step: int) -> None:
        instance = self._log.state.instance

        def give_up_move() -> None:
            if self._hold == step and self._log.state.instance == instance and self._owner.running:
                self._effects.emit("move_given_up", self._id, {"step": step})
                self.release()
                self._owner.advance()

        self._effects.after(self.stop_s, give_up_move, self._id)

    # --- taking one -----------------------------------------------------------------------------------------

    def _take(self, step: int) -> bool:
        """Starts a peer snapshot. ``False`` if a host is not usable, or no other PNode can keep its states."""
        hosts, nodes, spots = self._owner.hosts(), self._effects.nodes, self._log.state.placement
        if any(nodes.usable(peer) is None for peer in hosts):
            return False
        holders = {}
        for peer in hosts:
            holder = self._choose_holder(peer)
            if holder is None:
                return False
            holders[peer] = nodes.neighbour(holder)
        for peer in sorted({*(holder.peer for holder in holders.values()), *hosts}):
            self.admit(peer)
        snapshot = PeerSnapshot(
            step=step,
            keepers={v: (nodes.neighbour(spots[v].peer), holders[spots[v].peer]) for v in self._vnodes},
            replica_holders=holders,
            waiting={spots[v].peer for v in self._vnodes},
        )
        self._begin(snapshot)

        patience_s = self._patience_s(snapshot)

        def give_up() -> None:
            if self._current is not snapshot:
                return
            # The uploads begin after the step, which may take hours.
            left_s = min(snapshot.done_at + patience_s - self._effects.now, patience_s)
            if left_s > 0 and not snapshot.waiting:
                self._effects.after(left_s, give_up, self._id)
                return
            missing = {spots[v].peer for v in self._vnodes if v not in snapshot.states}
            self._fail(f"it was not complete in time: {', '.join(sorted(missing))}", missing)

        self._effects.after(patience_s, give_up, self._id)
        return True

    def _patience_s(self, snapshot: PeerSnapshot) -> float:
        """Timeout for the uploads of a peer snapshot. Those to one replica holder share its connection."""
        sizes = dict.fromkeys((holder.peer for holder in snapshot.replica_holders.values()), 0)
        for vnode, size in self._bytes.items():
            sizes[snapshot.keepers[vnode][1].peer] += size
        limits = self._effects.limits
        return limits.peer_snapshot_patience_s + max(sizes.values(), default=0) / limits.upload_least_bytes_per_s

    def _choose_holder(self, host: PeerId) -> PeerId | None:
        """Chooses a host's replica holder: the next suitable PNode in a ring, on another machine if possible. For a move it may be ``host``
        itself, because nothing has been lost."""
        effects, here = self._effects, self._effects.nodes[host].capabilities.hostname
        ring = [
            peer
            for peer, node in sorted(effects.nodes.items())
            if node.available
            and self._owner.access.admits(peer)
            and node.descriptor.addresses
            and peer != host
            and self._avoid_until.get(peer, effects.now) <= effects.now
        ]
        ring = [peer for peer in ring if not effects.nodes[peer].home_problem] or ring
        ring.sort(key=lambda peer: (effects.nodes[peer].capabilities.hostname == here, peer < host, peer))
        if ring:
            return self.heir if self.heir is not None and self.heir in ring else ring[0]
        return host if self.wanted and effects.nodes[host].descriptor.addresses else None

    def admit(self, peer: PeerId) -> None:
        """Sends a PNode the token with which others may read the session's states there, and lets it accept granted uploads."""
        if self._owner.access.bars(peer):  # The token would also open the states that others keep.
            return
        self.replica_holders.add(peer)
        state = self._log.state
        self._effects.send(
            peer, m.Guard(session=self._id, epoch=state.epoch, token=self.token, authority=state.authority)
        )

    def _destination(self, peer: PeerId, snapshot: PeerSnapshot) -> tuple[str, tuple[m.Neighbour, ...]]:
        holder = snapshot.replica_holders[peer]
        node = self._effects.nodes.get(holder.peer)
        if node is None:
            return self.token, (holder,)
        sizes = [size for vnode, size in self._bytes.items() if snapshot.keepers[vnode][0].peer == peer]
        grant = Grant(
            session=self._id,
            instance=self._log.state.instance,
            step=snapshot.step,
            sender=sender_name(peer),
            objects=len(sizes),
            size_bytes=2 * sum(sizes) + _STATE_SLACK_BYTES * len(sizes),
        )
        return grant.token(node.secret), (holder,)

    def repeat_to(self, peer: PeerId) -> None:
        if peer in self.replica_holders:
            self.admit(peer)
        super().repeat_to(peer)

    def _failed(self, peer: PeerId, reason: str) -> None:
        self._fail(reason, {peer})

    def _fail(self, reason: str, hosts: set[PeerId]) -> None:
        """Abandons the peer snapshot after a failed upload. The replica holders of ``hosts`` are avoided for some time."""
        snapshot, effects = self._current, self._effects
        assert snapshot is not None
        effects.emit("mark_failed", self._id, {"step": snapshot.step, "reason": reason})
        for host in hosts & snapshot.replica_holders.keys():
            self._avoid_until[snapshot.replica_holders[host].peer] = Instant(
                effects.now + effects.limits.replica_holder_distrust_s
            )
        self._abandon(reason)

    def _abandon(self, reason: str) -> None:
        snapshot, self._current = self._current, None
        assert snapshot is not None
        self.release()
        for peer in sorted(self._owner.hosts()):
            self._send_abandoned(peer, snapshot.step)
        limits, now = self._effects.limits, self._effects.now
        # A snapshot that was too slow has used the links, and the next one may be just as slow.
        took_s = max(now - snapshot.done_at, 0.0)
        self._save_interval.put_off(
            Instant(now + max(limits.peer_snapshot_retry_s, limits.peer_snapshot_cost_factor * took_s)),
            Instant(now + max(limits.peer_snapshot_retry_s, limits.peer_snapshot_urgent_factor * took_s)),
        )
        self._owner.advance()

    def node_lost(self, peer: PeerId) -> None:
        """Abandons the peer snapshot in progress if ``peer``, possibly without VNodes, is one of its keepers."""
        snapshot = self._current
        if snapshot is not None and any(k.peer == peer for keepers in snapshot.keepers.values() for k in keepers):
            self._abandon(f"PNode {peer} is lost")

    def stored(self, peer: PeerId, message: m.Stored) -> bool:
        """Handles a stored state, and returns whether it belongs to a peer snapshot. Hosts repeat the message until it is answered."""
        if not self._is_current(message) or message.step == self.committing_step:
            return False  # A peer snapshot of the same step as the commit was taken before the last placement.
        if self.newest is not None and self.newest.step == message.step:
            self._announce(peer, self.newest)
            return True
        snapshot = self._current
        if (
            snapshot is None
            or snapshot.step != message.step
            or peer not in snapshot.replica_holders
            or message.vnode not in self._vnodes
        ):
            return False
        self._add(snapshot, message)
        return True

    def _complete(self, snapshot: PeerSnapshot) -> None:
        self._current = None
        self.newest = point = RestorePoint(step=snapshot.step, states=self._states(snapshot), keepers=snapshot.keepers)
        self.on_kept(point)
        for peer in sorted({*self.replica_holders, *self._owner.hosts()}):
            self._announce(peer, point)
        took_s = self._effects.now - snapshot.done_at
        self._save_interval.saved(self._effects.now, max(took_s, _PEER_SNAPSHOT_COST_S))
        self._owner.place_if_needed()

    def _announce(self, peer: PeerId, snapshot: RestorePoint) -> None:
        kept = {
            state.sha256
            for each in (snapshot, self._current)
            if each is not None
            for vnode, keepers in each.keepers.items()
            if (state := each.states.get(vnode)) is not None and any(k.peer == peer for k in keepers)
        } | set(self.needed(peer))
        self._effects.send(
            peer,
            m.Marked(session=self._id, epoch=self._log.state.epoch, step=snapshot.step, keep=tuple(sorted(kept))),
        )
