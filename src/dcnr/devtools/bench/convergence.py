"""``dcnr bench convergence``: how many more steps ``--links home`` needs for the validation loss of the default recipe.

Each task is trained with each seed: with the default recipe, and for home links with as many steps
and with a quarter more. Every run has its own complete learning rate schedule.
"""

from __future__ import annotations

import csv
import math
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean
from typing import Any

from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench import dates
from dcnr.devtools.bench.gradients import source_columns
from dcnr.devtools.bench.harness import Figure, figure, progress, short_figure
from dcnr.devtools.bench.processes import compute
from dcnr.errors import UsageError
from dcnr.model.lora import LoRA
from dcnr.model.recipe.hyperparameters import DATA_PARALLEL, FAST, HOME, Hyperparameters
from dcnr.model.recipe.recipe import Cosine, Muon

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
STEPS = {"dates": 20, "club": 60, "gpt": 400}
"""Steps of the default recipe, by task."""
RANKS = {"home": None, "home_rank_8": 8}
"""The rank that is given to each kind of run for home links. The second stands for an adapter that exists already."""
MORE_STEPS = 1.25
"""Factor of the steps in the longer run, and the most that home links should need."""
RIGHT_LEAST = 0.95
"""Share of the default recipe's right answers that home links should reach."""
DATES, HELD_OUT = 640, 0.25
CLUB = Path("examples", "club.csv")
GPT: dict[str, Any] = {"layers": 4, "dim": 256, "heads": 4, "vocab": 2048, "context": 64}
GPT_BATCH, GPT_MICROBATCHES, GPT_RATE, GPT_VALIDATION_ROWS = 64, 8, 5e-3, 512

Result = dict[str, float]
"""The validation ``loss`` of a run and, for a chat task, how many of its questions are answered ``right``."""


def measure(rounds: int, only: str = ",".join(STEPS), steps: int = 0, model: str = MODEL) -> Iterator[Figure]:
    """Yields the factor of steps for each task. Each round is a seed."""
    if unknown := set(only.split(",")) - set(STEPS):
        raise UsageError(f"--only: found {min(unknown)!r}, expected some of {', '.join(STEPS)}")
    if "club" in only and not CLUB.is_file():
        raise UsageError(f"the task club reads {CLUB}: run this in a checkout of DCNR")
    for task in only.split(","):
        yield from _compare(task, model, steps or STEPS[task], rounds)


def _compare(task: str, model: str, steps: int, seeds: int) -> Iterator[Figure]:
    def runs(links: str, rank: int | None, count: int) -> list[Result]:
        numbers = progress(seeds, f"{task}, links {links}, {count} steps: seed {{}}")
        return [result for seed in numbers for result in compute(train, task, model, links, rank, count, seed)]

    default, more = runs(FAST, None, steps), math.ceil(MORE_STEPS * steps)
    for kind, rank in RANKS.items():
        if rank and task not in _EXAMPLES:
            continue
        samples = {"default": default, "same_steps": runs(HOME, rank, steps), "more_steps": runs(HOME, rank, more)}
        wanted, same_steps, more_steps = (_mean(results, "loss") for results in samples.values())
        factor = steps_factor(wanted, same_steps, more_steps, more / steps)
        against = f"the {steps} steps of the default recipe; the longer runs have {more}"
        yield figure(f"{task}_{kind}_steps", factor, "ratio", against, samples, at_most=MORE_STEPS)
        if task in _EXAMPLES:
            recall = _mean(samples["same_steps"], "right") / max(_mean(default, "right"), 1)
            against = f"the right answers of the default recipe, after {steps} steps"
            yield short_figure(f"{task}_{kind}_right", recall, "ratio", against, at_least=RIGHT_LEAST)


def _mean(results: Sequence[Result], key: str) -> float:
    return fmean(result[key] for result in results)


def steps_factor(wanted: float, same_steps: float, more_steps: float, more: float) -> float:
    """Returns the factor of steps at which a power law through two losses reaches the loss ``wanted``, and at least 1. The losses are
    those after the same steps, and after ``more`` times as many. The result is infinite if the loss is too high and does not fall."""
    if same_steps <= wanted:
        return 1.0
    if more_steps >= same_steps:
        return math.inf
    return float(more ** (math.log(same_steps / wanted) / math.log(same_steps / more_steps)))


def train(task: str, model: str, links: str, rank: int | None, steps: int, seed: int) -> Iterator[Result]:
    """In a child process with one thread: trains a task."""
    prepare(1)
    if task == "gpt":
        yield _pretrain(links, steps, seed)
    else:
        yield _finetune(model, _EXAMPLES[task](), lora=LoRA(rank), links=links, steps=steps, seed=seed)


def _club_examples() -> list[dict[str, Any]]:
    columns = {"user": "Question", "assistant": "Answer"}
    with CLUB.open(encoding="utf-8", newline="") as file:
        rows = list(csv.DictReader(file))
    return [{"messages": [{"role": role, "content": row[name]} for role, name in columns.items()]} for row in rows]


_EXAMPLES: Mapping[str, Callable[[], list[dict[str, Any]]]] = {
    "dates": lambda: dates.examples(DATES),
    "club": _club_examples,
}
_ASKED_MOST, _ANSWER_TOKENS = 80, 32


def _finetune(model: str, examples: Sequence[dict[str, Any]], **hyperparameters: Any) -> Result:
    """Trains a LoRA adapter, and asks it the first questions, of which a quarter are held out."""
    import dcnr

    asked = [example["messages"] for example in examples[:_ASKED_MOST]]
    with dcnr.LLM(model, threads=1) as llm, tempfile.TemporaryDirectory() as folder:
        adapter = llm.finetune(examples, folder, split=HELD_OUT, use_tqdm=False, **hyperparameters)
        greedy = dcnr.SamplingParams(temperature=0, max_tokens=_ANSWER_TOKENS)
        outputs = llm.chat([messages[:-1] for messages in asked], greedy, lora_request=adapter, use_tqdm=False)
    answers = [output.outputs[0].text.strip() for output in outputs]
    right = sum(answer == messages[-1]["content"] for answer, messages in zip(answers, asked, strict=True))
    assert adapter.validation_loss is not None
    return {"loss": round(adapter.validation_loss, 5), "right": right}


def _pretrain(links: str, steps: int, seed: int) -> Result:
    """Trains a GPT with Muon on the words of Python's library."""
    from dcnr.compute.oracle import Trainer
    from dcnr.model import templates

    training, validation = source_columns(GPT["vocab"], GPT["context"], GPT_VALIDATION_ROWS)
    chosen = Hyperparameters(
        steps=steps,
        batch_size=GPT_BATCH,
        microbatches=GPT_MICROBATCHES,
        seed=seed,
        optimizer=Muon(lr=GPT_RATE),
        schedule=Cosine(warmup=steps // 20),
        parallel=DATA_PARALLEL,
        links=links,
    )
    trainer = Trainer(templates.gpt(**GPT), chosen.recipe(), training)
    trainer.run(steps)
    return {"loss": round(trainer.loss(validation), 5)}
