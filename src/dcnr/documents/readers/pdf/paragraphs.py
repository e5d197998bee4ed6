"""Recovers paragraphs from the lengths of lines and the gaps between them."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from dcnr.documents.content.quoted_text import header_fields
from dcnr.documents.readers.lists import GLYPH_BULLET, MARKER
from dcnr.documents.readers.passages import Block
from dcnr.documents.readers.pdf.bidi import is_right_to_left
from dcnr.documents.readers.pdf.hyphenation import Hyphenation, is_broken
from dcnr.documents.readers.pdf.layout import Page, Table, TextLine, text_line

_LEAST_LEADING_EM = 0.9
"""A distance between baselines up to this is not the line spacing, but comes from columns or superscripts."""
_PARAGRAPH_GAP = 1.25
"""Distance between baselines from which a paragraph ends, as a multiple of the line spacing."""
_CHARACTER_EM = 0.7
"""Generous estimate of the width of a character."""
_WORD_SLACK_CHARACTERS = 2
"""Room that a word needs at the end of a line beyond its own characters."""
_MARGIN_LINES = 3
"""Number of lines before and after a line from which its right margin is estimated."""
_OUTLINE_EM = 14
"""Width limit of the lines of a list that has no markers. Even narrow columns of prose have wider ones."""
_LONGEST_ITEM_EM = 20
"""Width limit of the one line among them that seems to be wrapped, because it is the longest."""
_MENDING_BLOCKS = 5
"""Number of blocks in which the rest of a divided word is looked for."""


class Paragraph(NamedTuple):
    text: str
    size: int
    start: float
    """Where the paragraph's marker or its outermost line begins. For right-to-left text, it is the negated right edge."""


def with_paragraphs(items: list[TextLine | Table], page: Page) -> Iterator[Paragraph | Table]:
    """Yields the paragraphs and tables of a page's ``items``."""
    starts: dict[TextLine, float] = defaultdict(float)
    for spans in page.lines:
        line = text_line(spans)
        starts[line] = -spans[-1].right if is_right_to_left(line.text) else spans[0].left
    lines: list[TextLine] = []
    for item in items:
        if isinstance(item, Table):
            yield from _paragraphs(lines, starts)
            yield item
            lines = []
        else:
            lines.append(item)
    yield from _paragraphs(lines, starts)


def _paragraphs(lines: list[TextLine], starts: dict[TextLine, float]) -> Iterator[Paragraph]:
    """Joins lines into paragraphs. One ends where the size changes, a gap or an item follows, or the next word would have fit."""
    gaps = [(one.baseline - following.baseline) / (one.size or 1) for one, following in pairwise(lines)]
    leading = min((gap for gap in gaps if gap > _LEAST_LEADING_EM), default=0)
    start = 0
    for index, line in enumerate(lines):
        if index < len(gaps) and lines[index + 1].size == line.size:
            next_word = re.split(r"[\s\u2e80-\uffff]", lines[index + 1].text)[0]
            if is_broken(line.text) and next_word[:1].islower():
                continue
            word_width = _CHARACTER_EM * (len(next_word) + _WORD_SLACK_CHARACTERS) * line.size
            before, after = lines[max(index - _MARGIN_LINES, 0) : index], lines[index : index + _MARGIN_LINES + 1]
            neighbors = [one for one in before if one.baseline > line.baseline]  # Others are in another column.
            neighbors += [one for one in after if one.baseline <= line.baseline]
            room = max(one.right for one in neighbors) - line.right
            if (
                gaps[index] < _PARAGRAPH_GAP * leading
                and room < word_width
                and not _begins_outline_line(lines, index + 1, lines[start], neighbors, starts)
                and not _begins_mail_line(lines[index + 1].text, line.text)
                and not _begins_item(lines[index + 1], lines[start], line, starts)
            ):
                continue
        own = lines[start : index + 1]
        edge = starts[own[0]] if MARKER.match(own[0].text) else min(starts[part] for part in own)
        yield Paragraph("\n".join(part.text for part in own), line.size, edge)
        start = index + 1


def _begins_outline_line(
    lines: list[TextLine], index: int, first: TextLine, neighbors: list[TextLine], starts: dict[TextLine, float]
) -> bool:
    """Whether a line begins a paragraph in or beside a list of lines that are too short to be wrapped.

    ``first`` is the first line of the paragraph above it, and ``neighbors`` are the lines around it.
    """
    above, line, *below = lines[index - 1 : index + 2]
    slack = _CHARACTER_EM * line.size

    def is_short(candidate: TextLine) -> bool:
        limit_em = _LONGEST_ITEM_EM if candidate is above else _OUTLINE_EM
        return candidate.right - starts[candidate] <= limit_em * candidate.size

    if not (line.text[:1].isupper() or MARKER.match(line.text)):
        return False
    if above.text.endswith((".", ":")) and below and is_short(line) and starts[below[0]] > starts[line] + slack:
        return True  # The name of the first group.
    if MARKER.match(first.text):
        return is_short(above) and starts[line] < starts[first] - slack
    edges = sorted(round(starts[neighbor]) for neighbor in neighbors)
    is_indented = edges[-1] - edges[0] > slack and len(set(edges)) < len(edges)  # Centered lines all begin elsewhere.
    return is_indented and all(is_short(neighbor) and not MARKER.match(neighbor.text) for neighbor in neighbors)


def _begins_mail_line(text: str, above: str) -> bool:
    """Whether a line of a printed mail is a field of a header, or has other quote marks than the line above."""
    own, other = (line.removesuffix(line.lstrip("> ")).count(">") for line in (text, above))
    return own != other or bool(header_fields(text))


def _begins_item(line: TextLine, first: TextLine, last: TextLine, starts: dict[TextLine, float]) -> bool:
    """Whether a line begins an item, or only happens to begin with a number or dash. ``first`` to ``last`` is the paragraph above."""
    if not MARKER.match(line.text):
        return False
    if GLYPH_BULLET.match(line.text) or last.text.endswith(":"):
        return True
    slack, follows_stop = _CHARACTER_EM * line.size, last.text.endswith((".", ";"))
    if MARKER.match(first.text):
        return follows_stop or starts[line] < starts[first] + slack
    return follows_stop and starts[line] < starts[last] - slack


def mend_words(blocks: list[Block], hyphenation: Hyphenation) -> None:
    """Completes the words that the end of a page or column divides. Footnotes or a caption may stand between the parts."""
    for index, block in enumerate(blocks):
        if block.row or not is_broken(block.text):
            continue
        for at, following in enumerate(blocks[index + 1 : index + _MENDING_BLOCKS + 1], index + 1):
            if following.text[:1].islower() and not following.row:
                tail, _, rest = following.text.partition(" ")
                blocks[index] = block._replace(text=hyphenation.unwrap(f"{block.text}\n{tail}"))
                blocks[at] = following._replace(text=rest)
                break
