"""``dcnr bench finetune --lora``: one PNode trains LoRA adapters of a chat model, compared with ``peft`` and ``transformers``.

Both get the same threads and the same batches, compute in float32, and train rank 8 on all linear layers with the loss on answers only.
``peft`` pads a batch to its longest example, as its data collators do by default. They alternate, and the first step of a round is ignored.
Speed counts the examples' own tokens.
"""

from __future__ import annotations

import importlib
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil

from dcnr.client.blocking import Client
from dcnr.devtools.bench.harness import Figure, Testbed, figure, paired_ratio, progress, require, steps_done
from dcnr.devtools.bench.processes import peak_bytes, prepare_baseline, replies
from dcnr.huggingface import hub, read_pretrained
from dcnr.model.lora import LoRA
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.dataset import IGNORED_TARGET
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


def measure(rounds: int) -> Iterator[Figure]:
    """Yield DCNR's speed and peak memory relative to ``peft``, for both kinds of lengths. Raises :class:`Unavailable` without ``peft``."""
    require("peft")
    where = hub.located(MODEL, "")
    folder = where if isinstance(where, Path) else hub.download(hub.find(*where), None)
    for lengths in WORDS:
        # The default leaves microbatches for further machines. Equal lengths can also be grouped into one microbatch per thread.
        variants = {"": None} | ({} if WORDS[lengths][1] else {"_grouped": THREADS})
        speeds: dict[str, list[float]] = {name: [] for name in ("baseline", *variants)}
        with Testbed() as bed:
            plain, local = bed.child(baseline, folder, threads=THREADS), bed.network(1, THREADS)
            net = bed.client(local)
            net.add_release(read_pretrained(folder), "base")
            peaks = {"network": 0, "baseline": 0}
            for seed in progress(rounds, f"{lengths} lengths, round {{}}"):
                chats = _chats(*WORDS[lengths], seed)
                shuffled = [chats[dataset_row(position, len(chats), 0)] for position in range(len(chats))]
                tokens, seconds, peaks["baseline"] = plain.ask(batch=BATCH, chats=shuffled)
                speeds["baseline"].append(tokens / seconds)
                for variant, microbatches in variants.items():
                    seconds, peak = _train(net, local, chats, microbatches)
                    speeds[variant].append(tokens / seconds)
                    peaks["network"] = max(peaks["network"], peak)
        against = f"peft in one process of {THREADS} threads, the same batches of {BATCH} examples of {lengths} lengths"
        for variant in variants:
            samples = {"network": speeds[variant], "baseline": speeds["baseline"]}
            name, value = f"lora_{lengths}{variant}_of_peft", paired_ratio(*samples.values())
            yield figure(name, value, "ratio", against, samples, at_least=GOALS[lengths])
        memory = peaks["network"] / peaks["baseline"]
        yield figure(f"lora_{lengths}_memory_of_peft", memory, "ratio", against, peaks, at_most=1.0)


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
    for event, now in steps_done(run):
        times.append(now)
        if event.step == STEPS - 1:  # The worker process ends with the session.
            parents = [psutil.Process(one.pid) for one in local.children]
            peak = sum(peak_bytes(one.pid) for parent in parents for one in (parent, *parent.children(recursive=True)))
    run.delete()
    return times[-1] - times[0], peak


def baseline(folder: str) -> Iterator[tuple[int, float, int]]:
    """In a child process: train with ``peft``, and reply to each request with the tokens and seconds of its steps, and the peak memory."""
    prepare_baseline()
    import torch

    # Their functions have no types.
    transformers: Any = importlib.import_module("transformers")
    peft: Any = importlib.import_module("peft")
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    base = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    model = peft.get_peft_model(base, peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear")).train()
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(trained, lr=1e-3, fused=True)
    collate = transformers.DataCollatorForSeq2Seq(tokenizer)

    def example(chat: Chat) -> dict[str, list[int]]:
        prompt = tokenizer.apply_chat_template(chat[:-1], add_generation_prompt=True)["input_ids"]
        answer = [*tokenizer.encode(chat[-1]["content"], add_special_tokens=False), tokenizer.eos_token_id]
        return {"input_ids": prompt + answer, "labels": [IGNORED_TARGET] * len(prompt) + answer}

    def train(batch: int, chats: list[Chat]) -> tuple[int, float, int]:
        examples, times = list(map(example, chats)), []
        for first in range(0, len(examples), batch):
            model(**collate(examples[first : first + batch]), use_cache=False).loss.backward()
            torch.nn.utils.clip_grad_norm_(trained, 1.0)
            optimizer.step()
            optimizer.zero_grad()
            times.append(time.perf_counter())
        return sum(len(one["input_ids"]) for one in examples[batch:]), times[-1] - times[0], peak_bytes()

    return replies(train)
