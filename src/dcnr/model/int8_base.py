"""The rewrite for LoRA on the int8 weights that serve (QLoRA): which models the native kernels can train, and their numeric class."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from dcnr.errors import InvalidNetwork
from dcnr.ids import shared as shared
from dcnr.model.analysis import analyse
from dcnr.model.declarations import WITH_BACKWARD
from dcnr.model.kv_cache_support import kernel_families, why_mixes_positions
from dcnr.model.lora import INT8_BASE
from dcnr.model.model import Model, VNodeInfo, required_group
from dcnr.model.node_type import integer

NO_KERNELS = "the native kernels cannot train on int8 weights"
"""Prefix of a task's failure reason if the kernels do not compile on a machine, or fail their known-answer test."""


INT8_CLASS: Final = "431a193dd88c6a53a8239d2344d8c9a717214946327fb458f698474292302d19"
"""The numeric class of every CPU in a session on an int8 base: the digest of its known-answer test. Logs and evidence name it, so it never changes."""
FUSED_HEAD: Final = "tied_lm_head_ce"
LARGEST_HEAD: Final = 4096
"""Bound on the size of an attention head, at which a block of the attention kernels takes 2 MiB of the thread's scratch memory."""
_WIDEST_EXPERT: Final = 8192
"""Bound on ``dim`` and ``hidden_dim`` of experts, at which the quantized gradients of their backward pass take 2 MiB of scratch memory."""


def why_no_int8_base(model: Model) -> str:
    """Returns why the native kernels cannot train a model, as written or rewritten; '' = they can."""
    definition = model.definition
    if len(definition.costs) != 1:
        return f"the model has {len(definition.costs)} losses, and the kernels compute one"
    loss = model.vnodes[definition.costs[0].node_id]
    if loss.node.type != FUSED_HEAD and loss.settings.get("cost_function") != "ce_logits":
        return f"the loss {loss.node.id!r} is not a cross entropy of logits"
    (target,) = model.cost_targets()
    inputs = {(entry.name, entry.dtype, entry.shape) for entry in definition.inputs}
    if len(target.shape) != 1 or inputs != {(definition.inputs[0].name, "int64", target.shape)}:
        return "the model does not predict a sequence of tokens from one"
    needed, others = model.upstream([loss.node.id]), {loss.node.id, *model.adapter_vnodes}
    for vnode in model.order:
        if vnode not in needed:
            return f"VNode {vnode!r} does not lead to the loss"
        if vnode not in others and (reason := _why_no_backward(model.vnodes[vnode])):
            return f"VNode {vnode!r} {reason}"
    return ""


def _why_no_backward(info: VNodeInfo) -> str:
    if not (families := kernel_families(info)) or not WITH_BACKWARD.issuperset(families):
        return f"of type {info.node.type!r} has no backward kernel"
    dtypes = {spec.dtype for spec in info.outputs} | {spec.dtype for spec in info.parameters}
    if other := dtypes - {"float32"}:
        return f"computes in {min(other)}, and the kernels in float32"
    size = info.settings.get("head_dim")
    if isinstance(size, int) and size > LARGEST_HEAD:
        return f"has heads of size {size}, and the kernels take at most {LARGEST_HEAD}"
    if info.node.type == "experts":
        width = max(integer(info.settings, "dim"), integer(info.settings, "hidden_dim"))
        if width > _WIDEST_EXPERT:
            return f"has experts of width {width}, and the kernels take at most {_WIDEST_EXPERT}"
    return why_mixes_positions(info)


def output_head(model: Model) -> VNodeInfo | None:
    """Returns the linear layer whose logits only the loss reads, unless it is fused with the loss already, or a metric measures it."""
    loss = model.vnodes[model.definition.costs[0].node_id]
    if loss.node.type == FUSED_HEAD or (edge := loss.in_edges[0]) is None:
        return None
    head = model.vnodes[model.definition.edges[edge].source]
    alone = head.out_edges == ((edge,),) and head.node.id not in model.metrics
    return head if head.node.type == "linear" and alone else None


def with_head_beside_loss(model: Model) -> Model:
    """Returns the model with its output head and its loss in one kernel group, so that logits can be computed a chunk at a time.

    Raises :class:`InvalidNetwork` if the native kernels cannot train the model.
    """
    given = model.definition
    if reason := why_no_int8_base(model):
        raise InvalidNetwork([f"base_precision: model {given.name!r} needs float32, because {reason}"])
    if (head := output_head(model)) is None:
        return model
    group = {"colocate_group": required_group(head.settings) or head.node.id, "colocate_policy": "required"}
    joined = head.node.id, given.costs[0].node_id
    nodes = tuple(replace(node, config={**node.config, **group}) if node.id in joined else node for node in given.nodes)
    return replace(analyse(replace(given, nodes=nodes)), id=model.id, rewrites=model.rewrites, heads=model.heads)


def on_int8_base(adapted: Model) -> Model:
    """Marks a model with adapters as one that the native kernels compute."""
    return replace(adapted, int8_base=True, rewrites=(*adapted.rewrites, INT8_BASE))
