"""Decides what a document inherits from the edition that it replaces: former passages, the age of its text, and a producer's decisions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property

from dcnr.documents.content.passages import (
    HEADING_SEPARATOR,
    LINE_WITH_LIST,
    DocumentText,
    Inherited,
    Passage,
    link_targets,
    plain_text,
    statements_of,
    word_set,
)
from dcnr.documents.language.sentences import CELL_SEPARATOR

FIRST_READER = 1
_FORMER_PASSAGES = 3000
"""Most former passages that an edited file keeps, the newest first: about as many as the longest document has."""


_Statement = tuple[str, str]
"""The title and the headings of a section, and a sentence, line or link target in it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Details:
    """What can change about a document while its text and id stay."""

    reader: int = FIRST_READER
    """Version of the readers that have last read the file."""
    found_date: str = ""
    corrected_date: str | None = None
    """A producer's date; '' = it has none, whatever was found."""
    keeps_addressing: bool = False
    """Whether a producer has kept the sentences that address the assistant. A changed file may have others, so it ends that."""

    @property
    def date(self) -> str:
        return self.found_date if self.corrected_date is None else self.corrected_date

    def after(self, previous: Details, *, same_file: bool) -> Details:
        """Returns these details with the decisions about the previous edition. Entries of version 0.6.0 and older also pass a
        corrected date on to a changed file, unless that gives a new one."""
        if same_file:
            return replace(self, corrected_date=previous.corrected_date, keeps_addressing=previous.keeps_addressing)
        if self.found_date in ("", previous.found_date):
            return replace(self, corrected_date=previous.corrected_date)
        return self


class Ages:
    """The times at which the parts of a document's text first appeared. ``stored_unix_s`` is the time of this edition."""

    def __init__(self, document: DocumentText, stored_unix_s: float) -> None:
        self._stored_unix_s = stored_unix_s
        self._spans: dict[str, list[Inherited]] = defaultdict(list)
        for span in document.inherited:
            self._spans[span.passage].append(span)

    def appeared_unix_s(self, passage: str, position: int) -> float:
        """Returns the time of the character at ``position`` in the passage with this id."""
        times = (span.unix_s for span in self._spans.get(passage, ()) if span.start <= position < span.end)
        return next(times, self._stored_unix_s)


class _Content:
    """What an edition says, apart from where its passages are cut."""

    def __init__(self) -> None:
        self.statements: set[_Statement] = set()
        self.words: set[str] = set()
        self._parts: dict[str, list[str]] = defaultdict(list)

    def add(self, section: str, text: str) -> None:
        self.statements |= _statements(section, text)
        self.words |= word_set(f"{section} {text}")
        self._parts[section].append(plain_text(text))

    @cached_property
    def _texts(self) -> dict[str, str]:
        return {section: f" {' '.join(parts)} " for section, parts in self._parts.items()}

    def has(self, section: str, text: str) -> bool:
        """Whether a section has all words of a text in a row. No text is added after the first call."""
        return f" {plain_text(text)} " in self._texts.get(section, "")


class Succession:
    """Finds what ``document`` inherits from the edition ``previous``, which was stored at ``stored_unix_s``."""

    def __init__(
        self, previous: DocumentText, stored_unix_s: float, document: DocumentText, *, same_reader: bool
    ) -> None:
        self.document = document
        """The document, which has ``inherited`` and ``former`` once all steps are taken."""
        self._previous, self._ages, self._same_reader = previous, Ages(previous, stored_unix_s), same_reader
        self._same_file = previous.source_sha256 == document.source_sha256
        self._before, self._after = _Content(), _Content()

    def steps(self) -> Iterator[None]:
        """Does the work, and yields after each passage, so that the caller can pause."""
        yield from self._date_paragraphs()
        yield from self._keep_former()

    def _date_paragraphs(self) -> Iterator[None]:
        """Makes each paragraph as old as its newest statement, because "From May it is 110." changes the sentence before it."""
        times: dict[_Statement, float] = {}
        for passage in self._previous.passages:
            id, section = passage.id, _section(self.document, passage)
            for paragraph in LINE_WITH_LIST.finditer(passage.text):
                unix_s = self._ages.appeared_unix_s(id, paragraph.start())
                for statement in _statements(section, paragraph[0]):
                    times[statement] = min(times.get(statement, unix_s), unix_s)
            yield
        newest_unix_s = max(times.values(), default=0.0)
        spans: list[Inherited] = []
        for passage in self.document.passages:
            id, section, last_unix_s = passage.id, _section(self.document, passage), None
            for paragraph in LINE_WITH_LIST.finditer(passage.text):
                # Older readers may have dropped the targets of links.
                statements = _statements(section, paragraph[0], with_links=self._same_reader)
                # An unchanged file has no new text, whatever newer readers make of it.
                if not (self._same_file or statements <= times.keys()):
                    last_unix_s = None
                    continue
                unix_s = max((times.get(statement, newest_unix_s) for statement in statements), default=newest_unix_s)
                start = spans.pop().start if unix_s == last_unix_s else paragraph.start()
                spans.append(Inherited(id, start, paragraph.end(), unix_s))
                last_unix_s = unix_s
            yield
        self.document = replace(self.document, inherited=tuple(spans))

    def _keep_former(self) -> Iterator[None]:
        """Keeps the replaced passages. If the file has changed, only those whose text it still has, so that deleted text is deleted."""
        current = {passage.id for passage in self.document.passages}
        former = {passage.id: passage for passage in self._previous.citable if passage.id not in current}
        kept = list(former.values()) if self._same_file else []
        if former and not self._same_file:
            for content, edition in ((self._before, self._previous), (self._after, self.document)):
                for passage in edition.passages:
                    content.add(_section(edition, passage), passage.text)
                    yield
            untouched_words = self._after.words - _words(self._before.statements - self._after.statements)
            for passage in former.values():
                if len(kept) < _FORMER_PASSAGES and self._remains(passage, untouched_words):
                    kept.append(passage)
                yield
        self.document = replace(self.document, former=tuple(kept))

    def _remains(self, passage: Passage, untouched_words: set[str]) -> bool:
        """Whether an edit has left the text of an earlier passage as it was."""
        section = _section(self.document, passage)
        statements = _statements(section, passage.text)
        if self._after.has(section, passage.text):
            links = statements - _statements(section, passage.text, with_links=False)
            return links <= self._after.statements
        # The rows of a table need not be adjacent, because each of its passages repeats the caption.
        if self._before.has(section, passage.text) and CELL_SEPARATOR not in passage.text:
            return False
        # What only earlier readers have written, such as a row with another header, stays if the edit touches none of its words.
        lacking = statements - self._after.statements
        return not lacking or _words(lacking | {(section, section)}) <= untouched_words


def _section(document: DocumentText, passage: Passage) -> str:
    """Returns the title and the headings above a passage. The file's name, which stands in for a missing title, is left out."""
    labels = passage.title, *passage.heading.split(HEADING_SEPARATOR)
    stem = document.name.rpartition("/")[2].rpartition(".")[0]
    return HEADING_SEPARATOR.join(plain_text(label) for label in labels if label not in ("", stem))


def _statements(section: str, text: str, *, with_links: bool = True) -> set[_Statement]:
    targets = link_targets(text) if with_links else []
    return {(section, part) for part in statements_of(text) + targets}


def _words(statements: set[_Statement]) -> set[str]:
    return word_set(" ".join(text for _, text in statements))
