"""Tells whether PNodes have the memory to serve or train a model."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from dcnr.base.limits import LIMITS
from dcnr.base.sizes import size
from dcnr.cli.planning.candidates import usable
from dcnr.cli.planning.forecast import GRADIENT_BITS, placement_problem
from dcnr.cli.planning.inputs import ASSUMED_TOKENS
from dcnr.client.base_precision import with_base_precision
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.inference_memory import memory
from dcnr.model.kv_cache_support import precision_for, why_no_kv_cache
from dcnr.model.lora import LoRA
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.orchestrator.placement.cost import need_of
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.orchestrator.placement.refusals import memory_saving_hint
from dcnr.orchestrator.placement.search import solve, updating_bytes
from dcnr.protocol.messages import NodeInfo

_NO_PNODE = "no PNode is connected yet"


def inference_bytes(written: Model) -> int | None:
    """The least memory of a replica of the model in its default precision; ``None`` = it has no replicas, because it cannot use a KV cache."""
    model = rewritten(written, SERVING)
    if why_no_kv_cache(model):
        return None
    need = memory(model, precision_for(model), LIMITS)
    return need.fixed + need.least


def inference_fit(need_bytes: int, candidates: Iterable[Candidate], adjective: str = "connected ") -> str:
    """Describes the memory of a replica, and whether the PNodes have it."""
    free = [candidate.memory_bytes for candidate in candidates]
    if need_bytes <= max(free, default=0):
        return f"{size(need_bytes)}; a {adjective}PNode has that"
    if need_bytes <= sum(free):
        return f"{size(need_bytes)}; the {adjective}PNodes have that together, which is slower"
    return f"{size(need_bytes)}; no: the {adjective}PNodes have {size(sum(free))}"


def fitting(definition: Definition, nodes: Sequence[NodeInfo]) -> dict[str, str]:
    """Describes whether the PNodes have the memory to serve a model, and to train it with and without LoRA, with the defaults of ``dcnr train``."""
    written = analyse(definition)
    candidates = usable(nodes)

    def training(recipe: Recipe, how: str) -> str:
        run = rewritten(written, (*TRAINING, *recipe.rewrites))
        problem = placement_problem(written, run, recipe, usable(nodes, written.id if run.int8_base else None))
        free = [candidate.memory_bytes for candidate in problem.candidates]
        everything = tuple(run.vnodes)
        need = updating_bytes(problem, everything) if recipe.gradient_bits else need_of(problem, everything, 1)
        if not nodes:
            trains = _NO_PNODE
        elif free and need_of(problem, everything, 1) > sum(free):
            trains = f"no: the connected PNodes have {size(sum(free))}{memory_saving_hint(problem)}"
        elif isinstance(answer := solve(problem), str):
            trains = f"no: {answer}"
        elif recipe.gradient_bits and not answer.data_parallel:
            trains = "the connected PNodes can train it as a pipeline"
        else:
            trains = "the connected PNodes have that"
        return f"{size(need)} {how}; {trains}"

    tokens = min(declared_length(definition), ASSUMED_TOKENS)
    lora = Recipe(steps=1, batch_size=8, microbatches=8, context=tokens, lora=LoRA(), gradient_bits=GRADIENT_BITS)
    lora = replace(lora, lora=with_base_precision(lora, written, nodes)[0])
    facts = {}
    if serving := inference_bytes(written):
        facts["to generate text"] = inference_fit(serving, candidates) if nodes else f"{size(serving)}; {_NO_PNODE}"
    return facts | {
        "to train with --lora": training(lora, f"for examples of up to {tokens} tokens"),
        "to train all weights": "not possible with GGUF weights"
        if written.gguf
        else training(Recipe(steps=1, batch_size=8, microbatches=4), "with AdamW"),
    }
