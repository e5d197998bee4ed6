"""The simulated part of ``dcnr bench scale``: the real state machines train a GPT of 124 million parameters in virtual time
(:mod:`dcnr.devtools.sim.scale`). Only the computing time of the orchestrator depends on this machine."""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from statistics import fmean, harmonic_mean
from typing import Any

from dcnr.devtools.bench.harness import Figure, progress, short_figure
from dcnr.devtools.sim.bandwidth import Bandwidth
from dcnr.devtools.sim.cost_model import SUM, UPDATE
from dcnr.devtools.sim.scale import ScaleResult, ScaleSetting, ScaleWorld
from dcnr.model import templates
from dcnr.model.lora import FLOAT32
from dcnr.model.recipe.recipe import MIXED, Recipe
from dcnr.orchestrator.placement.data_parallel import StepEstimate, step_estimator

MODEL: dict[str, Any] = {"layers": 12, "dim": 768, "heads": 12, "vocab": 50_304, "context": 1024}
BATCH = 512
"""Sequences per step. Each is a microbatch."""
GRADIENT_BITS = 8
FASTEST_GFLOPS, SPREAD = 300.0, 10.0
HOME = Bandwidth(up_bytes_per_s=10e6 / 8, down_bytes_per_s=50e6 / 8)
HOME_LATENCY_US = (10_000, 50_000)
STAY_S = 4 * 3600.0
STEPS = {1: 1, 10: 8, 100: 6, 1000: 2}
"""Measured steps per round, by the number of PNodes."""
GROWN = 10, 100
"""Two numbers of PNodes that are compared with the same number of sequences per PNode (weak scaling)."""
LOCAL = Bandwidth(up_bytes_per_s=1e9 / 8, down_bytes_per_s=1e9 / 8)
LOCAL_LATENCY_US = (100, 500)
LOCAL_PNODES, LOCAL_GFLOPS, LOCAL_BATCH, LOCAL_STEPS = (2, 8), 100.0, 64, 4
HEARTBEAT_FACTOR = 20
PATIENCE_S = 86_400.0
TOKENS_GOALS = 1400.0, 2500.0
"""Goals in tokens per second, without and with a delay."""
TRUSTED_EVERY = 5
PLAN_SHARE = 0.8
"""Share of the speed that ``dcnr plan`` predicts which a mixed session is to reach without audits."""
GROWTH_GOAL, CORES_GOAL, BYTES_TOLERANCE = 8.0, 1.0, 0.1
figure_of = partial(short_figure, digits=3)


def measure(rounds: int, most: int) -> Iterator[Figure]:
    """Yield the figures of simulations with up to ``most`` PNodes. A thousand PNodes are simulated only once."""
    speeds = {}
    for count, steps in STEPS.items():
        if count <= most:
            setting = homes(count, BATCH)
            results = simulate(setting, steps, 1 if count > GROWN[1] else rounds)
            speeds[count] = tokens_per_s(results)
            yield from _figures(setting, results)
    few, many = GROWN
    if many <= most:
        setting = homes(many, BATCH)
        setting = replace(setting, recipe=replace(setting.recipe, delay=1))
        yield _speed(setting, simulate(setting, STEPS[many], rounds))
        batch = BATCH * few // many
        value = speeds[many] / tokens_per_s(results := simulate(homes(few, batch), STEPS[few], rounds))
        against = f"{few} PNodes with {batch} rows a step, where {many} have {BATCH}"
        yield figure_of("growth", value, "ratio", against, **_details(results), at_least=GROWTH_GOAL)
        yield from fleet_figures(f"fleet_{many}", homes(many, BATCH), STEPS[many], rounds)
    few, many = LOCAL_PNODES
    if many <= most:
        slow, fast = (simulate(local(count), LOCAL_STEPS, 1) for count in LOCAL_PNODES)
        against = f"{few} simulated PNodes of {LOCAL_GFLOPS:g} GFLOP/s at 1 Gbit/s, {LOCAL_BATCH} rows a step"
        value = tokens_per_s(fast) / tokens_per_s(slow)
        yield figure_of("eight_pnodes_of_two", value, "ratio", against, **_details(fast))


def fleet_figures(
    name: str, setting: ScaleSetting, steps: int, rounds: int, goals: Sequence[float] = ()
) -> Iterator[Figure]:
    """Yield the speed of a setting on the machines of :mod:`dcnr.devtools.sim.fleet`: exact and mixed, without audits and, in one
    round, with them. ``goals``: those of the exact session, in that order. A mixed session has its base in float32."""
    for trusted_every, exact_goal in zip((0, TRUSTED_EVERY), goals or (0.0, 0.0), strict=True):
        for exact in ("best", MIXED):
            lora = setting.recipe.lora
            recipe = replace(
                setting.recipe, exact=exact, lora=lora and lora.on_base(FLOAT32) if exact == MIXED else lora
            )
            chosen = replace(setting, recipe=recipe, mixed_fleet=True, trusted_every=trusted_every)
            results = simulate(chosen, steps, 1 if trusted_every else rounds)
            against = f"{described(chosen)}: 70 % x86 of four types, 20 % ARM, 10 % GPUs"
            label = f"{name}_{'mixed' if recipe.mixed else 'exact'}"
            if trusted_every:
                label += "_audited"
            figure = speed_figure(label, chosen, results, steps, against)
            goal = 0.0 if recipe.mixed else exact_goal
            if recipe.mixed and not trusted_every:
                goal = round(PLAN_SHARE * figure["planned"], 1)
            yield figure | ({"goal": goal, "holds": figure["value"] >= goal} if goal else {})


def homes(count: int, batch: int) -> ScaleSetting:
    """Return a setting with home connections. PNode speeds are evenly spaced on a log scale; a single PNode is the fastest and stays."""
    if count == 1:
        return _setting([FASTEST_GFLOPS], batch, HOME, HOME_LATENCY_US, 0.0)
    speeds = [FASTEST_GFLOPS / SPREAD ** ((number + 0.5) / count) for number in range(count)]
    return _setting(speeds, batch, HOME, HOME_LATENCY_US, STAY_S)


def local(count: int) -> ScaleSetting:
    return _setting([LOCAL_GFLOPS] * count, LOCAL_BATCH, LOCAL, LOCAL_LATENCY_US, 0.0)


def _setting(
    gflops: Sequence[float], batch: int, line: Bandwidth, latency_us: tuple[int, int], stay_s: float
) -> ScaleSetting:
    return ScaleSetting(
        definition=templates.gpt(**MODEL).definition(),
        context=MODEL["context"],
        recipe=Recipe(steps=1000, batch_size=batch, microbatches=batch, gradient_bits=GRADIENT_BITS),
        gflops=tuple(gflops),
        line=line,
        latency_us=latency_us,
        stay_s=stay_s,
        heartbeat_factor=HEARTBEAT_FACTOR if line == HOME else 1,
    )


def simulate(setting: ScaleSetting, steps: int, rounds: int) -> list[ScaleResult]:
    results = []
    for seed in progress(rounds, f"round {{}}: simulating {len(setting.gflops)} PNodes"):
        # Garbage collection across all simulated processes would count as time of the orchestrator.
        gc.disable()
        try:
            results.append(ScaleWorld(setting, seed, time.process_time).measure(steps, PATIENCE_S))
        finally:
            gc.collect(1)  # Everything that was created meanwhile is still young.
            gc.enable()
    return results


def tokens_per_s(results: Sequence[ScaleResult]) -> float:
    return float(harmonic_mean([each.tokens_per_s for each in results]))


def planned_step(setting: ScaleSetting) -> StepEstimate:
    """Return the step time and traffic that ``dcnr plan`` predicts: with the best number of a mixed fleet's PNodes, and otherwise with all."""
    estimator = step_estimator(setting.problem(), setting.recipe.gradient_bits, untrusted=True)
    assert estimator is not None
    count = setting.recipe.microbatches
    return estimator.step(count) if setting.mixed_fleet else estimator.step_with(len(setting.gflops), count)


def described(setting: ScaleSetting) -> str:
    tokens = setting.recipe.batch_size * setting.context
    return f"{len(setting.gflops)} simulated PNodes on home lines, {tokens} tokens a step"


def speed_figure(name: str, setting: ScaleSetting, results: Sequence[ScaleResult], steps: int, against: str) -> Figure:
    """Return the figure of a setting's tokens per second: with its audits per step if it has any, and otherwise with the planned speed."""
    figure = figure_of(name, tokens_per_s(results), "tokens/s", against, **_details(results))
    if setting.trusted_every:
        figure["against"] += "; " if setting.mixed_fleet else ", "
        figure["against"] += f"{1 / setting.trusted_every:.0%} of them trusted, the others new at the start"
        return figure | {"audits_per_step": round(fmean(each.audits for each in results) / steps, 1)}
    planned = planned_step(setting)
    step_s = planned.seconds(setting.recipe.delay)
    return figure | {"planned": round(setting.recipe.batch_size * setting.context / step_s, 1)}


def _speed(setting: ScaleSetting, results: Sequence[ScaleResult]) -> Figure:
    count, delay = len(setting.gflops), setting.recipe.delay
    figure = speed_figure(f"speed_{count}" + "_with_delay" * delay, setting, results, STEPS[count], described(setting))
    if delay:
        del figure["phases_s"]  # They overlap.
    goal = TOKENS_GOALS[delay]
    return figure | ({"goal": goal, "holds": tokens_per_s(results) >= goal} if count == GROWN[1] else {})


def _figures(setting: ScaleSetting, results: Sequence[ScaleResult]) -> Iterator[Figure]:
    count, planned, against = len(setting.gflops), planned_step(setting), described(setting)
    yield _speed(setting, results)
    if count > 1:
        kinds = sorted({kind for each in results for kind in each.sent_bytes})
        sent = {kind: round(fmean(each.sent_bytes.get(kind, 0.0) for each in results)) for kind in kinds}
        value: float = sent.get(SUM, 0) + sent.get(UPDATE, 0)
        holds = abs(value / planned.sent_bytes - 1) <= BYTES_TOLERANCE
        about = f"`dcnr plan`: sums and updates per PNode and step, {against}"
        yield figure_of(f"sent_{count}", value, "bytes", about, goal=planned.sent_bytes, holds=holds, samples=sent)
    if count >= GROWN[1]:
        value = fmean(each.orchestrator_cores for each in results)
        about = f"its state machine alone, {against}"
        yield figure_of(f"orchestrator_{count}", value, "cores", about, below=CORES_GOAL)


def _details(results: Sequence[ScaleResult]) -> dict[str, Any]:
    """Return the keys with which a figure describes its simulated sessions."""
    return {
        "phases_s": {name: round(fmean(each.phases_s[name] for each in results), 1) for name in results[0].phases_s},
        "start_s": round(fmean(each.start_s for each in results), 1),
        "lost": sum(each.lost for each in results),
        "placements": sum(each.placements for each in results),
        "samples": [[round(seconds, 1) for seconds in each.step_s] for each in results],
    }
