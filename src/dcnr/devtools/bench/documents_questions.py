"""Reads and grades the question sets of ``dcnr bench documents``. ``examples/clubs/README.md`` describes their format."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from dcnr.client.evaluation.grading import GatewayAnswer
from dcnr.documents.grounding.intent import asks_for_items
from dcnr.errors import UsageError

QUESTIONS_FILE = "questions.jsonl"
UNANSWERABLE = "unanswerable"
_LIST_KINDS = "list", "howto"
_NO_LETTERS = re.compile(r"\]\([^)]*\)|https?://\S+|[\W_]")
"""Link targets, punctuation and spaces, in which readers and their versions differ."""
_LONG_WORDS, _SHARED_WORDS = 12, 0.8
"""A wording with so many different words is in a text that has all its numbers and this share of its words. Readers drop markup."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    kind: str
    messages: tuple[Mapping[str, str], ...]
    """The conversation, which ends with the question."""
    needs: tuple[tuple[str, ...], ...]
    """The parts of the evidence, each with its alternative wordings; empty = no document has the answer."""
    right: str
    """A pattern that a right answer in a model's own words matches; '' = those are not graded."""
    wrong: str
    outdated: tuple[str, ...] = ()
    """The wordings of earlier figures or rules."""

    @property
    def text(self) -> str:
        return self.messages[-1]["content"]

    @property
    def asks_for_fact(self) -> bool:
        return bool(self.needs) and self.kind not in (*_LIST_KINDS, "conditional")

    def has_evidence(self, text: str) -> bool:
        """Whether a text has every part of the evidence."""
        return bool(self.needs) and all(self._parts_in(text))

    def has_some_evidence(self, text: str) -> bool:
        return any(self._parts_in(text))

    def _parts_in(self, text: str) -> list[bool]:
        return [any(_has(text, wording) for wording in part) for part in self.needs]

    def grade(self, reply: GatewayAnswer) -> str:
        """Returns one of :data:`~dcnr.client.evaluation.grading.RESULTS`; '' for a model's own words that no pattern describes."""
        if self.kind == UNANSWERABLE:
            return reply.grade_unanswerable()
        if not reply.generated:
            asks_for_list = self.kind in _LIST_KINDS or asks_for_items(self.text)
            return reply.grade_by(self._is_right, self._is_wrong, asks_for_list=asks_for_list)
        return reply.grade_by(partial(_matches, self.right), self._is_wrong) if self.right or reply.unsure else ""

    def _is_right(self, text: str) -> bool:
        """Whether a text has the evidence, and word for word if it has an outdated wording, which may differ in one word."""
        if any(_has_exactly(text, wording) for wording in self.outdated):
            return all(any(_has_exactly(text, wording) for wording in part) for part in self.needs)
        return self.has_evidence(text)

    def _is_wrong(self, text: str) -> bool:
        return _matches(self.wrong, text) or any(_has(text, wording) for wording in self.outdated)


@dataclass(frozen=True, slots=True)
class QuestionSet:
    name: str
    documents: Path
    questions: tuple[Question, ...]


def question_sets(folder: Path, split: str = "") -> list[QuestionSet]:
    """Returns the set in ``folder``, or those in its subfolders. With ``split``, they have only the questions of that split."""
    sets = []
    for file in sorted([*folder.glob(QUESTIONS_FILE), *folder.glob(f"*/{QUESTIONS_FILE}")]):
        if questions := _read_questions(file, split):
            sets.append(QuestionSet(file.resolve().parent.name, file.parent / "docs", questions))
    return sets


def _read_questions(file: Path, split: str) -> tuple[Question, ...]:
    questions = []
    for number, line in enumerate(file.read_text("utf-8-sig").splitlines(), 1):
        if not line.strip():
            continue
        try:
            row = json.loads(line)
            question = Question(
                kind=row["kind"],
                messages=(*row.get("history", ()), {"role": "user", "content": row["question"]}),
                needs=tuple(map(tuple, row["needs"])),
                right=re.compile(row.get("right") or "").pattern,
                wrong=re.compile(row.get("wrong") or "").pattern,
                outdated=tuple(row.get("outdated", ())),
            )
        except (ValueError, KeyError, TypeError, re.error) as error:
            raise UsageError(
                f"{file}, line {number}: expected a JSON object with kind, question and needs ({error})"
            ) from error
        if not split or row.get("split") == split:
            questions.append(question)
    return tuple(questions)


def _matches(pattern: str, text: str) -> bool:
    return bool(pattern and re.search(pattern, text, re.IGNORECASE))


def _words(text: str) -> list[str]:
    return _NO_LETTERS.sub(" ", text.casefold()).split()


def _has_exactly(text: str, wording: str) -> bool:
    """Whether a text has the letters and digits of a wording, and no further digit at its ends."""
    characters = " ?".join("".join(_words(wording)))
    return bool(re.search(rf"(?<!\d){characters}(?!\d)", " ".join(_words(text))))


def _has(text: str, wording: str) -> bool:
    if _has_exactly(text, wording):
        return True
    wanted = set(_words(wording))
    count, missing = len(wanted), wanted.difference(_words(text))
    return count >= _LONG_WORDS and 1 - len(missing) / count >= _SHARED_WORDS and not any(map(str.isdigit, missing))
