"""Finds the tables on the sheets of a spreadsheet in any format. Only cells with text are stored, so empty ones cost nothing."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby, pairwise

from dcnr.documents.content.passages import check_size
from dcnr.documents.readers.cell_colors import Paint, legend, meanings
from dcnr.documents.readers.doubts import COLORED_CELLS, LEFT_OUT, is_color_coded, is_colored, joined_note
from dcnr.documents.readers.indentation import SLACK_CHARACTERS
from dcnr.documents.readers.indented_lists import indented_lists
from dcnr.documents.readers.passages import Block, Extracted
from dcnr.documents.readers.table_headers import is_column_name, value_kind
from dcnr.documents.readers.tables import Cell, check_slots, table_blocks
from dcnr.documents.readers.typography import BOXES

COLUMNS_MOST = 1 << 14
STRUCK = f"{LEFT_OUT}struck text"
HIDDEN = f"{LEFT_OUT}hidden cells or sheets"
UNCOMPUTED = "formulas without a saved result were left out: save it again in a spreadsheet program"
ERRORS = "some formulas show errors"
DRAWINGS = f"{LEFT_OUT}pictures or other drawings"
COMMENTS = f"{LEFT_OUT}comments"
CONDITIONAL = "text that only a conditional format strikes out was read as valid"
UNFORMATTED = "some numbers or dates were read without their format"
_DEFAULT_NAME = re.compile(r"(?i)(sheet|tabelle(nblatt)?|feuil(le)?|hoja|foglio|blad|planilha|arkusz|лист) ?\d*")
_COMPARED_ROWS = 10
"""Number of rows at each end of a table that decide whether it goes on after an empty row."""
_TOP_ROWS = 3
"""Number of rows among which the header of a table is looked for when it stands beside another."""

_Rows = list[tuple[int, dict[int, Cell]]]
"""Rows in ascending order: the number of each, and its cells by column."""


@dataclass(slots=True, kw_only=True)
class Sheet:
    """The cells that have text, by row and column. The hidden rows and columns are in ascending order."""

    name: str = ""
    cells: dict[tuple[int, int], Cell] = field(default_factory=dict)
    hidden_rows: list[int] = field(default_factory=list)
    hidden_columns: list[int] = field(default_factory=list)
    paints: dict[int, list[Paint]] = field(default_factory=dict)
    """The fills of each row that has text. Of a row without colors, only as much is kept as tells it from a legend's."""
    _characters: int = 0

    def add(self, row: int, column: int, cell: Cell) -> None:
        if cell.text.strip():
            self._characters += len(cell.text) + len(" | ")
            check_size(self._characters)
            self.cells[row, column] = cell

    def paint(self, row: int, paints: list[Paint]) -> None:
        if written := [paint for paint in paints if paint.text.strip()]:
            self.paints[row] = paints if any(is_colored(paint.fill) for paint in paints) else written[:2]


def extracted(sheets: list[Sheet], doubts: set[str]) -> Extracted:
    """Returns the tables of each sheet, with its name as their heading."""
    blocks = []
    sheets = [sheet for sheet in sheets if sheet.cells]
    for sheet in sheets:
        if len(sheets) > 1 or not _DEFAULT_NAME.fullmatch(sheet.name):
            blocks.append(Block(sheet.name, level=1))
        _read_colors(sheet, doubts)
        rows: dict[int, dict[int, Cell]] = {}
        for (row, column), cell in sorted(sheet.cells.items()):
            top, height = _visible(row, cell.rows, sheet.hidden_rows)
            left, width = _visible(column, cell.columns, sheet.hidden_columns)
            if height > 0 and width > 0:
                rows.setdefault(top, {})[left] = cell._replace(
                    text=cell.text.translate(BOXES), rows=height, columns=width
                )
            else:
                doubts.add(HIDDEN)
        for band in _stacked(list(rows.items())):
            for side in _side_by_side(band):
                for table in _stacked(side):
                    blocks += table_blocks(_dense(table), doubts=doubts)
    return Extracted(indented_lists(blocks), note=joined_note(doubts))


def _read_colors(sheet: Sheet, doubts: set[str]) -> None:
    """Writes into the cells what the sheet's legend says about their fills. Bold cells are headers, whose fills say nothing."""
    entries = legend(sheet.paints)
    colors, last_column = dict(entries.values()), max(column for _, column in sheet.cells)
    for row, paints in sheet.paints.items():
        if is_color_coded([(paint.text, paint.fill) for paint in paints if paint.fill not in colors]):
            doubts.add(COLORED_CELLS)
        if row in entries:
            continue
        for column, meaning in meanings(paints, colors, last_column):
            cell = sheet.cells.get((row, column), Cell(""))
            if not cell.header:
                text = f"{cell.text} ({meaning})" if cell.text else meaning
                sheet.add(row, column, cell._replace(text=text, color=""))


def _visible(start: int, length: int, hidden: list[int]) -> tuple[int, int]:
    """Returns start and length of a span when the hidden rows or columns are taken out."""
    before = bisect_left(hidden, start)
    return start - before, length - (bisect_left(hidden, start + length) - before)


def _runs(spans: Iterable[tuple[int, int]]) -> dict[int, int]:
    """Maps the start of each span (start, length) to the start of its run of spans without a gap."""
    runs, first, end = {}, 0, -1
    for start, length in sorted(spans):
        if start > end:
            first = start
        runs[start], end = first, max(end, start + length)
    return runs


def _columns(rows: _Rows) -> set[int]:
    return {column for _, cells in rows for column in cells}


def _stacked(rows: _Rows) -> list[_Rows]:
    """Divides rows at empty ones, except where the table goes on."""
    runs = _runs({(number, cell.rows) for number, cells in rows for cell in cells.values()})
    tables: list[_Rows] = []
    lines: _Rows = []  # Rows of one cell, which are paragraphs unless the table goes on below them.
    for _, run in groupby(rows, lambda row: runs[row[0]]):
        band = list(run)
        if all(len(cells) == 1 for _, cells in band):
            lines += band
            continue
        if tables and _continues(tables[-1], lines + band):
            tables[-1] += lines + band
        else:
            tables += [*([line] for line in lines), band]
        lines = []
    return [*tables, *([line] for line in lines)]


def _continues(table: _Rows, band: _Rows) -> bool:
    """Whether the rows below an empty row have the columns of the table above it, and no header of their own."""
    sample = table[:_COMPARED_ROWS] + table[_COMPARED_ROWS:][-_COMPARED_ROWS:]
    header, *body = [cells for _, cells in sample if len(cells) > 1] or [{}]
    first, *rest = [cells for _, cells in band if len(cells) > 1]
    columns, known = _columns(band), _columns(sample)
    if not columns - {min(known) - 1} <= known:  # The header's corner may be empty.
        return False
    if body and _begins_group([cells for _, cells in band], body[-1], header):
        return True
    if rest and (all(cell.header for cell in first.values()) or len(columns) == 2 < len(known)):
        return False
    if not body:
        return True
    if any(header.get(column) == cell for column, cell in first.items()):
        return False
    if any(value_kind(cell.text) not in ("", "year") for cell in first.values()):
        return True
    if any(cells.get(column) == cell for cells in body for column, cell in first.items()):
        return True
    has_names = any(is_column_name(cell.text) for cell in first.values())
    has_numbers = any(value_kind(cell.text) for cells in body[-1:] + rest for cell in cells.values())
    has_title = len(band[0][1]) == 1
    return not rest or all(cell.header for cell in header.values()) or not (has_names or has_numbers or has_title)


def _begins_group(band: list[dict[int, Cell]], last: dict[int, Cell], header: dict[int, Cell]) -> bool:
    """Whether rows begin with a name below which the next is indented, as the ``last`` row of the table above is."""
    name, *members = (cells[min(cells)] for cells in (*band[:2], last))
    is_outdented = all(member.indentation - name.indentation >= SLACK_CHARACTERS for member in members)
    return is_outdented and set(header.values()).isdisjoint(cell for cells in band[:2] for cell in cells.values())


def _side_by_side(rows: _Rows) -> Iterator[_Rows]:
    """Divides rows at the empty columns that separate tables. Others only space the columns of one table."""
    runs = _runs({(column, cell.columns) for _, cells in rows if len(cells) > 1 for column, cell in cells.items()})
    check_slots(len(rows) * len(runs))
    for start in sorted(set(runs.values()))[1:]:
        left, right = _within(rows, range(start)), _within(rows, range(start, max(_columns(rows)) + 1))
        keys = [cells[start].text for _, cells in right if start in cells]
        has_keys = len(set(keys)) == len(right) > 1 and not any(map(value_kind, keys))
        has_own_rows = right[-1][0] > left[-1][0] or right[0][0] > left[:2][-1][0]
        key_column = min(_columns(left), default=start)
        tops = [(cells.get(key_column), cells.get(start)) for _, cells in rows[:_TOP_ROWS]]
        repeats_name = any(name and name == other and not value_kind(name.text) for name, other in tops)
        if len(_columns(left)) > 1 and (has_own_rows or ((has_keys or repeats_name) and start + 1 in runs)):
            yield left
            rows = right
    yield rows


def _within(rows: _Rows, columns: range) -> _Rows:
    parts = ((number, {at: cell for at, cell in cells.items() if at in columns}) for number, cells in rows)
    return [(number, cells) for number, cells in parts if cells]


def _dense(rows: _Rows) -> list[list[Cell]]:
    """Returns rows as :func:`table_blocks` takes them: with the empty cells and rows, and without the covered cells."""
    numbers, columns = [number for number, _ in rows], sorted(_columns(rows))
    check_slots(len(rows) * len(columns))
    free_from = [0] * len(columns)
    dense: list[list[Cell]] = [[] for _ in rows]
    for top, (number, cells) in enumerate(rows):
        for left, column in enumerate(columns):
            if free_from[left] <= top:
                cell = cells.get(column, Cell(""))
                bottom, right = bisect_left(numbers, number + cell.rows), bisect_left(columns, column + cell.columns)
                free_from[left:right] = [bottom] * (right - left)
                dense[top].append(cell._replace(rows=bottom - top, columns=right - left))
    runs = _runs({(number, cell.rows) for number, cells in rows for cell in cells.values()})
    gaps = [top for top, (above, number) in enumerate(pairwise(numbers), 1) if runs[above] != runs[number]]
    if len(gaps) < len(rows) / 2:  # More of them only space the rows.
        for top in reversed(gaps):
            dense.insert(top, [])
    return dense
