"""Output of ``dcnr model analyze``: a model's parameters, FLOPs and memory, as text and as JSON."""

from __future__ import annotations

from dataclasses import fields
from typing import TYPE_CHECKING, Any

from dcnr.cli.show.output import number, print_fields, print_table, say, size
from dcnr.ids import VNodeId
from dcnr.model.recipe.recipe import Recipe

if TYPE_CHECKING:
    from dcnr.model.memory import Memory
    from dcnr.model.model import Model
    from dcnr.model.node_type import TensorSpec
    from dcnr.model.statistics import Figures, HostFigures


def as_json(model: Model, stats: Figures, recipe: Recipe, window: int) -> dict[str, Any]:
    """Returns the output of ``dcnr model analyze --json``: parameters, FLOPs and memory, in total and per VNode, and bytes per edge."""
    edges = model.definition.edges
    return {
        "network": model.id,
        "name": model.definition.name,
        "precision": model.definition.precision,
        "param_precision": model.definition.param_precision or model.definition.precision,
        "rewrites": list(model.rewrites),
        "rows_per_microbatch": recipe.rows,
        "window": window,
        "optimizer": recipe.optimizer.kind,
        "tokens_per_row": stats.tokens_per_row,
        "flops_per_token": stats.flops_per_token,
        "active_parameters": model.active_parameter_count,
        **_part(stats.total),
        "vnodes": [_vnode(model, part) for part in stats.vnodes],
        "kernel_groups": [
            {"index": index, "vnodes": list(part.vnodes), **_part(part)} for index, part in enumerate(stats.groups)
        ],
        "edges": [
            {
                "index": edge.index,
                "from": edges[edge.index].source,
                "from_slot": edges[edge.index].source_slot,
                "to": edges[edge.index].target,
                "to_slot": edges[edge.index].target_slot,
                "bytes_per_row": edge.bytes_per_row,
                "bytes_per_microbatch": edge.bytes_per_microbatch,
                "gradient": edge.gradient,
            }
            for edge in stats.edges
        ],
    }


def _vnode(model: Model, part: HostFigures) -> dict[str, Any]:
    (vnode,) = part.vnodes
    info = model.vnodes[vnode]
    return {
        "vnode": vnode,
        "type": info.node.type,
        "kernel_group": info.group,
        "inputs": [{"shape": list(spec.shape), "dtype": spec.dtype} for spec in info.inputs],
        "outputs": [{"shape": list(spec.shape), "dtype": spec.dtype} for spec in info.outputs],
        **_part(part),
    }


def _part(part: HostFigures) -> dict[str, Any]:
    return {
        "parameters": part.parameters,
        "flops_per_row": part.flops_per_row,
        "training": _memory(part.training),
        "serving": _memory(part.serving),
    }


def _memory(memory: Memory) -> dict[str, int]:
    return {f"{name}_bytes": count for name, count in (*_by_holder(memory), ("total", memory.total))}


def _by_holder(memory: Memory) -> list[tuple[str, int]]:
    """Returns the (name, bytes) pairs of a memory estimate. ``asdict`` would copy deeply, which is slow with 10,000 nodes."""
    return [(field.name, getattr(memory, field.name)) for field in fields(memory)]


def print_figures(model: Model, stats: Figures, recipe: Recipe, window: int) -> None:
    """Print the totals, then tables of VNodes, of kernel groups with several VNodes, and of edges."""
    total = stats.total
    per_token = tokens = ""
    if stats.tokens_per_row > 1:
        per_token, tokens = f"{number(stats.flops_per_token)} per token, ", f" of {stats.tokens_per_row} tokens"
    print_fields(
        {
            "model": f"{model.definition.name}, {model.id[:12]}",
            "precision": model.definition.shown_precision,
            "rewrites": ", ".join(model.rewrites) or "none",
            "vnodes": f"{len(model.vnodes)} in {len(model.groups)} kernel groups",
            "parameters": model.shown_parameters(),
            "FLOPs": f"{per_token}{number(total.flops_per_row)} per example{tokens}, forward; a training step takes about "
            "three times that",
            "training": f"{size(total.training.total)} on one PNode: {_spent(total.training)}",
            "serving": f"{size(total.serving.total)}",
            "counted with": f"{recipe.rows} examples per microbatch, {window} microbatches in flight, {recipe.optimizer.kind}",
        }
    )
    say("")
    print_table(
        ("vnode", "type", "group", "outputs", "params", "FLOPs/example", "training", "serving"),
        (
            (
                *part.vnodes,
                model.vnodes[part.vnodes[0]].node.type,
                model.vnodes[part.vnodes[0]].group,
                _outputs(model.vnodes[part.vnodes[0]].outputs),
                *_cells(part),
            )
            for part in stats.vnodes
        ),
    )
    several = [(index, part) for index, part in enumerate(stats.groups) if len(part.vnodes) > 1]
    if several:
        say("")
        print_table(
            ("kernel group", "vnodes", "parameters", "FLOPs/example", "training", "serving"),
            ((index, _span(part.vnodes), *_cells(part)) for index, part in several),
        )
    if stats.edges:
        say("")
        edges = model.definition.edges
        print_table(
            ("edge", "from", "to", "bytes/microbatch", "gradient"),
            (
                (
                    edge.index,
                    _slot(edges[edge.index].source, edges[edge.index].source_slot),
                    _slot(edges[edge.index].target, edges[edge.index].target_slot),
                    size(edge.bytes_per_microbatch),
                    "the same" if edge.gradient else "-",
                )
                for edge in stats.edges
            ),
        )


def _outputs(specs: tuple[TensorSpec, ...]) -> str:
    """Format shapes; equal ones, as of a broadcast, are shown once with their number."""
    if len(specs) > 1 and len(set(specs)) == 1:
        return f"{len(specs)} x {list(specs[0].shape)}"
    return " ".join(str(list(spec.shape)) for spec in specs)


def _spent(memory: Memory) -> str:
    return ", ".join(f"{name} {size(count)}" for name, count in _by_holder(memory))


def _cells(part: HostFigures) -> tuple[str, ...]:
    return (f"{part.parameters:,}", number(part.flops_per_row), size(part.training.total), size(part.serving.total))


def _span(vnodes: tuple[VNodeId, ...]) -> str:
    return f"{len(vnodes)}: {vnodes[0]} to {vnodes[-1]}"


def _slot(vnode: VNodeId, slot: int) -> str:
    return f"{vnode}:{slot}" if slot else vnode
