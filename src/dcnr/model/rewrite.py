"""Graph rewrites, which fuse nodes of a model for execution. :func:`as_written` maps the weights back to their names in the file.

They depend on the file alone, run before placement, replace only complete patterns, and never a declared output or a metric's node. A
session's record names those that it was trained with.

- ``attention_heads``: equal ``attention_head`` nodes that read one tensor and are stacked become one ``attention`` without output
  projection, under the ``stack``'s id; not if they name Muon, which works on each node's whole matrices. A session's own Muon and
  ``--clip-scope vnode`` are no part of the file, and take the fused node as their unit.
- ``tied_head``: a tied ``linear`` that only feeds a ``ce_logits`` loss becomes ``tied_lm_head_ce`` under the loss's id. Only in training,
  since inference needs the logits. With LoRA or trimmed padding, it is also done if the logits are a declared output.

A recipe asks for four more (:attr:`dcnr.model.recipe.recipe.Recipe.rewrites`), whose stored names contain their settings:

- ``context:N``: the inputs have N tokens (:mod:`dcnr.model.positions`).
- ``lora:...``: the weights are frozen, and adapters are inserted (:mod:`dcnr.model.adapters`). Releases keep this one.
- ``int8_base``: the frozen weights are read in int8, and the output head is colocated with its loss (:mod:`dcnr.model.int8_base`).
- ``trim_padding``: a microbatch ends with its longest example.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from dcnr.errors import InvalidNetwork, UsageError
from dcnr.ids import VNodeId
from dcnr.model.adapters import with_adapters
from dcnr.model.analysis import analyse
from dcnr.model.graph import ConfigValue, Definition, Edge, Node
from dcnr.model.int8_base import on_int8_base, with_head_beside_loss
from dcnr.model.lora import INT8_BASE, Rewrite, asks_unmerged, is_lora, lora_in
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.node_type import ParameterSpec
from dcnr.model.positions import trimming, with_context
from dcnr.model.types import COMMON_KEYS

TRAINING = ("attention_heads", "tied_head")
"""Names of the graph rewrites (node fusions) that are applied to a model for training, in the order in which they run."""
SERVING = ("attention_heads",)


_COST_KEYS = ("ignore_index", "cost_precision", "label_smoothing", "z_loss")
_COLOCATION = ("colocate_group", "colocate_policy")
_COMMON = tuple(key.name for key in COMMON_KEYS)


@dataclass(frozen=True, slots=True, kw_only=True)
class _GraphEdit:
    """The result of a rewrite rule: replacements of nodes by id and of edges by index; ``None`` = delete it."""

    nodes: Mapping[VNodeId, Node | None]
    edges: Mapping[int, Edge | None]


def rewritten(model: Model, names: Collection[Rewrite]) -> Model:
    """Apply the rewrites ``names`` to a model, keeping its id and the order of nodes and edges. Returns ``model`` if none matches.

    Raises :class:`InvalidNetwork` if the model cannot have the context or the adapters that they ask for.
    """
    run = model
    for name in names:
        if not isinstance(name, str):
            continue
        kind, _, context = name.partition(":")
        if kind == "context" and context.isdecimal():
            run = replace(with_context(run, int(context)), rewrites=(*run.rewrites, name))
    try:
        lora = lora_in(names)
    except UsageError as error:
        raise InvalidNetwork([str(error)]) from error
    for name in TRAINING:
        if name not in names:
            continue
        if name == "tied_head" and (lora is not None or "trim_padding" in names):
            run = _without_head_outputs(run)
        change = _RULES[name](run)
        if not change.nodes:
            continue
        given = run.definition
        nodes = (change.nodes.get(node.id, node) for node in given.nodes)
        edges = (change.edges.get(index, edge) for index, edge in enumerate(given.edges))
        definition = replace(
            given,
            nodes=tuple(node for node in nodes if node is not None),
            edges=tuple(edge for edge in edges if edge is not None),
        )
        heads = dict(run.heads)
        if name == "attention_heads":
            heads |= {vnode: _stacked(run, vnode) for vnode, node in change.nodes.items() if node is not None}
        run = replace(analyse(definition), id=model.id, rewrites=(*run.rewrites, name), heads=heads)
    if lora is not None and INT8_BASE in names:
        run = replace(on_int8_base(with_adapters(with_head_beside_loss(run), lora)), written=model.definition)
    elif lora is not None:
        run = with_adapters(run, lora)
    if "trim_padding" in names:
        run = replace(trimming(run), rewrites=(*run.rewrites, "trim_padding"))
    return replace(run, unmerged=True) if asks_unmerged(names) else run


def for_serving(rewrites: Iterable[str]) -> tuple[str, ...]:
    """Returns those of a session's rewrites with which its model computes outputs instead of losses."""
    return tuple(name for name in rewrites if name in SERVING or is_lora(name))


def of_weights(rewrites: Iterable[str]) -> tuple[str, ...]:
    """Returns those of a session's rewrites that a release of its weights keeps."""
    return tuple(name for name in rewrites if name in TRAINING or is_lora(name))


def as_written[T](model: Model, tensors: Mapping[str, T], rows: Callable[[T, int, int], T]) -> dict[str, T]:
    """Maps a rewritten model's state dict to the keys of the original. ``rows(tensor, first, last)`` slices along the first axis."""
    renamed: dict[str, T] = {}
    for vnode, info in model.vnodes.items():
        for spec in info.parameters:
            for node, tensor in as_nodes(model, vnode, spec, tensors[f"{vnode}.{spec.name}"], rows):
                renamed[f"{node}.{spec.name}"] = tensor
    return renamed


def as_nodes[T](
    model: Model, vnode: VNodeId, spec: ParameterSpec, tensor: T, rows: Callable[[T, int, int], T]
) -> list[tuple[VNodeId, T]]:
    """Splits one parameter of a fused VNode among the original nodes. ``rows(tensor, first, last)`` slices along the first axis."""
    heads = model.heads.get(vnode, ())
    if not heads:
        return [(vnode, tensor)]
    size = spec.shape[0] // len(heads)
    return [(head, rows(tensor, number * size, (number + 1) * size)) for number, head in enumerate(heads)]


def computed_in(written: Model, run: Model) -> dict[VNodeId, tuple[VNodeId, str]]:
    """Maps each original node that was fused into another one to that node and the rewrite's name."""
    fused = {head: (stack, "attention_heads") for stack, heads in run.heads.items() for head in heads}
    for vnode, info in run.vnodes.items():
        if info.node.type == "tied_lm_head_ce" and written.vnodes[vnode].node.type == "cost":
            head = _source(written, written.vnodes[vnode])
            assert head is not None
            fused[head.node.id] = (vnode, "tied_head")
    return fused


# --- matching ------------------------------------------------------------------------------------------------


def _named(definition: Definition) -> frozenset[VNodeId]:
    """Returns the nodes that outputs or metrics refer to, which must not be fused away."""
    outputs = (entry.node_id for entry in definition.outputs)
    return frozenset([*outputs, *(entry.node_id for entry in definition.metrics)])


def _only_reader(info: VNodeInfo) -> int | None:
    """Returns the only edge that leaves a node with a single output; ``None`` if there is not exactly one."""
    readers = [edge for slot in info.out_edges for edge in slot]
    return readers[0] if len(info.out_edges) == 1 and len(readers) == 1 else None


def _source(model: Model, info: VNodeInfo) -> VNodeInfo | None:
    """Returns the predecessor of a single-input node; ``None`` if it reads a model input."""
    (edge,) = info.in_edges
    return None if edge is None else model.vnodes[model.definition.edges[edge].source]


# --- attention heads -----------------------------------------------------------------------------------------


def _stacked(model: Model, stack: VNodeId) -> tuple[VNodeId, ...]:
    """Returns the nodes whose outputs a ``stack`` (concatenation) node joins, in slot order."""
    edges = (edge for edge in model.vnodes[stack].in_edges if edge is not None)
    return tuple(model.definition.edges[edge].source for edge in edges)


def _attention_heads(model: Model) -> _GraphEdit:
    named = _named(model.definition)
    nodes: dict[VNodeId, Node | None] = {}
    edges: dict[int, Edge | None] = {}
    for node in model.definition.nodes:
        if node.type != "stack" or node.id in named:
            continue
        stack = model.vnodes[node.id]
        heads = [model.vnodes[vnode] for vnode in _stacked(model, node.id)]
        if len(heads) < len(stack.inputs) or not _can_fuse(model, stack, heads) or named & {h.node.id for h in heads}:
            continue
        settings = heads[0].settings
        config: dict[str, ConfigValue] = {
            "num_heads": len(heads),
            "dim": stack.outputs[0].shape[-1],
            "head_dim": settings["head_dim"],
            "input_dim": settings["input_dim"],
            "qkv_bias": settings["bias"],
            "output_projection": False,
        }
        for key in ("seq_len", "causal", "position_encoding", "rope_theta", *_COMMON):
            # As given: both types have the same defaults.
            config[key] = heads[0].node.config.get(key)
        nodes[node.id] = Node(id=node.id, type="attention", config=config, at=node.at)
        for index in stack.in_edges:
            assert index is not None
            edges[index] = None
        for number, head in enumerate(heads):
            nodes[head.node.id] = None
            (index,) = head.in_edges
            assert index is not None
            # The first head's input edge now feeds the fused node; those of the other heads are deleted.
            first = replace(model.definition.edges[index], target=node.id, target_slot=0)
            edges[index] = first if number == 0 else None
    return _GraphEdit(nodes=nodes, edges=edges)


def _can_fuse(model: Model, stack: VNodeInfo, heads: Sequence[VNodeInfo]) -> bool:
    """Whether heads can be fused: equal settings, their stack's kernel group, one common input, and no reader but the stack."""
    first = heads[0]
    if first.node.type != "attention_head" or stack.settings["axis"] not in (-1, len(stack.outputs[0].shape) - 1):
        return False
    before = _source(model, first)
    if before is None or len({head.node.id for head in heads}) != len(heads):
        return False
    if first.settings["optimizer"] == "muon":
        # It orthogonalises a matrix as a whole: the heads' stacked matrix would be trained otherwise than each head's.
        return False
    for head in heads:
        if head.node.type != first.node.type or head.settings != first.settings:
            return False
        if _only_reader(head) is None or not _same_tensor(model, first, head):
            return False
    if stack.outputs[0].dtype != first.outputs[0].dtype:
        return False
    # The kernel groups must stay the same: heads in different groups may be placed on different PNodes.
    return _colocation(stack) == _colocation(first)


def _same_tensor(model: Model, one: VNodeInfo, other: VNodeInfo) -> bool:
    """Whether two nodes read the same output slot, or slots of the same ``broadcast``."""
    first, second = one.in_edges[0], other.in_edges[0]
    if first is None or second is None:
        return False
    a, b = model.definition.edges[first], model.definition.edges[second]
    return a.source == b.source and (a.source_slot == b.source_slot or model.vnodes[a.source].node.type == "broadcast")


def _colocation(info: VNodeInfo) -> tuple[ConfigValue, ConfigValue]:
    return info.settings["colocate_group"], info.settings["colocate_policy"]


# --- a tied head with its loss -------------------------------------------------------------------------------


def _without_head_outputs(model: Model) -> Model:
    """Returns the model without the declared outputs of heads that could otherwise be fused with their loss."""
    bare = replace(model, definition=replace(model.definition, outputs=()))
    fused = _tied_head(bare).nodes
    outputs = tuple(output for output in model.definition.outputs if output.node_id not in fused)
    return replace(model, definition=replace(model.definition, outputs=outputs))


def _tied_head(model: Model) -> _GraphEdit:
    named = _named(model.definition)
    nodes: dict[VNodeId, Node | None] = {}
    edges: dict[int, Edge | None] = {}
    for entry in model.definition.costs:
        cost = model.vnodes[entry.node_id]
        if cost.node.type != "cost" or cost.settings["cost_function"] != "ce_logits":
            continue
        head = _source(model, cost)
        if head is None or head.node.type != "linear" or head.tied_to is None or head.settings["bias"]:
            continue
        if named & {head.node.id, cost.node.id} or _colocation(head) != _colocation(cost):
            continue
        (reading,), between = head.in_edges, _only_reader(head)
        if reading is None or between is None:
            continue
        config: dict[str, ConfigValue] = {
            key: head.node.config.get(key) for key in ("in_dim", "out_dim", "softcap", "tie_weight_alias", *_COLOCATION)
        }
        # Resolved values, not given ones: a default may follow from the precisions of the nodes that are replaced.
        config |= {key: cost.settings[key] for key in _COST_KEYS}
        nodes[head.node.id] = None
        nodes[cost.node.id] = Node(id=cost.node.id, type="tied_lm_head_ce", config=config, at=cost.node.at)
        edges[between] = None
        edges[reading] = replace(model.definition.edges[reading], target=cost.node.id, target_slot=0)
    return _GraphEdit(nodes=nodes, edges=edges)


_RULES: Mapping[str, Callable[[Model], _GraphEdit]] = {"attention_heads": _attention_heads, "tied_head": _tied_head}
