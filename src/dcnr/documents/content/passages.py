"""The content of a document: the passages that were cut from a file. Also formats a question with passages for a model."""

from __future__ import annotations

import datetime
import hashlib
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

from dcnr.errors import InvalidData
from dcnr.model.recipe.chat import HAS_PASSAGES, UNMARKED_INSTRUCTION

DOCUMENT_BYTES = 3 << 20
"""Size limit of one document's passages as JSON: about 1,000 pages, and below that of a control frame."""
PASSAGE_CHARACTERS = 4000
"""Length limit of a passage's text, well above 300 tokens in any script."""
LABEL_CHARACTERS = 300
"""Length limit of a document's name, and of a title or heading."""
_PAGE_LIMIT = 2**31
"""Page numbers are below this, so that they fit a signed 32-bit integer."""
PASSAGES_INSTRUCTION = (
    "If I ask for a fact, answer in one sentence with the exact words of the passages above, "
    "followed by the passage's number in square brackets."
)
"""What a message with passages asks of the model."""
HEADING_SEPARATOR = " › "
_QUESTION = "\nQuestion: "
CITATION = re.compile(r"\[(\d+(?:, ?\d+)*)\]")
PASSAGE_ID = re.compile(r"[0-9a-f]{32}")
_DATE = re.compile(r"([0-9]{4})(?:-([0-9]{2}))?(?:-([0-9]{2}))?")
_YEAR_S = 365.2425 * 86400
_YEARS_AHEAD = 5
"""Most years by which a date that a person sets lies in the future, as that of a plan or a price list may."""
_RELEASE_YEAR = 2027
"""A clock that shows an earlier year is wrong."""
_UNPRINTABLE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
"""Control characters other than tab and line feed, and lone surrogates."""
LINK_TARGET = re.compile(r"(?i)\s\((?:https?://|[+0][\d-]{6}|[^\s()@]+@)(?:[^\s()]|\([^\s()]*\))+\)")
"""A web address, phone number or e-mail address in parentheses, as readers write it after the text of a link."""
_BULLETS = re.compile(r"(?m)^[ \t]*(?:[-–*·o>] )+|[•◦▪●○■‣⁃➢➤►❖]")
LINE_WITH_LIST = re.compile(r"\S.*(?:\n\n?(?: +|- |\(?\w{1,3}[.)] ).*)*")
"""A line, with the list that follows it."""
_STATEMENT_END = re.compile(r"""\n|[.!?…؟।]["'”’»)]*\s|[。！？]""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Passage:
    """A part of a document that is retrieved and cited as a whole."""

    title: str
    """Title of the document."""
    heading: str = ""
    page: int = 0
    """The page on which the passage begins, from 1; 0 = the document has no pages."""
    text: str

    @property
    def id(self) -> str:
        """Hash of all that a model reads of the passage, so a reference to it survives changes elsewhere in its document."""
        return hashlib.sha256(self.hashed_bytes).hexdigest()[:32]

    @property
    def hashed_bytes(self) -> bytes:
        return f"{self.title}\0{self.heading}\0{self.text}".encode()

    @property
    def with_full_label(self) -> str:
        """The text below its title and all its headings."""
        label = ", ".join(dict.fromkeys(filter(None, (self.title, self.heading))))
        return f"{label}:\n{self.text}".removeprefix(":\n")


class Inherited(NamedTuple):
    """A span of the passage with the id ``passage`` that the document has had since an edition of the time ``unix_s``."""

    passage: str
    start: int
    end: int
    unix_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class DocumentText:
    """A document as the store has it."""

    name: str
    """Name of the file, with the folders below the one that was added, separated by ``/``."""
    title: str
    source_sha256: str
    """Hash of the file, by which an unchanged one is recognized without parsing it."""
    passages: tuple[Passage, ...]
    former: tuple[Passage, ...] = ()
    """Passages of earlier editions whose text the file still has. Examples may cite them, but they are neither searched nor listed."""
    inherited: tuple[Inherited, ...] = ()
    """The text that is older than this edition."""
    changed: tuple[Passage, ...] = ()
    """Passages of a deleted edition that corrections refer to, as version 0.6.0 has stored them. Pages show them only in reviews."""

    @property
    def citable(self) -> tuple[Passage, ...]:
        return self.passages + self.former

    def to_json(self) -> dict[str, Any]:
        passages = [
            {"heading": passage.heading, "page": passage.page, "text": passage.text} for passage in self.passages
        ]
        return {"name": self.name, "title": self.title, "source_sha256": self.source_sha256, "passages": passages}

    def to_bytes(self, **more: str | int) -> bytes:
        """Returns the canonical JSON, with further fields."""
        value = self.to_json() | more
        if self.former:  # Otherwise the field is left out, because a document's id is the hash of this JSON.
            value["former"] = [asdict(passage) for passage in self.former]
        if self.changed:
            value["changed"] = [asdict(passage) for passage in self.changed]
        if self.inherited:
            value["inherited"] = self.inherited
        return json.dumps(value, ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode()

    @staticmethod
    def from_bytes(data: bytes) -> DocumentText:
        """Parses and checks a stored or sent document. Raises :class:`InvalidData`."""
        try:
            value = json.loads(data)
            name, title, source = (_text(value, key, LABEL_CHARACTERS) for key in ("name", "title", "source_sha256"))
            passages = tuple(_passage(title, row) for row in value["passages"])
            former, changed = (_titled_passages(value.get(key, ())) for key in ("former", "changed"))
            spans = value.get("inherited", ())
            inherited = tuple(Inherited(str(id), int(start), int(end), float(time)) for id, start, end, time in spans)
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError) as error:
            raise InvalidData(f"the document is malformed: {error}") from error
        if not name or not passages:
            raise InvalidData("expected a document with a name and text")
        return DocumentText(
            name=name,
            title=title,
            source_sha256=source,
            passages=passages,
            former=former,
            inherited=inherited,
            changed=changed,
        )


def _titled_passages(rows: Any) -> tuple[Passage, ...]:
    return tuple(_passage(_text(row, "title", LABEL_CHARACTERS), row) for row in rows)


def _passage(title: str, value: Any) -> Passage:
    page = value["page"]
    if type(page) is not int or not 0 <= page < _PAGE_LIMIT:
        raise InvalidData("expected a page number")
    heading, text = _text(value, "heading", LABEL_CHARACTERS), _text(value, "text", PASSAGE_CHARACTERS)
    return Passage(title=title, heading=heading, page=page, text=text)


def _text(value: Any, key: str, most: int) -> str:
    text = value[key]
    if not isinstance(text, str) or len(text) > most or _UNPRINTABLE.search(text):
        raise InvalidData(f"expected a {key} of at most {most:,} characters, without control characters")
    return text


def check_size(size_bytes: int) -> None:
    """Raises :class:`InvalidData` unless a serialized document of this size can be stored."""
    if size_bytes > DOCUMENT_BYTES:
        # The size is not named, because readers stop as soon as they are beyond the limit.
        raise InvalidData(
            f"a document has at most {DOCUMENT_BYTES >> 20} MiB of text, and this one has more: divide it",
            reason_code="too_large",
        )


def check_date(date: str) -> None:
    """Raises :class:`InvalidData` unless a document's date is empty, or a year, month or day that exists."""
    if match := _DATE.fullmatch(date):
        with suppress(ValueError):
            datetime.date(*map(int, match.groups("1")))
            return
    if date:
        raise InvalidData(
            f"expected a date such as 2025-07-31, 2025-07 or 2025, found {date[:40]!r}", reason_code="wrong_date"
        )


def check_year(date: str, unix_s: float) -> None:
    """Raises :class:`InvalidData` if a valid date is so far after the time ``unix_s`` that it must be a typing error."""
    latest = max(1970 + int(unix_s / _YEAR_S), _RELEASE_YEAR) + _YEARS_AHEAD
    if date and int(date[:4]) > latest:
        raise InvalidData(f"expected a date up to the year {latest}, found {date}", reason_code="far_date")


def with_passages(question: str, passages: Mapping[int, Passage]) -> str:
    """Returns the text that asks ``question`` about passages, given by their citation numbers."""
    if not passages:
        return question
    # Small models copy the passages instead of answering if these begin with their numbers, or if the question is not last.
    quoted = [f"{passage.with_full_label} [{number}]" for number, passage in passages.items()]
    return "\n\n".join((*quoted, PASSAGES_INSTRUCTION + _QUESTION + question))


def message_with_passages(question: Mapping[str, Any], passages: Mapping[int, Passage]) -> dict[str, Any]:
    """Returns the user message ``question`` with passages, and marks it if there are any. Serving and training both use it."""
    if not passages:
        return dict(question)
    return {**question, "content": with_passages(question["content"], passages), HAS_PASSAGES: True}


def without_passages(message: str) -> str:
    """Returns the question in a text of :func:`with_passages`, and any other text as it is."""
    for instruction in (PASSAGES_INSTRUCTION, UNMARKED_INSTRUCTION):
        message = message.rpartition(instruction + _QUESTION)[2]
    return message


def statements_of(text: str) -> list[str]:
    """Returns the lines and sentences of a text, plain. They do not depend on where a passage is cut."""
    parts = _STATEMENT_END.sub("\\g<0>\n", LINK_TARGET.sub("", text)).split("\n")
    return list(filter(None, map(plain_text, parts)))


def plain_text(text: str) -> str:
    """Returns a text without what readers render differently: bullets, quote marks, link targets and whitespace."""
    return " ".join(_BULLETS.sub(" ", LINK_TARGET.sub("", text)).split())


def link_targets(text: str) -> list[str]:
    return [target.strip() for target in LINK_TARGET.findall(text)]


def word_set(text: str) -> set[str]:
    return set(re.findall(r"\w+", text))
