"""The first part of ``dcnr bench scale --lora``: simulated laptops on home connections fine-tune a model from start to end, with the recipe
of ``dcnr train``. Their times are compared with each other and with those of ``dcnr plan``."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.inputs import PlannedData, PlannedModel, planned_recipe
from dcnr.cli.planning.session import session_forecast
from dcnr.cli.planning.training import plan_recipe
from dcnr.client.train_options import TrainOptions
from dcnr.devtools.bench import scale_simulated as scenario
from dcnr.devtools.bench.harness import Figure
from dcnr.devtools.sim.scale import ScaleSetting, ScaleWorld
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.lora import INT8, LoRA
from dcnr.model.recipe.defaults import DataSize

CONFIG: dict[str, Any] = {
    "model_type": "llama",
    "hidden_size": 2048,
    "num_hidden_layers": 24,
    "num_attention_heads": 32,
    "num_key_value_heads": 32,
    "intermediate_size": 8192,
    "vocab_size": 49_152,
    "tie_word_embeddings": True,
    "max_position_embeddings": 8192,
    "rms_norm_eps": 1e-5,
}
"""The shape of SmolLM2-1.7B."""
LENGTHS: tuple[int, ...] = (320,) * 300
EPOCHS = 3
"""The tokens of each example, and the passes over them."""
LAPTOPS, CORES, MEMORY_BYTES = 10, 4, 6 << 30
CORE_GFLOPS = 90.0
"""Announced speed per core of the machine on which the int8 kernels were measured."""
MINUTES_GOAL, PLAN_GOAL = 75.0, 0.2
SPEEDUP_GOALS = {None: 2.0, 32: 4.0}
"""Goal for the speedup of all laptops over one, by ``--batch-size``."""


def measure(definition: Definition, laptops: int) -> Iterator[Figure]:
    """Yield the time of so many ``laptops`` that have the base model, their speedups, and the largest error of the plans."""
    errors: dict[str, float] = {}
    for batch_size, goal in SPEEDUP_GOALS.items():
        times = {count: minutes(definition, count, batch_size) for count in (1, laptops)}
        label = f"batch_{batch_size or 'default'}"
        errors |= {f"{count}_{label}": round(planned / found - 1, 3) for count, (found, planned) in times.items()}
        (alone, _), (together, planned) = times[1], times[laptops]
        against = f"{laptops} simulated laptops, {len(LENGTHS)} examples, {EPOCHS} epochs, {label.replace('_', ' ')}"
        yield scenario.figure_of(
            f"laptops_{label}", together, "min", against, planned=round(planned, 1), at_most=MINUTES_GOAL
        )
        against = f"one laptop, which takes {alone:.0f} min"
        yield scenario.figure_of(f"laptops_of_one_{label}", alone / together, "ratio", against, at_least=goal)
    against = "the simulated times: the largest relative error of `dcnr plan`"
    yield scenario.figure_of(
        "laptops_plan", max(map(abs, errors.values())), "ratio", against, samples=errors, at_most=PLAN_GOAL
    )


def minutes(definition: Definition, count: int, batch_size: int | None) -> tuple[float, float]:
    """Return the duration of the session on ``count`` laptops: simulated, and as ``dcnr plan`` predicts it."""
    options = TrainOptions("", "", lora=LoRA(base_precision=INT8), epochs=EPOCHS, batch_size=batch_size)
    setting = laptops_with(definition, count, LENGTHS, options)
    return ScaleWorld(setting, 0).finish(scenario.PATIENCE_S) / 60, planned_minutes(setting)


def laptops_with(definition: Definition, count: int, lengths: tuple[int, ...], options: TrainOptions) -> ScaleSetting:
    """Return the setting in which ``count`` laptops that have the base model train on examples of these ``lengths``."""
    setting = replace(
        scenario.homes(1, 1),
        definition=definition,
        context=max(lengths),
        lengths=lengths,
        gflops=(CORES * CORE_GFLOPS,) * count,
        thread_gflops=CORE_GFLOPS,
        memory_bytes=MEMORY_BYTES - LIMITS.pnode_overhead_bytes,
        base_cached=True,
    )
    return replace(setting, recipe=planned_recipe(options, _data(setting)))


def planned_minutes(setting: ScaleSetting) -> float:
    model = PlannedModel(written=analyse(setting.definition))
    plan = plan_recipe(model, _data(setting), setting.recipe, setting.problem().candidates)
    return float(session_forecast(plan)["total_s"]) / 60


def _data(setting: ScaleSetting) -> PlannedData:
    manifest, _ = setting.dataset()
    return PlannedData(size=DataSize.of(manifest, 0), manifest=manifest)
