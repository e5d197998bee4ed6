"""Attaches citations to the sentences of an answer while it streams, by the words that they share with the excerpts."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from dcnr.people.dates import YEAR
from dcnr.people.excerpts import Excerpt, Span
from dcnr.people.language import FUNCTION_WORDS, reply
from dcnr.people.own_words import without_citations as without_citations
from dcnr.people.quotation import Quotation
from dcnr.people.quoting import quoted_excerpts, supporting_list
from dcnr.people.sentences import sentences
from dcnr.people.words import any_of, fold_in_place, load

_UNFINISHED = re.compile(r"(?:\s*+\[[\d, ]{0,24}+\]?)++\Z|(?<=[.!?。！？\]])\s+\S{0,12}\Z|\s+\Z")
"""The end of a text that is held back: a possible citation, or the word that tells whether a sentence has ended."""
_HELD_CHARACTERS = 80
_SENTENCE_CHARACTERS = 1000
"""Only the end of a longer sentence is read, so that each token takes bounded time."""
_WORD = re.compile(
    r"\d+(?:[.,:]\d+)*|[\u0e00-\u0eff\u3041-\u9fff]|(?:[^\W\d_\u0e00-\u0eff\u3041-\u9fff]|[\u0900-\u0963])+"
)
_NUMBER_FORMATTING = re.compile(r"^0(?=\d)|[.,:]00$|[.,](?=\d{3}\b)")
_NAME = re.compile(r"(?<=\w )\W{0,3}[A-ZÀ-Þ]\w+")
"""A capitalized word within a sentence, also in bold or in quotes."""
_AFTERNOON = re.compile(r"\s?p\.?m\b")
_STOP_WORDS = frozenset().union(*FUNCTION_WORDS.values(), ("and", "it", "that", "this", "they", "yes", "und"))
_LISTS = load("citations")
_DECLINES = re.compile(any_of(_LISTS["declines"]))
_NUMBERING = re.compile(r"^\d\d?[.)] ")
_NOON = 12
_SMALL_NUMBERS = {word: str(number) for listed in _LISTS["from_two"] for number, word in enumerate(listed.split(), 2)}
_STEM_CHARACTERS = 5
_NUMBER_WEIGHT = 3
"""Weight of a number other than a year, relative to that of a word."""
_SUPPORTED_SHARE = 0.4
"""Share of a sentence's weight that an excerpt must contain to support it."""
_LABEL_SHARE = 0.6
"""Share of a sentence's weight that is needed if only an excerpt's title, heading and date have its words."""
_YEAR = re.compile(YEAR)
_JOINED_CHARACTERS = 8
"""Supporting words with no more than this between them are marked as one."""


class _Word(NamedTuple):
    stem: str
    span: Span


class Citer:
    """Cites ``excerpts`` by their numbers from 1. Citations that the model writes are dropped, because its prompt has no numbers.

    The first citation of each date says as of when, in ``language``. With ``quotes``, the text ends after its first sentence if that rests
    on a list, which is then :attr:`quotation`.
    """

    def __init__(self, excerpts: Sequence[Excerpt], language: str = "", *, quotes: bool = False) -> None:
        self._excerpts, self._language = excerpts, language
        self._may_quote = quotes
        """Whether a list was asked for, and no sentence has ended yet."""
        self.quotation: Quotation | None = None
        self._told_dates = {""}
        self._sentences = [[list(_words(one.passage.text, span)) for span in one.spans] for one in excerpts]
        self._stems = [
            _stems(f"{one.passage.title}\n{one.passage.heading}\n{one.date}\n{one.text}") for one in excerpts
        ]
        self._marks: dict[int, set[Span]] = defaultdict(set)
        self._line = ""
        """The model's text since its last line break."""
        self._sent = self._cited = 0
        """Lengths of the line's beginning, without citations, that has been returned, and whose sentences have been cited."""
        self._in_code = False

    @property
    def citations(self) -> list[dict[str, Any]]:
        """The cited sources, each with the spans of its supporting words."""
        marks = dict(self._marks)
        if self.quotation:
            marks |= {
                number: set(part.spans) for number, part in quoted_excerpts(self.quotation, self._excerpts).items()
            }
        return [{"number": number, "spans": _joined(spans)} for number, spans in marks.items()]

    def push(self, text: str) -> str:
        """Takes the model's next text, and returns what can be shown."""
        *complete, rest = text.split("\n")
        shown = ""
        for line in complete:
            self._line += line
            shown += self.finish()
            if self.quotation:
                return shown
            shown += "\n"
        self._line += rest
        held = _UNFINISHED.search(self._line, max(len(self._line) - _HELD_CHARACTERS, 0))
        return shown + self._release(self._line[: held.start()] if held else self._line, ended=False)

    def finish(self, *, may_quote: bool = True) -> str:
        """Ends the line, and returns what was held back. ``may_quote``: the text has not been cut off."""
        self._may_quote &= may_quote
        shown = self._release(self._line, ended=True)
        if self._line.count("```") % 2:
            self._in_code = not self._in_code
        self._line, self._sent, self._cited = "", 0, 0
        return shown

    def _release(self, line: str, *, ended: bool) -> str:
        shown = ""
        if self.quotation:
            return ""
        if not self._in_code:
            line = without_citations(line)
            offset = max(self._cited, self._sent - _SENTENCE_CHARACTERS)
            spans = sentences(line[offset:])
            for start, end in spans if ended else spans[:-1]:
                self._cited = offset + end
                if self._cited >= self._sent:
                    sentence = line[offset + start : self._cited]
                    shown += line[self._sent : self._cited] + self._cite(sentence)
                    self._sent = self._cited
                    if self._quotes(sentence):
                        return shown
        shown += line[self._sent :]
        self._sent = max(self._sent, len(line))
        return shown

    def _quotes(self, sentence: str) -> bool:
        """Looks for the list that the first sentence rests on, and returns whether there is one."""
        if self._may_quote:
            self._may_quote = False
            self.quotation = supporting_list(self._excerpts, self._marks, sentence)
        return self.quotation is not None

    def _cite(self, sentence: str) -> str:
        """Returns the citation of the excerpt that supports a sentence best; '' if none does, if that lacks one of the sentence's
        numbers, or if all names are invented."""
        if sentence.endswith((":", "?", "|")) or _DECLINES.search(fold_in_place(sentence)) or not self._stems:
            return ""
        stems = _stems(_NUMBERING.sub("", sentence))
        numbers = {stem for stem in stems if stem[0].isdecimal()}
        weights = Counter(
            {stem: _NUMBER_WEIGHT if stem in numbers and not _YEAR.fullmatch(stem) else 1 for stem in stems}
        )
        shared = [sum(weights[stem] for stem in its) for its in self._stems]
        best = max(range(len(shared)), key=lambda index: (shared[index], numbers <= self._stems[index]))
        if not shared[best] or shared[best] < _SUPPORTED_SHARE * weights.total():
            return ""
        names, known = _stems(" ".join(_NAME.findall(sentence))), set[str]().union(*self._stems)
        if not numbers <= self._stems[best] or (names and not numbers and names.isdisjoint(known)):
            return ""
        marks = list(_supporting(self._sentences[best], weights))
        if not marks and shared[best] < _LABEL_SHARE * weights.total():
            return ""
        self._marks[best + 1].update(marks)
        date = self._excerpts[best].date
        as_of = "" if date in self._told_dates else f" ({reply('as_of', self._language).format(date)})"
        self._told_dates.add(date)
        return f" [{best + 1}]{as_of}"


def _supporting(candidates: Sequence[Sequence[_Word]], weights: Counter[str]) -> Iterator[Span]:
    """Yields the shared words of the sentence that shares most, and of each further one that adds more than a word."""
    left, least = weights.copy(), 1
    for words in sorted(candidates, key=lambda words: -_shared_weight(words, weights)):
        if _shared_weight(words, left) >= least:
            yield from (word.span for word in words if word.stem in weights)
            for word in words:
                del left[word.stem]
            least = 2


def _shared_weight(words: Sequence[_Word], weights: Counter[str]) -> int:
    return sum(weights[stem] for stem in {word.stem for word in words})


def _words(text: str, span: Span) -> Iterator[_Word]:
    for match in _WORD.finditer(fold_in_place(text), *span):
        if match[0][0].isdecimal():
            for number in _numbers(match[0], afternoon=bool(_AFTERNOON.match(match.string, match.end()))):
                yield _Word(number, match.span())
        elif match[0] in _SMALL_NUMBERS:
            yield _Word(_SMALL_NUMBERS[match[0]], match.span())
        elif match[0] not in _STOP_WORDS:
            yield _Word(match[0].removesuffix("s")[:_STEM_CHARACTERS], match.span())


def _numbers(written: str, *, afternoon: bool) -> list[str]:
    """Returns a number or time in one spelling, or the three parts of a date."""
    first, *others = re.split("[.,:]", _NUMBER_FORMATTING.sub("", written))
    if len(others) > 1:
        return [part.lstrip("0") or "0" for part in (first, *others)]
    if afternoon and len(first) <= 2 and int(first) < _NOON:
        first = str(int(first) + _NOON)
    return [".".join([first, *others])]


def _stems(text: str) -> set[str]:
    return {word.stem for word in _words(text, (0, len(text)))}


def _joined(spans: set[Span]) -> list[list[int]]:
    joined: list[list[int]] = []
    for start, end in sorted(spans):
        if joined and start - joined[-1][1] <= _JOINED_CHARACTERS:
            joined[-1][1] = end
        else:
            joined.append([start, end])
    return joined
