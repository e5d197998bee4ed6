"""``dcnr bench finetune --lora``: one PNode trains LoRA adapters of a chat model, compared with ``peft`` and ``transformers``.

Both get the same threads and the same batches, compute in float32, and train rank 8 on all linear layers with the loss on answers only.
``peft`` pads a batch to its longest example, as its data collators do by default. They take turns, and the first step of a turn is ignored.
Speed counts the examples' own tokens. As the main module it is the process that trains with ``peft``.
"""

from __future__ import annotations

import importlib
import importlib.util
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.compute.environment import prepare
from dcnr.devtools.bench.measuring import figure, peak_bytes
from dcnr.devtools.bench.train import ask, child
from dcnr.errors import Unavailable
from dcnr.huggingface import hub, read_pretrained
from dcnr.model.lora import LoRA
from dcnr.roles.client import connect
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.dataset import IGNORED_TARGET
from dcnr.session.events import StepDone
from dcnr.session.rows import dataset_row

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
THREADS = 2
BATCH = 8
STEPS = 5
WORDS = {"unequal": (100, 0.6), "equal": (100, 0.0)}
"""Median and sigma of the log-normal number of words in an example, half of which are its answer. The template adds some 30 tokens."""
WORDS_MOST = 400
GOALS = {"unequal": 1.2, "equal": 1.0}
_VOCABULARY = ("the", "of", "and", "to", "in", "is", "that", "for", "it", "with")
Chat = list[dict[str, str]]


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield DCNR's speed and peak memory relative to ``peft``, for both kinds of lengths. Raises :class:`Unavailable` without ``peft``."""
    if importlib.util.find_spec("peft") is None:
        raise Unavailable("this benchmark compares with peft, which is not installed here: pip install peft")
    where = hub.located(MODEL, "")
    folder = where if isinstance(where, Path) else hub.download(hub.find(*where), None)
    for lengths in WORDS:
        # The default leaves microbatches for further machines. Equal lengths can also be grouped into one microbatch per thread.
        variants = {"": None} | ({} if WORDS[lengths][1] else {"_grouped": THREADS})
        speeds: dict[str, list[float]] = {name: [] for name in ("baseline", *variants)}
        with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as home, ExitStack() as children:
            plain = children.enter_context(child(__name__, [folder], THREADS))
            local = children.enter_context(LocalNetwork(Path(home), 1, THREADS))
            net = children.enter_context(connect(local.address))
            net.add_release(read_pretrained(folder), "base")
            peaks = {"network": 0, "baseline": 0}
            for turn in range(rounds):
                warn(f"{lengths} lengths, round {turn + 1} of {rounds}")
                chats = _chats(*WORDS[lengths], seed=turn)
                shuffled = [chats[dataset_row(position, len(chats), 0)] for position in range(len(chats))]
                tokens, seconds, peaks["baseline"] = ask([plain], 1, batch=BATCH, chats=shuffled)[0]
                speeds["baseline"].append(tokens / seconds)
                for variant, microbatches in variants.items():
                    seconds, peak = _train(net, local, chats, microbatches)
                    speeds[variant].append(tokens / seconds)
                    peaks["network"] = max(peaks["network"], peak)
        against = f"peft in one process of {THREADS} threads, the same batches of {BATCH} examples of {lengths} lengths"
        for variant in variants:
            samples = {"network": speeds[variant], "baseline": speeds["baseline"]}
            ratio = median(ours / theirs for ours, theirs in zip(*samples.values(), strict=True))
            name = f"lora_{lengths}{variant}_of_peft"
            yield figure("finetune", name, ratio, "ratio", against, samples, at_least=GOALS[lengths])
        memory = peaks["network"] / peaks["baseline"]
        yield figure("finetune", f"lora_{lengths}_memory_of_peft", memory, "ratio", against, peaks, at_most=1.0)


def _chats(words: int, sigma: float, seed: int) -> list[Chat]:
    draw = random.Random(seed)
    halves = [min(round(words * draw.lognormvariate(0, sigma)), WORDS_MOST) // 2 + 1 for _ in range(STEPS * BATCH)]
    return [
        [{"role": role, "content": " ".join(draw.choices(_VOCABULARY, k=half))} for role in ("user", "assistant")]
        for half in halves
    ]


def _train(net: Client, local: LocalNetwork, chats: list[Chat], microbatches: int | None) -> tuple[float, int]:
    """Returns the seconds of all steps but the first, and the sum of the peak memory of the orchestrator, the PNode and their children."""
    dataset = net.add_data([{"messages": chat} for chat in chats], like="base", split=0.0)
    run = net.train(
        "base", dataset, lora=LoRA(), steps=STEPS, batch_size=BATCH, microbatches=microbatches, told=lambda _: None
    )
    times, peak = [], 0
    for event in run:
        if isinstance(event, StepDone):
            times.append(time.monotonic())
        if isinstance(event, StepDone) and event.step == STEPS - 1:  # The worker process ends with the session.
            parents = [psutil.Process(one.pid) for one in local.children]
            peak = sum(peak_bytes(one.pid) for parent in parents for one in (parent, *parent.children(recursive=True)))
    run.delete()
    return times[-1] - times[0], peak


def main() -> None:
    """Train with ``peft``: answer each JSON request on standard input with the tokens and seconds of its steps, and the peak memory."""
    # The same allocator settings as a PNode's: they speed the baseline up, too.
    prepare(int(os.environ["OMP_NUM_THREADS"]))
    import torch

    # Their functions have no types.
    transformers: Any = importlib.import_module("transformers")
    peft: Any = importlib.import_module("peft")
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    torch.set_deterministic_debug_mode("default")
    tokenizer = transformers.AutoTokenizer.from_pretrained(sys.argv[1])
    base = transformers.AutoModelForCausalLM.from_pretrained(sys.argv[1], dtype=torch.float32)
    model = peft.get_peft_model(base, peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear")).train()
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(trained, lr=1e-3, fused=True)
    collate = transformers.DataCollatorForSeq2Seq(tokenizer)

    def example(chat: Chat) -> dict[str, list[int]]:
        prompt = tokenizer.apply_chat_template(chat[:-1], add_generation_prompt=True)["input_ids"]
        answer = [*tokenizer.encode(chat[-1]["content"], add_special_tokens=False), tokenizer.eos_token_id]
        return {"input_ids": prompt + answer, "labels": [IGNORED_TARGET] * len(prompt) + answer}

    for line in sys.stdin:
        request = json.loads(line)
        examples, size, times = list(map(example, request["chats"])), request["batch"], []
        for first in range(0, len(examples), size):
            model(**collate(examples[first : first + size]), use_cache=False).loss.backward()
            torch.nn.utils.clip_grad_norm_(trained, 1.0)
            optimizer.step()
            optimizer.zero_grad()
            times.append(time.perf_counter())
        tokens = sum(len(one["input_ids"]) for one in examples[size:])
        sys.stdout.write(json.dumps([tokens, times[-1] - times[0], peak_bytes()]) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
