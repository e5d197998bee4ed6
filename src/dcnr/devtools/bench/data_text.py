"""``dcnr bench data``, text: speed and memory of tokenizing text into a dataset, and how fast its sequences are read.

The text is Python's standard library, repeated to the measured size. Run as a script, it is the measured process: it prepares a file like
``dcnr data add``, or encodes it with the ``tokenizers`` library alone, and prints the seconds and its peak memory. Both use all cores and
the same tokenizer.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from dcnr.cli.show.output import warn
from dcnr.devtools.bench.measuring import figure, peak_bytes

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
ROWS_AT_ONCE = 32


def text(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield the speed and the peak memory of tokenizing each size of text into a dataset, as JSON data."""
    from dcnr.data.text import python_corpus, train_tokenizer

    sources = [path.read_bytes() for path in python_corpus()]
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name:
        folder = Path(name)
        (folder / "tokenizer.json").write_bytes(
            train_tokenizer((data.decode() for data in sources[::5]), VOCAB).to_json()
        )
        for size in SIZES_MB:
            file = folder / "text.jsonl"
            write_records(file, sources, size * 1_000_000)
            samples: dict[str, list[dict[str, float]]] = {"network": [], "baseline": []}
            for turn in range(rounds):
                warn(f"{size} MB of text, round {turn + 1}")
                # The baseline is measured before and after a large text, so that a change of the machine's speed shows.
                for side, found in reversed(samples.items()):
                    if side == "network" and turn and size > ROUNDS_OF_MB:
                        continue
                    command = [sys.executable, "-P", "-m", __name__, side, str(file), str(folder / "tokenizer.json")]
                    done = subprocess.run(command, stdout=subprocess.PIPE, check=True)
                    found.append(json.loads(done.stdout))
            yield from figures(size, samples)


def write_records(file: Path, sources: list[bytes], size: int) -> None:
    """Write documents as JSON Lines until they have ``size`` bytes of text."""
    with file.open("w") as lines:
        for data in cycle(sources):
            lines.write(json.dumps({"text": data.decode()}) + "\n")
            size -= len(data)
            if size <= 0:
                return


def figures(size: int, samples: dict[str, list[dict[str, float]]]) -> Iterator[dict[str, Any]]:
    cores = os.cpu_count() or 1
    speeds = {
        side: [round(sample["bytes"] / 1e6 / sample["seconds"] / cores, 3) for sample in found]
        for side, found in samples.items()
    }
    ratio = median(speeds["network"]) / median(speeds["baseline"])
    against = (
        f"MB/s per core of the tokenizers library alone on the same {cores} cores, the same vocabulary and "
        f"the first {min(size, BASELINE_MB)} MB of the same text"
    )
    yield figure("data", f"text_{size}_mb_of_tokenizers", ratio, "ratio", against, speeds, at_least=SPEED_GOAL)
    peaks = [int(sample["peak_bytes"]) for sample in samples["network"]]
    against, holds = "the peak of the whole process", max(peaks) < MEMORY_GOAL_BYTES
    raw = {"network": peaks, "baseline": [int(sample["peak_bytes"]) for sample in samples["baseline"]]}
    yield figure(
        "data", f"text_{size}_mb_memory", max(peaks), "bytes", against, raw, goal=MEMORY_GOAL_BYTES, holds=holds
    )


def served(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield the rate at which a data service reads sequences in random order from a store in a folder."""
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name:
        speeds = asyncio.run(_served(Path(name), rounds))
    against = f"rows of {CONTEXT} tokens, {ROWS_AT_ONCE} a request, from a folder, without the network"
    yield figure("data", "rows_served", round(median(speeds), 1), "rows/s", against, {"network": speeds})


async def _served(folder: Path, rounds: int) -> list[float]:
    from dcnr.data.text import prepare_text, python_corpus
    from dcnr.dataservice.service import DataService
    from dcnr.protocol.messages import RowsRef
    from dcnr.session import tokens
    from dcnr.session.dataset import Manifest
    from dcnr.store.folder import FolderStore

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
        for start in range(0, len(order), ROWS_AT_ONCE):
            await service.rows(
                RowsRef(
                    dataset=prepared.id,
                    split="train",
                    context=CONTEXT,
                    rows=tuple(order[start : start + ROWS_AT_ONCE].tolist()),
                    columns=("tokens", "targets"),
                    token=token,
                )
            )
        speeds.append(round(len(order) / (time.monotonic() - begun), 1))
    return speeds


async def _in_one(data: bytes) -> AsyncIterator[bytes]:
    yield data


def prepare(file: str, tokenizer: str) -> tuple[int, float]:
    """Prepare a dataset as DCNR does. Returns the bytes of text and the seconds of the whole preparation."""
    from dcnr.data.text import prepare_text
    from dcnr.session.dataset import Manifest

    begun = time.monotonic()
    prepared = prepare_text(file, tokenizer=tokenizer)
    return Manifest.from_bytes(prepared.manifest).source_bytes, time.monotonic() - begun


def encode(file: str, tokenizer: str) -> tuple[int, float]:
    """Encode the text with ``tokenizers`` alone. Returns its bytes and the seconds of encoding, without reading the file."""
    import tokenizers

    library = tokenizers.Tokenizer.from_file(tokenizer)
    size, seconds = 0, 0.0
    with open(file) as lines:
        while size < BASELINE_MB * 1_000_000 and (
            batch := [json.loads(line)["text"] for _, line in zip(range(BATCH_DOCUMENTS), lines, strict=False)]
        ):
            begun = time.monotonic()
            library.encode_batch_fast(batch, add_special_tokens=False)
            seconds += time.monotonic() - begun
            size += sum(len(document.encode()) for document in batch)
    return size, seconds


def main(side: str, file: str, tokenizer: str) -> None:
    size, seconds = prepare(file, tokenizer) if side == "network" else encode(file, tokenizer)
    sys.stdout.write(json.dumps({"bytes": size, "seconds": seconds, "peak_bytes": peak_bytes()}) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
