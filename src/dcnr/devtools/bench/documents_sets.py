"""Reads the benchmarks' data: XQuAD (Artetxe, Ruder and Yogatama, 2019; CC BY-SA 4.0) and COVID-QA (deepset; Apache-2.0)."""

from __future__ import annotations

import csv
import json
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.documents.readers.passages import Block, cut

_COVID_ANSWERS, _COVID_PARAPHRASES = "faq_covidbert.csv", "eval_question_similarity_en.csv"
_COVID_WORDS = 200
"""An answer is cut to this length, so that it is one passage."""


def numbered_document(number: int, passages: Iterable[Passage]) -> DocumentText:
    return DocumentText(name=str(number), title="", source_sha256="", passages=tuple(passages))


def xquad(file: Path) -> tuple[list[DocumentText], list[tuple[str, Any]]]:
    """Returns a document for each paragraph, and the questions with the names of their documents."""
    paragraphs = [one for article in json.loads(file.read_bytes())["data"] for one in article["paragraphs"]]
    documents = [numbered_document(number, cut([Block(one["context"])], "")) for number, one in enumerate(paragraphs)]
    return documents, [(str(number), asked) for number, one in enumerate(paragraphs) for asked in one["qas"]]


class Labelled(NamedTuple):
    question: str
    documents: frozenset[str]
    """Names of the documents that answer the question."""


def held_out_sets(folder: Path) -> Iterator[tuple[list[DocumentText], dict[str, list[Labelled]]]]:
    """Yields the documents of each set in ``folder``, and by name the halves of its questions on which the ranking was not tuned."""
    if (folder / _COVID_ANSWERS).is_file():
        yield _covid(folder)
    german = folder / "xquad.de.json"
    for file in sorted(folder.glob("xquad.*.json")):
        asked = {file.stem: _odd_paragraphs(file)}
        if file.stem == "xquad.en" and german.is_file():
            asked["German questions on xquad.en"] = _odd_paragraphs(german)
        yield xquad(file)[0], asked


def _odd_paragraphs(file: Path) -> list[Labelled]:
    return [Labelled(one["question"], frozenset([name])) for name, one in xquad(file)[1] if int(name) % 2]


def _covid(folder: Path) -> tuple[list[DocumentText], dict[str, list[Labelled]]]:
    """Returns the answers of COVID-QA without their questions, and the paraphrases of every second question."""
    documents, answers = [], defaultdict(set)
    for number, row in enumerate(_rows(folder / _COVID_ANSWERS)):
        text = " ".join(row["answer"].split()[:_COVID_WORDS])
        documents.append(numbered_document(number, [Passage(title="", text=text)]))
        answers[row["question"].strip()].add(str(number))
    rows = _rows(folder / _COVID_PARAPHRASES)
    pairs = [(row["question_1"].strip(), row["question_2"]) for row in rows if row["similar"] == "1"]
    held_out = sorted({original for original, _ in pairs})[1::2]
    asked = [Labelled(text, frozenset(answers[original])) for original, text in pairs if original in held_out]
    return documents, {"COVID-QA": asked}


def _rows(file: Path) -> list[dict[str, str]]:
    with file.open(encoding="utf-8", newline="") as opened:
        return list(csv.DictReader(opened))
