"""``dcnr bench finetune``: one PNode trains all weights of GPT-2, compared with ``transformers`` in one process.

Both have the same number of threads and compute the same batch in one piece, without dropout, with fused AdamW and gradients clipped
to norm 1. They alternate while the other is idle, and the first steps of each round are ignored. The weights are random, which does
not change the speed.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Iterator
from typing import Any

from dcnr.compute.formats import read_definition
from dcnr.devtools.bench.harness import Figure, Testbed, progress, random_tokens, ratio, require, step_speeds
from dcnr.devtools.bench.processes import prepare_baseline, replies, timed_steps

MODEL: dict[str, Any] = {
    "model_type": "gpt2",
    "vocab_size": 50_257,
    "n_embd": 768,
    "n_layer": 12,
    "n_head": 12,
    "n_positions": 1024,
    "attn_pdrop": 0.0,
    "embd_pdrop": 0.0,
    "resid_pdrop": 0.0,
}
"""``config.json`` of GPT-2, which has 124 million parameters, without dropout."""
THREADS = 2
BATCH = 4
CONTEXT = 128
DROPPED = 2
MEASURED = 5
CLIP_NORM = 1.0
GOAL = 0.95


def measure(rounds: int) -> Iterator[Figure]:
    """Yield DCNR's training speed relative to ``transformers``. Raises :class:`Unavailable` if that is not installed."""
    require("transformers")
    samples: dict[str, list[float]] = {"network": [], "baseline": []}
    with Testbed() as bed:
        (bed.folder / "config.json").write_bytes(json.dumps(MODEL).encode())
        plain = bed.child(baseline, bed.folder, threads=THREADS)
        net = bed.client(bed.network(1, THREADS))
        model = net.create_network(read_definition(bed.folder, context=CONTEXT))
        dataset = net.add_data(random_tokens(MODEL["vocab_size"], CONTEXT, 16 * BATCH), name="random")
        recipe: dict[str, Any] = {"batch_size": BATCH, "microbatches": 1, "clip_norm": CLIP_NORM, "checkpoint_every": 0}
        for _ in progress(rounds):
            run = net.train(model, dataset, steps=DROPPED + MEASURED, **recipe)
            samples["network"] += step_speeds(run, DROPPED)
            run.delete()
            samples["baseline"] += plain.ask()
    against = f"transformers in one process of {THREADS} threads, the same batch of {BATCH} rows with {CONTEXT} tokens"
    yield ratio("of_transformers", samples, against, at_least=GOAL)


def baseline(folder: str) -> Iterator[list[float]]:
    """In a child process: train with ``transformers``, and reply to each request with the tokens per second of each measured step."""
    prepare_baseline()
    import torch

    # Its functions have no types.
    transformers: Any = importlib.import_module("transformers")
    transformers.logging.set_verbosity_error()
    config = transformers.AutoConfig.from_pretrained(folder)
    model = transformers.AutoModelForCausalLM.from_config(config).train()
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-4, fused=True)

    def train() -> list[float]:
        tokens = torch.randint(config.vocab_size, (BATCH, CONTEXT))

        def backward() -> None:
            model(input_ids=tokens, labels=tokens).loss.backward()
            torch.nn.utils.clip_grad_norm_(model.parameters(), CLIP_NORM)

        return timed_steps(backward, optimizer, tokens.numel(), DROPPED, MEASURED)

    return replies(train)
