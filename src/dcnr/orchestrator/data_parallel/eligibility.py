"""Which PNodes may contribute to a session."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.membership.roster import Node
from dcnr.model.compatibility import announced
from dcnr.orchestrator.placement.problem import own_optimizers
from dcnr.session.recipe import PORTABLE, RELEASES
from dcnr.session.release import release_in

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


def obstacle(owner: Owner, peer: PeerId, node: Node) -> str:
    """Why a PNode cannot contribute; '' = it can."""
    offered = node.capabilities
    numeric_class = next(iter(owner.state.placement.values())).numeric_class
    if not node.available and peer not in owner.everybody():  # An updater goes on if nobody can take its place.
        return "it is in quarantine" if node.quarantine else "it takes nothing new at the moment"
    if peer in owner.audits.wrong:
        return "its results for this session were wrong, or it has held up steps"
    if not offered.contributing_class:
        return "it cannot compute complete models, or is too old"
    if offered.contributing_class != numeric_class:
        return f"its bits would differ: its numeric class is {offered.contributing_class[:8]}, that of the session {numeric_class[:8]}"
    return missing_software(owner, node)


def missing_software(owner: Owner, node: Node) -> str:
    """What the installation of a PNode lacks for any part in a session; '' = nothing."""
    offered = node.capabilities
    types = announced(offered.catalogue, offered.node_types)
    if types and not owner.placing.node_types <= types:
        return "it does not know all node types of the model: upgrade DCNR, or install the package that has them"
    missing = set(owner.recipe.needs(own_optimizers(owner.network))) - set(offered.features)
    if missing == {PORTABLE}:
        return "the session needs the portable kernels (dcnr pnode --portable)"
    if missing or (release_in(owner.record.init) and RELEASES not in offered.features):
        return "its version is too old for this session: upgrade DCNR"
    return ""
