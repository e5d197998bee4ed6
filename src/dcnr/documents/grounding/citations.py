"""Attaches citations to the sentences of an answer while it streams, if an excerpt has all that they say."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, NamedTuple

from dcnr.documents.content.excerpts import Excerpt, Span
from dcnr.documents.grounding.decisions import continues
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.language.dates import YEAR, find_dates
from dcnr.documents.language.detection import FUNCTION_WORDS, language_of, reply
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.sentences import ITEM, sentences
from dcnr.documents.language.terms import without_inflection
from dcnr.documents.language.words import any_of, load

_UNFINISHED = re.compile(r"(?:\s*+\[[\d, ]{0,24}+\]?)++\Z|(?<=[.!?。！？\]])\s+\S{0,12}\Z|\s+\Z")
"""The end of a text that is held back: a possible citation, or the word that tells whether a sentence has ended."""
_HELD_CHARACTERS = 80
_SENTENCE_CHARACTERS = 1000
"""Only the end of a longer sentence is read, so that each token takes bounded time."""
_WORD = re.compile(
    r"\d+(?:[.,:]\d+)*|[a-z]+\d\w*|[€$£\u0e00-\u0eff\u3041-\u9fff]"
    r"|(?:[^\W\d_\u0e00-\u0eff\u3041-\u9fff]|[\u0900-\u0963])+(?:'t\b)?"
)
_NUMBER_FORMATTING = re.compile(r"^0(?=\d)|[.,:]00$|[.,](?=\d{3}\b)")
_AFTERNOON = re.compile(r"\s?p\.?m\b")
_NOON = 12
_LISTS = load("citations")
_FRAMING = frozenset(_LISTS["framing"].split())
_FUNCTION_WORDS = frozenset().union(*FUNCTION_WORDS.values())
_ALIKE = {word: group.split()[0] for group in _LISTS["alike"].split(",") for word in group.split()}
_NEGATION, _REFUSAL = (re.compile(any_of(_LISTS[name])) for name in ("negation", "refusal"))
_CLAUSE = re.compile(r".+?(?:[,;] |[，；]| (?=but |aber )|\Z)", re.DOTALL)
_CONJUNCTION = re.compile(r"; | (?:and|but|und|aber) ")
_LABEL_NUMBER = re.compile(rf"(?!{YEAR}$)[\d.]+")
"""A number in a title or heading that is no year. It counts sections, and supports no amount."""
_LEAST_WORDS = 2
"""Fewer content words, as in a greeting, state nothing."""
_JOINED_CHARACTERS = 8
"""Supporting words with no more than this between them are marked as one."""


class Word(NamedTuple):
    stem: str
    span: Span
    is_content: bool
    is_negated: bool
    """Whether its clause denies or forbids something."""


class Evidence:
    """What an excerpt states. Each statement is a sentence, with the one that it continues and the one that introduces its list."""

    def __init__(self, excerpt: Excerpt) -> None:
        passage = excerpt.passage
        label = _words(f"{passage.title}\n{passage.heading}\n{excerpt.date}")
        self._label = {word.stem for word in label if not _LABEL_NUMBER.fullmatch(word.stem)}
        self._statements: list[list[Word]] = []
        introduction = previous = list[Word]()
        for start, end in excerpt.spans:
            sentence = passage.text[start:end]
            own = list(_words(sentence, start))
            if ITEM.match(sentence):
                self._statements.append(own + introduction)
            else:
                self._statements.append(own + previous if continues(sentence) else own)
                introduction = own
            previous = own
        self._stems = self._label | {word.stem for word in chain(*self._statements)}

    def support(self, claim: Sequence[Word]) -> list[Span]:
        """Returns the places of a claim's words in the first statement that, with the label, has them all and agrees in negation."""
        stems, is_negated = {word.stem for word in claim}, any(word.is_negated for word in claim)
        for statement in self._statements if len(stems) >= _LEAST_WORDS else ():
            shared = [word for word in statement if word.stem in stems]
            found, affirmed = {word.stem for word in shared}, {word.stem for word in shared if not word.is_negated}
            if shared and stems <= found | self._label and is_negated == (affirmed != found):
                return [word.span for word in shared]
        return []

    def has_most(self, words: Sequence[Word]) -> bool:
        return 2 * sum(word.stem in self._stems for word in words) > len(words)

    def contradicts(self, claim: Sequence[Word]) -> bool:
        """Whether a claim has a number or a negation that the whole excerpt lacks."""
        denies = any(word.is_negated for word in claim) and not any(
            word.is_negated for word in chain(*self._statements)
        )
        return denies or any(word.stem[0].isdecimal() and word.stem not in self._stems for word in claim)


class Citer:
    """Cites ``excerpts`` by their numbers from 1. Citations that the model writes are dropped, because its prompt has no numbers.

    The first citation of each date says as of when, in ``language``.
    """

    def __init__(self, excerpts: Sequence[Excerpt], language: str = "") -> None:
        self._excerpts, self._language = excerpts, language
        self._evidence = list(map(Evidence, excerpts))
        self._marks: dict[int, set[Span]] = defaultdict(set)
        self._told_dates = {""}
        self._line = ""
        """The model's text since its last line break."""
        self._sent = self._cited = 0
        """Lengths of the line's beginning, without citations, that has been written, and whose sentences have been cited."""
        self._in_code = False
        self._output = ""
        """The text that is returned next."""

    @property
    def citations(self) -> list[dict[str, Any]]:
        """The cited sources, each with the spans of its supporting words."""
        return [{"number": number, "spans": _joined(spans)} for number, spans in self._marks.items()]

    def push(self, text: str) -> str:
        """Takes the model's next text, and returns what can be shown."""
        *complete, rest = text.split("\n")
        for line in complete:
            self._line += line
            self._end_line()
            self._output += "\n"
        self._line += rest
        held = _UNFINISHED.search(self._line, max(len(self._line) - _HELD_CHARACTERS, 0))
        self._release(self._line[: held.start()] if held else self._line, ended=False)
        return self._take_output()

    def finish(self) -> str:
        """Ends the text, and returns what was held back."""
        self._end_line()
        return self._take_output()

    def _take_output(self) -> str:
        output, self._output = self._output, ""
        return output

    def _end_line(self) -> None:
        self._release(self._line, ended=True)
        if self._line.count("```") % 2:
            self._in_code = not self._in_code
        self._line, self._sent, self._cited = "", 0, 0

    def _release(self, line: str, *, ended: bool) -> None:
        if not self._in_code:
            line = without_citations(line)
            offset = max(self._cited, self._sent - _SENTENCE_CHARACTERS)
            spans = sentences(line[offset:])
            for start, end in spans if ended else spans[:-1]:
                self._cited = offset + end
                if self._cited >= self._sent:
                    sentence = line[offset + start : self._cited]
                    self._output += line[self._sent : self._cited] + self._cite(sentence)
                    self._sent = self._cited
        self._output += line[self._sent :]
        self._sent = max(self._sent, len(line))

    def _cite(self, sentence: str) -> str:
        """Returns the citation of the first excerpt that supports a sentence, or each of its main clauses; '' if none does."""
        if sentence.endswith((":", "?", "|")):
            return ""
        whole, clauses = content_words(sentence), list(map(content_words, _CONJUNCTION.split(sentence)))
        for number, evidence in enumerate(self._evidence, 1):
            supporting = evidence.support(whole)
            marks = [supporting] if supporting else list(map(evidence.support, clauses))
            if all(marks):
                self._marks[number].update(*marks)
                return self._citation(number, sentence)
        return ""

    def _citation(self, number: int, sentence: str) -> str:
        date = self._excerpts[number - 1].date
        as_of = reply("as_of", self._language).format(date)
        is_told = date in self._told_dates or as_of.casefold() in sentence.casefold()
        self._told_dates.add(date)
        return f" [{number}]" if is_told else f" [{number}] ({as_of})"


def content_words(text: str) -> list[Word]:
    """Returns the words that a source must have to support a text: all numbers, names and others but function and framing words."""
    return [word for word in _words(text) if word.is_content]


def _words(text: str, offset: int = 0) -> Iterator[Word]:
    """Yields the words of a text that begins at ``offset`` of its passage, without an item's number. A date has one spelling."""
    folded, dates, item = fold_in_place(text), find_dates(text), ITEM.match(text)
    ignored = _FRAMING | FUNCTION_WORDS.get(language_of(text), _FUNCTION_WORDS)
    for clause in _CLAUSE.finditer(folded, item.end() if item else 0):
        is_negated = bool(_NEGATION.search(clause[0])) != bool(_REFUSAL.search(clause[0]))
        for match in _WORD.finditer(folded, *clause.span()):
            word, span = match[0], (offset + match.start(), offset + match.end())
            date = next((date for date in dates if date.start <= match.start() < date.end), None)
            if not word[0].isdecimal():
                stem = _ALIKE.get(word) or without_inflection(without_inflection(word))  # As in "memb-er-s".
                yield Word(stem, span, not (date or word in ignored or _NEGATION.search(word)), is_negated)
            elif date:
                parts = {f"{date.year}": date.year, f"m{date.month}": date.month, f"{date.month}d{date.day}": date.day}
                yield from (Word(stem, span, True, is_negated) for stem, is_given in parts.items() if is_given)
            else:
                yield Word(_number(word, afternoon=bool(_AFTERNOON.match(folded, match.end()))), span, True, is_negated)


def _number(written: str, *, afternoon: bool) -> str:
    """Returns a number or time in one spelling, so "7:30" differs from "7"."""
    first, *others = re.split("[.,:]", _NUMBER_FORMATTING.sub("", written))
    if afternoon and len(first) <= 2 and int(first) < _NOON:
        first = str(int(first) + _NOON)
    return ".".join([first, *others])


def _joined(spans: set[Span]) -> list[list[int]]:
    joined: list[list[int]] = []
    for start, end in sorted(spans):
        if joined and start - joined[-1][1] <= _JOINED_CHARACTERS:
            joined[-1][1] = end
        else:
            joined.append([start, end])
    return joined
