"""``dcnr bench documents --only scale`` and ``--only vectors``: the speed of the index, with random words."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterator
from itertools import accumulate, batched, islice
from pathlib import Path
from statistics import median, quantiles
from string import ascii_lowercase

import numpy as np
import psutil

from dcnr.client.wiring import connect_async
from dcnr.compute.inference.encoder_file import EncoderFile
from dcnr.devtools.bench.documents_sets import numbered_document
from dcnr.devtools.bench.harness import Figure, Testbed, figure, short_figure
from dcnr.devtools.bench.processes import call, peak_bytes
from dcnr.documents.content.passages import Passage
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.search.vectors import VectorCache, quantize, texts_of

PAGES = 10_000
VOCABULARY = 200_000
_DOCUMENT_PAGES = 50
_PAGE_PASSAGES = 3
_PASSAGE_WORDS = 167
_PASSAGE_SENTENCES = 9
_QUESTION_WORDS = 8
_SEARCHES = 200
_TICK_S = 0.01
"""Period of the timer whose delay shows how long indexing stalls the event loop."""


def zipf_texts(length: int, seed: int) -> Iterator[str]:
    """Yields texts of ``length`` words, whose frequencies follow Zipf's law. Frequent words are short."""
    draw, ranks = random.Random(0), range(1, VOCABULARY)
    words = ["".join(draw.choices(ascii_lowercase, k=2 + rank.bit_length() // 2)) for rank in ranks]
    weights, draw = list(accumulate(1 / rank for rank in ranks)), random.Random(seed)
    while True:
        yield " ".join(draw.choices(words, cum_weights=weights, k=length))


def indexed(address: str, folder: str) -> list[dict[str, float]]:
    """Indexes and searches a network's documents. It runs in a process of its own, whose memory it reports."""

    async def run(library: Library) -> dict[str, float]:
        begun, cpu, stall_s, searches = time.monotonic(), time.process_time(), 0.0, []
        indexing = asyncio.create_task(library.refresh(wait=True))
        while not indexing.done() or library.encoding:
            before = time.monotonic()
            await asyncio.sleep(_TICK_S)
            stall_s = max(stall_s, time.monotonic() - before - _TICK_S)
        values = {"indexing s": time.monotonic() - begun, "indexing CPU s": time.process_time() - cpu}
        values |= {"longest stall ms": stall_s * 1000, "memory MB": peak_bytes() / 1e6}
        for question in islice(zipf_texts(_QUESTION_WORDS, seed=0), _SEARCHES):
            begun, cpu = time.monotonic(), time.process_time()
            await library.search(question)
            searches.append(((time.monotonic() - begun) * 1000, (time.process_time() - cpu) * 1000))
        for clock, times in zip(("ms", "CPU ms"), zip(*searches, strict=True), strict=True):
            values |= {f"median search {clock}": median(times), f"p95 search {clock}": quantiles(times, n=20)[-1]}
        if library.hybrid:
            values["encoder MB"] = max(peak_bytes(child.pid) for child in psutil.Process().children()) / 1e6
        await library.aclose()
        return values

    values = asyncio.run(run(Library(connect_async(address), Path(folder))))
    return [values | {"file MB": sum(file.stat().st_size for file in Path(folder).iterdir()) / 1e6}]


def scale(bed: Testbed) -> Iterator[Figure]:
    """Adds documents of 50 pages, each of 500 words in three passages, to a real orchestrator, and indexes all of them anew at each size."""
    network, texts, seconds = bed.network(0), zipf_texts(_PASSAGE_WORDS, seed=1), []
    client = bed.client(network)
    goals = {"indexing s": 120, "memory MB": 500, "file MB": 500, "median search ms": 50, "p95 search ms": 50}
    for first, size in (0, PAGES), (PAGES, 10 * PAGES):
        for number in range(first, size, _DOCUMENT_PAGES):
            passages = (Passage(title="", text=next(texts)) for _ in range(_DOCUMENT_PAGES * _PAGE_PASSAGES))
            client.add_document(numbered_document(number, passages))
        (values,) = call(indexed, network.address, bed.folder / str(size))
        seconds.append(values["indexing s"])
        for key, value in values.items():
            name, _, unit = key.rpartition(" ")
            yield short_figure(f"{size:,} pages: {name}", value, unit, None, at_most=None if first else goals.get(key))
    yield figure(
        "indexing ten times as many", seconds[1] / seconds[0], "ratio", f"{PAGES:,} pages", seconds, at_most=12
    )


def scale_with_vectors(bed: Testbed, encoder: Path) -> Iterator[Figure]:
    """Searches 10,000 pages whose cached vectors are random. Questions are really encoded."""
    network, folder = bed.network(0), bed.folder / "vectors"
    sentences = (f"{text.capitalize()}." for text in zipf_texts(_PASSAGE_WORDS // _PASSAGE_SENTENCES, seed=1))
    texts = map(" ".join, batched(sentences, _PASSAGE_SENTENCES, strict=True))
    client, draw = bed.client(network), np.random.default_rng(0)
    cache = VectorCache(folder, client.set_encoder(encoder))
    cache.prepare(())
    with encoder.open("rb") as file:
        dim = EncoderFile(file).config.dim
    for number in range(0, PAGES, _DOCUMENT_PAGES):
        passages = [Passage(title="", text=next(texts)) for _ in range(_DOCUMENT_PAGES * _PAGE_PASSAGES)]
        client.add_document(numbered_document(number, passages))
        shapes = {passage: (len(texts_of(passage)), dim) for passage in passages}
        cache.put({passage: quantize(draw.standard_normal(shape, np.float32)) for passage, shape in shapes.items()})
    goals = {"median search ms": 150, "p95 search ms": 150, "encoder MB": 300}
    (values,) = call(indexed, network.address, folder)
    for key, value in values.items():
        name, _, unit = key.rpartition(" ")
        yield short_figure(f"{PAGES:,} pages with vectors: {name}", value, unit, None, at_most=goals.get(key))
