"""Finds the quotations that only the text shows: typed ``>`` marks, and mails below a header or a "wrote:" line."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from dcnr.documents.content.quoted_text import HEADER_LINES, header_fields, names_writer
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load
from dcnr.documents.readers.passages import Block

_WORDS = load("mail")
_MARKS = re.compile(r"\s{0,3}((?:>\s?)*>)(?![=>])\s?")
_NO_MARK = re.compile(r"\s*>(\d|From )")
"""A comparison, or the escape of a mailbox file. Among quoted lines, it is a mark all the same."""
_SEPARATOR = re.compile(rf"[-_=]{{2,}}\s*{any_of(_WORDS['separator'])}|begin forwarded message:")
_OPENER = re.compile(rf"{any_of(_WORDS['opener'])} .*\d")
_ADDRESS = re.compile(r"\w@\w")
_MACHINE_WRITTEN = re.compile(rf"{_ADDRESS.pattern}|\d:\d\d")
"""An address or a time of day, which mail programs write above a quoted mail, and people rarely do."""
_DATE = re.compile(r"\d{4}|\d[./]\d")
_PROSE = re.compile(r" \S+ \S*\w\w[.!?:]\Z|。\Z")


class _Line(NamedTuple):
    number: int
    """The index of the line's block."""
    block: Block
    text: str


def split_at_marks(block: Block) -> Iterator[Block]:
    """Divides a paragraph where its number of typed ``>`` marks changes, and turns the marks into depths."""
    if ">" not in block.text or not block.is_prose:
        yield block
        return
    lines: list[tuple[int, str]] = []
    for line in block.text.split("\n"):
        marks = _MARKS.match(line)
        if marks and ((lines and lines[-1][0]) or not _NO_MARK.match(line)):
            lines.append((marks[1].count(">"), line[marks.end() :]))
        else:
            lines.append((0, line))
    for depth, run in groupby(lines, lambda line: line[0]):
        text = "\n".join(line for _, line in run)
        for paragraph in re.split(r"\n\s*\n", text) if depth else [text]:
            yield block._replace(text=paragraph, quote=block.quote + depth)


def with_quotes(blocks: Iterable[Block], *, is_mail: bool = False) -> list[Block]:
    """Returns the blocks with their depths of quotation. ``is_mail``: they are the body of a mail."""
    parts = [part for block in blocks for part in split_at_marks(block)]
    lines = [_Line(number, part, text) for number, part in enumerate(parts) for text in _lines(part)]
    marked = []
    pairs = zip(lines, _unmarked_depths(lines, is_mail=is_mail), strict=True)
    for (number, depth), run in groupby(pairs, lambda pair: (pair[0].number, pair[1])):
        text = "\n".join(line.text for line, _ in run)
        marked.append(parts[number]._replace(text=text, quote=parts[number].quote + depth))
    return marked


def _lines(block: Block) -> list[str]:
    """Returns the lines of a block that have text. A "wrote:" line that was wrapped is joined."""
    lines = [line for line in block.text.split("\n") if line.strip()] or [block.text]
    if len(lines) > 1 and names_writer(lines[-1].strip()):
        first, second = (_OPENER.match(fold_in_place(line.strip())) for line in lines[-2:])
        if first and not second:
            lines[-2:] = [" ".join(lines[-2:])]
    return lines


def _unmarked_depths(lines: Sequence[_Line], *, is_mail: bool) -> Iterator[int]:
    """Yields 1 for each line of a quoted mail that has no marks, and 0 for the others.

    Nothing shows where such a mail ends. In a mail it runs to the end, and in another document to the next heading.
    """
    is_inside = False
    follows_header, follows_prose = is_mail, False  # Without either, a header is the document's own.
    has_sender = False
    cited: int | None = None  # The number of a block that a person has introduced as a quotation.
    for index, line in enumerate(lines):
        text = line.text.strip()
        is_inside = is_inside and (is_mail or not line.block.level)
        if is_inside or line.block.quote or line.block.is_code or line.number == cited:
            yield int(is_inside or line.number == cited)
            continue
        following = lines[index + 1] if index + 1 < len(lines) else None
        is_unmarked = following is not None and not following.block.quote
        if fields := header_fields(text):
            header = [near.text for near in lines[index : index + HEADER_LINES] if not near.block.quote]
            is_foreign = follows_header or (follows_prose and any(map(_MACHINE_WRITTEN.search, header)))
            is_inside = is_foreign and _is_header(header)
            has_sender |= "sender" in fields
        elif text:
            follows_header |= has_sender
            follows_prose = follows_prose or bool(_PROSE.search(text))
        if is_unmarked and text.startswith(("--", "__", "==", "Begin")) and _SEPARATOR.match(fold_in_place(text)):
            is_inside = True
        yield int(is_inside)
        if following and is_unmarked and names_writer(text):
            if _is_by_mail_program(text, is_mail=is_mail):
                is_inside = True
            elif _DATE.search(text) and following.number != line.number and not following.block.level:
                cited = following.number


def _is_by_mail_program(introduction: str, *, is_mail: bool) -> bool:
    """Whether a "wrote:" line is a program's. Outside of a mail, a time or a date alone may be that of an event."""
    signs = _MACHINE_WRITTEN.search(introduction), _DATE.search(introduction)
    return bool(_ADDRESS.search(introduction)) or (any(signs) if is_mail else all(signs))


def _is_header(lines: Sequence[str]) -> bool:
    """Whether lines begin with the header of a mail, as opposed to a form or a journey with "From:" and "To:"."""
    fields = [header_fields(line) for line in lines]
    senders = [index for index, own in enumerate(fields) if "sender" in own]
    if not senders or not all(fields[: senders[0]]):
        return False
    known = set[str]().union(*fields)
    return {"date", "subject"} <= known or ("@" in lines[senders[0]] and bool(known & {"date", "subject"}))
