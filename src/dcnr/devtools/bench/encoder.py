"""``dcnr bench encoder``: the default text encoder against ``transformers`` in float32, in alternation and with two threads each.

Both sides include tokenization. ``transformers`` gets the texts sorted by length, and counts with the fastest of several batch sizes.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterator
from pathlib import Path
from pydoc_data.topics import topics
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import psutil

from dcnr.compute.formats import hub
from dcnr.compute.formats.encoder import pack_encoder
from dcnr.devtools.bench.harness import Figure, figure, paired_ratio, progress, require, short_figure
from dcnr.devtools.bench.processes import JsonChild, match_instruction_set, peak_bytes, prepare_baseline, replies
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER, Encoder

THREADS = 2
WORKLOADS = {"passages": (16, 40, 270), "sentences": (64, 10, 38), "question": (1, 10, 10)}
"""The number of texts, and their least and most words."""
BATCH_SIZES = (1, 4, 32)
"""The last one is the default of ``sentence-transformers``."""


def measure(rounds: int) -> Iterator[Figure]:
    """Yields the time of a start, the speedup for each workload, and the peak memory of the encoder's process."""
    require("transformers")
    folder = default_encoder_folder()
    with TemporaryDirectory() as temporary, asyncio.Runner() as runner:
        file = Path(temporary) / "encoder"
        pack_encoder(folder, file)
        encoder = Encoder(file, threads=THREADS)
        try:
            yield short_figure("start", runner.run(_timed(encoder, []))[0], "s", None)
            process = psutil.Process().children()[-1]
            with JsonChild(_transformers, folder, threads=THREADS) as baseline:
                for name in WORKLOADS:
                    yield runner.run(_compare(name, encoder, baseline, rounds))
            yield short_figure("peak_memory", peak_bytes(process.pid) / 1e6, "MB", None)
        finally:
            runner.run(encoder.aclose())


def default_encoder_folder() -> Path:
    """Downloads the default encoder unless it is cached."""
    model = hub.find(DEFAULT_ENCODER)
    hub.describe(model)
    return hub.download(model)


async def _compare(name: str, encoder: Encoder, baseline: JsonChild, rounds: int) -> Figure:
    texts, ours = _texts(*WORKLOADS[name]), []
    theirs: dict[int, list[float]] = {size: [] for size in BATCH_SIZES}
    for _ in progress(rounds, f"{name}: round {{}}"):
        for size, samples in theirs.items():
            seconds, tokens, expected = baseline.ask(texts=texts, batch_size=size)
            samples.append(seconds)
        await encoder.encode(texts[:1])  # Meanwhile, torch's threads stop spinning.
        seconds, vectors = await _timed(encoder, texts)
        ours.append(seconds)
    return figure(
        f"{name}_speedup",
        paired_ratio(min(theirs.values(), key=median), ours),
        "ratio",
        "transformers in float32, with its best batch size",
        {"dcnr_s": ours} | {f"transformers_batch_{size}_s": samples for size, samples in theirs.items()},
        speedup_by_batch_size={size: round(paired_ratio(samples, ours), 2) for size, samples in theirs.items()},
        tokens_per_s=round(tokens / median(ours)),
        least_cosine=float((vectors * np.array(expected)).sum(1).min()),
    )


async def _timed(encoder: Encoder, texts: list[str]) -> tuple[float, Any]:
    begun = time.perf_counter()
    vectors = await encoder.encode(texts)
    return time.perf_counter() - begun, vectors


def _texts(count: int, least_words: int, most_words: int) -> list[str]:
    """Returns excerpts of Python's language reference, sorted by length."""
    words, draw = topics["execmodel"].split(), random.Random(0)
    starts = [draw.randrange(len(words) - most_words) for _ in range(count)]
    return sorted((" ".join(words[at : at + draw.randint(least_words, most_words)]) for at in starts), key=len)


def _transformers(folder: str) -> Iterator[Any]:
    """In a child process: replies to each request with the seconds, the number of tokens, and the vectors."""
    match_instruction_set()
    prepare_baseline()
    import torch
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    model = transformers.AutoModel.from_pretrained(folder, dtype=torch.float32)

    @torch.inference_mode()
    def encode(texts: list[str], batch_size: int) -> tuple[float, int, list[Any]]:
        begun, tokens, vectors = time.perf_counter(), 0, []
        for first in range(0, len(texts), batch_size):
            batch = tokenizer(texts[first : first + batch_size], padding=True, return_tensors="pt")
            vectors.append(torch.nn.functional.normalize(model(**batch).last_hidden_state[:, 0]))
            tokens += int(batch.attention_mask.sum())
        return time.perf_counter() - begun, tokens, torch.cat(vectors).tolist()

    return replies(encode)
