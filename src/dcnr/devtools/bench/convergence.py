"""``dcnr bench convergence``: how many more steps ``--links home`` needs for the validation loss of the default recipe.

Each task is trained three times per seed, from the same initial weights: with the default recipe, and for home links with as many steps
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

from dcnr.cli.show.output import warn
from dcnr.compute.environment import prepare
from dcnr.devtools.bench import dates
from dcnr.devtools.bench.gradients import source_words
from dcnr.devtools.bench.harness import Figure, figure
from dcnr.devtools.bench.processes import compute
from dcnr.errors import UsageError
from dcnr.training.hyperparameters import DATA_PARALLEL, FAST, HOME, Hyperparameters
from dcnr.training.recipe import Cosine, Muon

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
STEPS = {"dates": 20, "club": 60, "gpt": 400}
"""Steps of the default recipe, by task."""
MORE_STEPS = 1.25
"""Factor of the steps in the longer run, and the most that home links should need."""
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
        usual = steps or STEPS[task]
        longer = math.ceil(MORE_STEPS * usual)
        runs = {"default": (FAST, usual), "home": (HOME, usual), "home_longer": (HOME, longer)}
        results: dict[str, list[Result]] = {name: [] for name in runs}
        for seed in range(rounds):
            for name, (links, count) in runs.items():
                results[name] += compute(train, task, model, links, count, seed)
                warn(f"{task}, seed {seed}, links {links}, {count} steps: {results[name][-1]}")
        losses = [fmean(result["loss"] for result in results[name]) for name in runs]
        against = f"the {usual} steps of the default recipe; the longer run has {longer}"
        yield figure(
            f"{task}_steps", steps_factor(*losses, longer / usual), "ratio", against, results, at_most=MORE_STEPS
        )


def steps_factor(wanted: float, same_steps: float, more_steps: float, more: float) -> float:
    """Returns the factor of steps at which a power law through two losses reaches the loss ``wanted``, and at least 1. The losses are
    those after the same steps, and after ``more`` times as many. The result is infinite if the loss is too high and does not fall."""
    if same_steps <= wanted:
        return 1.0
    if more_steps >= same_steps:
        return math.inf
    return float(more ** (math.log(same_steps / wanted) / math.log(same_steps / more_steps)))


def train(task: str, model: str, links: str, steps: int, seed: int) -> Iterator[Result]:
    """In a child process with one thread: trains a task."""
    prepare(1)
    if task == "gpt":
        yield _pretrain(links, steps, seed)
    else:
        yield _finetune(model, _EXAMPLES[task](), links=links, steps=steps, seed=seed)


def _club_examples() -> list[dict[str, Any]]:
    examples = []
    with CLUB.open(encoding="utf-8", newline="") as file:
        for row in csv.DictReader(file):
            question, answer = (
                {"role": "user", "content": row["Question"]},
                {"role": "assistant", "content": row["Answer"]},
            )
            examples.append({"messages": [question, answer]})
    return examples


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
    right = 0
    for messages, output in zip(asked, outputs, strict=True):
        right += output.outputs[0].text.strip() == messages[-1]["content"]
    assert adapter.validation_loss is not None
    return {"loss": round(adapter.validation_loss, 5), "right": right}


def _pretrain(links: str, steps: int, seed: int) -> Result:
    """Trains a GPT with Muon on the words of Python's library."""
    import numpy as np

    from dcnr.model import templates
    from dcnr.oracle import Trainer

    words, length = np.array(source_words(GPT["vocab"])), GPT["context"] + 1
    rows = words[: len(words) // length * length].reshape(-1, length)
    rows = rows[np.random.default_rng(0).permutation(len(rows))]
    validation, training = np.split(rows, [GPT_VALIDATION_ROWS])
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
    trainer = Trainer(templates.gpt(**GPT), chosen.recipe(), {"tokens": training[:, :-1], "targets": training[:, 1:]})
    trainer.run(steps)
    return {"loss": round(trainer.loss({"tokens": validation[:, :-1], "targets": validation[:, 1:]}), 5)}
