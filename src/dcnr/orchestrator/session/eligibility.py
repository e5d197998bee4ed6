"""Reasons why a PNode cannot take part in a session, under either strategy."""

from __future__ import annotations

from dcnr.base.limits import WINDOWS_FACT
from dcnr.community.membership.roster import Node
from dcnr.model.compatibility import announced
from dcnr.model.recipe.recipe import PORTABLE, missing_features, remedy_for
from dcnr.orchestrator.session.views import SessionView
from dcnr.protocol.messages.registration import NO_TORCH, Capabilities
from dcnr.protocol.session.light_pnodes import lacks_torch

EXCLUDED = "its results for this session were wrong, or it has held up steps"
"""The reason that a volunteer reads when a session has excluded the PNode."""


def missing_software(session: SessionView, node: Node) -> str:
    """The software that a PNode lacks to take part in a session, as a sentence for users; '' = nothing."""
    offered = node.capabilities
    if lacks_torch(session.model, offered):
        return NO_TORCH
    types = announced(offered.catalogue, offered.node_types)
    if types and not session.node_types <= types:
        return "it does not know all node types of the model: upgrade DCNR, or install the package that has them"
    needed = set(session.recipe.needs())
    if session.state.data_parallel and offered.portable_class:
        needed.discard(PORTABLE)
    missing = missing_features(needed, offered.features)
    return f"the session needs {remedy_for(missing)}" if missing else ""


def other_system(session: SessionView, offered: Capabilities) -> str:
    """Why a PNode has another numeric class than a session, if only one of them computes on Windows; otherwise ''."""
    nodes, windows = session.effects.nodes, WINDOWS_FACT in offered.class_facts
    hosts = [nodes[spot.peer].capabilities for spot in session.state.placement.values() if spot.peer in nodes]
    if not hosts or any((WINDOWS_FACT in host.class_facts) == windows for host in hosts):
        return ""
    return (
        f"its bits would differ, because torch rounds differently on Windows, and only {'it' if windows else 'the session'} runs "
        "there. Serving and LoRA on quantized weights admit every system"
    )
