"""``dcnr bench documents FOLDER``: the quality of search and of answers, and the speed of the index.

FOLDER has question sets, such as ``examples/clubs``, or files of XQuAD (Artetxe, Ruder and Yogatama, 2019; CC BY-SA 4.0).
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import mean
from typing import Any

from dcnr.client.evaluation.documents import Questioner
from dcnr.client.evaluation.grading import RIGHT
from dcnr.client.wiring import connect
from dcnr.compute.formats import read_pretrained
from dcnr.compute.formats.encoder import pack_encoder
from dcnr.devtools.bench import documents_answers
from dcnr.devtools.bench.documents_adding import adding
from dcnr.devtools.bench.documents_meaning import encoding, recall
from dcnr.devtools.bench.documents_questions import QUESTIONS_FILE, question_sets
from dcnr.devtools.bench.documents_scale import scale, scale_with_vectors
from dcnr.devtools.bench.documents_sets import xquad
from dcnr.devtools.bench.encoder import default_encoder_folder
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress, short_figure
from dcnr.devtools.bench.serve_load import NAME, serving
from dcnr.devtools.bench.serve_models import model_folder
from dcnr.errors import UsageError
from dcnr.gateway.answers.quotes.findings import Search
from dcnr.gateway.answers.search.index import Index
from dcnr.gateway.answers.search.query import read_query

QUESTIONS = 50
_WITH_ENCODER = "meaning", "vectors", "encoding"
"""The parts that download the default encoder, and so run only if they are named."""
_FEW_DOCUMENTS = 3
"""Size of the smallest index in which false positives are counted."""


def _search(file: Path, index: Index) -> Iterator[Figure]:
    """Yields the recall of search, and its false positives: passages for questions whose paragraphs are not indexed yet."""
    documents, questions = xquad(file)
    half = len(documents) // 2
    found = {}
    for count in min(_FEW_DOCUMENTS, half), half, len(documents):
        index.documents()
        index.add((one.name, one.to_bytes()) for one in documents[:count])
        dates = dict.fromkeys(index.documents(), "")
        with index.connect() as db:
            queries = ((name, read_query(db, [asked["question"]])) for name, asked in questions)
            found[count] = [
                (name, Search(db, query, dates, {}, (), None).passages(3) if query else []) for name, query in queries
            ]
    *smaller, (_, results) = found.items()
    right = mean(name in (one.name for one in sources) for name, sources in results)
    yield short_figure(f"{file.stem}: paragraph among the first three", right, "share", None, at_least=0.95)
    yield short_figure(f"{file.stem}: nothing fits", mean(not sources for _, sources in results), "share", None)
    for count, results in smaller:
        wrong = mean(bool(sources) for name, sources in results if int(name) >= half)
        yield short_figure(f"{file.stem}: passages for unrelated questions, {count} documents", wrong, "share", None)


def _has_span(question: Any, text: str) -> bool:
    return any(span["text"].casefold() in text.casefold() for span in question["answers"])


def _answers(file: Path, model: str) -> Iterator[Figure]:
    documents, questions = xquad(file)
    drawn = [one for _, one in random.Random(0).sample(questions, min(QUESTIONS, len(questions)))]
    with serving(read_pretrained(model_folder(model)), 1, 2, gateway=True) as local, connect(local.address) as client:
        for document in documents:
            client.add_document(document)
        questioner = Questioner(local.gateways[0].address, NAME)
        state = questioner.prepare()
        for search in True, False:
            answers, right, declined = [], 0, 0
            for number in progress(len(drawn), "question {}"):
                fields = {} if search else {"max_tokens": 100, "search_documents": False}
                reply = questioner.ask(drawn[number]["question"], **fields)
                answers.append(reply.answer)
                declined += reply.unsure
                right += reply.grade_by(partial(_has_span, drawn[number])) == RIGHT
            if search:
                yield figure("declined answers", declined, f"of {len(drawn)}", None, state)
            name = f"answers with the right span, {'with' if search else 'without'} documents"
            yield figure(name, right, f"of {len(drawn)}", None, answers, at_least=35 if search else None)


def measure(
    rounds: int, folder: Path = Path(), model: str = "", only: str = "", baseline: Path | None = None, split: str = ""
) -> Iterator[Figure]:
    if sets := question_sets(folder, split):
        if only not in ("", "evidence", "answers") and not (model and only == "gate"):
            raise UsageError("for question sets, --only takes evidence or answers, or with --model gate")
        yield from documents_answers.measure(sets, model, only, baseline)
    elif baseline or split:
        raise UsageError(f"--baseline and --split need questions in {folder / QUESTIONS_FILE}, or in a subfolder's")
    else:
        yield from _measure_xquad(rounds, folder, model, only)


def _measure_xquad(rounds: int, folder: Path, model: str, only: str) -> Iterator[Figure]:
    if only not in ("", "search", "scale", "adding", "answers", *_WITH_ENCODER) or (only == "answers" and not model):
        raise UsageError("--only takes search, scale, adding, meaning, vectors, encoding, or with --model answers")
    if only not in ("scale", "adding", "vectors") and not (folder / "xquad.en.json").is_file():
        raise UsageError(
            "give a FOLDER with question sets, such as examples/clubs, "
            "or with xquad.en.json and further files of github.com/google-deepmind/xquad"
        )
    with Testbed() as bed:
        encoder = bed.folder / "encoder"
        if only in _WITH_ENCODER:
            pack_encoder(default_encoder_folder(), encoder)
        if only == "adding":
            yield from adding()
        if only == "meaning":
            yield from recall(folder, encoder)
        if only == "vectors":
            yield from scale_with_vectors(bed, encoder)
        if only == "encoding":
            yield from encoding(folder, encoder, model, rounds)
        if only in ("", "search"):
            for file in sorted(folder.glob("xquad.*.json")):
                yield from _search(file, Index(bed.folder / file.stem, ""))
        if model and only in ("", "answers"):
            yield from _answers(folder / "xquad.en.json", model)
        if only in ("", "scale"):
            yield from scale(bed)
