"""What a seed draws: the work of a small community, and PNodes on which each piece of it fits alone."""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from functools import cache

from dcnr.base.limits import Limits
from dcnr.devtools.sim.compute import trained
from dcnr.devtools.sim.stages import VOCABULARY
from dcnr.model.analysis import analyse
from dcnr.model.audit_memory import least_auditor_bytes
from dcnr.model.inference_memory import memory
from dcnr.model.lora import INT8, LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.shared_base import adapter_bytes
from dcnr.model.templates import gpt
from dcnr.protocol.session.demands import training_demand

LIMITS = Limits(
    heartbeat_interval_s=2.0,
    yellow_after_s=4.5,
    red_after_s=8.0,
    resend_after_s=4.0,
    contribution_interval_s=4.0,
    lease_s=15.0,
    gossip_interval_s=120.0,
    community_interval_s=30.0,
    round_trip_interval_s=120.0,
    task_age_floor_s=300.0,
    turn_most_s=40.0,
)
CONTEXT = 16
SMALL, BASE, LARGE = (
    analyse(gpt(layers=layers, dim=dim, heads=1, vocab=VOCABULARY, context=CONTEXT).definition())
    for layers, dim in ((1, 1024), (2, 4096), (2, 8192))
)
"""The model that sessions train in full, that of ``current`` and the candidate, and one that only fits split."""
RECIPE = Recipe(steps=1, batch_size=2, microbatches=2, eval_batches=1)
_ADAPTER = LoRA(rank=2, base_precision=INT8)
LORA = replace(RECIPE, lora=_ADAPTER, gradient_bits=8)
ADAPTED = trained(BASE, LORA)
RARELY_S, EVERY_MINUTE_S, NO_PAUSE_S = 200.0, 60.0, 0.0
_STAGE_SHARE = 0.6
"""Share of the large model's memory that suffices for each of two stages."""
_OBJECT_BYTES = 200
"""Upper bound on the size of a simulated object with weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    memory_bytes: tuple[int, ...]
    trusted: int
    """The number of the first PNodes that are trusted."""
    all_fits: bool
    same_base: bool
    """Whether the candidate is an adapter on the weights of ``current``."""
    asks_large: bool
    pause_s: float
    """The time between an answer and the member's next question."""
    ballots: int
    promotes: bool
    recipes: tuple[Recipe, ...]
    step_s: float
    faults: int
    base: Model = field(default=BASE, repr=False)
    """The model of ``current`` and the candidate."""
    adapter: LoRA = _ADAPTER
    context: int = CONTEXT
    question_tokens: int = 1
    """The length of the prompts, except those of ballots."""
    replicas: int = 0
    """The number of replicas of ``current`` that a client demands."""


def model_of(recipe: Recipe, base: Model = BASE) -> Model:
    return base if recipe.lora else SMALL


@cache
def _inference_bytes(*, large: bool) -> tuple[int, int]:
    """The least memory of a replica and of a streaming auditor, each with an adapter."""
    network = rewritten(LARGE if large else BASE, SERVING)
    needs, own_bytes = memory(network, INT8, LIMITS), adapter_bytes(replace(ADAPTED, unmerged=True))
    auditor_bytes = least_auditor_bytes(network, INT8, LIMITS, object_bytes=_OBJECT_BYTES)
    return needs.fixed + needs.least + own_bytes, auditor_bytes + own_bytes


def _training_bytes(recipe: Recipe) -> int:
    network = trained(model_of(recipe), recipe)
    return training_demand(network, recipe, None, LIMITS, data_parallel=bool(recipe.gradient_bits)).least_bytes


def draw_plan(draw: random.Random) -> Plan:
    pnodes = draw.choice([1, 1, 2, 2, 3])
    trusted = draw.choice([1, draw.randint(1, pnodes)])
    step_s, steps = draw.choice([(10.0, 8), (10.0, 8), (10.0, 8), (120.0, 3)])
    recipes = []
    for number in range(draw.choice([1, 1, 2])):
        kind = draw.choice([RECIPE, replace(RECIPE, gradient_bits=8), LORA])
        recipes.append(replace(kind, seed=number, steps=steps, eval_every=draw.choice([0, steps // 2])))
    # Two trusted PNodes, or two untrusted ones beside their auditor, can split the large model.
    stage_hosts = [0, 1] if trusted > 1 else [1, 2]
    tightness = draw.choice([*["least", "between"] * 4, "all fits"])
    asks_large = tightness != "all fits" and stage_hosts[-1] < pnodes and draw.random() < 0.4

    replica_bytes, auditor_bytes = _inference_bytes(large=False)
    sessions_bytes = [_training_bytes(recipe) for recipe in recipes]
    pieces = [[auditor_bytes] for _ in range(pnodes)]
    pieces[0] += sessions_bytes
    pieces[draw.choice([draw.randrange(pnodes), -1])].append(replica_bytes)
    if asks_large:
        large_bytes, large_auditor_bytes = _inference_bytes(large=True)
        pieces[0].append(large_auditor_bytes)
        for host in stage_hosts:
            pieces[host].append(int(_STAGE_SHARE * large_bytes))
    together_bytes = 2 * replica_bytes + sum(sessions_bytes)
    sizes = [max(own) for own in pieces]
    if tightness == "between":
        sizes = [size + int(draw.random() ** 3 * max(together_bytes - size, 0)) for size in sizes]
    elif tightness == "all fits":  # With an evaluation or an audit of each session.
        sizes = [together_bytes + sum(sessions_bytes)] * pnodes
    return Plan(
        memory_bytes=tuple(sizes),
        trusted=trusted,
        all_fits=tightness == "all fits",
        same_base=draw.random() < 0.5,
        asks_large=asks_large,
        pause_s=draw.choice([RARELY_S, EVERY_MINUTE_S, NO_PAUSE_S]),
        ballots=draw.randint(0, 2),
        promotes=draw.random() < 0.5,
        recipes=tuple(recipes),
        step_s=step_s,
        faults=draw.choice([0, 0, 1, 3]),
    )
