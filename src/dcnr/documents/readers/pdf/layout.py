"""The parts of a page. Coordinates are in points, and grow to the right and upwards when the page's text is upright and level."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from dcnr.documents.readers.pdf.bidi import is_right_to_left
from dcnr.documents.readers.tables import Cell

BASELINE_EM = 0.25
"""Baselines up to this far apart are the same."""
COLUMN_GAP_EM = 0.75
"""A wider gap between words ends a span."""
PAGE_BREAK_SHARE = 0.25
"""A page ends in a forced break if more than this share of its height is empty below the text."""
_CHARACTER_POINTS = 6
"""Generous estimate of the width of a character, in which the indentation of cells is counted."""
STRUCK = "\u200b"
"""The text of a struck word. It keeps its place until spans are formed, so that it leaves no gap between columns."""


class Box(NamedTuple):
    left: float
    bottom: float
    right: float
    top: float

    def contains(self, x: float, y: float) -> bool:
        return self.left <= x <= self.right and self.bottom <= y <= self.top


class Rule(NamedTuple):
    """A horizontal line at y = ``position``, or a vertical one at x = ``position``."""

    position: float
    start: float
    end: float


class Span(NamedTuple):
    """Text on one baseline: a word, or words without a wide gap or a rule between them."""

    text: str
    left: float
    right: float
    baseline: float
    size: float
    bold: bool = False

    @property
    def center(self) -> tuple[float, float]:
        return (self.left + self.right) / 2, self.baseline + self.size / 3


Line = list[Span]
"""Spans from left to right."""


class Table(NamedTuple):
    """A table, the spans that it replaces, and the left and right edge of each column."""

    rows: list[list[Cell]]
    spans: list[Span]
    columns: list[tuple[float, float]]
    uncertain: bool = False
    is_continued: bool = False
    """Whether it began on an earlier page."""


class Link(NamedTuple):
    url: str
    box: Box
    last_word: str


@dataclass(slots=True)
class Page:
    lines: list[Line]
    horizontal: list[Rule]
    vertical: list[Rule]
    box: Box
    doubts: set[str]
    links: list[Link]
    is_tilted_scan: bool


class TextLine(NamedTuple):
    """A line of prose, or a paragraph."""

    text: str
    size: int
    right: float
    """Where the line ends. For right-to-left text, it is the negated left edge."""
    baseline: float


def text_line(spans: Line) -> TextLine:
    text, main = line_text(spans), max(spans, key=lambda one: len(one.text))
    return TextLine(
        text, round(main.size), -spans[0].left if is_right_to_left(text) else spans[-1].right, main.baseline
    )


def height(line: Line, page: Page) -> float:
    """Returns the position of a line, from 0 at the bottom of its page to 1 at the top."""
    return (line[0].baseline - page.box.bottom) / (page.box.top - page.box.bottom)


def by_baseline(spans: Iterable[Span]) -> list[Line]:
    """Returns lines from top to bottom, regardless of the order in which the spans were drawn."""
    lines: list[Line] = []
    for span in sorted(spans, key=lambda one: -one.baseline):
        if not lines or lines[-1][0].baseline - span.baseline > BASELINE_EM * span.size:
            lines.append([])
        lines[-1].append(span)
    return [sorted(line, key=lambda one: one.left) for line in lines]


def line_text(line: Line) -> str:
    texts = [one.text for one in line]
    return " ".join(texts[::-1] if is_right_to_left("".join(texts)) else texts)


def cell(spans: list[Span], rows: int = 1, columns: int = 1, *, edge: float | None = None) -> Cell:
    """Returns a cell. Its indentation is measured from ``edge``, if its column is aligned on the left."""
    lines = by_baseline(spans)
    indent = (lines[0][0].left - edge) / _CHARACTER_POINTS if lines and edge is not None else 0
    is_bold = bool(spans) and all(span.bold for span in spans)
    return Cell("\n".join(map(line_text, lines)), rows, columns, is_bold, indent=indent)


def is_left_aligned(column: list[Span]) -> bool:
    """Whether a column's spans share their left edges at least as much as their centers or their right edges."""
    lefts = _places(span.left for span in column)
    return lefts <= min(_places(span.center[0] for span in column), _places(span.right for span in column))


def _places(positions: Iterable[float]) -> int:
    """Counts the distinct positions, apart from rounding errors."""
    count, last = 0, -math.inf
    for position in sorted(positions):
        if position - last > 1:
            count, last = count + 1, position
    return count
