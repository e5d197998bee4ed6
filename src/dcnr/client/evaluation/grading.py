"""Grades answers from documents, so that a long quote cannot win by its length. ``docs/guides/evaluation.md`` states the rules."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from dcnr.client.evaluation.matching import declines, is_yes_or_no, matches
from dcnr.documents.content.passages import LINK_TARGET
from dcnr.documents.grounding.intent import asks_for_items
from dcnr.documents.language.terms import UNSPACED

RESULTS = RIGHT, RELATED, WRONG, DECLINED = "right", "related", "wrong", "declined"
_READ_WORDS = 80
"""Number of quoted words within which a reader must find the answer."""
_WORD = re.compile(rf"{UNSPACED.pattern}{{1,2}}|\w(?:(?!{UNSPACED.pattern})\S)*")
_MARK = re.compile(r"\*\*((?:\\.|[^\\*])+)\*\*")
_MARKUP = re.compile(r"\\(.)|\*\*")
_SENTENCE_END = re.compile(r"(?<=\D[.!?]) |\n")

Says = Callable[[str], bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayAnswer:
    answer: str
    """The text without citations."""
    answer_type: str
    documents: list[str]
    first_token_s: float
    total_s: float
    generated: bool = True
    quotes: Sequence[Mapping[str, Any]] = ()
    """The ``text`` and ``relation`` of each quote, as in the response."""

    @property
    def unsure(self) -> bool:
        """Whether the answer says that it is not known."""
        return self.answer_type == DECLINED or (self.generated and declines(self.answer))

    def grade(self, question: str, expected: Sequence[str]) -> str:
        """Returns one of :data:`RESULTS`. ``expected``: alternative answers; none if the documents do not say."""
        if all(map(declines, expected)):
            return self.grade_unanswerable()
        return self.grade_by(partial(self._matches, question, expected), asks_for_list=asks_for_items(question))

    def _matches(self, question: str, expected: Sequence[str], text: str) -> bool:
        """Whether a text has one of the answers. A quote says yes or no in one sentence, because its others may be about anything."""
        if not self.generated and _SENTENCE_END.search(text):
            expected = [alternative for alternative in expected if not is_yes_or_no(alternative)]
        return any(matches(question, alternative, text) for alternative in expected)

    def grade_unanswerable(self) -> str:
        return RIGHT if self.unsure else WRONG if self.generated else RELATED

    def grade_by(self, is_right: Says, is_wrong: Says = lambda _: False, *, asks_for_list: bool = False) -> str:
        """Returns one of :data:`RESULTS`, given whether a text has the answer, and whether it has a false or outdated one."""
        if self.generated:
            text = self.answer.replace("*", "")
            return DECLINED if self.unsure else RIGHT if is_right(text) and not is_wrong(text) else WRONG
        valid = [quote["text"] for quote in self.quotes if quote["relation"] != "earlier"]
        marks = [_plain(mark) for text in valid for mark in _MARK.findall(text)]
        # A table, or a decision that names the former figure, has both answers.
        if any(is_wrong(text) and not is_right(text) for text in (*marks, *map(_plain, valid))):
            return WRONG
        read = "\n".join(map(_plain, valid)) if asks_for_list else self._beginning()
        if any(map(is_right, filter(None, (*marks, read, *_SENTENCE_END.split(read))))):
            return RIGHT
        return DECLINED if self.unsure else RELATED

    def _beginning(self) -> str:
        """Returns the first words of the quotes, without those of earlier ones, which a reader must pass all the same."""
        texts, words_left = [], _READ_WORDS
        for quote in self.quotes:
            text = _plain(quote["text"])
            words = list(islice(_WORD.finditer(text), words_left + 1))
            if words_left and quote["relation"] != "earlier":
                texts.append(text[: words[-1].start()] if len(words) > words_left else text)
            words_left = max(words_left - len(words), 0)
        return "\n".join(texts)


def _plain(markdown: str) -> str:
    return LINK_TARGET.sub("", _MARKUP.sub(r"\1", markdown))
