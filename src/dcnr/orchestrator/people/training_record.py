"""Writes down which machines trained a checkpoint, with their audits and its validation losses, so that this outlasts the session."""

from __future__ import annotations

from typing import Any

from dcnr.community.membership.names import readable
from dcnr.ids import SessionId
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner

_VALIDATIONS_MOST = 20
"""Number of validation losses that are kept: an even selection that ends with the newest."""


def audits(ledger: StoredLedger | None, session: SessionId) -> dict[str, Any]:
    """Returns a session's settled and audited steps by PNode, and its number of quarantines; nothing without a community."""
    if ledger is None:
        return {}
    steps = {one.peer: [one.steps, one.audited_steps] for one in ledger.audits(session)}
    return {"steps": steps, "quarantines": len(ledger.faults(session))}


async def training_record(effects: Effects, ledger: StoredLedger | None, owner: Owner, step: int) -> dict[str, Any]:
    """Returns the record for the checkpoint of ``step``. Machines and audits are those of the session so far."""
    hosts = {spot.peer for spot in owner.state.placement.values()}
    peers = sorted(hosts | effects.nodes.computed_for.get(owner.id, set()))
    names = {peer: readable(effects.nodes[peer].capabilities.name) for peer in peers if peer in effects.nodes}
    losses = [[one["step"], one["loss"]] for one in await owner.history.evaluations() if one["step"] <= step]
    return {
        "machines": {peer: names.get(peer, "") for peer in peers},
        "audits": audits(ledger, owner.id),
        "final": step == owner.recipe.steps,
        "validation_losses": losses[:: -max(-(-len(losses) // _VALIDATIONS_MOST), 1)][::-1],
    }
