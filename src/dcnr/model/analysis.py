"""Validates a model definition and derives the :class:`~dcnr.model.model.Model` from it, in O(n log n) of its nodes and edges.

The result is a pure function of the definition, including all that can affect the bits of weights: kernel groups and summation orders.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise

from dcnr.base.name_lists import NAMED_MOST, fewer
from dcnr.errors import InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model import kernel_groups
from dcnr.model.checks import Validator
from dcnr.model.graph import CostSpec, Definition, MetricSpec, network_id
from dcnr.model.model import KernelGroup, Model, VNodeInfo, required_group
from dcnr.model.node_type import FLOATING, taken
from dcnr.model.output_checks import check_ends


def analyse(definition: Definition, *, with_adapters: bool = False) -> Model:
    """Validate and annotate a definition. Raises :class:`~dcnr.errors.InvalidNetwork` with all problems, each with node id and position.

    The result has the canonical definition (primary type names, typed config without defaults, explicit inputs), whose hash is its id.
    ``with_adapters`` allows the nodes that the LoRA rewrite has inserted.
    """
    checks = Validator(definition, with_adapters)
    order = checks.run()
    costs = check_ends(checks)
    whole = len(order) == len(checks.nodes) and None not in checks.settings
    grouped = _group(checks) if whole else None
    if checks.problems:
        raise InvalidNetwork(checks.problems, reason_code=checks.reason_code)
    assert grouped is not None
    return _annotate(checks, costs, *grouped)


def _group(checks: Validator) -> tuple[list[int], list[list[int]]] | None:
    """Returns the kernel group of each node and the members of each group, all in topological order; ``None`` if groups form a cycle."""
    required = [None if s is None else required_group(s) for s in checks.settings]
    piece = kernel_groups.kernel_pieces(required, checks.pairs)
    count = len(checks.nodes)
    between = [(piece[a], piece[b]) for a, b in checks.pairs if piece[a] != piece[b]]
    # Positions that represent no kernel group are isolated in this graph, and are skipped below.
    order = kernel_groups.topological_order(count, between)
    if len(order) < count:
        cycle = kernel_groups.find_cycle(count, between, order)
        names = " -> ".join(fewer([_piece_name(checks, p, required) for p in [*cycle, cycle[0]]]))
        leaving = {(piece[a], piece[b]): a for a, b in reversed(checks.pairs)}
        for current, following in list(pairwise([*cycle, cycle[0]]))[:NAMED_MOST]:
            if required[current] is not None:
                checks.problem(
                    checks.nodes[leaving[current, following]],
                    f"found required colocation group {required[current]!r} in a cycle: {names}, "
                    "expected groups that can be computed one after the other",
                )
        return None
    number = {piece_of: index for index, piece_of in enumerate(p for p in order if piece[p] == p)}
    group = [number[p] for p in piece]
    members: list[list[int]] = [[] for _ in number]
    for position in kernel_groups.topological_order(count, checks.pairs):
        members[group[position]].append(position)
    return group, members


def _piece_name(checks: Validator, position: int, required: Sequence[str | None]) -> str:
    name = required[position]
    return f"VNode {checks.nodes[position].id!r}" if name is None else f"group {name!r}"


def _annotate(checks: Validator, costs: tuple[CostSpec, ...], group: list[int], members: list[list[int]]) -> Model:
    order = [position for vnodes in members for position in vnodes]
    parameters = [checks.typed(position) for position in range(len(checks.nodes))]
    reaches = _reaches_cost(checks, order)
    unfrozen = [bool(parameters[p]) and checks.settled(p)["trainable"] is not False for p in range(len(checks.nodes))]
    uses: dict[VNodeId, list[VNodeId]] = {}
    for position, node in enumerate(checks.nodes):
        if reaches[position]:
            if unfrozen[position]:
                uses.setdefault(node.id, []).append(node.id)
            holder = checks.holder_of[position]
            if holder is not None and unfrozen[holder]:
                uses.setdefault(checks.nodes[holder].id, []).append(node.id)
    summing = frozenset(vnode for vnodes in uses.values() for vnode in vnodes)
    definition = replace(
        checks.given,
        param_precision="" if checks.param_precision == checks.precision else checks.param_precision,
        nodes=tuple(checks.nodes),
        inputs=tuple(checks.inputs),
        costs=costs,
    )
    metrics: dict[VNodeId, list[MetricSpec]] = {}
    for metric in definition.metrics:
        vnode = metric.node_id
        if metric.type != "activation_rms":
            vnode = checks.nodes[checks.measured(checks.position[vnode])].id
        metrics.setdefault(vnode, []).append(metric)
    vnodes: dict[VNodeId, VNodeInfo] = {}
    for position, node in enumerate(checks.nodes):
        kind, settings = checks.kind_of(position), checks.settled(position)
        inputs, outputs = checks.input_specs[position], checks.output_specs[position]
        assert inputs is not None
        assert outputs is not None
        holder = checks.holder_of[position]
        slots = checks.slots[position]
        read = taken(settings, inputs)
        kept = kind.kept(settings, read, outputs) + sum(r.bytes for r, i in zip(read, inputs, strict=True) if r != i)
        vnodes[node.id] = VNodeInfo(
            node=node,
            position=position,
            inputs=inputs,
            outputs=outputs,
            parameters=parameters[position],
            tied_to=None if holder is None else checks.nodes[holder].id,
            trainable=node.id in uses,
            group=group[position],
            in_edges=tuple(slots[slot] for slot in range(len(slots))),
            out_edges=tuple(tuple(checks.out_edges[position].get(slot, ())) for slot in range(len(outputs))),
            flops_per_row=kind.flops(settings, read, outputs),
            activation_bytes_per_row=sum(o.bytes for o in outputs) + kept,
            parameter_bytes=sum(p.bytes for p in parameters[position]),
            settings=settings,
        )
    return Model(
        id=network_id(definition),
        definition=definition,
        vnodes=vnodes,
        order=tuple(checks.nodes[position].id for position in order),
        groups=tuple(
            KernelGroup(index=index, vnodes=tuple(checks.nodes[position].id for position in positions))
            for index, positions in enumerate(members)
        ),
        gradient_edges=_gradient_edges(checks, order, reaches, summing),
        gradient_uses={holder: tuple(vnodes) for holder, vnodes in uses.items()},
        gradient_vnodes=summing,
        metrics={vnode: tuple(entries) for vnode, entries in metrics.items()},
    )


def _reaches_cost(checks: Validator, order: Sequence[int]) -> list[bool]:
    reaches = [False] * len(checks.nodes)
    for cost in checks.given.costs:
        reaches[checks.position[cost.node_id]] = True
    for position in reversed(order):
        for edges in checks.out_edges[position].values():
            if any(reaches[checks.position[checks.given.edges[e].target]] for e in edges):
                reaches[position] = True
    return reaches


def _gradient_edges(
    checks: Validator, order: Sequence[int], reaches: Sequence[bool], summing: frozenset[VNodeId]
) -> frozenset[int]:
    carrying: set[int] = set()
    trained = [False] * len(checks.nodes)
    """Per node, whether its output depends on a trainable parameter, so that its outgoing edges may carry a gradient."""
    for position in order:
        trained[position] = checks.nodes[position].id in summing or any(
            trained[checks.position[checks.given.edges[edge].source]]
            for edge in checks.slots[position].values()
            if edge is not None
        )
        outputs = checks.output_specs[position]
        assert outputs is not None
        for slot, edges in checks.out_edges[position].items():
            if trained[position] and outputs[slot].dtype in FLOATING:
                carrying.update(e for e in edges if reaches[checks.position[checks.given.edges[e].target]])
    return frozenset(carrying)
