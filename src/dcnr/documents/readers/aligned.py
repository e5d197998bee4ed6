"""Recognizes tables that are typed with bars, tabs or spaces, whose empty cells would vanish with the whitespace."""

from __future__ import annotations

import re
from itertools import pairwise, takewhile, zip_longest

from dcnr.documents.readers.passages import Block
from dcnr.documents.readers.tables import Cell, table_blocks

_COLUMNS_LEAST = 3
"""Aligned text with fewer columns is more often a list than a table."""
_RULE = re.compile(r"[-=+|:_\s]*")
_WIDE_GAP = re.compile(r"(?:\t| {3})\s*")
_GAP = re.compile(r"[|\t]|  ")


def aligned_table(text: str, *, is_monospaced: bool = True, doubts: set[str] | None = None) -> list[Block]:
    """Returns the blocks of a paragraph that is a table, and none for any other. Adds to ``doubts``."""
    lines = [line for line in text.splitlines() if not _RULE.fullmatch(line)]
    caption = list(takewhile(lambda line: not _GAP.search(line.strip()), lines))
    lines = lines[len(caption) :]
    if len(lines) <= 1:
        return []
    candidates = [[line.split(separator) for line in lines] for separator in "|\t"]
    if is_monospaced:
        candidates.append(_split_at_gaps([line.expandtabs() for line in lines]))
    for rows in candidates:
        columns = [column for column in zip_longest(*rows, fillvalue="") if "".join(column).strip()]
        # Nobody types the tabs of the last empty cells. But then no tabs may be doubled to bridge a wide column.
        may_be_ragged = all(map(str.strip, rows[0][1:])) and min(map(len, rows)) > 1
        is_regular = may_be_ragged or len(set(map(len, rows))) == 1
        if is_regular and len(columns) >= _COLUMNS_LEAST and all(column[0].strip() for column in columns[1:]):
            return table_blocks([list(map(Cell, row)) for row in rows], "\n".join(caption), doubts=doubts)
    return []


def column_doubt(text: str) -> str:
    """Returns a note if a paragraph that was not read as a table seems to have columns with empty cells."""
    widths = [len(_WIDE_GAP.split(line.strip())) for line in text.splitlines() if _WIDE_GAP.search(line.strip())]
    has_gaps = widths and min(widths) < widths[0] >= _COLUMNS_LEAST and ("\t\t" in text or "\t" not in text)
    return "columns that are typed with tabs or spaces may have lost their empty cells" if has_gaps else ""


def _split_at_gaps(lines: list[str]) -> list[list[str]]:
    overlaid = "".join(map(max, zip_longest(*lines, fillvalue=" ")))
    edges = [0, *(gap.end() for gap in re.finditer(r"(?<=\S) {2,}(?=\S)", overlaid)), None]
    return [[line[start:end] for start, end in pairwise(edges)] for line in lines]
