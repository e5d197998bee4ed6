"""Tells users at once which models and sessions do not fit into the memory that PNodes offer, and what would help."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from dcnr.base.sizes import mb
from dcnr.community.membership.roster import Node
from dcnr.model.memory_budget import Demand, Priority, budget, memory_option, needed_bytes
from dcnr.model.shared_base import adapter_bytes
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.demand import who_is_left_out
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica_placement import unfit
from dcnr.orchestrator.inference.splitting import fewest_stages
from dcnr.protocol import messages as m
from dcnr.protocol.session.demands import replica_demand

_SETTLED_S = 3.0
"""Time without a new PNode after which those that start or reconnect together are taken to be there."""


def demand_of(weights: ModelVersion) -> Demand:
    need = weights.need
    own_bytes = adapter_bytes(weights.trained)
    return replica_demand(repr(weights.name), need.memory, own_bytes, need.base or weights.id, weights.effects.limits)


def model_fit(weights: ModelVersion, current: ModelVersion | None) -> m.Fit:
    """Whether the connected PNodes can serve a model, audit it, and hold it beside ``current``."""
    effects, demand = weights.effects, replace(demand_of(weights), priority=Priority.REQUESTED)
    fit = m.Fit(least_bytes=demand.least_bytes, left_out=who_is_left_out(effects, weights.source.privacy))
    able = [
        node for node in _connected(effects) if node.leaving or not unfit(weights.need, effects, node, trusted=False)
    ]
    if refusal := why_too_large(weights, able):
        return replace(fit, refusal=refusal)
    trusted = [node for node in able if trusts(effects, node)]
    if why_too_large(weights, trusted) and weights.auditor_bytes > _offer(trusted[0]):
        problem = (
            f"only untrusted PNodes have room for {weights.name!r}, and their auditor needs {mb(weights.auditor_bytes)}"
        )
        return replace(fit, unaudited=_with_remedy(problem, weights.auditor_bytes, trusted[0], "trusted PNode"))
    if current is None or current.id == weights.id:
        return fit
    joining = None
    if weights.need.base and weights.need.base == current.need.base:
        joining = Demand(name=demand.name, priority=demand.priority, least_bytes=adapter_bytes(weights.trained))
    return replace(fit, turns=why_in_turns(effects, demand_of(current), demand, joining))


def why_too_large(weights: ModelVersion, nodes: Iterable[Node]) -> str:
    """Why these PNodes could not serve a model even without other work, and what would help; '' = they could, or there are none."""
    largest, demand = sorted(nodes, key=_offer, reverse=True), demand_of(weights)
    if not largest or _holds(largest[0], demand):
        return ""
    if fewest_stages(weights.layout, list(map(_offer, largest)), weights.effects.limits):
        return ""
    problem = f"{weights.name!r} needs {mb(demand.least_bytes)} of memory for inference"
    for peer, node in weights.effects.nodes.items():
        if _holds(node, demand):
            obstacle = unfit(weights.need, weights.effects, node, trusted=False) if node.usable else "not connected"
            return f"{problem}. PNode {peer[:12]} has that, but is {obstacle}"
    problem += f", beside {mb(demand.headroom_bytes)} for the PNode's own process"
    return _with_remedy(problem, needed_bytes([demand]), largest[0], "PNode") + ", or choose a smaller model"


def why_hopeless(weights: ModelVersion) -> str:
    """:func:`why_too_large`, unless a PNode that helps may connect while a request would wait."""
    effects, patience_s = weights.effects, weights.effects.limits.client_patience_s
    expected = [
        node for node in effects.nodes.values() if node.usable or effects.now - node.pulse.heard_at < patience_s
    ]
    if any(effects.now - node.linked_at < _SETTLED_S for node in expected):
        return ""
    return why_too_large(weights, expected)


def why_in_turns(effects: Effects, current: Demand, other: Demand, joining: Demand | None = None) -> str:
    """Why the trusted PNodes cannot hold other work beside ``current``, and what would help; '' = they can, or there are none.
    ``joining``: the other work's demand in the process of ``current``, if it would run there."""
    nodes = [node for node in _connected(effects) if trusts(effects, node)]
    together = current, joining or other
    size_bytes = needed_bytes(together)
    if not nodes or size_bytes <= _offer(nodes[0]):
        return ""
    # With several PNodes, each of the two may have its own, or be split. Each further one runs a further process.
    pooled_bytes = sum(map(_offer, nodes[:2]))
    pooled_bytes += sum(max(_offer(node) - effects.limits.serving_overhead_bytes, 0) for node in nodes[2:])
    if len(nodes) > 1 and pooled_bytes >= current.least_bytes + other.least_bytes:
        return ""
    trouble = "may have to take turns, during which questions wait"
    if len(nodes) == 1 and not _holds(nodes[0], current):
        trouble = "do not fit together, and that model does not even fit alone"
    elif _holds(nodes[0], *together):
        if other.priority is not Priority.TRAINING:
            return ""
        trouble = "leave too little room for validations and the PNode's own process, which may exceed its limit"
    problem = (
        f"{other.name} and the current model {trouble}. Together they need {mb(size_bytes)} of memory with headroom"
    )
    return _with_remedy(problem, size_bytes, nodes[0], "PNode" if effects.community is None else "trusted PNode")


def _with_remedy(problem: str, size_bytes: int, largest: Node, kind: str) -> str:
    option = memory_option(size_bytes)
    return (
        f"{problem}, and the largest {kind}, {largest.descriptor.peer[:12]}, offers {mb(_offer(largest))}. "
        f"Start it with {option} (after `dcnr join`: `dcnr limits {option}`), or add a {kind}"
    )


def _offer(node: Node) -> int:
    return node.capabilities.memory_bytes


def _holds(node: Node, *demands: Demand) -> bool:
    return not budget(_offer(node), dict(enumerate(demands))).missing


def _connected(effects: Effects) -> list[Node]:
    """The connected PNodes, the largest first."""
    return sorted((node for node in effects.nodes.values() if node.usable), key=_offer, reverse=True)
