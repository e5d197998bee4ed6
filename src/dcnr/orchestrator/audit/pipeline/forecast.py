"""Foresees at a placement which of its untrusted hosts nobody can audit, so that the user is warned before the session trains."""

from __future__ import annotations

from dataclasses import replace

from dcnr.model.memory import mb
from dcnr.orchestrator.audit.auditors import AuditorRequirements
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.community.rules import demands_auditor
from dcnr.trust.verdict import MEMORY

NO_AUDITOR = "no_auditor"
"""Kind of the event that warns of a host which nobody can audit."""


def hosts_without_auditor(context: AuditContext) -> list[dict[str, str]]:
    """The data of a :data:`NO_AUDITOR` event for each untrusted host without a twin that none of the connected PNodes can audit."""
    if not context.wanted or demands_auditor(context.effects):  # Then the placement has reserved an auditor's memory.
        return []
    state, auditors = context.log.state, context.auditors
    classes = {spot.peer: spot.numeric_class for spot in state.placement.values()}
    # Another numeric class can only compare the tensors that pass between hosts.
    comparable = len(classes) > 1 and not context.network.int8_base
    warnings = []
    for peer, numeric_class in classes.items():
        if auditors.is_trusted(peer) or peer in state.twins:
            continue
        needed_bytes = context.auditor_bytes(state, peer)
        same_class = AuditorRequirements(
            privacy=context.access.standing.privacy,
            network=context.network,
            numeric_class=numeric_class,
            excluded=(peer,),
            memory_bytes=needed_bytes,
        )
        widest = replace(same_class, across=comparable)
        if auditors.has_with_room(same_class) or auditors.has_with_room(widest):
            continue
        if auditors.shortage(widest) == MEMORY:
            reason = f"its stage needs {mb(needed_bytes)}, which no other suitable PNode has free"
        else:
            reason = "no other PNode of its numeric class is available"
        warnings.append({"peer": peer, "reason": reason})
    return warnings
