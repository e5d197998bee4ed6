"""Predicts the time, memory and disk space of a whole training session."""

from __future__ import annotations

from statistics import fmean
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.training import Plan
from dcnr.ids import PeerId
from dcnr.orchestrator.placement.data_parallel import StepEstimator, costs_of, forward_gflop
from dcnr.orchestrator.placement.occupancy import idle_cores
from dcnr.orchestrator.placement.problem import bytes_needed
from dcnr.protocol.session.memory import stored_state_bytes
from dcnr.protocol.session.shards import trained_values

SNAPSHOTS_IN_HOME = 4
"""States of the trained weights in a host's home: the newest complete snapshot and the next one, its own and those of another host."""


def session_forecast(plan: Plan) -> dict[str, Any]:
    """Predicts the session of a plan. The result has the keys of ``dcnr plan --lora --json``."""
    planned, data, recipe, problem, placement = plan.model, plan.data, plan.recipe, plan.problem, plan.placement
    model, here = problem.model, {one.peer: one for one in problem.candidates}
    needs = bytes_needed(
        model, recipe, placement.window, placement.spots, placement.standbys, data_parallel=placement.data_parallel
    )
    step_s, idle, sent_bytes = plan.pipeline["step_s"], "", 0
    gpus: set[PeerId] = set()
    unused: dict[PeerId, str] = {}
    threads = {peer: here[peer].threads for peer in placement.stages}
    microbatches = dict.fromkeys(threads, recipe.microbatches)
    if placement.data_parallel:
        estimator = StepEstimator(problem, placement, untrusted=True)
        step, threads, gpus = estimator.step(recipe.microbatches, recipe.delay), estimator.threads, estimator.gpus
        step_s, microbatches, sent_bytes = step.seconds(recipe.delay), step.microbatches, step.sent_bytes
        unused = estimator.unused
        # Otherwise further PNodes stay idle because they or their uplinks are too slow, and more microbatches do not help.
        if sum(threads[peer] for peer in microbatches) >= recipe.microbatches:
            idle = idle_cores(recipe, threads.values())
        needs = {peer: estimator.memory_bytes(peer) for peer in threads}
    pnodes = [here[peer] for peer in threads]
    evaluated = min(recipe.eval_batches * recipe.batch_size, data.size.validation)
    evaluations = recipe.eval_every and -(-recipe.steps // recipe.eval_every)
    evaluation_s = evaluations * evaluated * forward_gflop(problem) / recipe.rows / sum(one.gflops for one in pnodes)
    # Each PNode passes about one copy on. The stages of a pipeline get one copy together.
    base_s = planned.weights_bytes / fmean(one.link_bytes_per_s for one in pnodes)
    state = stored_state_bytes(model, recipe, model.vnodes)
    # The other checkpoints are stored while the steps go on.
    last_checkpoint_s = state / sum(here[peer].link_bytes_per_s for peer in placement.stages)
    costs, manifest = costs_of(problem), data.manifest
    exchanged = 4 * costs.values + LIMITS.published_kept * costs.update_bytes if placement.data_parallel else 0
    return {
        "model": model.definition.name if planned.release is None else planned.release.name,
        "parameters": planned.written.parameter_count,
        "active_parameters": planned.written.active_parameter_count,
        "trained_parameters": trained_values(model),
        "examples": data.size.train,
        "mean_tokens": data.size.mean_tokens,
        "recipe": recipe.to_json(),
        "data_parallel": placement.data_parallel,
        "step_s": step_s,
        "tokens_per_s": recipe.batch_size * data.size.mean_tokens / step_s,
        "base_s": base_s,
        "evaluation_s": evaluation_s,
        "total_s": base_s + recipe.steps * step_s + evaluation_s + last_checkpoint_s,
        "bytes_per_pnode_and_step": sent_bytes,
        "machines_most": recipe.microbatches if placement.data_parallel else None,
        "idle": idle,
        "unused": unused,
        "store_bytes": {
            "base": 0 if planned.stored else planned.weights_bytes,
            "dataset": 0 if manifest is None or data.stored else sum(manifest.shard_sizes().values()),
            "checkpoints": (LIMITS.commits_kept + 1) * state,
        },
        "home_bytes": {"base": planned.weights_bytes, "session": SNAPSHOTS_IN_HOME * state + exchanged},
        "pnodes": [
            {
                "pnode": one.peer,
                "trusted": one.trusted,
                "threads": one.threads if recipe.int8_base else threads[one.peer],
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
