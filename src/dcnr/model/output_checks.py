"""Validates the outputs, losses and metrics of a model definition."""

from __future__ import annotations

import math
from dataclasses import replace

from dcnr.ids import VNodeId
from dcnr.model.checks import Validator
from dcnr.model.graph import TARGETS, CostSpec, MetricSpec, Node, OutputSpec
from dcnr.model.model import METRICS
from dcnr.model.node_type import FLOATING
from dcnr.model.slots import slot_numbers


def check_ends(checks: Validator) -> tuple[CostSpec, ...]:
    """Check outputs, losses and metrics, and return the losses whose node exists, with their defaults filled in."""
    for key, entries in (
        ("output", checks.given.outputs),
        ("cost", checks.given.costs),
        ("metric", checks.given.metrics),
    ):
        names: set[str] = set()
        for entry in entries:
            if not entry.name or entry.name in names:
                found = "a second time" if entry.name else "without a name"
                checks.problem(
                    None,
                    f"VNode {entry.node_id!r}: found {key} {entry.name!r} {found}, expected a name of its own",
                    entry.at,
                )
            names.add(entry.name)
            _check_end(checks, key, entry)
    return _checked_costs(checks)


def _check_end(checks: Validator, key: str, entry: OutputSpec | CostSpec | MetricSpec) -> None:
    text = f"{key} {entry.name!r}"
    position = checks.position.get(entry.node_id)
    if position is None:
        checks.problem(
            None,
            f"VNode {entry.node_id!r}: found no such VNode at {text}, expected {checks.nearest(entry.node_id)}",
            entry.at,
        )
        return
    node, kind = checks.nodes[position], checks.kinds[position]
    count = checks.output_count(position)
    if entry.slot_id < 0 or (count is not None and entry.slot_id >= count):
        found = f"found slot_id {entry.slot_id} at {text}"
        checks.problem(node, f"{found}, expected {slot_numbers(count or 1)}", entry.at)
    if kind is not None and isinstance(entry, CostSpec) != kind.is_cost and not isinstance(entry, MetricSpec):
        if isinstance(entry, CostSpec):
            checks.problem(node, f"found type {kind.name!r} at {text}, expected a VNode of type 'cost'", entry.at)
        else:
            checks.problem(
                node, f"found a cost at {text}, expected another VNode: losses are reported anyway", entry.at
            )
    if isinstance(entry, MetricSpec):
        _check_metric(checks, entry, position)


def _check_metric(checks: Validator, entry: MetricSpec, position: int) -> None:
    node, kind, settings = checks.nodes[position], checks.kinds[position], checks.settings[position]
    text, outputs = f"metric {entry.name!r}", checks.output_specs[position]
    if entry.type not in METRICS:
        checks.problem(node, f"found type {entry.type!r} at {text}, expected {', '.join(METRICS)}", entry.at)
    elif kind is None or settings is None:
        pass  # The node itself is invalid, which has been reported.
    elif entry.type != "activation_rms":
        expected = "expected a VNode with trainable parameters, its own or tied ones"
        holder = checks.measured(position)
        if not checks.held(holder):
            checks.problem(node, f"found {entry.type} at {text} of a VNode without any, {expected}", entry.at)
        elif (held := checks.settings[holder]) is not None and held["trainable"] is False:
            checks.problem(node, f"found {entry.type} at {text} of a VNode that is frozen, {expected}", entry.at)
    elif kind.is_cost:
        found = f"found activation_rms at {text} of a cost"
        checks.problem(node, f"{found}, expected another VNode: losses are reported anyway", entry.at)
    elif outputs is not None and 0 <= entry.slot_id < len(outputs) and outputs[entry.slot_id].dtype not in FLOATING:
        found = f"found activation_rms at {text} of an output of {outputs[entry.slot_id].dtype}"
        checks.problem(node, f"{found}, expected one of floating point", entry.at)


def _checked_costs(checks: Validator) -> tuple[CostSpec, ...]:
    listed: set[VNodeId] = set()
    costs = []
    for cost in checks.given.costs:
        position = checks.position.get(cost.node_id)
        if position is None:
            continue
        node = checks.nodes[position]
        if cost.node_id in listed:
            checks.problem(node, f"found cost {cost.name!r} at a VNode that has one already, expected one", cost.at)
        listed.add(cost.node_id)
        own = cost if cost.target else replace(cost, target=TARGETS, target_given=False)
        costs.append(replace(own, weight=_weight(checks, cost, node)))
    for node, kind in zip(checks.nodes, checks.kinds, strict=True):
        if kind is not None and kind.is_cost and node.id not in listed:
            checks.problem(node, "found no entry in costs, expected one that names its target")
    return tuple(costs)


def _weight(checks: Validator, cost: CostSpec, node: Node) -> float:
    """Returns a loss's weight as a finite float, because 1 would give another model id than 1.0."""
    try:
        if isinstance(cost.weight, int | float) and not isinstance(cost.weight, bool) and math.isfinite(cost.weight):
            return float(cost.weight)
        found = repr(cost.weight)
    except OverflowError:
        found = f"an integer of {int(cost.weight).bit_length()} bits"
    checks.problem(node, f"found weight {found} at cost {cost.name!r}, expected a finite number", cost.at)
    return 0.0
