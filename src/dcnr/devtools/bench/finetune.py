"""``dcnr bench finetune``: one PNode trains all weights of GPT-2, compared with ``transformers`` in one process.

Both have the same number of threads and compute the same batch in one piece, without dropout, with fused AdamW and gradients clipped
to norm 1. They take turns while the other is idle, and the first steps of each turn are ignored. The weights are random, which does
not change the speed. As the main module it is the process that trains with ``transformers``.
"""

from __future__ import annotations

import importlib
import importlib.util
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from dcnr.cli.show.output import warn
from dcnr.compute.environment import prepare
from dcnr.devtools.bench.measuring import figure, random_tokens, step_speeds
from dcnr.devtools.bench.train import ask, child
from dcnr.errors import Unavailable
from dcnr.huggingface import read_definition
from dcnr.roles.client import connect
from dcnr.runtime.supervisor import LocalNetwork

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


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield DCNR's training speed relative to ``transformers``. Raises :class:`Unavailable` if that is not installed."""
    if importlib.util.find_spec("transformers") is None:
        raise Unavailable(
            "this benchmark compares with transformers, which is not installed here: pip install transformers"
        )
    samples: dict[str, list[float]] = {"network": [], "baseline": []}
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name, ExitStack() as children:
        home = Path(name)
        (home / "config.json").write_text(json.dumps(MODEL), encoding="utf-8")
        plain = children.enter_context(child(__name__, [home], THREADS))
        local = children.enter_context(LocalNetwork(home / "network", 1, THREADS))
        net = children.enter_context(connect(local.address))
        model = net.create_network(read_definition(home, context=CONTEXT))
        dataset = net.add_data(random_tokens(MODEL["vocab_size"], CONTEXT, 16 * BATCH), name="random")
        for turn in range(rounds):
            warn(f"round {turn + 1} of {rounds}")
            run = net.train(
                model,
                dataset,
                steps=DROPPED + MEASURED,
                batch_size=BATCH,
                microbatches=1,
                clip_norm=CLIP_NORM,
                checkpoint_every=0,
            )
            samples["network"] += step_speeds(run, DROPPED)
            run.delete()
            request = {"batch": BATCH, "dropped": DROPPED, "measured": MEASURED}
            samples["baseline"] += ask([plain], 1, **request)[0]
    value = median(samples["network"]) / median(samples["baseline"])
    against = f"transformers in one process of {THREADS} threads, the same batch of {BATCH} rows with {CONTEXT} tokens"
    yield figure("finetune", "of_transformers", value, "ratio", against, samples, at_least=GOAL)


def main() -> None:
    """Train with ``transformers``: answer each JSON request on standard input with the tokens per second of each measured step."""
    # The same allocator settings as a PNode's: they speed the baseline up, too.
    prepare(int(os.environ["OMP_NUM_THREADS"]))
    import torch

    # Its functions have no types.
    transformers: Any = importlib.import_module("transformers")
    transformers.logging.set_verbosity_error()
    torch.set_deterministic_debug_mode("default")
    config = transformers.AutoConfig.from_pretrained(sys.argv[1])
    model = transformers.AutoModelForCausalLM.from_config(config).train()
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-4, fused=True)
    for line in sys.stdin:
        request = json.loads(line)
        tokens = torch.randint(config.vocab_size, (request["batch"], CONTEXT))
        speeds = []
        for step in range(request["dropped"] + request["measured"]):
            started = time.perf_counter()
            model(input_ids=tokens, labels=tokens).loss.backward()
            torch.nn.utils.clip_grad_norm_(model.parameters(), CLIP_NORM)
            optimizer.step()
            optimizer.zero_grad()
            if step >= request["dropped"]:
                speeds.append(tokens.numel() / (time.perf_counter() - started))
        sys.stdout.write(json.dumps(speeds) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
