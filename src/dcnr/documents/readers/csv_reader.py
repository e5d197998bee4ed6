"""Reads CSV and TSV files."""

from __future__ import annotations

import io
from itertools import dropwhile, islice

from dcnr.base.decoding import decoded
from dcnr.compute.datasets.tables.dialect import LINES, CsvError, are_unquoted_rows, ranked_separators, rows_of
from dcnr.documents.readers.passages import Extracted
from dcnr.documents.readers.sheets import Sheet, extracted
from dcnr.documents.readers.tables import Cell


def read_csv(data: bytes) -> Extracted:
    return extracted(*sheets_of(data))


def sheets_of(data: bytes) -> tuple[list[Sheet], set[str]]:
    text, note = decoded(data)
    doubts = {note}
    lines = io.StringIO(text, newline=None).readlines()
    (separator, *_), skipped = ranked_separators(list(islice(filter(str.strip, lines), LINES)))
    lines = list(dropwhile(str.isspace, lines))[skipped:] if skipped else lines
    try:
        widths = [len(row) if any(row[1:]) else 0 for row in rows_of(lines, separator, strict=True)]
        quoted = len(widths) == len(lines) or not are_unquoted_rows(iter(lines), separator)
    except CsvError:
        widths, quoted = [], False
    if not quoted:
        doubts.add("its quotation marks do not enclose whole cells, and were read as text")
    elif len(set(widths) - {0}) > 1:
        doubts.add("its rows have different numbers of cells, so values may stand under the wrong header")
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
