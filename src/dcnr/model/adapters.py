"""The LoRA rewrite: freezes a model's weights, and inserts an adapter VNode before each target layer, in the same kernel group.

An adapter only holds its matrices and passes its input on. :mod:`dcnr.compute.training.lora` adds their product to the layer's.
"""

from __future__ import annotations

from dataclasses import replace

from dcnr.errors import InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.catalogue.lora import ADAPTER, Adapter, adapter_config
from dcnr.model.declarations import AdapterPart, LoRASite
from dcnr.model.graph import Edge, Node
from dcnr.model.lora import SUFFIX, LoRA
from dcnr.model.model import Model, VNodeInfo, required_group
from dcnr.model.types import CATALOGUE

_INHERITED = ("precision", "param_precision", "activation_precision")
"""Config keys that an adapter takes from its layer."""


def with_adapters(model: Model, lora: LoRA) -> Model:
    """Returns the model with adapters, under the same id. Raises :class:`InvalidNetwork` if a target matches no layer."""
    given = model.definition
    nodes: list[Node] = []
    edges, inputs = list(given.edges), list(given.inputs)
    adapters: dict[VNodeId, Adapter] = {}
    present, heads = present_targets(model), _output_heads(model)
    for node in given.nodes:
        info = model.vnodes[node.id]
        config = {**node.config, "trainable": False} if info.parameters else dict(node.config)
        possible = () if node.id in heads else _targets(model, info)
        if chosen := [part for part in possible if lora.adapts(part.target)]:
            id = VNodeId(f"{node.id}{SUFFIX}")
            adapters[node.id] = Adapter(vnode=id, scale=lora.scale, parts=tuple(chosen))
            group = {"colocate_group": required_group(info.settings) or id, "colocate_policy": "required"}
            config |= group
            inherited = {key: node.config[key] for key in _INHERITED if key in node.config}
            nodes.append(Node(id=id, type=ADAPTER.name, config={**adapter_config(lora, chosen), **inherited, **group}))
            if (edge := info.in_edges[0]) is None:
                inputs = [
                    replace(entry, node_id=id) if (entry.node_id, entry.slot_id) == (node.id, 0) else entry
                    for entry in inputs
                ]
            else:
                edges[edge] = replace(edges[edge], target=id)
            edges.append(Edge(source=id, target=node.id))
        nodes.append(replace(node, config=config))
    if not adapters or set(lora.targets) - present:
        found = f"has {', '.join(sorted(present))}" if present else "has no linear layer but its output head"
        wanted = ", ".join(name for name in lora.targets if name not in present) or "its layers"
        raise InvalidNetwork([f"LoRA cannot adapt {wanted}: model {given.name!r} {found}"])
    # The other metrics measure the training of weights that are now frozen.
    metrics = tuple(metric for metric in given.metrics if metric.type == "activation_rms")
    changed = replace(given, nodes=tuple(nodes), edges=tuple(edges), inputs=tuple(inputs), metrics=metrics)
    adapted = analyse(changed, with_adapters=True)
    if given.costs and not any(adapted.uses(adapter.vnode) for adapter in adapters.values()):
        raise InvalidNetwork([f"LoRA cannot train model {given.name!r}: none of the adapted layers leads to a loss"])
    return replace(
        adapted,
        id=model.id,
        rewrites=(*model.rewrites, lora.rewrite),
        heads=model.heads,
        lora=lora,
        adapters=adapters,
        frozen=frozenset(vnode for vnode, info in model.vnodes.items() if info.parameters),
    )


def present_targets(model: Model) -> set[str]:
    """Returns the names of the LoRA targets that a model has."""
    layers = model.vnodes.keys() - _output_heads(model)
    return {part.target for vnode in layers for part in _targets(model, model.vnodes[vnode])}


def _output_heads(model: Model) -> set[VNodeId]:
    """Returns the nodes that directly feed a loss or an output, and those that share their weight with another node."""
    definition = model.definition
    # A head that is fused with its loss is no node any more, and what feeds it is no head.
    costs = {cost.node_id for cost in definition.costs if model.vnodes[cost.node_id].tied_to is None}
    return {
        *(edge.source for edge in definition.edges if edge.target in costs),
        *(output.node_id for output in definition.outputs),
        *(vnode for tied in model.tie_classes() for vnode in tied),
    }


def _targets(model: Model, info: VNodeInfo) -> tuple[AdapterPart, ...]:
    """Returns the matrices of a node that LoRA can adapt, as its type declares them."""
    kind, edges = CATALOGUE[info.node.type], model.definition.edges
    if kind.package:
        return ()
    readers = {(model.vnodes[edges[at].target].node.type, edges[at].target_slot) for at in info.out_edges[0]}
    site = LoRASite(
        id=info.node.id,
        shapes={spec.name: spec.shape for spec in info.parameters if len(spec.shape) == 2},
        readers=frozenset(reader for reader, _ in readers),
        routes=("experts", 1) in readers,
    )
    return kind.lora_targets(site)
