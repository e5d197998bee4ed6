"""``dcnr bench finetune --lora --only quality``: what LoRA learns on the int8 base, compared with ``peft`` in float32.

Both train on the language reference that comes with Python, with equal batches and hyperparameters, and their own initial values. Both
adapters become releases, which a PNode serves in int8 to score the held-out text.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from pydoc_data.topics import topics
from statistics import fmean

import dcnr
from dcnr.client.blocking import Client, Run
from dcnr.client.evaluation.scoring import score
from dcnr.client.pretrained import pretrained
from dcnr.devtools.bench.harness import Figure, figure, reopened
from dcnr.devtools.bench.processes import JsonChild
from dcnr.model.lora import INT8, LoRA
from dcnr.model.recipe.chat import Example
from dcnr.model.recipe.rows import dataset_row
from dcnr.protocol.session.record import Record

STEPS, BATCH, CONTEXT = 300, 2, 40
GOAL = 1.01


def measure(home: Path, peft: JsonChild, threads: int, seeds: range, steps: int) -> Iterator[Figure]:
    """Yields the ratio of the two validation losses for each seed, and then its mean. The network of ``home`` has the release ``base``."""
    text = home.parent / "manual.txt"
    text.write_bytes("".join(topics.values()).encode())
    against = f"peft's adapter, both served in int8, after {steps} steps of {BATCH} sequences with {CONTEXT} tokens"
    ratios = []
    with reopened(home, 1, threads) as (local, net):
        dataset = net.add_data(str(text), like="base")
        for seed in seeds:
            run = net.train(
                "base",
                dataset,
                lora=LoRA(base_precision=INT8),
                steps=steps,
                batch_size=BATCH,
                microbatches=1,
                context=CONTEXT,
                seed=seed,
                eval_every=0,
                checkpoint_every=0,
            )
            run.wait(progress=False)
            record, folder = Record.from_bytes(run.info().record), home.parent / f"peft-{seed}"
            rows = [dataset_row(position, record.rows_train, seed) for position in range(steps * BATCH)]
            sent = [(one.tokens, one.mask) for one in _examples(net, run, "train", rows)]
            peft.ask(
                batches=[sent[first : first + BATCH] for first in range(0, len(sent), BATCH)],
                rates=[record.recipe.learning_rate(step) for step in range(1, steps + 1)],
                seed=seed,
                save=str(folder),
            )
            releases = {
                "network": net.promote(run.id, f"network-{seed}").id,
                "baseline": net.add_release(pretrained(folder), base="base").id,
                "untrained": "base",
            }
            held_out = _examples(net, run, "validation", range(record.rows_validation))
            losses = {who: asyncio.run(served_loss(local.address, name, held_out)) for who, name in releases.items()}
            ratios.append(losses["network"] / losses["baseline"])
            yield figure(f"lora_loss_of_peft_seed_{seed}", ratios[-1], "ratio", against, losses, at_most=GOAL)
    yield figure("lora_loss_of_peft", fmean(ratios), "ratio", against, ratios, at_most=GOAL)


def _examples(net: Client, run: Run, split: str, rows: Sequence[int]) -> list[Example]:
    files = run.files()
    reference = Record.from_bytes(files.record).reference(split, tuple(rows), ("tokens", "targets"), files.rows_token)
    columns = net.columns(reference)
    return list(map(Example.from_row, columns["tokens"].tolist(), columns["targets"].tolist()))


async def served_loss(address: str, release: str, examples: list[Example]) -> float:
    """Returns the mean loss of the examples under a release that is served in int8."""

    async def stream() -> AsyncIterator[Example]:
        for example in examples:
            yield example

    async with dcnr.AsyncClient(address) as net, net.answers(release, INT8) as answers:
        return (await score(answers, stream(), lambda _: None)).loss
