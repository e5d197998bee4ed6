"""Attaches citations to the sentences of an answer while it streams, by the words that they share with the excerpts."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from dcnr.documents.content.excerpts import Excerpt, Span
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.language.dates import YEAR, find_dates
from dcnr.documents.language.detection import FUNCTION_WORDS, reply
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.sentences import sentences
from dcnr.documents.language.words import any_of, load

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
_NUMBERING = re.compile(r"^ *\d\d?[.)] ", re.MULTILINE)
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


class _Evidence:
    """The words of an excerpt."""

    def __init__(self, excerpt: Excerpt) -> None:
        passage = excerpt.passage
        self.sentences = [list(_words(passage.text, span)) for span in excerpt.spans]
        label = f"{passage.title}\n{passage.heading}\n{excerpt.date}"
        text = _NUMBERING.sub("", excerpt.text)
        self.stems = _stems(f"{label}\n{text}")
        self._stated = _stems(f"{_without_dates(label)}\n{text}") | set(filter(_YEAR.fullmatch, self.stems))

    def has_numbers(self, sentence: str) -> bool:
        """Whether the excerpt has all numbers of a sentence. The day and month of its document only count in a date."""
        return _numbers_of(sentence) <= self.stems and _numbers_of(_without_dates(sentence)) <= self._stated


class Citer:
    """Cites ``excerpts`` by their numbers from 1. Citations that the model writes are dropped, because its prompt has no numbers.

    The first citation of each date says as of when, in ``language``.
    """

    def __init__(self, excerpts: Sequence[Excerpt], language: str = "") -> None:
        self._excerpts, self._language = excerpts, language
        self._evidence = list(map(_Evidence, excerpts))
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
        """Returns the citation of the excerpt that supports a sentence best; '' if none does, if that lacks one of the sentence's
        numbers, or if all names are invented."""
        if sentence.endswith((":", "?", "|")) or _declines(sentence) or not self._evidence:
            return ""
        sentence = _NUMBERING.sub("", sentence)
        weights = _weights(sentence)
        shared = [sum(weights[stem] for stem in evidence.stems) for evidence in self._evidence]
        if not max(shared) or max(shared) < _SUPPORTED_SHARE * weights.total():
            return ""
        nearest = (index for index, weight in enumerate(shared) if weight == max(shared))
        best = next((index for index in nearest if self._evidence[index].has_numbers(sentence)), None)
        names = _stems(" ".join(_NAME.findall(sentence)))
        invents_names = names and all(names.isdisjoint(evidence.stems) for evidence in self._evidence)
        if best is None or (invents_names and not _numbers_of(sentence)):
            return ""
        marks = list(_supporting(self._evidence[best].sentences, weights))
        if not marks and shared[best] < _LABEL_SHARE * weights.total():
            return ""
        self._marks[best + 1].update(marks)
        date = self._excerpts[best].date
        as_of = reply("as_of", self._language).format(date)
        is_told = date in self._told_dates or as_of.casefold() in sentence.casefold()
        self._told_dates.add(date)
        return f" [{best + 1}]" if is_told else f" [{best + 1}] ({as_of})"


def goes_beyond(answer: str, excerpts: Sequence[Excerpt]) -> bool:
    """Whether a part of an answer says that the excerpts lack something, or has a number that none of them has."""
    stated = set[str]().union(*(_Evidence(excerpt).stems for excerpt in excerpts))
    return _declines(answer) or not _numbers_of(_NUMBERING.sub("", without_citations(answer))) <= stated


def has_all_words(question: str, excerpt: Excerpt) -> bool:
    """Whether one sentence of an excerpt has all content words of a question, and so may well answer it."""
    asked = _stems(question)
    return any(asked <= {word.stem for word in words} for words in _Evidence(excerpt).sentences)


def _declines(sentence: str) -> bool:
    return bool(_DECLINES.search(fold_in_place(sentence)))


def _weights(text: str) -> Counter[str]:
    numbers = {stem for stem in _numbers_of(text) if not _YEAR.fullmatch(stem)}
    return Counter({stem: _NUMBER_WEIGHT if stem in numbers else 1 for stem in _stems(text)})


def _numbers_of(text: str) -> set[str]:
    return {stem for stem in _stems(text) if stem[0].isdecimal()}


def _without_dates(text: str) -> str:
    for mention in reversed(find_dates(text)):
        text = f"{text[: mention.start]},{text[mention.end :]}"
    return text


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
            for number in _canonical_numbers(match[0], afternoon=bool(_AFTERNOON.match(match.string, match.end()))):
                yield _Word(number, match.span())
        elif match[0] in _SMALL_NUMBERS:
            yield _Word(_SMALL_NUMBERS[match[0]], match.span())
        elif match[0] not in _STOP_WORDS:
            yield _Word(_truncation_stem(match[0]), match.span())


def _truncation_stem(word: str) -> str:
    return word.removesuffix("s")[:_STEM_CHARACTERS]


def _canonical_numbers(written: str, *, afternoon: bool) -> list[str]:
    """Returns a number or time in one spelling, so "7:30" differs from "7". A date gives its three parts."""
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
