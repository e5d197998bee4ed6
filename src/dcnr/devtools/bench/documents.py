"""``dcnr bench documents FOLDER``: the quality of search and of answers on XQuAD, and the speed of the index.

XQuAD is by Artetxe, Ruder and Yogatama (2019), under CC BY-SA 4.0. FOLDER has files of it, such as ``xquad.en.json``.
"""

from __future__ import annotations

import asyncio
import json
import random
import time
from collections.abc import Iterable, Iterator
from itertools import accumulate
from pathlib import Path
from statistics import mean, median, quantiles
from string import ascii_lowercase
from typing import Any

from dcnr.data.documents.passages import Block, cut
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress, short_figure
from dcnr.devtools.bench.processes import call, peak_bytes
from dcnr.devtools.bench.serve_load import complete, connected, serving
from dcnr.devtools.bench.serve_models import model_folder
from dcnr.errors import UsageError
from dcnr.huggingface import read_pretrained
from dcnr.people.documents import DocumentText, Passage
from dcnr.retrieval.index import Index
from dcnr.retrieval.library import Library
from dcnr.retrieval.query import read_query
from dcnr.retrieval.ranking import rank
from dcnr.roles.client import connect, connect_async

QUESTIONS = 50
PAGES = 10_000
VOCABULARY = 200_000
_FEW_DOCUMENTS = 3
"""Size of the smallest index in which false positives are counted."""
_DOCUMENT_PAGES = 50
_PAGE_PASSAGES = 3
_PASSAGE_WORDS = 167
_QUESTION_WORDS = 8
_SEARCHES = 200
_TICK_S = 0.01
"""Period of the timer whose delay shows how long indexing stalls the event loop."""


def _document(number: int, passages: Iterable[Passage]) -> DocumentText:
    return DocumentText(name=str(number), title="", source_sha256="", passages=tuple(passages))


def _xquad(file: Path) -> tuple[list[DocumentText], list[tuple[str, Any]]]:
    """Returns a document for each paragraph, and the questions with the names of their documents."""
    paragraphs = [one for article in json.loads(file.read_bytes())["data"] for one in article["paragraphs"]]
    documents = [_document(number, cut([Block(one["context"])], "")) for number, one in enumerate(paragraphs)]
    return documents, [(str(number), asked) for number, one in enumerate(paragraphs) for asked in one["qas"]]


def _search(file: Path, index: Index) -> Iterator[Figure]:
    """Yields the recall of search, and its false positives: passages for questions whose paragraphs are not indexed yet."""
    documents, questions = _xquad(file)
    half = len(documents) // 2
    found = {}
    for count in min(_FEW_DOCUMENTS, half), half, len(documents):
        index.documents()
        index.add((one.name, one.to_bytes()) for one in documents[:count])
        dates = dict.fromkeys(index.documents(), "")
        with index.connect() as db:
            found[count] = [
                (name, rank(db, read_query(db, [one["question"]]), dates, limit=3)) for name, one in questions
            ]
    *partial, (_, results) = found.items()
    right = mean(name in (one.name for one in sources) for name, sources in results)
    yield short_figure(f"{file.stem}: paragraph among the first three", right, "share", None, at_least=0.95)
    yield short_figure(f"{file.stem}: nothing fits", mean(not sources for _, sources in results), "share", None)
    for count, results in partial:
        wrong = mean(bool(sources) for name, sources in results if int(name) >= half)
        yield short_figure(f"{file.stem}: passages for unrelated questions, {count} documents", wrong, "share", None)


def _answers(file: Path, model: str) -> Iterator[Figure]:
    documents, questions = _xquad(file)
    drawn = [one for _, one in random.Random(0).sample(questions, min(QUESTIONS, len(questions)))]
    with serving(read_pretrained(model_folder(model)), 1, 2, gateway=True) as local, connect(local.address) as client:
        for document in documents:
            client.add_document(document)
        for search in True, False:
            answers, right = [], 0
            for number in progress(len(drawn), "question {}"):
                messages = [{"role": "user", "content": drawn[number]["question"]}]
                with connected(local) as connection:
                    fields = {"messages": messages, "max_tokens": 100, "temperature": 0, "search_documents": search}
                    reply = complete(connection, "/v1/chat/completions", **fields)
                answers.append(reply["choices"][0]["message"]["content"])
                right += any(span["text"].casefold() in answers[-1].casefold() for span in drawn[number]["answers"])
            name = f"answers with the right span, {'with' if search else 'without'} documents"
            yield figure(name, right, f"of {len(drawn)}", None, answers, at_least=35 if search else None)


def _zipf(length: int, seed: int) -> Iterator[str]:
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
        while not indexing.done():
            before = time.monotonic()
            await asyncio.sleep(_TICK_S)
            stall_s = max(stall_s, time.monotonic() - before - _TICK_S)
        values = {"indexing s": time.monotonic() - begun, "indexing CPU s": time.process_time() - cpu}
        values |= {"longest stall ms": stall_s * 1000, "memory MB": peak_bytes() / 1e6}
        for _, question in zip(range(_SEARCHES), _zipf(_QUESTION_WORDS, seed=0), strict=False):
            begun, cpu = time.monotonic(), time.process_time()
            await library.search(question)
            searches.append(((time.monotonic() - begun) * 1000, (time.process_time() - cpu) * 1000))
        for clock, times in zip(("ms", "CPU ms"), zip(*searches, strict=True), strict=True):
            values |= {f"median search {clock}": median(times), f"p95 search {clock}": quantiles(times, n=20)[-1]}
        return values

    values = asyncio.run(run(Library(connect_async(address), Path(folder))))
    return [values | {"file MB": sum(file.stat().st_size for file in Path(folder).iterdir()) / 1e6}]


def _scale(bed: Testbed) -> Iterator[Figure]:
    """Adds documents of 50 pages, each of 500 words in three passages, to a real orchestrator, and indexes all of them anew at each size."""
    network, texts, seconds = bed.network(0), _zipf(_PASSAGE_WORDS, seed=1), []
    client = bed.client(network)
    goals = {"indexing s": 120, "memory MB": 500, "file MB": 500, "median search ms": 50, "p95 search ms": 50}
    for first, size in (0, PAGES), (PAGES, 10 * PAGES):
        for number in range(first, size, _DOCUMENT_PAGES):
            passages = (Passage(title="", text=next(texts)) for _ in range(_DOCUMENT_PAGES * _PAGE_PASSAGES))
            client.add_document(_document(number, passages))
        (values,) = call(indexed, network.address, bed.folder / str(size))
        seconds.append(values["indexing s"])
        for key, value in values.items():
            name, _, unit = key.rpartition(" ")
            yield short_figure(f"{size:,} pages: {name}", value, unit, None, at_most=None if first else goals.get(key))
    yield figure(
        "indexing ten times as many", seconds[1] / seconds[0], "ratio", f"{PAGES:,} pages", seconds, at_most=12
    )


def measure(rounds: int, folder: Path = Path(), model: str = "", only: str = "") -> Iterator[Figure]:
    if only not in ("", "search", "scale", "answers") or (only == "answers" and not model):
        raise UsageError("--only takes search, scale, or with --model answers")
    if only != "scale" and not (folder / "xquad.en.json").is_file():
        raise UsageError("give a FOLDER with xquad.en.json and further files of github.com/google-deepmind/xquad")
    with Testbed() as bed:
        if only in ("", "search"):
            for file in sorted(folder.glob("xquad.*.json")):
                yield from _search(file, Index(bed.folder / file.stem, ""))
        if model and only in ("", "answers"):
            yield from _answers(folder / "xquad.en.json", model)
        if only in ("", "scale"):
            yield from _scale(bed)
