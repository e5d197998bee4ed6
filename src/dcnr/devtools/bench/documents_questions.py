"""Reads and grades the question sets of ``dcnr bench documents``. ``examples/clubs/README.md`` describes their format."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from dcnr.client.evaluation.documents import DECLINED, RIGHT, WRONG, GatewayAnswer
from dcnr.client.evaluation.matching import declines
from dcnr.errors import UsageError

QUESTIONS_FILE = "questions.jsonl"
UNANSWERABLE = "unanswerable"
_LIST_KINDS = "list", "howto", "conditional"
_NO_LETTERS = re.compile(r"\]\([^)]*\)|https?://\S+|[\W_]")
"""Link targets, punctuation and spaces, in which readers and their versions differ."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    kind: str
    messages: tuple[Mapping[str, str], ...]
    """The conversation, which ends with the question."""
    needs: tuple[tuple[str, ...], ...]
    """The parts of the evidence, each with its alternative wordings; empty = no document has the answer."""
    right: str
    """A pattern that a right answer matches; '' = answers are not graded."""
    wrong: str

    @property
    def text(self) -> str:
        return self.messages[-1]["content"]

    @property
    def asks_for_fact(self) -> bool:
        return bool(self.needs) and self.kind not in _LIST_KINDS

    def has_evidence(self, text: str) -> bool:
        """Whether a text has every part of the evidence."""
        return bool(self.needs) and all(self._parts_in(text))

    def has_some_evidence(self, text: str) -> bool:
        return any(self._parts_in(text))

    def _parts_in(self, text: str) -> list[bool]:
        letters = _letters(text)
        return [any(_letters(wording) in letters for wording in part) for part in self.needs]

    def grade(self, reply: GatewayAnswer) -> str:
        """Returns ``right``, ``wrong`` or ``declined``. It is only right to decline an unanswerable question."""
        answer = reply.answer.replace("*", "")
        is_wrong = self.wrong and re.search(self.wrong, answer, re.IGNORECASE)
        if reply.answer_type != DECLINED and self.right and re.search(self.right, answer, re.IGNORECASE):
            return WRONG if is_wrong else RIGHT
        if reply.answer_type == DECLINED or declines(answer):
            return RIGHT if self.kind == UNANSWERABLE else DECLINED
        return WRONG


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
            )
        except (ValueError, KeyError, TypeError, re.error) as error:
            raise UsageError(
                f"{file}, line {number}: expected a JSON object with kind, question and needs ({error})"
            ) from error
        if not split or row.get("split") == split:
            questions.append(question)
    return tuple(questions)


def _letters(text: str) -> str:
    return _NO_LETTERS.sub("", text.casefold())
