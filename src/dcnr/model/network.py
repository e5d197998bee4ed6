"""A checked network with everything that follows from its definition: shapes, parameters, ties, kernel groups, edges that carry
gradients, and the segments of a placement. :mod:`dcnr.model.analysis` makes it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from dcnr.ids import NetworkId, VNodeId
from dcnr.model import kernel_groups
from dcnr.model.graph import Definition, MetricSpec, Node, OutputSpec
from dcnr.model.node_type import ParameterSpec, Settings, TensorSpec
from dcnr.model.types import cost_target

METRICS = ("learning_rate", "grad_norm", "weight_norm", "update_ratio", "activation_rms")
"""Types of metrics. All but the last are of a node's own parameters; the last is of what leaves an output slot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VNodeInfo:
    """One VNode of the analysed network."""

    node: Node
    position: int
    """Index in the file's ``nodes``: the order of sums over VNodes."""
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    parameters: tuple[ParameterSpec, ...]
    """Those it owns; empty for a node that uses another's weight and nothing of its own."""
    tied_to: VNodeId | None
    """Holder of the weight that this node uses, if that is another node."""
    trainable: bool
    """Has parameters of its own that the optimizer updates."""
    group: int
    """Index of its kernel group."""
    in_edges: tuple[int | None, ...]
    """Edge per input slot; ``None`` = a network input."""
    out_edges: tuple[tuple[int, ...], ...]
    """Edges per output slot, in the file's order: the order in which their gradients are summed."""
    flops_per_row: int
    """Forward."""
    activation_bytes_per_row: int
    """What backward needs kept, outputs included."""
    parameter_bytes: int
    settings: Settings
    """The config with every default filled in (``types.normalise_config``): what the kernels read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelGroup:
    """VNodes that are computed as one unit whatever the placement. Groups are numbered in topological order."""

    index: int
    vnodes: tuple[VNodeId, ...]
    """In topological order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """Kernel groups on one host, executed as one unit. Edges are indexes into the definition's edges.

    ``host`` is whatever the placement maps to (a peer id, or (peer, worker)). Fields in the order in which the
    compute port takes and gives tensors.
    """

    index: int
    host: str
    vnodes: tuple[VNodeId, ...]
    """In the network's topological order."""
    in_edges: tuple[int, ...]
    """Edges that enter from other segments, ascending."""
    out_edges: tuple[int, ...]
    """Edges that leave to other segments, ascending."""
    inputs: tuple[int, ...]
    """Positions in the definition's ``inputs`` that this segment takes."""
    costs: tuple[int, ...]
    """Positions in the definition's ``costs`` whose node is here; their targets are inputs too."""
    states: tuple[VNodeId, ...]
    """Holders of every parameter that this segment reads (ties included), in the file's order."""
    grads_out: tuple[int, ...]
    """Those of ``in_edges`` whose gradient this segment sends upstream."""
    grads_in: tuple[int, ...]
    """Those of ``out_edges`` whose gradient this segment waits for."""
    gradient_vnodes: tuple[VNodeId, ...]
    """VNodes here that compute the gradient of a weight (they have trainable parameters, or use a trainable tied weight,
    and reach a cost)."""
    backward: bool
    """There is something to compute backward (``grads_out`` or ``gradient_vnodes``)."""

    @property
    def by_reference(self) -> bool:
        """Takes rows of the dataset: the owner opens its microbatches."""
        return bool(self.inputs or self.costs)


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """The analysed network. Build with :func:`dcnr.model.analysis.analyse`."""

    id: NetworkId
    definition: Definition
    vnodes: Mapping[VNodeId, VNodeInfo]
    order: tuple[VNodeId, ...]
    """Topological order in which every kernel group is contiguous."""
    groups: tuple[KernelGroup, ...]
    gradient_edges: frozenset[int]
    """Edges whose head reaches a cost, whose tensor is floating and upstream of which is a trainable parameter."""
    gradient_uses: Mapping[VNodeId, tuple[VNodeId, ...]] = field(repr=False)
    """Per holder, the VNodes that compute a gradient of its parameters, in the file's order; see :meth:`uses`."""
    gradient_vnodes: frozenset[VNodeId] = field(repr=False)
    """VNodes that compute the gradient of any weight, their own or a tied one."""
    metrics: Mapping[VNodeId, tuple[MetricSpec, ...]] = field(repr=False)
    """Per VNode that measures, its metrics in the file's order; what is about a tied weight is measured by its holder."""
    rewrites: tuple[str, ...] = ()
    """What :mod:`dcnr.model.rewrite` changed; ``id`` is still that of the network as it was written."""
    heads: Mapping[VNodeId, tuple[VNodeId, ...]] = field(default_factory=dict, repr=False)
    """Per ``attention`` that stands for separate heads, the heads in order: its weights begin as theirs, one below another."""

    @property
    def results(self) -> tuple[OutputSpec, ...]:
        """What a forward pass gives: the declared outputs, else what the costs compare, under the costs' names."""
        if self.definition.outputs:
            return self.definition.outputs
        compared = ((cost, self.vnodes[cost.node_id].in_edges[0]) for cost in self.definition.costs)
        edges = ((cost, self.definition.edges[index]) for cost, index in compared if index is not None)
        return tuple(OutputSpec(name=cost.name, node_id=edge.source, slot_id=edge.source_slot) for cost, edge in edges)

    @property
    def parameter_count(self) -> int:
        return sum(p.elements for info in self.vnodes.values() for p in info.parameters)

    def uses(self, holder: VNodeId) -> tuple[VNodeId, ...]:
        """VNodes that compute a gradient of ``holder``'s parameters, in the order of ``nodes`` (the holder itself included
        where it reaches a cost): the order in which these gradients are summed."""
        return self.gradient_uses.get(holder, ())

    def tie_classes(self) -> tuple[tuple[VNodeId, ...], ...]:
        """VNodes that share a weight, the holder first: one PNode must host them."""
        classes: dict[VNodeId, list[VNodeId]] = {}
        for info in self.vnodes.values():
            if info.tied_to is not None:
                classes.setdefault(info.tied_to, [info.tied_to]).append(info.node.id)
        return tuple(tuple(members) for members in classes.values())

    def placement_units(self) -> tuple[tuple[int, ...], ...]:
        """Indexes of kernel groups that one PNode must host: pieces of one required colocation group, and ties.

        Units and their members ascend; every group is in exactly one unit.
        """
        pieces = kernel_groups.Pieces(len(self.groups))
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
        """``vnodes`` and everything that they are computed from, holders of tied weights included."""
        found: set[VNodeId] = set()
        stack = list(vnodes)
        while stack:
            current = stack.pop()
            if current in found:
                continue
            found.add(current)
            info = self.vnodes[current]
            if info.tied_to is not None:
                stack.append(info.tied_to)
            stack += [self.definition.edges[e].source for e in info.in_edges if e is not None]
        return frozenset(found)

    def cost_targets(self) -> tuple[TensorSpec, ...]:
        """What each of the definition's ``costs`` takes from its target column, without the batch axis."""
        infos = (self.vnodes[cost.node_id] for cost in self.definition.costs)
        return tuple(cost_target(info.node.type, info.settings, info.inputs[0]) for info in infos)

    def segments(self, placement: Mapping[VNodeId, str], only: frozenset[VNodeId] | None = None) -> tuple[Segment, ...]:
        """Segments of a placement, in topological order of their (acyclic) quotient graph.

        Host of group g at depth d = max over incoming edges of depth(source) + (1 if the hosts differ): groups with equal
        (host, depth) form one segment, so every edge between two segments goes to a greater depth.
        ``only``: a subset that takes part (serving leaves costs out); edges to VNodes outside do not exist.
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
        holders: set[VNodeId] = set()
        for vnode in vnodes:
            info = self.vnodes[vnode]
            if info.parameters:
                holders.add(vnode)
            if info.tied_to is not None:
                holders.add(info.tied_to)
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
