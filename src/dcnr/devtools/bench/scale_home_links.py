"""The part of ``dcnr bench scale`` that simulates ``--links home``: the speedup over the fastest machine alone, at equal validation loss.

The simulator computes no loss. So its speed is divided by the extra steps that real runs have needed
(:mod:`dcnr.devtools.bench.convergence`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import cycle, islice
from statistics import fmean

from dcnr.client.train_options import TrainOptions
from dcnr.devtools.bench import scale_laptops, scale_lora
from dcnr.devtools.bench import scale_simulated as scenario
from dcnr.devtools.bench.harness import Figure, progress
from dcnr.devtools.sim.bandwidth import Bandwidth
from dcnr.devtools.sim.scale import ScaleSetting, ScaleWorld
from dcnr.errors import UsageError
from dcnr.model.lora import INT8, LoRA
from dcnr.model.recipe.hyperparameters import FAST, HOME, with_home_links
from dcnr.model.recipe.recipe import Muon

CASES = "laptops", "community", "gpt"
GOALS = {"laptops": 5.5, "community": 3.5, "gpt": 20.0}
LORA_STEPS = {
    "home": (1.07, "LoRA of SmolLM2-135M-Instruct"),
    "home_rank_8": (1.14, "LoRA of SmolLM2-135M-Instruct with rank 8"),
}
GPT_STEPS = {"home": (1.23, "a GPT of 3.7 million parameters with Muon")}
"""By variant: the largest factor of steps for equal validation loss in ``dcnr bench convergence --rounds 2``, and the model of those runs."""
VARIANTS = {
    "default": (FAST, LoRA(base_precision=INT8)),
    "home": (HOME, LoRA(base_precision=INT8)),
    "home_rank_8": (HOME, LoRA(8, base_precision=INT8)),
}
"""The sessions of the laptops. The last is that of an adapter which was begun without ``--links home``."""
WEEK_LENGTHS = (
    148, 190, 144, 146, 139, 153, 157, 159, 248, 119, 142, 127, 223, 130, 137, 136, 125, 124, 168, 159, 133, 133, 150,
    179, 134, 138, 142, 115, 127, 127, 156, 136, 128, 150, 151, 170, 175, 184, 172, 148, 146, 130, 127, 127, 150, 105,
    129, 132, 127, 134, 138, 250, 125, 68, 74, 535, 87, 71, 70, 77, 75, 71, 73, 71, 68, 72, 72, 71, 75, 71, 70, 531,
    509, 118, 106, 135, 124, 110, 101, 132, 120, 112, 103, 109, 100, 134, 120, 128, 106, 108, 86, 135, 128, 126, 114,
    146, 130, 155, 146, 186, 175, 157, 147, 172, 162, 132, 123, 153, 144, 110, 100, 131, 114, 136, 106, 131, 116, 109,
    99, 118, 109, 122, 107, 141, 132, 116, 106, 180, 162, 130, 88, 135, 127, 116, 109,
)  # fmt: skip
"""Tokens of the examples on which ``dcnr bench learning examples/week`` trains SmolLM2, those for the gate included."""
PRETRAINING_STEPS = 20
"""Steps that are timed. Fewer would flatter home links, whose first steps are their fastest."""
RELAY = Bandwidth(up_bytes_per_s=200e6 / 8, down_bytes_per_s=200e6 / 8)
RELAYED_LATENCY_US = (20_000, 100_000)
"""Twice that of home connections, because a relay adds a hop."""


def measure(rounds: int, cases: Sequence[str], most: int) -> Iterator[Figure]:
    """Yields the speedups of some of :data:`CASES`, with at most so many PNodes. Each round is a seed."""
    if unknown := set(cases) - set(CASES):
        raise UsageError(f"--only: found {min(unknown)!r}, expected some of {', '.join(CASES)}")
    for case in cases:
        if case == "gpt":
            yield from _pretraining(rounds, min(most, scenario.GROWN[1]))
        else:
            yield from _fine_tuning(case, rounds, min(most, scale_laptops.LAPTOPS))


def _fine_tuning(case: str, rounds: int, count: int) -> Iterator[Figure]:
    """Simulates whole sessions on laptops."""
    definition, lengths = scale_lora.definition_of(scale_laptops.CONFIG), scale_laptops.LENGTHS
    if case == "community":
        lengths = tuple(islice(cycle(WEEK_LENGTHS), len(lengths)))

    def setting_of(variant: str, laptops: int) -> ScaleSetting:
        links, lora = VARIANTS[variant]
        return scale_laptops.laptops_with(definition, laptops, lengths, TrainOptions("", "", lora=lora, links=links))

    alone_s = ScaleWorld(setting_of("default", 1), 0).finish(scenario.PATIENCE_S)
    for variant in VARIANTS:
        setting, seconds, audits = setting_of(variant, count), [], []
        if case == "community":
            setting = as_community(setting)
        for seed in progress(rounds, f"round {{}}: simulating {case}, {variant}"):
            world = ScaleWorld(setting, seed)
            seconds.append(world.finish(scenario.PATIENCE_S))
            audits.append(world.audits)
        against = f"one laptop, which takes {alone_s / 60:.0f} min; {count} train on {len(lengths)} examples"
        line = _speedup(case, variant, alone_s / fmean(seconds), against)
        minutes = [round(total_s / 60, 1) for total_s in seconds]
        planned = round(scale_laptops.planned_minutes(setting), 1)
        yield line | {"minutes": minutes, "planned": planned, "audits": audits}


def as_community(setting: ScaleSetting) -> ScaleSetting:
    """Puts all PNodes behind NATs and one relay. A fifth of them are trusted, and the others are newcomers."""
    return replace(setting, relay=RELAY, latency_us=RELAYED_LATENCY_US, trusted_every=scenario.TRUSTED_EVERY)


def _pretraining(rounds: int, count: int) -> Iterator[Figure]:
    """Simulates steps of a GPT with Muon, once all PNodes have the weights."""

    def tokens_per_s(pnodes: int, links: str, steps: int, repetitions: int) -> float:
        setting = scenario.homes(pnodes, scenario.BATCH)
        recipe = replace(setting.recipe, optimizer=Muon())
        setting = replace(setting, recipe=with_home_links(recipe) if links == HOME else recipe)
        return scenario.tokens_per_s(scenario.simulate(setting, steps, repetitions))

    alone = tokens_per_s(1, FAST, 1, 1)
    for variant, links in (("default", FAST), ("home", HOME)):
        together = tokens_per_s(count, links, PRETRAINING_STEPS, rounds)
        against = f"the fastest of {count} PNodes alone, with {alone:.0f} tokens/s"
        line = _speedup("gpt", variant, together / alone, against)
        yield line | {"tokens_per_s": round(together)}


def _speedup(case: str, variant: str, per_step: float, against: str) -> Figure:
    """Returns the figure of a simulated speedup ``per_step``, which for home links is divided by the factor of extra steps."""
    name = f"{case}_{variant}"
    if variant == "default":
        return scenario.figure_of(name, per_step, "ratio", against)
    steps, steps_model = (GPT_STEPS if case == "gpt" else LORA_STEPS)[variant]
    against += f"; divided by the {steps:g} times as many steps of {steps_model}"
    goal = GOALS[case] if variant == "home" else None
    return scenario.figure_of(name, per_step / steps, "ratio", against, per_step=round(per_step, 2), at_least=goal)
