"""Explains to users why a session waits for a placement."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dcnr.base.name_lists import fewer
from dcnr.base.sizes import mb
from dcnr.community.trust.expiry import NO_TRUSTED_PNODE
from dcnr.community.trust.ledger import Ledger, moment
from dcnr.ids import PeerId, SessionId
from dcnr.orchestrator.community.rules import lacks_trusted
from dcnr.orchestrator.effects import Effects


def why_it_waits(
    planned: str,
    effects: Effects,
    ledger: Ledger | None,
    session: SessionId,
    refused: Mapping[PeerId, tuple[int, str]],
    excluded: Collection[PeerId],
    left_out: str,
) -> str:
    """The reason why a session waits: what the placement lacks (``planned``), which PNodes it cannot use, who holds their memory, and which
    have refused it. ``excluded``: PNodes that the session has excluded because of their results. ``left_out``: which may not read it."""
    if lacks_trusted(effects) and not any(node.hung and node.linked for node in effects.nodes.values()):
        return NO_TRUSTED_PNODE
    limits, partitioned = effects.limits, effects.nodes.weaker_of_parted(excluded, cut_off=False)
    here = {peer: node for peer, node in effects.nodes.items() if node.usable}
    unused = []
    for peer, node in here.items():
        name = f"PNode {peer[:12]}"
        if node.quarantine and ledger is not None:
            until = moment(ledger.record(peer).until_unix_s)
            unused.append(f"{name} is quarantined until {until}: {node.quarantine}")
        elif peer in excluded:
            unused.append(
                f"{name} gets nothing of this session for up to {limits.quarantine_first_s / 60:g} min, because others have contradicted "
                "it, it could not show its work, or it has failed repeatedly"
            )
        elif peer in partitioned:
            unused.append(
                f"{name} is not used for up to {limits.pair_memory_s / 60:g} min, because another one has contradicted it"
            )
    hanging = [
        f"PNode {peer[:12]} is not used, because {node.hung}; it restarts itself if that does not end"
        for peer, node in effects.nodes.items()
        if node.hung and node.linked and not node.paused
    ]
    unused += hanging
    parts = [*([] if hanging and not here else [planned]), *fewer(unused)]
    if unused:
        parts.append("start another PNode, or wait until this is over")
    if left_out:
        parts.append(left_out)
    holding = sorted({other for node in here.values() for other in node.reserved if other != session})
    if holding:
        held = sum(size for node in here.values() for other, size in node.reserved.items() if other != session)
        parts.append(f"{mb(held)} are held by session {', '.join(holding)}: this session continues when that ends")
    served = sum(state.reserved_bytes for node in here.values() for state in node.servings)
    if served:
        parts.append(f"{mb(served)} are held by served models, which take turns with the session if that helps")
    elif effects.nodes.promised_to_others(session):
        parts.append("it is the turn of a model with requests")
    if foreign := sum(node.foreign_bytes for node in here.values()) - served:
        text = "are held by sessions of other orchestrators: this session continues when they end"
        parts.append(f"{mb(foreign)} {text}")
    for peer, (_, reason) in sorted(refused.items()):
        if reason and peer in here:
            parts.append(f"PNode {peer[:12]} on {here[peer].capabilities.hostname} refused it: {reason}")
    return "; ".join(parts)
