"""``dcnr bench data``, text: speed and memory of tokenizing text into a dataset, and how fast its sequences are read.

The text is Python's standard library, repeated to the measured size. A child process prepares a file like ``dcnr data add``, or
encodes it with the ``tokenizers`` library alone. Both use all cores and the same tokenizer.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator, Iterator
from itertools import cycle, islice
from pathlib import Path
from statistics import median

import numpy as np

from dcnr.cli.show.output import warn
from dcnr.devtools.bench.harness import Figure, Testbed, figure, ratio
from dcnr.devtools.bench.processes import call, peak_bytes

SIZES_MB = (10, 100, 1000)
ROUNDS_OF_MB = 100
"""Largest text, in MB, that is prepared in every round. Larger ones are prepared once, because that takes minutes."""
BASELINE_MB = 30
"""Most MB of text that the ``tokenizers`` baseline encodes. Its speed does not change after that, because the text repeats every 10 MB."""
VOCAB = 4096
SPEED_GOAL = 0.8
"""Goal for the speed of preparing a text dataset, as a share of that of the ``tokenizers`` library alone on the same cores."""
MEMORY_GOAL_BYTES = 500 << 20
BATCH_DOCUMENTS = 64
CONTEXT = 512
ROWS_PER_REQUEST = 32


def text(rounds: int) -> Iterator[Figure]:
    """Yield the speed and the peak memory of tokenizing each size of text into a dataset, as JSON data."""
    from dcnr.compute.datasets.text import python_corpus, train_tokenizer

    sources = [path.read_bytes() for path in python_corpus()]
    with Testbed() as bed:
        file, tokenizer = bed.folder / "text.jsonl", bed.folder / "tokenizer.json"
        tokenizer.write_bytes(train_tokenizer((data.decode() for data in sources[::5]), VOCAB).to_json())
        for size in SIZES_MB:
            write_records(file, sources, size * 1_000_000)
            samples: dict[str, list[dict[str, float]]] = {"network": [], "baseline": []}
            for number in range(rounds):
                warn(f"{size} MB of text, round {number + 1}")
                # The baseline is measured before and after a large text, so that a change of the machine's speed shows.
                samples["baseline"] += call(encode, file, tokenizer)
                if not number or size <= ROUNDS_OF_MB:
                    samples["network"] += call(prepare, file, tokenizer)
            yield from figures(size, samples)


def write_records(file: Path, sources: list[bytes], size: int) -> None:
    """Write documents as JSON Lines until they have ``size`` bytes of text."""
    with file.open("w", encoding="utf-8", newline="\n") as lines:
        for data in cycle(sources):
            lines.write(json.dumps({"text": data.decode()}) + "\n")
            size -= len(data)
            if size <= 0:
                return


def figures(size: int, samples: dict[str, list[dict[str, float]]]) -> Iterator[Figure]:
    cores = os.cpu_count() or 1
    speeds = {
        side: [round(sample["bytes"] / 1e6 / sample["seconds"] / cores, 3) for sample in found]
        for side, found in samples.items()
    }
    against = (
        f"MB/s per core of the tokenizers library alone on the same {cores} cores, the same vocabulary and "
        f"the first {min(size, BASELINE_MB)} MB of the same text"
    )
    yield ratio(f"text_{size}_mb_of_tokenizers", speeds, against, at_least=SPEED_GOAL)
    peaks = {side: [int(sample["peak_bytes"]) for sample in found] for side, found in samples.items()}
    against = "the peak of the whole process"
    yield figure(f"text_{size}_mb_memory", max(peaks["network"]), "bytes", against, peaks, below=MEMORY_GOAL_BYTES)


def served(rounds: int) -> Iterator[Figure]:
    """Yield the rate at which a data service reads sequences in random order from a store in a folder."""
    with Testbed() as bed:
        speeds = asyncio.run(_served(bed.folder, rounds))
    against = f"rows of {CONTEXT} tokens, {ROWS_PER_REQUEST} a request, from a folder, without the network"
    yield figure("rows_served", round(median(speeds), 1), "rows/s", against, {"network": speeds})


async def _served(folder: Path, rounds: int) -> list[float]:
    from dcnr.compute.datasets.text import prepare_text, python_corpus
    from dcnr.model.recipe.dataset import Manifest
    from dcnr.protocol.messages import RowsRef
    from dcnr.protocol.session import tokens
    from dcnr.runtime.data_service.service import DataService
    from dcnr.runtime.store.folder import FolderStore

    secret = bytes(16)
    service = DataService(FolderStore(folder), secret, time.monotonic)
    prepared = prepare_text(python_corpus(), tokenizer="bytes")
    for key, data in prepared.objects.items():
        await service.put_object(key, "", _in_one(data))
    await service.create_dataset(prepared.manifest)
    token = tokens.mint(secret, f"rows/{prepared.id}", time.monotonic() + 3600)
    order = np.random.default_rng(0).permutation(Manifest.from_bytes(prepared.manifest).rows("train", CONTEXT))
    speeds: list[float] = []
    for _ in range(rounds):
        begun = time.monotonic()
        for start in range(0, len(order), ROWS_PER_REQUEST):
            rows, columns = tuple(order[start : start + ROWS_PER_REQUEST].tolist()), ("tokens", "targets")
            await service.rows(
                RowsRef(dataset=prepared.id, split="train", context=CONTEXT, rows=rows, columns=columns, token=token)
            )
        speeds.append(round(len(order) / (time.monotonic() - begun), 1))
    return speeds


async def _in_one(data: bytes) -> AsyncIterator[bytes]:
    yield data


def prepare(file: str, tokenizer: str) -> Iterator[dict[str, float]]:
    """Prepare a dataset as DCNR does. Yields the bytes of text, the seconds of the whole preparation, and the peak memory."""
    from dcnr.compute.datasets.text import prepare_text
    from dcnr.model.recipe.dataset import Manifest

    begun = time.monotonic()
    prepared = prepare_text(file, tokenizer=tokenizer)
    size = Manifest.from_bytes(prepared.manifest).source_bytes
    yield {"bytes": size, "seconds": time.monotonic() - begun, "peak_bytes": peak_bytes()}


def encode(file: str, tokenizer: str) -> Iterator[dict[str, float]]:
    """Encode the text with ``tokenizers`` alone. Yields as :func:`prepare` does; the seconds exclude reading the file."""
    import tokenizers

    library = tokenizers.Tokenizer.from_file(tokenizer)
    size, seconds = 0, 0.0
    with open(file, encoding="utf-8") as lines:
        while size < BASELINE_MB * 1_000_000 and (
            batch := [json.loads(line)["text"] for line in islice(lines, BATCH_DOCUMENTS)]
        ):
            begun = time.monotonic()
            library.encode_batch_fast(batch, add_special_tokens=False)
            seconds += time.monotonic() - begun
            size += sum(len(document.encode()) for document in batch)
    yield {"bytes": size, "seconds": seconds, "peak_bytes": peak_bytes()}
