"""The tables of ``dcnr plan``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from dcnr.cli.show.output import duration, number, print_fields, print_table, say, size
from dcnr.ids import PeerId, VNodeId
from dcnr.model.recipe.recipe import Recipe

if TYPE_CHECKING:
    from dcnr.cli.planning.inputs import PlannedData
    from dcnr.cli.planning.training import Plan
    from dcnr.community.membership.names import Names

CAUTION = "a step takes longer, because the PNodes compute for less than 5 ms at a time, and what messages cost is not counted"
NOT_WITH_TWINS = (
    "not with --redundancy 2, which computes the stages of a pipeline twice; without it, gradient sums are audited"
)
UNUSED_SHOWN = 5


def print_pipeline(
    plan: Plan, data_parallel: Mapping[str, Any] | None, names: Names, remarks: Mapping[str, str]
) -> None:
    """Prints the stages and links of a pipeline, its comparison with the forecast ``data_parallel``, and ``remarks``."""
    from dcnr.model.metrics import predicts_tokens

    run, recipe, prediction, window = plan.problem.model, plan.recipe, plan.pipeline, plan.placement.window
    unit, key = ("tokens", "tokens_per_s") if predicts_tokens(run) else ("examples", "rows_per_s")
    print_fields(
        {
            "model": f"{run.definition.name}, {run.id[:12]}",
            "step": f"{prediction['step_s'] * 1e3:.1f} ms predicted, {number(prediction[key])} {unit}/s",
            "bubble": f"{prediction['bubble']:.0%} of the slowest PNode's time, with {recipe.microbatches} microbatches",
            "window": f"{window} microbatch{'es' if window > 1 else ''} in flight",
            "data-parallel": NOT_WITH_TWINS if plan.problem.twins else _advice(data_parallel, prediction, recipe),
            **remarks,
            **({"caution": CAUTION} if prediction["underestimated"] else {}),
        }
    )
    say("")
    order = {vnode: index for index, vnode in enumerate(run.order)}
    print_table(
        ("pnode", "vnodes", "ms/microbatch", "on links", "idle", "why"),
        (
            (
                " and ".join(names.of(peer[:16]) for peer in (stage["pnode"], stage.get("twin", "")) if peer),
                _span(stage["vnodes"], order),
                f"{stage['seconds'] * 1e3:.2f}",
                f"{stage['links_s'] * 1e3:.2f}",
                f"{stage['idle']:.0%}",
                stage["why"],
            )
            for stage in prediction["stages"]
        ),
        brief=5,
    )
    if prediction["links"]:
        say("")
        links = prediction["links"]
        rows = ((names.of(one["from"][:16]), names.of(one["to"][:16]), size(one["bytes_per_step"])) for one in links)
        print_table(("from", "to", "bytes/step"), rows)


def _advice(data_parallel: Mapping[str, Any] | None, pipeline: Mapping[str, Any], recipe: Recipe) -> str:
    """Returns the speed of data-parallel training relative to the pipeline, and the batch from which it pays if this one is too small."""
    if data_parallel is None:
        return "impossible: no trusted PNode has room for the whole model. Nearby machines can hold it as a group (dcnr join --lead)"
    count, best = data_parallel["faster_from_microbatches"], len(data_parallel["microbatches"])
    gain = pipeline["step_s"] / data_parallel["step_s"]
    speed = f"{gain:.2f} times as fast on {best} PNode{'s' if best > 1 else ''} with --parallel data"
    if not count:
        return f"{speed}; never clearly faster than a pipeline without bubbles"
    if count > recipe.microbatches:
        return f"{speed}; clearly faster than a pipeline without bubbles from --microbatches {count} --batch-size {count * recipe.rows} on"
    return f"{speed}; each sends {size(data_parallel['bytes_per_pnode_and_step'])} in a step"


def _span(vnodes: list[VNodeId], order: Mapping[VNodeId, int]) -> str:
    """Formats VNodes as ``3: embedder, head to loss``: their count, then their names, with consecutive ones as a range."""
    spans: list[list[VNodeId]] = []
    for vnode in vnodes:
        if spans and order[spans[-1][-1]] + 1 == order[vnode]:
            spans[-1].append(vnode)
        else:
            spans.append([vnode])
    shown = ", ".join(span[0] if len(span) == 1 else f"{span[0]} to {span[-1]}" for span in spans)
    return shown if len(vnodes) == 1 else f"{len(vnodes)}: {shown}"


def print_session(found: dict[str, Any], recipe: Recipe, data: PlannedData, names: Names, more: dict[str, str]) -> None:
    """Prints the result of :func:`~dcnr.cli.planning.session.session_forecast`, and ``more`` fields."""
    pnodes, store, home = found["pnodes"], found["store_bytes"], found["home_bytes"]
    working = sum(one["microbatches"] > 0 for one in pnodes)
    strategy = "data-parallel" if found["data_parallel"] else "pipeline-parallel"
    examples = f"{data.size.train:,} examples"
    if data.size.mean_tokens:
        examples += f" of {data.size.mean_tokens:,.0f} tokens"
    if data.size.chat:
        examples += " on average"
        examples += " (estimated)" if data.manifest is None else f", the longest has {recipe.context:,}"
    elif data.manifest is None:
        examples += " (assumed: --data measures yours)"
    parts = {"for the weights to reach the PNodes": found["base_s"], "for evaluations": found["evaluation_s"]}
    step_s, count = found["step_s"], recipe.microbatches
    machines = f"at most {count} machine{'s' if count > 1 else ''}"
    if recipe.int8_base:
        occupied = f"{machines}: a microbatch has all threads of one"
    else:
        occupied = f"{count} core{'s' if count > 1 else ''}, so {machines}: a microbatch has one thread"
    model = f"{found['model']}, {number(found['parameters'])} parameters"
    if found["active_parameters"] < found["parameters"]:
        model += f" ({number(found['active_parameters'])} active)"
    step = f"{_step_time(step_s)} predicted"
    if data.size.mean_tokens:
        step += f", {number(found['tokens_per_s'])} tokens/s"
    if sent := found["bytes_per_pnode_and_step"]:
        step += f"; each PNode sends {size(sent)}"
    fields = {
        "model": model,
        "LoRA": recipe.lora and f"{recipe.lora}: {number(found['trained_parameters'])} trained parameters",
        "data": examples,
        "steps": f"{recipe.steps:,} of {recipe.batch_size} examples in {count} microbatch{'es' if count > 1 else ''}",
        "training": f"{strategy} on {working} PNode{'s' if working > 1 else ''}"
        + (f"; {found['why'].partition('; ')[2]}" if recipe.gradient_bits and not found["data_parallel"] else ""),
        "step": step,
        "time": f"{duration(found['total_s'])} in all"
        + "".join(f"; {duration(seconds)} {what}" for what, seconds in parts.items() if seconds >= 1),
        "memory": f"up to {size(max(one['memory_bytes'] for one in pnodes))} on a PNode",
        "store": f"{size(sum(store.values()))} more: {_parts(store)}",
        "PNode home": f"up to {size(sum(home.values()))}: {_parts(home)}",
        "machines": found["machines_most"] and f"the batch can occupy {occupied}",
        "idle": found["idle"],
        "unused": "; ".join(
            f"{names.of(PeerId(peer[:16]))}: {why}" for peer, why in [*found["unused"].items()][:UNUSED_SHOWN]
        ),
        **more,
        "caution": not all(one["trusted"] for one in pnodes)
        and "a step in which untrusted PNodes are audited takes about twice as long, and new ones always are",
    }
    print_fields({name: text for name, text in fields.items() if text})
    say("")
    print_table(
        ("pnode", "threads", "microbatches", "memory", "free"),
        (
            (
                names.of(PeerId(one["pnode"][:16])),
                _threads(one),
                one["microbatches"],
                size(one["memory_bytes"]),
                size(one["free_bytes"]),
            )
            for one in pnodes
        ),
    )


def _threads(pnode: Mapping[str, Any]) -> str:
    used, offered = pnode["threads"], pnode["threads_offered"]
    text = f"{used} of {offered}, for lack of memory" if used < offered else str(used)
    return f"{text} and its GPU" if pnode["gpu"] else text


def _step_time(seconds: float) -> str:
    if seconds < 1:
        return f"{seconds * 1e3:.1f} ms"
    return f"{seconds:.1f} s" if seconds < 60 else duration(seconds)


def _parts(sizes: dict[str, int]) -> str:
    return ", ".join(f"{name} {size(count)}" for name, count in sizes.items() if count)
