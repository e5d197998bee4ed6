"""Decides whether a new LoRA adapter is served beside its base, in a network that may have PNodes which can only merge it."""

from __future__ import annotations

from collections.abc import Iterable

from dcnr.community.membership.roster import Node
from dcnr.model.inference_memory import memory
from dcnr.model.lora import INT8
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import LORA_INT8
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects


def serves_unmerged(node: Node) -> bool:
    """Whether a PNode has the native kernels, which unmerged adapters need."""
    return LORA_INT8 in node.capabilities.features


def must_merge(written: Model, effects: Effects) -> bool:
    """Whether only PNodes that merge could serve or audit an adapter of this model; trusted PNodes count first. A release keeps the
    decision, so it goes by the memory that PNodes offer, and not by what is free at the moment."""
    known = effects.nodes.values()
    nodes = [node for node in known if node.usable]
    if not any(trusts(effects, node) for node in nodes):  # The founder's laptop may be asleep.
        nodes += [node for node in known if trusts(effects, node)]
    if written.gguf or all(map(serves_unmerged, nodes)):
        return False
    trusted = [node for node in nodes if trusts(effects, node)]
    if trusted and not any(map(serves_unmerged, trusted)):
        return True
    needs = memory(rewritten(written, SERVING), INT8, effects.limits)
    process_bytes = effects.limits.serving_overhead_bytes

    def fits(hosts: Iterable[Node]) -> bool:
        pooled_bytes = sum(max(node.capabilities.memory_bytes - process_bytes, 0) for node in hosts)
        return process_bytes + pooled_bytes >= needs.fixed + needs.least

    hosts = trusted if fits(trusted) else nodes
    return fits(hosts) and not fits(filter(serves_unmerged, hosts))
