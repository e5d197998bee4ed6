"""Gives the cells of a sheet the meaning that a legend states for their color, and finds colors that nothing explains."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dcnr.documents.readers.doubts import is_colored
from dcnr.documents.readers.table_headers import Row, filled, is_marked

UNEXPLAINED = "the colors of some cells may have a meaning, which was not read"
_STRIPED_ROWS = 3
"""Least number of rows in which two colors that alternate are stripes."""


class Paint(NamedTuple):
    """Neighboring cells of a sheet's row that have the same text and fill."""

    columns: range
    text: str
    fill: str


def legend(rows: dict[int, list[Paint]]) -> dict[int, tuple[str, str]]:
    """Returns the color and its meaning for each row of a legend: an empty colored cell, and a plain text to its right.

    Such rows must be set apart by an empty row, or by a caption below one, because a row of a plan may look the same.
    """
    entries, is_apart, previous = {}, True, -1
    for number, row in sorted(rows.items()):
        shown = [paint for paint in row if paint.text.strip() or is_colored(paint.fill)]
        is_apart = is_apart or number > previous + 1
        previous = number
        match shown:
            case [Paint(text="") as sample, label] if is_apart and not is_colored(label.fill):
                if sample.columns == range(label.columns.start - 1, label.columns.start):
                    entries[number] = sample.fill, label.text.strip("=:- ")
            case [_, _, *_]:
                is_apart = False
    # A single color may be the ornament of a title.
    return entries if len(dict(entries.values())) == len(entries) > 1 else {}


def meanings(row: list[Paint], colors: dict[str, str], last_column: int) -> Iterator[tuple[int, str]]:
    """Yields the columns of a row that have one of the legend's ``colors``, each with its meaning."""
    for paint in row:
        if paint.fill in colors:
            for column in range(paint.columns.start, min(paint.columns.stop, last_column + 1)):
                yield column, colors[paint.fill]


def has_color_code(rows: Sequence[Row]) -> bool:
    """Whether colors single out some rows or cells with text. Stripes, colored columns and bold rows are decoration."""
    rows = [row for row in rows if len(filled(row)) > 1 and not is_marked(row)]
    stripes: dict[tuple[int, int], str] = {}
    period = 2 if len(rows) >= _STRIPED_ROWS else 1
    for number, row in enumerate(rows):
        for column, slot in enumerate(row):
            if slot.text and stripes.setdefault((number % period, column), slot.color) != slot.color:
                return True
    if period == 1:
        return False
    pairs = zip(rows[0][1:], rows[1][1:], strict=True)  # A stripe changes the color of every cell.
    return len({upper.color != slot.color for upper, slot in pairs if upper.text and slot.text}) > 1
