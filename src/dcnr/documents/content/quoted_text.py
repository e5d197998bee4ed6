"""Finds in the text of passages who wrote the sentences that a document quotes.

Each quoted sentence has a line of its own, which begins with ``> `` for each level of quotation. Its *attribution*
is the line that introduces it, such as "On 9 November 2026, Tom wrote:", or the sender and date of a quoted mail.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache

from dcnr.documents.content.outline import Span
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.sentences import CELL_SEPARATOR, quote_depth, sentences
from dcnr.documents.language.words import any_of, load

HEADER_LINES = 7
"""Number of lines in which the fields of one header are looked for."""
_LINE_CHARACTERS = 250
"""Length limit of a line of an attribution."""
_SPANS_MOST = 4
"""Most sentences that attribute a nested quotation; the innermost ones are kept."""
_WORDS = load("mail")
_WROTE = re.compile(rf"{any_of(_WORDS['wrote'])}|\d.*<\S+@\S+> ?:")
_FIELDS = {name: any_of(labels) for name, labels in _WORDS["fields"].items()}
_FIELD = re.compile(rf"(?:{'|'.join(f'(?P<{name}>{label})' for name, label in _FIELDS.items())})\s?[:：]")
_LABEL = re.compile(r"[>*\s]*+(?:-{2,}+[^-]++-++\s)?([^:：]{1,20}[:：])")
"""The label with which a line begins. Markdown joins a separator of dashes with the lines below it."""


def header_fields(line: str) -> set[str]:
    """Returns the fields of a mail's header that a line has: "sender", "date", "subject" or "recipient"."""
    label = _LABEL.match(line)
    if not label or not (first := _field(label[1])):
        return set()
    if CELL_SEPARATOR in line:  # The row of a table names all its columns.
        return {first}
    return {first, *(str(field.lastgroup) for field in _FIELD.finditer(fold_in_place(line[:_LINE_CHARACTERS])))}


@lru_cache(maxsize=256)
def _field(label: str) -> str | None:
    field = _FIELD.match(fold_in_place(label))
    return field.lastgroup if field else None


def names_writer(line: str) -> bool:
    """Whether a line introduces a quoted mail, as "Tom wrote:" does."""
    return _introduces(line) and bool(_WROTE.search(fold_in_place(line)))


def _introduces(line: str) -> bool:
    return line.endswith((":", "：")) and len(line) <= _LINE_CHARACTERS


def attributions(text: str) -> dict[Span, list[Span]]:
    """Returns the quoted sentences of a text, each with the sentences of its attribution, which may be none."""
    spans = sentences(text) if "> " in text else []
    lines = [text[start:end] for start, end in spans]
    attributed: dict[Span, list[Span]] = {}
    sources: dict[int, list[Span]] = {}  # By the depth of the quotation.
    lasting: set[int] = set()  # The depths whose writer is still meant after an interposed reply.
    above = 0
    for index, line in enumerate(lines):
        depth = quote_depth(line)
        if depth > above and index and _introduces(lines[index - 1]):
            introduction = _last_line(text, spans, index)
            is_writer = names_writer(text[introduction[0][0] : introduction[-1][1]])
            if is_writer or above + 1 not in lasting:
                lasting = {level for level in lasting if level <= above} | ({above + 1} if is_writer else set())
                sources = {level: source for level, source in sources.items() if level <= above}
                sources[above + 1] = introduction
        begins_header = depth and header_fields(line) and not (depth == above and header_fields(lines[index - 1]))
        if begins_header and (header := _sender_and_date(lines[index : index + HEADER_LINES])):
            sources[depth] = [spans[index + offset] for offset in header]
            lasting.discard(depth)
        sources = {level: source for level, source in sources.items() if level <= depth or level in lasting}
        if depth:
            chain = [span for level in sorted(sources) if level <= depth for span in sources[level]]
            attributed[spans[index]] = chain[-_SPANS_MOST:]
        above = depth
    return attributed


def _last_line(text: str, spans: Sequence[Span], end: int) -> list[Span]:
    """Returns the sentences of the line that ends with ``spans[end - 1]``, or only that one if the line is long."""
    last = spans[end - 1]
    start = text.rfind("\n", 0, last[0]) + 1
    if last[1] - start > _LINE_CHARACTERS:
        return [last]
    return [span for span in spans[max(0, end - _SPANS_MOST) : end] if span[1] > start]


def _sender_and_date(lines: Sequence[str]) -> list[int]:
    """Returns the indexes of the lines with a header's sender and date; none if it has no sender."""
    first: dict[str, int] = {}
    for index, line in enumerate(lines):
        if quote_depth(line) == quote_depth(lines[0]) and len(line) <= _LINE_CHARACTERS:
            first = dict.fromkeys(header_fields(line), index) | first
    return sorted({first["sender"], first.get("date", first["sender"])}) if "sender" in first else []
