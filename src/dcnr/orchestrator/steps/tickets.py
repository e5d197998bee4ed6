"""The tickets of a PNode: everything that it needs to host its part of a training session."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from dcnr.ids import PeerId, SessionId, Sha256, VNodeId
from dcnr.model.graph import canonical_json
from dcnr.model.model import Model
from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m
from dcnr.protocol.session.checkpoint import StoredState
from dcnr.protocol.session.log import SessionState
from dcnr.protocol.session.record import Record


def tickets(
    effects: Effects,
    id: SessionId,
    record: Record,
    written: Model,
    state: SessionState,
    peer: PeerId,
    states: Mapping[VNodeId, StoredState | None],
    held: Mapping[VNodeId, tuple[tuple[m.Neighbour, ...], str]],
) -> m.Tickets:
    """Builds the ticket of a host or twin for the placement in ``state``. ``states``: the object of every VNode with parameters; ``None`` =
    initialized from the seed. ``held``: for states that are not in the store, their keepers in the order in which to ask, and the token."""
    token = effects.token(f"objects/{id}/read")
    of = next((host for host, twin in state.standbys.items() if twin.peer == peer), peer)
    spots = {v: replace(spot, peer=peer) if spot.peer == of else spot for v, spot in state.placement.items()}
    everybody = {spot.peer for spot in (*spots.values(), *state.placement.values(), *state.standbys.values())}

    def state_ref(vnode: VNodeId) -> m.StateRef:
        stored = states[vnode]
        holders, read_token = held.get(vnode, ((), token if stored else ""))
        return m.StateRef(
            vnode=vnode,
            sha256=stored.sha256 if stored else Sha256(""),
            size_bytes=stored.size_bytes if stored else 0,
            token=read_token,
            holder=holders,
        )

    refs = [state_ref(vnode) for vnode, spot in spots.items() if spot.peer == peer and vnode in states]
    return m.Tickets(
        session=id,
        epoch=state.epoch,
        owner=effects.author.peer,
        instance=state.instance,
        network=record.network,
        definition=canonical_json(written.definition),
        record=record.to_bytes(),
        placement=tuple(m.Location(vnode=v, peer=s.peer, worker=s.worker) for v, s in spots.items()),
        neighbours=tuple(effects.nodes.neighbour(p) for p in sorted(everybody)),
        window=state.window,
        base_step=state.base.step,
        states=tuple(refs),
        rows=record.recipe.rows,
        authority=state.authority,
        twins=tuple(m.Twin(peer=host, twin=twin.peer) for host, twin in state.twins.items() if host != of),
        held_back=of != peer and of in state.twins,
        batched=not state.twins,
        model_name=effects.model_name(record),
    )
