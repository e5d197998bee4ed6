"""The handshake between an owner and its hosts: tickets, withdrawals, and their acknowledgments."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Protocol

from dcnr.ids import Instance, PeerId, VNodeId
from dcnr.model.model import Model
from dcnr.orchestrator.community.access import SessionAccess
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.commits import Commits, RestorePoint
from dcnr.orchestrator.steps.peer_snapshots import PeerSnapshots
from dcnr.orchestrator.steps.tickets import tickets
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record


class HostedStrategy(Protocol):
    """What :class:`Hosting` needs of :class:`~dcnr.orchestrator.session.strategy.Strategy`."""

    def ticket(self, common: m.Tickets) -> m.Tickets: ...

    def was_replaced(self, peer: PeerId) -> bool: ...


class HostedSession(Protocol):
    """The interface of a session to its :class:`Hosting`."""

    access: SessionAccess

    @property
    def active(self) -> bool: ...

    @property
    def strategy(self) -> HostedStrategy: ...

    def extended(self) -> Record: ...


class Hosting:
    """Sends the tickets and withdrawals of a session, and tracks who must still answer."""

    def __init__(
        self,
        *,
        log: SessionLog,
        written: Model,
        commits: Commits,
        peer_snapshots: PeerSnapshots,
        session: HostedSession,
    ) -> None:
        self.unticketed: set[PeerId] = set()
        """Hosts that have not accepted their tickets."""
        self.unwithdrawn: set[PeerId] = set()
        """Former hosts that have yet to confirm that they have dropped the session's VNodes."""
        self.released = False
        """Whether the session waits for a placement and has released its hosts."""
        self.replaced: set[PeerId] = set()
        """Hosts of the current placement whose twins have taken their places, and former twins."""
        self.unloaded: set[PeerId] = set()
        """Hosts that have yet to report that they have loaded the states from which the placement starts."""
        self._log, self._effects, self._id = log, log.effects, log.id
        self._written = written
        self._commits = commits
        self._peer_snapshots = peer_snapshots
        self._session = session
        self._holders: Mapping[VNodeId, m.Neighbour] = {}
        """Per VNode, the PNode from which its host fetches its starting state, if that is in a peer snapshot and not in the store."""
        self._holding: set[PeerId] = set()
        self._with_snapshots: set[PeerId] = set()
        """PNodes that may have snapshots of the session on disk, since this orchestrator's start. They delete them when it finishes."""

    @property
    def ready(self) -> bool:
        """Whether all hosts have accepted their tickets, and all former ones have released the session."""
        return not self.unticketed and not self.unwithdrawn

    def holder(self, vnode: VNodeId) -> m.Neighbour | None:
        """The PNode from which the VNode's host gets its state, if that is not in the store."""
        return self._holders.get(vnode)

    def may_hold(self, peer: PeerId) -> bool:
        """Whether a PNode has VNodes of the session, or states for a host."""
        return peer in self._holding or peer in self._peer_snapshots.replica_holders

    def loads_from(self, peer: PeerId) -> bool:
        """Whether a host may still have to load a state from ``peer``."""
        return bool(self.unloaded) and any(holder.peer == peer for holder in self._holders.values())

    # --- placements -----------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Resets the handshake for a newly logged placement. Its hosts may have their tickets already, from a previous owner."""
        state = self._log.state
        self.unticketed, self.unwithdrawn, self.replaced = set(), set(), set()
        self._holding |= {spot.peer for spot in (*state.placement.values(), *state.standbys.values())}
        self.unloaded = {*(p for vnode, p in state.spots().items() if vnode in self._commits.stateful), *state.updaters}
        self._with_snapshots |= {*state.spots().values(), *state.updaters}

    def ticket(self, hosts: Collection[PeerId]) -> None:
        """Send tickets to the hosts of a new placement, and withdraw the session from the others."""
        self._holders = self._peer_snapshots.holders()
        self.unticketed = set(hosts)
        self.unwithdrawn = {
            peer
            for peer, node in self._effects.nodes.items()
            if node.usable and peer in self._holding and peer not in hosts
        }
        self.released = False
        self.send_tickets()
        for peer in sorted(self.unwithdrawn):
            self.withdraw(peer)

    def adopt(self, late: Iterable[PeerId]) -> None:
        """After a takeover, notes the hosts (``late``) that got no tickets from the previous owner, so that this one sends them."""
        self.unticketed, self._holders = set(late), self._peer_snapshots.holders()

    def send_tickets(self) -> None:
        for peer in sorted(self.unticketed):
            self._send_ticket(peer)

    def _send_ticket(self, peer: PeerId) -> None:
        state, states = self._log.state, self.base().states
        token = self._peer_snapshots.token
        held = {v: ((holder,), token) for v, holder in self._holders.items()}
        common = tickets(self._effects, self._id, self._session.extended(), self._written, state, peer, states, held)
        self._effects.send(peer, self._session.strategy.ticket(common))

    def base(self) -> RestorePoint:
        """The state from which the placement starts, or the newest commit if the manifest of that state is lost."""
        base, commits, snapshot = self._log.state.base, self._commits, self._peer_snapshots.newest
        if base.manifest is not None and base.manifest not in commits.manifests:
            return RestorePoint(step=self._log.state.newest().step, states={})
        keepers = snapshot.keepers if snapshot is not None and self._holders else {}
        return RestorePoint(step=base.step, states=commits.states(base.manifest), keepers=keepers)

    def withdraw(self, peer: PeerId, *, forget: bool = False) -> None:
        """Withdraws the session from a PNode. With ``forget``, or if it may not read the session, it deletes the session's data as well."""
        state, session = self._log.state, self._session
        forget = forget or session.access.bars(peer)
        current = session.active and not (forget or self.released or session.strategy.was_replaced(peer))
        self._effects.send(
            peer,
            m.Withdraw(
                session=self._id,
                epoch=state.epoch,
                before=state.instance if current else Instance(state.last + 1),
                forget_snapshots=forget,
                authority=state.authority,
            ),
        )

    def release(self) -> None:
        """Releases all hosts, so that a waiting session holds no memory that another session may be waiting for."""
        if self.released:
            return
        self.released = True
        for peer in sorted(self._holding):
            self.withdraw(peer)
        self._effects.nodes.release(self._id)

    # --- answers --------------------------------------------------------------------------------------------

    def withdrawn(self, peer: PeerId, message: m.Withdrawn) -> bool:
        """Handles a PNode's confirmation that it has dropped the session. Returns ``False`` if it is from before its newest tickets."""
        state = self._log.state
        if message.epoch != state.epoch or message.before < state.instance:
            return False
        active = self._session.active
        if not active:
            self._with_snapshots.discard(peer)
        self.unwithdrawn.discard(peer)
        if not active or peer not in (*state.spots().values(), *state.updaters):
            self._holding.discard(peer)
        return True

    def lost(self, peer: PeerId) -> None:
        self.unwithdrawn.discard(peer)
        self._holding.discard(peer)

    def link_up(self, peer: PeerId) -> None:
        """Resends to a reconnected PNode the ticket or withdrawal that its old link may have lost."""
        if peer in self.unticketed:
            self._send_ticket(peer)
        if peer in self.unwithdrawn:
            self.withdraw(peer)

    # --- the end --------------------------------------------------------------------------------------------

    def leave(self) -> None:
        """Stops waiting for withdrawals, because this orchestrator no longer commands the session."""
        self.unwithdrawn = set()

    def end(self, *, finished: bool) -> None:
        """Withdraws the ended session from its hosts. If it has finished, all connected PNodes also delete its data."""
        self._with_snapshots |= self._peer_snapshots.replica_holders
        if not finished:
            self._peer_snapshots.release_keepers()
        here = {peer for peer, node in self._effects.nodes.items() if node.usable}
        # The others are told when they are back.
        for peer in sorted(here if finished else here & self._holding):
            self.withdraw(peer, forget=finished)

    def back_after_end(self, peer: PeerId, *, finished: bool) -> None:
        """Withdraws the ended session from a PNode that has connected since, if it may still have something of it."""
        if peer in self._holding or (finished and peer in self._with_snapshots):
            self.withdraw(peer, forget=finished)
