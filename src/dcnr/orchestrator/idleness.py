"""Explains to a volunteer why sessions do not use a PNode or its group machines."""

from __future__ import annotations

from collections.abc import Iterable

from dcnr.base.name_lists import fewer
from dcnr.base.sizes import mb
from dcnr.community.membership.roster import Node
from dcnr.ids import PeerId
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.session.eligibility import missing_software
from dcnr.protocol.session.light_pnodes import lacks_torch


def why_idle(
    peer: PeerId, node: Node, owners: Iterable[Owner], served: Iterable[tuple[str, int]], *, group: bool = False
) -> str:
    """Why each unfinished session does not use the PNode, phrased to follow "the PNode is"; '' = no reason is known. ``group``: about its
    group machines. The text is stable from step to step, because the volunteer gets a line for each change. ``served``: the name and
    memory of each model that is served."""
    if node.hung and not node.paused:
        return "not used, because one of its computations hangs. It restarts itself if that does not end"
    reasons = []
    for owner in owners:
        if owner.state.status not in ENDED and (
            reason := _group_reason(owner, peer, node) if group else _pnode_reason(owner, peer, node)
        ):
            name = owner.record.name or owner.effects.model_name(owner.record) or owner.record.network_name
            reasons.append(f"not used by {name!r}: {reason}")
    reasons += [
        f"not used to serve {name!r}: it has less memory than the {mb(size_bytes)} that the whole model needs"
        for name, size_bytes in served
        if node.capabilities.memory_bytes < size_bytes and not (group or node.servings)
    ]
    return "; ".join(fewer(list(dict.fromkeys(reasons))))


def needs_torch(peer: PeerId, node: Node, owners: Iterable[Owner]) -> bool:
    """Whether :func:`why_idle` names an unfinished session for which the PNode lacks torch."""
    readable = (owner for owner in owners if owner.state.status not in ENDED and not owner.access.why_barred(peer))
    return not node.hung and any(lacks_torch(owner.model, node.capabilities) for owner in readable)


def _pnode_reason(owner: Owner, peer: PeerId, node: Node) -> str:
    if obstacle := owner.access.why_barred(peer) or missing_software(owner, node):
        return obstacle
    if owner.phase is Phase.WAITING:
        return f"the session waits, because {owner.reason}"
    return owner.strategy.why_unused(peer, node) if owner.state.placement and peer not in owner.participants() else ""


def _group_reason(owner: Owner, peer: PeerId, node: Node) -> str:
    if owner.strategy.uses_groups and owner.phase is not Phase.WAITING:
        return _pnode_reason(owner, peer, node)
    if not owner.recipe.gradient_bits:
        return "the session is a pipeline (it has no --gradient-bits), and pipelines use only the leader"
    if not owner.state.placement and owner.phase is not Phase.WAITING:
        return ""
    if not trusts(owner.effects, node):
        return (
            "no trusted PNode or group has room to update the model, and the leader is untrusted. An operator can certify it "
            f"(dcnr trust issue {peer[:12]})"
        )
    return missing_software(owner, node) or "no PNode or group had room to update the model when the session was placed"
