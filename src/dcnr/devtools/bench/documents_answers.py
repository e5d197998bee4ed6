"""``dcnr bench documents FOLDER`` on question sets: whether the evidence reaches the model, the search's quotes, and the model's answers.

Each version has a network of its own, and is asked over HTTP. The versions take turns for every question, so that other load affects them alike.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from statistics import mean, median
from typing import Any

from dcnr.base.platform import machine
from dcnr.client.evaluation.documents import Questioner
from dcnr.client.evaluation.grading import RESULTS, RIGHT, GatewayAnswer
from dcnr.client.wiring import connect, connect_async
from dcnr.devtools.bench.documents_questions import UNANSWERABLE, Question, QuestionSet
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress, ratio
from dcnr.devtools.bench.serve_load import NAME
from dcnr.devtools.bench.versions import RunningVersion, running_up
from dcnr.documents.calls import document_texts
from dcnr.documents.content.passages import DocumentText
from dcnr.documents.language.token_estimate import tokens

_ANSWER_TOKENS = 1000
"""Length limit of an answer, which leaves room for a quoted list."""
_SEARCH, _THIS, _BASELINE = "search", "dcnr", "baseline"

_Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class _Contender:
    version: RunningVersion
    questioner: Questioner

    def replace_documents(self, folder: Path) -> None:
        with connect(self.version.network) as client:
            for document in client.documents():
                client.moderate(document.id, "delete")
        self.version.run("documents", "add", folder, "--yes")
        self.questioner.wait_for_index()

    def withhold_evidence(self, questions: Sequence[Question]) -> None:
        """Removes every passage that has a part of a question's evidence. The other passages on its topic stay."""
        asyncio.run(_remove_passages(self.version.network, questions))
        self.questioner.wait_for_index()

    def evidence(self, question: Question) -> _Row:
        """Returns whether a question's excerpts have its whole evidence, and their estimated tokens with titles and headings."""
        sources = self.questioner.search(question.messages)["sources"]
        text = "\n".join(f"{source['title']} {source['heading']}\n{source['excerpt']}" for source in sources)
        return {"question": question.text, "evidence": question.has_evidence(text), "tokens": round(tokens(text))}

    def search(self, question: Question) -> _Row:
        """Returns the answer of the server alone, which is empty if a model would write it."""
        started = time.monotonic()
        found = self.questioner.search(question.messages)
        seconds, quotes = time.monotonic() - started, found.get("quotes", ())
        reply = GatewayAnswer(
            answer="\n\n".join(quote["text"] for quote in quotes),
            answer_type="documents" if quotes else "declined",
            documents=list(dict.fromkeys(source["name"] for source in found["sources"])),
            first_token_s=seconds,
            total_s=seconds,
            generated=not quotes,
            quotes=quotes,
        )
        return _graded(question, reply)

    def answer(self, question: Question, max_tokens: int) -> _Row:
        reply = self.questioner.ask(question.text, messages=question.messages, max_tokens=max_tokens)
        return self.evidence(question) | _graded(question, reply)


def _graded(question: Question, reply: GatewayAnswer) -> _Row:
    asked = {"question": question.text, "kind": question.kind}
    return asked | asdict(reply) | {"result": question.grade(reply), "unsure": reply.unsure}


async def _remove_passages(network: str, questions: Sequence[Question]) -> None:
    async with connect_async(network) as client:
        dates = {info.id: info.date for info in await client.documents()}
        async for id, text in document_texts(client, list(dates)):
            document, kept = DocumentText.from_bytes(text), []
            for passage in document.passages:
                if not any(asked.has_some_evidence(f"{passage.heading} {passage.text}") for asked in questions):
                    kept.append(passage)
            await client.moderate(id, "delete")
            if kept:
                added = await client.add_document(replace(document, passages=tuple(kept)))
                await client.set_document_date(added["id"], dates[id])


@contextmanager
def _contender(home: Path, sources: Path | None, model: str) -> Iterator[_Contender]:
    """Starts a version. The vectors of passages are kept between runs, because encoding takes most of the time."""
    kept, search = machine.cache_folder(os.environ) / "bench" / home.name, home / "gateway" / "search"
    _copy_vectors(kept, search)
    with running_up(home, sources, "--pnodes", 1) as version:
        if model:
            version.run("model", "import-hf", model, "--name", NAME, "--yes")
        yield _Contender(version, Questioner(version.gateway, NAME))
    _copy_vectors(search, kept)


def _copy_vectors(source: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for file in source.glob("vectors-*.sqlite"):
        shutil.copy(file, target)


def measure(sets: Sequence[QuestionSet], model: str, only: str, baseline: Path | None) -> Iterator[Figure]:
    """Yields the figures of each set. Without a ``model``, only the search is asked."""
    with Testbed() as bed:
        contenders = {_THIS: bed.enter_context(_contender(bed.folder / _THIS, None, model))}
        if baseline:
            contenders[_BASELINE] = bed.enter_context(_contender(bed.folder / _BASELINE, baseline, model))
        for questions in sets:
            for contender in contenders.values():
                contender.replace_documents(questions.documents)
                if model and only != "evidence":
                    contender.questioner.prepare()
            if only in ("", "evidence"):
                yield from _evidence(questions, contenders)
            if only in ("", "answers"):
                yield from _answers(questions, contenders[_THIS], contenders if model else {})
            if only in ("", "gate") and model:
                yield from _withheld(questions, contenders[_THIS])


def _evidence(questions: QuestionSet, contenders: Mapping[str, _Contender]) -> Iterator[Figure]:
    for side, contender in contenders.items():
        rows = [contender.evidence(question) for question in questions.questions if question.needs]
        name, missed = f"{questions.name}, {side}", [row["question"] for row in rows if not row["evidence"]]
        yield figure(f"{name}: whole evidence", len(rows) - len(missed), f"of {len(rows)}", None, {"missed": missed})
        sizes = [row["tokens"] for row in rows]
        yield figure(f"{name}: mean size of the excerpts", mean(sizes or [0]), "tokens", None, sizes)


def _answers(questions: QuestionSet, searcher: _Contender, models: Mapping[str, _Contender]) -> Iterator[Figure]:
    """Asks every question of the search alone, and of each version with its model."""
    asked = questions.questions
    answers: dict[str, list[_Row]] = {side: [] for side in (_SEARCH, *models)}
    for number in progress(len(asked), f"{questions.name}: question {{}}"):
        answers[_SEARCH].append(searcher.search(asked[number]))
        for side, contender in models.items():
            answers[side].append(contender.answer(asked[number], _ANSWER_TOKENS))
    for side, rows in answers.items():
        name = f"{questions.name}, {side}"
        answerable = [row for row, question in zip(rows, asked, strict=True) if question.needs]
        unanswerable = [row for row in rows if row["kind"] == UNANSWERABLE]
        graded = [row for row in answerable if row["result"]]
        for result in RESULTS:
            yield _count(f"{name}: {result}", graded, "result", result)
        yield _count(f"{name}: generated for questions about the community", answerable + unanswerable, "generated")
        if side != _SEARCH:
            yield _count(f"{name}: unsure among right", [row for row in answerable if row["result"] == RIGHT], "unsure")
            yield _count(f"{name}: unsure among unanswerable", unanswerable, "unsure")
            general = [row for row in rows if row not in answerable + unanswerable]
            yield _count(f"{name}: right among general questions", general, "result", RIGHT)
        seconds = [round(row["total_s"], 3) for row in rows]
        waited_for = "first quote" if side == _SEARCH else "whole answer"
        yield figure(f"{name}: median time to the {waited_for}", median(seconds), "s", None, seconds, answers=rows)
    if _BASELINE in answers:
        facts = [number for number, question in enumerate(asked) if question.asks_for_fact]
        for label, numbers in ("facts", facts), ("all questions", range(len(asked))):
            times = {side: [answers[side][number]["total_s"] for number in numbers] for side in models}
            if numbers:
                yield ratio(f"{questions.name}: time to the whole answer, {label}", times, "the baseline's median")


def _withheld(questions: QuestionSet, contender: _Contender) -> Iterator[Figure]:
    """Asks the answerable questions without their evidence, and the unanswerable ones."""
    asked = [question for question in questions.questions if question.needs or question.kind == UNANSWERABLE]
    contender.withhold_evidence(asked)
    rows = [contender.answer(asked[number], 1) for number in progress(len(asked), f"{questions.name}: withheld {{}}")]
    yield _count(f"{questions.name}, {_THIS}: unsure without the evidence", rows, "unsure") | {"answers": rows}


def _count(name: str, rows: Sequence[_Row], key: str, value: object = True) -> Figure:
    """Returns the number of rows with a value, which are the samples."""
    matching = [row for row in rows if row[key] == value]
    return figure(name, len(matching), f"of {len(rows)}", None, matching)
