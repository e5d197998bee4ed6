"""The part of ``dcnr plan`` for a whole session with LoRA or quantized gradients: its time, memory and disk space."""

from __future__ import annotations

from dataclasses import replace
from statistics import fmean
from typing import Any

from dcnr.cli.plan_inputs import PlannedData, PlannedModel
from dcnr.cli.show.output import duration, number, print_fields, print_table, say, size
from dcnr.config import LIMITS
from dcnr.ids import PeerId
from dcnr.membership.names import Names
from dcnr.model.memory import state_bytes
from dcnr.orchestrator.placement.cost import units_of
from dcnr.orchestrator.placement.data_parallel import StepEstimator, costs_of
from dcnr.orchestrator.placement.occupancy import idle_cores
from dcnr.orchestrator.placement.problem import Placement, Problem, bytes_needed
from dcnr.session.recipe import Recipe
from dcnr.session.shards import trained_values

UNUSED_SHOWN = 5
SNAPSHOTS_IN_HOME = 4
"""States of the trained weights in a host's home: the newest complete snapshot and the next one, its own and those of another host."""


def session_forecast(
    model: PlannedModel, data: PlannedData, recipe: Recipe, problem: Problem, placement: Placement, pipeline_s: float
) -> dict[str, Any]:
    """Predicts a session with this placement. ``pipeline_s`` is its step time if it is a pipeline."""
    network, here = problem.network, {one.peer: one for one in problem.candidates}
    needs = bytes_needed(
        network, recipe, placement.window, placement.spots, placement.standbys, data_parallel=placement.data_parallel
    )
    step_s, idle, sent_bytes = pipeline_s, "", 0
    gpus: set[PeerId] = set()
    unused: dict[PeerId, str] = {}
    threads = {peer: here[peer].threads for peer in placement.stages}
    microbatches = dict.fromkeys(threads, recipe.microbatches)
    if placement.data_parallel:
        estimator = StepEstimator(problem, placement, untrusted=True)
        step, threads, gpus = estimator.step(recipe.microbatches), estimator.threads, estimator.gpus
        step_s, microbatches, sent_bytes = step.step_s, step.microbatches, step.sent_bytes
        unused = estimator.unused
        idle = idle_cores(recipe, threads.values())
        needs = {peer: estimator.memory_bytes(peer) for peer in threads}
    pnodes = [here[peer] for peer in threads]
    evaluated = min(recipe.eval_batches * recipe.batch_size, data.size.validation)
    evaluations = recipe.eval_every and -(-recipe.steps // recipe.eval_every)
    forward_gflop = sum(unit.gflop for unit in units_of(replace(problem, training=False), [1])[1]) / recipe.rows
    evaluation_s = evaluations * evaluated * forward_gflop / sum(one.gflops for one in pnodes)
    # Each PNode passes about one copy on. The stages of a pipeline get one copy together.
    base_s = model.weights_bytes / fmean(one.link_bytes_per_s for one in pnodes)
    optimizer = recipe.optimizer
    state = state_bytes(network, network.vnodes, optimizer=optimizer.kind, momentum=optimizer.momentum)
    costs, manifest = costs_of(problem), data.manifest
    exchanged = 4 * costs.values + LIMITS.published_kept * costs.update_bytes if placement.data_parallel else 0
    return {
        "model": network.definition.name if model.release is None else model.release.name,
        "parameters": model.written.parameter_count,
        "trained_parameters": trained_values(network),
        "examples": data.size.train,
        "mean_tokens": data.size.mean_tokens,
        "recipe": recipe.to_json(),
        "data_parallel": placement.data_parallel,
        "step_s": step_s,
        "tokens_per_s": recipe.batch_size * data.size.mean_tokens / step_s,
        "base_s": base_s,
        "evaluation_s": evaluation_s,
        "total_s": base_s + recipe.steps * step_s + evaluation_s,
        "bytes_per_pnode_and_step": sent_bytes,
        "machines_most": recipe.microbatches if placement.data_parallel else None,
        "idle": idle,
        "unused": unused,
        "store_bytes": {
            "base": 0 if model.stored else model.weights_bytes,
            "dataset": 0 if manifest is None or data.stored else sum(manifest.shard_sizes().values()),
            "checkpoints": (LIMITS.commits_kept + 1) * state,
        },
        "home_bytes": {"base": model.weights_bytes, "session": SNAPSHOTS_IN_HOME * state + exchanged},
        "pnodes": [
            {
                "pnode": one.peer,
                "trusted": one.trusted,
                "threads": threads[one.peer],
                "threads_offered": one.threads,
                "gpu": one.peer in gpus,
                "microbatches": microbatches.get(one.peer, 0),
                "memory_bytes": needs[one.peer],
                "free_bytes": one.memory_bytes,
            }
            for one in pnodes
        ],
        "why": next(iter(placement.why.values())),
    }


def print_session(found: dict[str, Any], recipe: Recipe, data: PlannedData, names: Names, more: dict[str, str]) -> None:
    """Prints the result of :func:`session_forecast`, and ``more`` fields."""
    pnodes, store, home = found["pnodes"], found["store_bytes"], found["home_bytes"]
    working = sum(one["microbatches"] > 0 for one in pnodes)
    strategy = "data-parallel" if found["data_parallel"] else "pipeline-parallel"
    examples = f"{data.size.train:,} examples" + f" of {data.size.mean_tokens:,.0f} tokens" * bool(
        data.size.mean_tokens
    )
    if data.size.chat:
        examples += f" on average, the longest has {recipe.context:,}"
    parts = {"for the weights to reach the PNodes": found["base_s"], "for evaluations": found["evaluation_s"]}
    step_s, count = found["step_s"], recipe.microbatches
    fields = {
        "model": f"{found['model']}, {number(found['parameters'])} parameters",
        "LoRA": recipe.lora and f"{recipe.lora}: {number(found['trained_parameters'])} trained parameters",
        "data": examples + " (assumed: --data measures yours)" * (data.manifest is None),
        "steps": f"{recipe.steps:,} of {recipe.batch_size} examples in {count} microbatch{'es' * (count > 1)}",
        "training": f"{strategy} on {working} PNode{'s' * (working > 1)}"
        + (f"; {found['why'].partition('; ')[2]}" if recipe.gradient_bits and not found["data_parallel"] else ""),
        "step": f"{_step_time(step_s)} predicted"
        + f", {number(found['tokens_per_s'])} tokens/s" * bool(data.size.mean_tokens)
        + (f"; each PNode sends {size(sent)}" if (sent := found["bytes_per_pnode_and_step"]) else ""),
        "time": f"{duration(found['total_s'])} in all"
        + "".join(f"; {duration(seconds)} {what}" for what, seconds in parts.items() if seconds >= 1),
        "memory": f"up to {size(max(one['memory_bytes'] for one in pnodes))} on a PNode",
        "store": f"{size(sum(store.values()))} more: {_parts(store)}",
        "PNode home": f"up to {size(sum(home.values()))}: {_parts(home)}",
        "machines": found["machines_most"]
        and f"the batch can occupy {count} core{'s' * (count > 1)}, so at most {count} machine{'s' * (count > 1)}: a microbatch has one thread",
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
                f"{one['threads']}"
                + f" of {one['threads_offered']}, for lack of memory" * (one["threads"] < one["threads_offered"])
                + " and its GPU" * one["gpu"],
                one["microbatches"],
                size(one["memory_bytes"]),
                size(one["free_bytes"]),
            )
            for one in pnodes
        ),
    )


def _step_time(seconds: float) -> str:
    return f"{seconds * 1e3:.1f} ms" if seconds < 1 else f"{seconds:.1f} s" if seconds < 60 else duration(seconds)


def _parts(sizes: dict[str, int]) -> str:
    return ", ".join(f"{name} {size(count)}" for name, count in sizes.items() if count)
