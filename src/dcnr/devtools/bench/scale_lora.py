"""``dcnr bench scale --lora``: the laptops of :mod:`dcnr.devtools.bench.scale_laptops`, and LoRA on a model of 600 million parameters in
the simulated scenario of :mod:`dcnr.devtools.bench.scale_simulated`, without and with audits."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from statistics import fmean
from typing import Any

from dcnr.compute.formats import read_definition
from dcnr.devtools.bench import scale_laptops
from dcnr.devtools.bench import scale_simulated as scenario
from dcnr.devtools.bench.harness import Figure, Testbed
from dcnr.devtools.bench.scale_simulated import TRUSTED_EVERY
from dcnr.devtools.sim.scale import ScaleSetting
from dcnr.errors import UsageError
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.lora import INT8, LoRA

CONFIG: dict[str, Any] = {
    "model_type": "qwen3",
    "hidden_size": 1024,
    "num_hidden_layers": 28,
    "num_attention_heads": 16,
    "num_key_value_heads": 8,
    "head_dim": 128,
    "intermediate_size": 3072,
    "vocab_size": 151_936,
    "tie_word_embeddings": True,
    "max_position_embeddings": 40_960,
    "rms_norm_eps": 1e-6,
}
"""The shape of Qwen3-0.6B."""
CONTEXT = 512
THREAD_GFLOPS = 100.0
PNODES, PNODES_MOST = 100, 1000
BATCHES = {1024: (1400.0, 6), 32: (300.0, 24)}
"""For each number of sequences per step: the goal in tokens per second without audits, and the measured steps per round."""
STEPS_MOST_PNODES = 2
FLEET_GOALS = 2000.0, 1000.0
"""Goals of the exact session on the mixed fleet in tokens per second, without and with audits."""


def measure(rounds: int, pnodes: int = PNODES) -> Iterator[Figure]:
    """Yield the figures of 100 PNodes, or of ``pnodes`` if these are fewer. A thousand PNodes are simulated only once, without audits, and
    have the base model already."""
    if pnodes < TRUSTED_EVERY:
        raise UsageError(
            f"--pnodes with --lora: found {pnodes}, expected at least {TRUSTED_EVERY}, of which one is trusted"
        )
    laptops = min(pnodes, scale_laptops.LAPTOPS)
    yield from scale_laptops.measure(definition_of(scale_laptops.CONFIG), laptops)
    definition = definition_of(CONFIG)
    for trusted_every in (0, TRUSTED_EVERY):
        for batch, (goal, steps) in BATCHES.items():
            chosen = setting(definition, min(pnodes, PNODES), batch, trusted_every)
            yield from _figures(chosen, steps, rounds, None if trusted_every or pnodes < PNODES else goal)
    if pnodes >= PNODES:
        batch = max(BATCHES)
        chosen = setting(definition, PNODES, batch, 0)
        yield from scenario.fleet_figures(f"lora_fleet_{PNODES}", chosen, BATCHES[batch][1], rounds, FLEET_GOALS)
    if pnodes >= PNODES_MOST:
        chosen = replace(setting(definition, PNODES_MOST, max(BATCHES), 0), base_cached=True)
        yield from _figures(chosen, STEPS_MOST_PNODES, 1, None)


def definition_of(config: dict[str, Any]) -> Definition:
    with Testbed() as bed:
        (bed.folder / "config.json").write_bytes(json.dumps(config).encode())
        return read_definition(bed.folder, context=CONTEXT)


def setting(definition: Definition, count: int, batch: int, trusted_every: int) -> ScaleSetting:
    homes = scenario.homes(count, batch)
    return replace(
        homes,
        definition=definition,
        context=CONTEXT,
        recipe=replace(homes.recipe, lora=LoRA(base_precision=INT8)),
        thread_gflops=THREAD_GFLOPS,
        trusted_every=trusted_every,
    )


def _figures(chosen: ScaleSetting, steps: int, rounds: int, goal: float | None) -> Iterator[Figure]:
    count, tokens, every = len(chosen.gflops), chosen.recipe.batch_size * CONTEXT, chosen.trusted_every
    results = scenario.simulate(chosen, steps, rounds)
    value, against = scenario.tokens_per_s(results), scenario.described(chosen)
    name = f"lora_{count}_{tokens}"
    if every:
        name += "_audited"
    figure = scenario.speed_figure(name, chosen, results, steps, against)
    yield figure | ({} if goal is None else {"goal": goal, "holds": value >= goal})
    if not every and not chosen.base_cached and chosen.recipe.batch_size == max(BATCHES):
        base_bytes = 2 * analyse(chosen.definition).parameter_count
        copies = max(each.founder_bytes for each in results) / base_bytes
        against = f"a base model of {base_bytes / 1e9:.2f} GB, {against}"
        yield scenario.figure_of(f"founder_upload_{count}", copies, "copies", against, at_most=2)
        base_s = fmean(each.base_s for each in results)
        yield scenario.figure_of(f"base_{count}", base_s, "s", f"until all have {against}")
