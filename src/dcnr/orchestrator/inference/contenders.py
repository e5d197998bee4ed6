"""Describes replica sets, auditors and sessions to :mod:`~dcnr.orchestrator.inference.turns`: the memory that they have, and that they wait for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial

from dcnr.ids import PeerId
from dcnr.model.memory_budget import Priority
from dcnr.orchestrator.audit.responses.auditor_set import AuditorSet
from dcnr.orchestrator.inference.replicas import ReplicaSet
from dcnr.orchestrator.inference.turns import Holder, Loaded, Waiter
from dcnr.orchestrator.owner import Owner
from dcnr.protocol.messages.inference import auditor_id


def loaded_replicas(served: ReplicaSet, *, requested: bool) -> Iterator[Loaded]:
    """Yields the replicas of a set. All but the oldest are spares, which yield first."""
    priority = Priority.of_model(current=served.current, auditor=False) if requested else Priority.IDLE
    for peer, replica in served.replicas.items():
        yield Loaded(
            model=served.weights.id,
            replica=replica,
            priority=priority,
            end=partial(served.give_way, peer),
            requested=requested,
            busy=bool(replica.load) or served.has_due_audits,
        )
        priority = Priority.IDLE


def loaded_auditors(auditors: AuditorSet, *, due: bool) -> Iterator[Loaded]:
    """Yields the streaming auditors of a model version. Without ``due`` audits, they yield at once."""
    for peer, lease in auditors.leases.items():
        yield Loaded(
            model=auditors.weights.id,
            replica=lease,
            priority=Priority.of_model(current=auditors.current, auditor=True),
            end=partial(auditors.give_way, peer),
            requested=due,
            busy=due,
        )


def waiting_model(served: ReplicaSet) -> Waiter:
    priority = Priority.of_model(current=served.current, auditor=False)
    return Waiter(id=served.weights.id, name=served.weights.name, priority=priority, shortfall=served.shortfall)


def waiting_auditor(auditors: AuditorSet) -> Waiter:
    weights = auditors.weights
    return Waiter(
        id=auditor_id(weights.id),
        name=f"auditor of {weights.name}",
        priority=Priority.of_model(current=auditors.current, auditor=True),
        shortfall=auditors.shortfall,
        may_evict=lambda holder: not isinstance(holder, Loaded) or holder.model != weights.id,
    )


def waiting_session(owner: Owner, needs: Mapping[PeerId, int]) -> Waiter:
    """``needs``: the bytes of the placement that the session would get on each PNode."""

    def shortfall(freed: Mapping[PeerId, int]) -> dict[PeerId, int]:
        nodes = owner.effects.nodes
        if not all(map(nodes.usable, needs)):
            return {}
        return {
            peer: size_bytes - owner.placing.room_bytes(peer) + nodes.transient_bytes(nodes[peer])
            for peer, size_bytes in needs.items()
        }

    name = f"training of session {owner.id[:8]}"
    return Waiter(id=owner.id, name=name, priority=Priority.TRAINING, shortfall=shortfall, may_evict=is_model)


def is_model(holder: Holder) -> bool:
    """Whether work yields to a session. Another session does not, because it ends by itself."""
    return isinstance(holder, Loaded)
