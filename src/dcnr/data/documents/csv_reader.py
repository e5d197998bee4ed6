"""Reads CSV and TSV files."""

from __future__ import annotations

import csv
import io
from itertools import islice

from dcnr.data.documents.passages import Extracted
from dcnr.data.documents.sheets import Sheet, extracted
from dcnr.data.documents.tables import Cell
from dcnr.data.tables.dialect import LINES, SEPARATOR_LINE, likely_separator, rows_of
from dcnr.decoding import decoded


def read_csv(data: bytes) -> Extracted:
    return extracted(*sheets_of(data))


def sheets_of(data: bytes) -> tuple[list[Sheet], set[str]]:
    text, note = decoded(data)
    doubts = {note}
    lines = io.StringIO(text, newline=None).readlines()
    if declared := SEPARATOR_LINE.fullmatch("".join(lines[:1])):
        separator, lines = declared[1], lines[1:]
    else:  # The comma loses a tie, because it may be the decimal mark.
        separator = likely_separator(list(islice(filter(str.strip, lines), LINES)), "\t;|,")
    quoted = True
    try:
        widths = {len(row) for row in rows_of(lines, separator, strict=True) if any(row[1:])}
        if len(widths) > 1:
            doubts.add("its rows have different numbers of cells, so values may stand under the wrong header")
    except csv.Error:
        quoted = False
        doubts.add("its quotation marks do not enclose whole cells, and were read as text")
    sheet = Sheet()
    rows, start = rows_of(lines, separator, quoted=quoted), 0
    for number, row in enumerate(rows):
        line, start = lines[start], rows.line_num
        for column, value in enumerate(_with_indents(row, line, separator)):
            if value:
                sheet.add(number, column, Cell(value))
    return [sheet], doubts


def _with_indents(row: list[str], line: str, separator: str) -> list[str]:
    """Restores the indentation of a row's first two cells, which the parser skips. ``line`` is the row's first line."""
    for column, typed in enumerate(line.split(separator, 2)[: min(2, len(row))]):
        if typed.startswith("  ") and row[column]:
            row[column] = typed.removesuffix(typed.lstrip(" ")) + row[column]
        if '"' in typed:  # It may enclose separators.
            break
    return row
