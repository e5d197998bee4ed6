"""``dcnr bench finetune --lora``: one PNode trains LoRA adapters of a chat model, compared with ``peft`` in float32.

Both get the same threads and the same batches, and train rank 8 on all linear layers with the loss on answers only. They alternate, and
each round begins with a step of short examples, which is ignored. Speed counts the examples' own tokens, without padding.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from statistics import NormalDist, fmean, median
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.inputs import planned_data, planned_model
from dcnr.cli.planning.session import session_forecast
from dcnr.cli.planning.training import Plan, plan_training
from dcnr.client.blocking import Client
from dcnr.client.train_options import TrainOptions
from dcnr.compute.formats import read_pretrained
from dcnr.devtools.bench import finetune_quality
from dcnr.devtools.bench.finetune_peft import baseline
from dcnr.devtools.bench.harness import (
    Figure,
    Testbed,
    alternate,
    figure,
    paired_ratio,
    progress,
    reopened,
    require,
    steps_done,
)
from dcnr.devtools.bench.kernel_peak import peak_macs
from dcnr.devtools.bench.processes import JsonChild, tree_peak_bytes
from dcnr.devtools.bench.serve_models import model_folder, open_gguf
from dcnr.errors import UsageError
from dcnr.ids import PeerId
from dcnr.model.int8_memory import recomputed_bytes
from dcnr.model.lora import FLOAT32, INT8, LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.chat import Example
from dcnr.model.recipe.defaults import DataSize, batches
from dcnr.model.recipe.rows import dataset_row
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.orchestrator.placement.search import updating_bytes
from dcnr.pnode.process.capabilities import default_memory_bytes
from dcnr.runtime.process.kernel_choice import chosen_target


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One comparison. ``sigma``: that of the examples' log-normal lengths. ``goal``: the least speed relative to ``peft``."""

    goal: float
    sigma: float = 0.0
    checkpointing: bool = False
    base_precision: str = INT8


MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
THREADS = 2
BATCH = 8
STEPS = 5
WORDS = 100
"""Median number of words in an example, half of which are its answer. The template adds some 30 tokens."""
CASES = {
    "equal": Case(goal=1.6),
    "unequal": Case(goal=2.5, sigma=0.6),
    "checkpointing": Case(goal=1.9, checkpointing=True),
    "float32": Case(goal=1.2, sigma=0.6, base_precision=FLOAT32),
}
QUALITY = "quality"
GGUF_GOAL = 0.8
_VOCABULARY = ("the", "of", "and", "to", "in", "is", "that", "for", "it", "with")
Chat = list[dict[str, str]]


def measure(
    rounds: int, model: str = MODEL, only: str = "", steps: int = 0, seed: int = 0, gguf: Path | None = None
) -> Iterator[Figure]:
    """Yields the figures of the comma-separated cases ``only``, by default of all :data:`CASES`. The rounds have the seeds from ``seed``
    on. ``gguf``: compare this file with the model in int8 instead. Otherwise raises :class:`Unavailable` without ``peft``."""
    names, seeds = only.split(",") if only else list(CASES), range(seed, seed + rounds)
    if gguf is not None:
        yield from _compare_gguf(gguf, model, only or "equal", seeds, steps or STEPS)
        return
    if not {*CASES, QUALITY}.issuperset(names):
        raise UsageError(f"--only must be some of {', '.join(CASES)}, {QUALITY}, found {only!r}")
    require("peft")
    folder = model_folder(model)
    with Testbed() as bed:
        peft, home = bed.child(baseline, folder, threads=THREADS), bed.folder / "network"
        with reopened(home, 0) as (_, net):
            net.add_release(read_pretrained(folder), "base")
        for name in names:
            if name == QUALITY:
                yield from finetune_quality.measure(home, peft, THREADS, seeds, steps or finetune_quality.STEPS)
            else:
                yield from _compare(name, home, peft, seeds, steps or STEPS)


def _compare(name: str, home: Path, peft: JsonChild, seeds: range, steps: int) -> Iterator[Figure]:
    """Yields the speed relative to ``peft``, the PNode's peak memory relative to the plan's, and the share of the kernels' peak speed."""
    case = CASES[name]
    speeds: dict[str, list[float]] = {"network": [], "baseline": []}
    peak, macs_per_s = 0, []
    for number in progress(len(seeds), f"{name}, round {{}}"):
        plan, trained, seconds, used = _train(case, home, _chats(case, steps, seeds[number]))
        sent = [[(one.tokens, one.mask) for one in batch] for batch in trained]
        theirs = peft.ask(batches=sent, rates=[plan.recipe.optimizer.lr] * steps, checkpointing=case.checkpointing)
        measured = [one for batch in trained[1:] for one in batch]
        tokens = sum(one.length for one in measured)
        speeds["network"].append(tokens / seconds)
        speeds["baseline"].append(tokens / (theirs["times"][-1] - theirs["times"][0]))
        macs_per_s.append(_frozen_macs(plan.problem.model, measured) / seconds)
        peak = max(peak, used)
    kernels = chosen_target()
    against = f"peft in float32 with {THREADS} threads and {theirs['rows']} of {BATCH} examples per microbatch; {kernels} kernels"
    yield figure(f"lora_{name}_of_peft", paired_ratio(*speeds.values()), "ratio", against, speeds, at_least=case.goal)
    planned = session_forecast(plan)["pnodes"][0]["memory_bytes"] + LIMITS.pnode_overhead_bytes
    if case.base_precision == INT8 and not case.checkpointing:
        planned += recomputed_bytes(plan.problem.model, rows=plan.recipe.rows)
    peaks = {"network": peak, "plan": planned, "baseline": theirs["peak_bytes"]}
    yield figure(
        f"lora_{name}_memory_of_plan",
        peak / planned,
        "ratio",
        "dcnr plan, with a PNode's own memory and kept activations",
        peaks,
    )
    if case.base_precision == INT8:
        most = peak_macs(THREADS, kernels)
        against = (
            f"{most:.3g} multiplications per second; those of the frozen weights count, but not their recomputation"
        )
        yield figure(f"lora_{name}_of_peak", median(macs_per_s) / most, "ratio", against, macs_per_s)


def _compare_gguf(file: Path, model: str, name: str, seeds: range, steps: int) -> Iterator[Figure]:
    """Yields the training speed on a GGUF file relative to that on the same model in int8, with each one's peak memory."""
    if name not in CASES or CASES[name].base_precision != INT8:
        raise UsageError(f"with --gguf, --only must be equal, unequal or checkpointing, found {name!r}")
    bases = {"gguf": open_gguf(file).pretrained, INT8: read_pretrained(model_folder(model))}
    if len({base.parameters for base in bases.values()}) > 1:
        raise UsageError(f"{file} and {model} differ in their number of parameters: name the file's model with --model")
    peaks: dict[str, int] = {}
    with Testbed() as bed:

        def speed(kind: str, number: int) -> list[float]:
            chats = _chats(CASES[name], steps, seeds[number])
            _, trained, seconds, peaks[kind] = _train(CASES[name], bed.folder / kind, chats)
            return [sum(one.length for batch in trained[1:] for one in batch) / seconds]

        for kind, base in bases.items():
            with reopened(bed.folder / kind, 0) as (_, net):
                net.add_release(base, "base")
        speeds = alternate(len(seeds), bases, speed, str)
    value, against = paired_ratio(*speeds.values()), f"{model} in int8, {THREADS} threads, {chosen_target()} kernels"
    yield figure(f"lora_{name}_of_int8", value, "ratio", against, speeds, at_least=GGUF_GOAL, peak_bytes=peaks)


def _chats(case: Case, steps: int, seed: int) -> list[Chat]:
    """Returns conversations in the order in which they are trained. Every measured batch has the typical lengths of a random sample."""
    draw, words = random.Random(seed), [0] * BATCH
    quantiles = (NormalDist().inv_cdf((rank + 0.625) / (BATCH + 0.25)) for rank in range(BATCH))  # Blom, 1958
    lengths = [round(WORDS * math.exp(case.sigma * quantile)) for quantile in quantiles]
    for _ in range(steps - 1):
        words += draw.sample(lengths, BATCH)
    return [
        [{"role": role, "content": " ".join(draw.choices(_VOCABULARY, k=n // 2 + 1))} for role in ("user", "assistant")]
        for n in words
    ]


def _train(case: Case, home: Path, chats: list[Chat]) -> tuple[Plan, list[list[Example]], float, int]:
    """Trains on a new PNode. Returns the plan, the batches, the seconds of all steps but the first, and the PNode's peak memory."""
    steps, rows = len(chats) // BATCH, [dataset_row(position, len(chats), 0) for position in range(len(chats))]
    records = [{"messages": chats[rows.index(row)]} for row in range(len(chats))]
    with reopened(home, 0) as (_, net):
        dataset, stored = net.add_data(records, like="base", split=0.0), list(net.chat_examples(records, "base"))
        lengths = [stored[row].length for row in rows[BATCH:]]
        size = DataSize(train=len(rows), validation=0, mean_tokens=fmean(lengths), chat=True, longest=max(lengths))
        chosen: dict[str, Any] = {
            "lora": LoRA(base_precision=case.base_precision),
            "steps": steps + 100,  # The worker process ends with the session, and its memory is read before.
            "batch_size": BATCH,
            "microbatches": batches(BATCH, None, size, lora=True, int8_base=case.base_precision == INT8)[1],
        }
        plan = _plan(net, TrainOptions("base", dataset, **chosen), checkpointing=case.checkpointing)
    memory_bytes = plan.problem.candidates[0].memory_bytes
    with reopened(home, 1, THREADS, memory_bytes=memory_bytes) as (local, net):
        run = net.train("base", dataset, told=lambda _: None, **chosen)
        times = [now for _, now in islice(steps_done(run), steps)]
        peak = tree_peak_bytes(local.pnodes[0].pid)
        run.stop()
        run.delete()
    trained = [[stored[row] for row in rows[first : first + BATCH]] for first in range(0, len(rows), BATCH)]
    return plan, trained, times[-1] - times[0], peak


def _plan(net: Client, options: TrainOptions, *, checkpointing: bool) -> Plan:
    """Plans for one PNode with the default memory, or for ``checkpointing`` with none to spare. Its speed does not matter."""
    model = planned_model("base", lambda: net, offline=False)
    data = planned_data(model, options, lambda: net)
    pnode = Candidate(
        peer=PeerId("one"),
        numeric_class="any",
        contributing_class="any",
        gflops=1.0,
        threads=THREADS,
        memory_bytes=default_memory_bytes(),
    )
    plan = plan_training(model, data, options, [pnode])
    least = updating_bytes(plan.problem, tuple(plan.problem.model.vnodes))
    return plan_training(model, data, options, [replace(pnode, memory_bytes=least)]) if checkpointing else plan


def _frozen_macs(adapted: Model, examples: list[Example]) -> int:
    """Returns the multiplications by frozen weights in a forward and a backward pass. The output head only computes trained positions."""
    layers = sum(part.rows * part.columns for adapter in adapted.adapters.values() for part in adapter.parts)
    head = next(info.parameters[0].elements for info in adapted.vnodes.values() if info.node.type == "embedder")
    return 2 * sum(layers * one.length + head * sum(one.mask) for one in examples)
