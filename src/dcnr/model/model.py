"""A validated model with all that follows from its definition: shapes, parameters, tied weights, gradient edges and units of execution."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from dcnr.ids import NetworkId, VNodeId
from dcnr.model import kernel_groups
from dcnr.model.catalogue.lora import Adapter
from dcnr.model.graph import Definition, MetricSpec, Node, OutputSpec
from dcnr.model.lora import LoRA
from dcnr.model.node_type import ParameterSpec, Settings, TensorSpec
from dcnr.model.types import CATALOGUE, cost_target

METRICS = ("learning_rate", "grad_norm", "weight_norm", "update_ratio", "activation_rms")
"""Metric types. All but the last measure a node's own parameters; the last measures one of its outputs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VNodeInfo:
    """A VNode of a validated model, with its inferred shapes, parameters, edges and cost estimates."""

    node: Node
    position: int
    """Index of this VNode in the model's list of nodes, which fixes the order of sums over VNodes."""
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    parameters: tuple[ParameterSpec, ...]
    """Parameters that this VNode owns, without a weight that is tied to another node's."""
    tied_to: VNodeId | None
    """The VNode that owns ("holds") the weight to which this one is tied; ``None`` = it is not tied."""
    trainable: bool
    """Whether this VNode has parameters of its own that the optimizer updates."""
    group: int
    """Index of this VNode's kernel group: the VNodes that are always computed as one unit, on one PNode."""
    in_edges: tuple[int | None, ...]
    """For each input slot of this VNode, the index of the model's edge that feeds it; ``None`` = a model input does."""
    out_edges: tuple[tuple[int, ...], ...]
    """For each output slot of this VNode, the indexes of the edges that read it, in file order, in which their gradients are summed."""
    flops_per_row: int
    """FLOPs of the forward pass per example."""
    activation_bytes_per_row: int
    """Bytes of activations per example that are saved for backward, outputs included."""
    parameter_bytes: int
    settings: Settings
    """The node's config with all defaults filled in, as its kernel reads it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelGroup:
    """VNodes that are computed as one unit whatever the placement. Groups are numbered in topological order."""

    index: int
    vnodes: tuple[VNodeId, ...]
    """The group's VNodes in topological order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """A pipeline stage's unit of execution: VNodes on one host that run as one program, without waiting for another host in between.

    ``host`` is a peer id or (peer, worker). Edges are indexes into the definition's. The compute port passes tensors in the fields' order.
    """

    index: int
    host: str
    vnodes: tuple[VNodeId, ...]
    """The segment's VNodes in the model's topological order."""
    in_edges: tuple[int, ...]
    """Indexes of the model's edges by which this part of a pipeline stage receives activations from other parts, ascending."""
    out_edges: tuple[int, ...]
    """Indexes of the model's edges by which this part of a pipeline stage sends activations to other parts, ascending."""
    inputs: tuple[int, ...]
    """Indexes of the model inputs that this segment reads."""
    costs: tuple[int, ...]
    """Indexes of the losses that this segment computes, for which it also reads the targets."""
    states: tuple[VNodeId, ...]
    """VNodes that own the parameters that this segment reads, tied ones included, in the file's order."""
    grads_out: tuple[int, ...]
    """Incoming edges whose gradient this segment sends upstream."""
    grads_in: tuple[int, ...]
    """Outgoing edges whose gradient this segment waits for."""
    gradient_vnodes: tuple[VNodeId, ...]
    """VNodes of this segment that compute a weight gradient: they use a trainable weight, own or tied, and reach a loss."""
    backward: bool
    """Whether this segment has a backward pass: it has ``grads_out`` or ``gradient_vnodes``."""

    @property
    def by_reference(self) -> bool:
        """Whether this segment reads inputs or targets from the dataset, so that the owner must tell it each microbatch's examples."""
        return bool(self.inputs or self.costs)


@dataclass(frozen=True, slots=True, kw_only=True)
class Model:
    """A validated and annotated model. Build with :func:`dcnr.model.analysis.analyse`."""

    id: NetworkId
    definition: Definition
    vnodes: Mapping[VNodeId, VNodeInfo]
    order: tuple[VNodeId, ...]
    """All VNodes of the model in a topological order that keeps those of each kernel group (computed as one unit) together."""
    groups: tuple[KernelGroup, ...]
    gradient_edges: frozenset[int]
    """Edges that carry a gradient: they have a floating tensor, lead to a loss, and have a trainable parameter upstream."""
    gradient_uses: Mapping[VNodeId, tuple[VNodeId, ...]] = field(repr=False)
    """For each VNode with trained parameters, the VNodes that compute their gradients, in the file's order."""
    gradient_vnodes: frozenset[VNodeId] = field(repr=False)
    """VNodes that compute the gradient of any weight, their own or a tied one."""
    metrics: Mapping[VNodeId, tuple[MetricSpec, ...]] = field(repr=False)
    """Metrics by the VNode that measures them, in the file's order. A metric of a tied weight is measured by its holder."""
    rewrites: tuple[str, ...] = ()
    """Names of the graph rewrites (:mod:`dcnr.model.rewrite`) that were applied; ``id`` is still that of the model as written."""
    heads: Mapping[VNodeId, tuple[VNodeId, ...]] = field(default_factory=dict, repr=False)
    """For each ``attention`` fused from separate heads, those heads in order. Its weights are theirs, concatenated by rows."""
    lora: LoRA | None = field(default=None, repr=False)
    """The settings of the LoRA rewrite, if it was applied."""
    adapters: Mapping[VNodeId, Adapter] = field(default_factory=dict, repr=False)
    """The adapter of each layer that LoRA adapts."""
    unmerged: bool = False
    """Whether the LoRA rewrite has asked that the adapters are served beside the frozen weights."""
    frozen: frozenset[VNodeId] = field(default=frozenset(), repr=False)
    """With LoRA, the VNodes whose weights stay those of the base release: all with parameters, except the adapters."""
    int8_base: bool = False
    """Whether the native kernels compute the model, on the packed int8 form of its frozen weights (:mod:`dcnr.model.int8_base`)."""
    written: Definition | None = field(default=None, repr=False, compare=False)
    """With an int8 base, the model as in its file, which names the packed weights. Another process applies ``rewrites`` to it."""
    trims_padding: bool = False
    """Whether a microbatch ends with its longest example (:mod:`dcnr.compute.training.padding`), so that tensors may be shorter than declared."""

    @property
    def results(self) -> tuple[OutputSpec, ...]:
        """Outputs of a forward pass: the declared ones, or else the inputs of the losses, under the losses' names."""
        if self.definition.outputs:
            return self.definition.outputs
        compared = ((cost, self.vnodes[cost.node_id].in_edges[0]) for cost in self.definition.costs)
        edges = ((cost, self.definition.edges[index]) for cost, index in compared if index is not None)
        return tuple(OutputSpec(name=cost.name, node_id=edge.source, slot_id=edge.source_slot) for cost, edge in edges)

    @property
    def adapter_vnodes(self) -> frozenset[VNodeId]:
        """The VNodes that hold the matrices of LoRA adapters."""
        return frozenset(adapter.vnode for adapter in self.adapters.values())

    @property
    def merges_adapters(self) -> bool:
        """Whether there are adapters that serving merges into the weights. That would round GGUF weights again."""
        return bool(self.adapters) and not self.unmerged and not self.gguf

    @property
    def tensor_types(self) -> list[str]:
        """The GGUF tensor types (:mod:`dcnr.model.tensor_types`) in which releases store the model's matrices, sorted."""
        return sorted({spec.tensor_type for info in self.vnodes.values() for spec in info.parameters} - {""})

    @property
    def gguf(self) -> bool:
        """Whether any of the model's matrices has a GGUF tensor type."""
        return bool(self.tensor_types)

    @property
    def parameter_count(self) -> int:
        return sum(p.elements for info in self.vnodes.values() for p in info.parameters)

    @property
    def active_shares(self) -> dict[VNodeId, float]:
        """The share of each VNode's parameters that counts for the speed of a token: of experts, the chosen ones. As on model cards, the
        first embedding table of an input counts, and further ones (per-layer embeddings) do not."""
        shares = {vnode: CATALOGUE[info.node.type].active_share(info.settings) for vnode, info in self.vnodes.items()}
        first: dict[str, VNodeId] = {}
        for entry in self.definition.inputs:
            is_table = self.vnodes[entry.node_id].node.type == "embedder"
            if is_table and first.setdefault(entry.name, entry.node_id) != entry.node_id:
                shares[entry.node_id] = 0.0
        return shares

    @property
    def active_parameter_count(self) -> int:
        """The parameters that count for speed (:attr:`active_shares`). All of them take memory."""
        shares = self.active_shares
        return sum(round(shares[vnode] * p.elements) for vnode, info in self.vnodes.items() for p in info.parameters)

    def shown_parameters(self, shown: Callable[[int], str] = "{:,}".format) -> str:
        """Formats the number of parameters, with that of the active ones if they are fewer."""
        count, active = self.parameter_count, self.active_parameter_count
        return f"{shown(count)} ({shown(active)} active)" if active < count else shown(count)

    def uses(self, holder: VNodeId) -> tuple[VNodeId, ...]:
        """Returns the VNodes that compute a gradient of ``holder``'s parameters, itself too if it reaches a loss, in summation order."""
        return self.gradient_uses.get(holder, ())

    def tie_classes(self) -> tuple[tuple[VNodeId, ...], ...]:
        """Returns the sets of VNodes that share a weight, each with the holder first. One PNode must host a whole set."""
        classes: dict[VNodeId, list[VNodeId]] = {}
        for info in self.vnodes.values():
            if info.tied_to is not None:
                classes.setdefault(info.tied_to, [info.tied_to]).append(info.node.id)
        return tuple(tuple(members) for members in classes.values())

    def placement_units(self) -> tuple[tuple[int, ...], ...]:
        """Returns the sets of kernel groups (ascending indexes) that one PNode must host together, due to colocation or tied weights."""
        pieces = kernel_groups.UnionFind(len(self.groups))
        first: dict[str, int] = {}
        for group in self.groups:
            name = required_group(self.vnodes[group.vnodes[0]].settings)
            if name is not None:
                pieces.join(first.setdefault(name, group.index), group.index)
        for holder, *users in self.tie_classes():
            for user in users:
                pieces.join(self.vnodes[holder].group, self.vnodes[user].group)
        units: dict[int, list[int]] = {}
        for group in self.groups:
            units.setdefault(pieces.find(group.index), []).append(group.index)
        return tuple(tuple(members) for members in units.values())

    def upstream(self, vnodes: Iterable[VNodeId]) -> frozenset[VNodeId]:
        """Returns ``vnodes`` and all their ancestors in the graph, including the holders of tied weights."""
        visited: set[VNodeId] = set()
        stack = list(vnodes)
        while stack:
            current = stack.pop()
            if current in visited:
                continue
            visited.add(current)
            info = self.vnodes[current]
            if info.tied_to is not None:
                stack.append(info.tied_to)
            stack += [self.definition.edges[e].source for e in info.in_edges if e is not None]
        return frozenset(visited)

    def cost_targets(self) -> tuple[TensorSpec, ...]:
        """Returns the shape (without the batch axis) and dtype of each loss's target."""
        infos = (self.vnodes[cost.node_id] for cost in self.definition.costs)
        return tuple(cost_target(info.node.type, info.settings, info.inputs[0]) for info in infos)

    def column_specs(self) -> dict[str, TensorSpec]:
        """Returns the shape (without the batch axis) and dtype of each dataset column that inputs and losses read."""
        inputs = {entry.column: TensorSpec(shape=entry.shape, dtype=entry.dtype) for entry in self.definition.inputs}
        return inputs | dict(zip((cost.target for cost in self.definition.costs), self.cost_targets(), strict=True))

    def segments(self, placement: Mapping[VNodeId, str], only: frozenset[VNodeId] | None = None) -> tuple[Segment, ...]:
        """Returns the segments of a placement in topological order. ``only``: the VNodes that take part; inference leaves out losses.

        A kernel group's depth is the largest number of host changes on a path to it. Groups with equal host and depth form one segment, so
        every edge between segments leads to a greater depth, and there is no cycle.
        """
        edges = self.definition.edges
        taking_part = [v for v in self.order if only is None or v in only]
        present = frozenset(taking_part)
        depth = [0] * len(self.groups)
        for group in self.groups:
            for vnode in group.vnodes:
                if vnode not in present:
                    continue
                for index in self.vnodes[vnode].in_edges:
                    if index is None or edges[index].source not in present:
                        continue
                    source = edges[index].source
                    further = depth[self.vnodes[source].group] + (placement[source] != placement[vnode])
                    depth[group.index] = max(depth[group.index], further)
        members: dict[tuple[int, str], list[VNodeId]] = {}
        for vnode in taking_part:
            members.setdefault((depth[self.vnodes[vnode].group], placement[vnode]), []).append(vnode)
        # ``members`` is in the order of first VNodes, and sorting by depth alone is stable.
        keys = sorted(members, key=lambda key: key[0])
        where = {vnode: index for index, key in enumerate(keys) for vnode in members[key]}
        entering: list[list[int]] = [[] for _ in keys]
        leaving: list[list[int]] = [[] for _ in keys]
        for index, edge in enumerate(edges):
            if edge.source in present and edge.target in present and where[edge.source] != where[edge.target]:
                leaving[where[edge.source]].append(index)
                entering[where[edge.target]].append(index)
        inputs: list[list[int]] = [[] for _ in keys]
        for index, entry in enumerate(self.definition.inputs):
            if entry.node_id in present:
                inputs[where[entry.node_id]].append(index)
        costs: list[list[int]] = [[] for _ in keys]
        for index, cost in enumerate(self.definition.costs):
            if cost.node_id in present:
                costs[where[cost.node_id]].append(index)
        return tuple(
            self._segment(index, key[1], members[key], entering[index], leaving[index], inputs[index], costs[index])
            for index, key in enumerate(keys)
        )

    def _segment(
        self,
        index: int,
        host: str,
        vnodes: list[VNodeId],
        in_edges: list[int],
        out_edges: list[int],
        inputs: list[int],
        costs: list[int],
    ) -> Segment:
        holders = {vnode for vnode in vnodes if self.vnodes[vnode].parameters}
        holders |= {holder for vnode in vnodes if (holder := self.vnodes[vnode].tied_to) is not None}
        grads_out = tuple(e for e in in_edges if e in self.gradient_edges)
        gradient_vnodes = tuple(v for v in vnodes if v in self.gradient_vnodes)
        return Segment(
            index=index,
            host=host,
            vnodes=tuple(vnodes),
            in_edges=tuple(in_edges),
            out_edges=tuple(out_edges),
            inputs=tuple(inputs),
            costs=tuple(costs),
            states=tuple(sorted(holders, key=lambda v: self.vnodes[v].position)),
            grads_out=grads_out,
            grads_in=tuple(e for e in out_edges if e in self.gradient_edges),
            gradient_vnodes=gradient_vnodes,
            backward=bool(grads_out or gradient_vnodes),
        )


def required_group(settings: Settings) -> str | None:
    if settings["colocate_policy"] != "required":
        return None
    name = settings["colocate_group"]
    assert isinstance(name, str)
    return name
