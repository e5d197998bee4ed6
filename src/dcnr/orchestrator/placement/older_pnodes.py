"""Decides whether a new LoRA session depends on PNodes that are too old for an int8 base."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from dcnr.config import LIMITS
from dcnr.ids import PeerId
from dcnr.model.compatibility import recorded, required
from dcnr.model.lora import FLOAT32, INT8
from dcnr.model.network import Network
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.orchestrator.placement.data_parallel import StepEstimator
from dcnr.orchestrator.placement.problem import Candidate, Placement, candidate, training_problem
from dcnr.orchestrator.placement.refusals import usable
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.placement.twins import paired
from dcnr.protocol.messages import NodeInfo
from dcnr.training.recipe import LORA_INT8, Recipe


def why_older_pnodes_are_needed(written: Network, recipe: Recipe, nodes: Iterable[NodeInfo]) -> str:
    """Returns why a new session should keep its base in float32 for the sake of older PNodes; '' = it need not.

    ``recipe`` has LoRA with any base precision, and the kernels can train the model ``written``. PNodes count with all their memory, so
    that the choice does not depend on what runs at the moment.
    """
    pnodes = [
        replace(
            candidate(info.descriptor.peer, info.capabilities, info.capabilities.memory_bytes),
            trusted=not info.untrusted,
            operator=info.operator,
        )
        for info in nodes
        if info.colour in ("green", "yellow") and not (info.quarantine or info.excluded or info.leaving)
    ]
    if not (older := {one.peer for one in pnodes if LORA_INT8 not in (one.features or ())}):
        return ""
    float32, able = _trial(written, recipe, FLOAT32, pnodes)
    old = [one for peer, one in able.items() if peer in older]
    if float32 is None or not old:
        return ""
    int8, new = _trial(written, recipe, INT8, pnodes)
    subject = "1 older PNode is" if len(old) == 1 else f"{len(old)} older PNodes are"
    if int8 is None:
        return f"{subject} needed to hold the model"
    if float32.data_parallel and not int8.data_parallel:
        return f"{subject} needed to update the model"
    if any(one.trusted for one in old) and not any(one.trusted for one in new.values()):
        return f"{subject} needed for audits"
    if sum(one.gflops for one in old) > sum(one.gflops for one in new.values()):
        return f"{subject} providing most of the speed"
    return ""


def _trial(
    written: Network, recipe: Recipe, base_precision: str, pnodes: Sequence[Candidate]
) -> tuple[Placement | None, Mapping[PeerId, Candidate]]:
    """Returns the placement of a session with this base precision, if there is one, and the PNodes that could compute or audit it."""
    assert recipe.lora is not None
    recipe = replace(recipe, lora=recipe.lora.on_base(base_precision))
    run = rewritten(written, (*TRAINING, *recipe.rewrites))
    node_types = required((written, run), *recorded((written, run)))
    problem = training_problem(run, recipe, pnodes, window_extra=LIMITS.window_extra, node_types=node_types)
    able = {one.peer: one for one in usable(problem)[0]}
    if recipe.redundancy > 1:
        problem = paired(problem, {one.peer: one.operator for one in pnodes}, {})
    placement = solve(problem)
    if isinstance(placement, str):
        return None, {}
    if placement.data_parallel:
        return placement, {peer: able[peer] for peer in StepEstimator(problem, placement, untrusted=True).threads}
    return placement, able
