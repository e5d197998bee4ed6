"""Puts tables among the lines of their pages, and follows them from one page to the next."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from itertools import groupby

from dcnr.documents.readers.indentation import ancestors
from dcnr.documents.readers.passages import Block
from dcnr.documents.readers.pdf.aligned_tables import aligned_tables
from dcnr.documents.readers.pdf.bidi import is_right_to_left
from dcnr.documents.readers.pdf.layout import (
    PAGE_BREAK_SHARE,
    Line,
    Page,
    Span,
    Table,
    TextLine,
    height,
    line_text,
    text_line,
)
from dcnr.documents.readers.pdf.ruled_tables import ruled_tables
from dcnr.documents.readers.tables import Cell, table_blocks

UNCERTAIN = "values of a table may be in the wrong columns"
_STACKED = re.compile(r"[^\w\n]*\d[\d.,]*[^\w\n]*\n\W*\d[\d\W]*|(.*:\n)+.*:")
"""Numbers or labels below each other in one cell, which suggest rows that were not told apart."""
_CONTINUED = re.compile(r"\b(continued|cont'd|fortsetzung|suite|continuación)\W*$", re.IGNORECASE)
_KEPT_ROWS = 100
"""Number of a table's first rows that each later page is read with, beside the last page that had a header."""


def page_contents(pages: list[Page]) -> Iterator[list[TextLine | Table]]:
    """Yields each page's lines and tables in reading order, and adds to its doubts."""
    previous: list[TextLine | Table] = []
    for page in pages:
        last = _open_table(previous, page)
        spans = [span for line in page.lines for span in line]
        tables = list(ruled_tables(spans, page.horizontal, page.vertical))
        ruled = {span for table in tables for span in table.spans}
        rest = [free for line in page.lines if (free := [span for span in line if span not in ruled])]
        tables += aligned_tables(rest, page.horizontal, last.columns if last else [])
        cells = (cell for table in tables for row in table.rows for cell in row)
        if any(table.uncertain for table in tables) or any(_STACKED.fullmatch(cell.text) for cell in cells):
            page.doubts.add(UNCERTAIN)
        items = _in_order(page.lines, tables)
        running = {_without_digits(one.text) for one in previous if isinstance(one, TextLine)}
        for index, item in enumerate(items):
            if isinstance(item, Table):
                items[index] = item._replace(is_continued=last is not None and _continues(last, item))
            if isinstance(item, Table) or not (_without_digits(item.text) in running or _CONTINUED.search(item.text)):
                break
        previous = items
        yield items


def _open_table(items: list[TextLine | Table], following: Page) -> Table | None:
    """Returns the table that reaches the end of a page, with only footnotes and footers after it."""
    if not (tables := [one for one in items if isinstance(one, Table)]):
        return None
    lowest = min(tables[-1].spans, key=lambda span: span.baseline)
    running = {_without_digits(line_text(line)) for line in following.lines}
    below = [one for one in items if isinstance(one, TextLine) and one.baseline < lowest.baseline]
    is_last = all(one.size < round(lowest.size) or _without_digits(one.text) in running for one in below)
    return tables[-1] if is_last and height([lowest], following) <= PAGE_BREAK_SHARE else None


def _without_digits(text: str) -> str:
    return re.sub(r"\d", "", text)


def _in_order(lines: list[Line], tables: list[Table]) -> list[TextLine | Table]:
    """Puts each table in the place of its first span."""
    owners: dict[Span, int] = {span: number for number, table in enumerate(tables) for span in table.spans}
    waiting = dict(enumerate(tables))
    items: list[TextLine | Table] = []
    for line in lines:
        for owner, spans in groupby(line, owners.get):
            if owner is None:
                items.append(text_line(list(spans)))
            elif table := waiting.pop(owner, None):
                if is_right_to_left("".join(span.text for span in table.spans)):
                    table = table._replace(rows=[row[::-1] for row in table.rows])
                items.append(table)
    return items


def _continues(first: Table, second: Table) -> bool:
    pairs = zip(first.columns, second.columns, strict=False)
    is_aligned = all(one[0] < other[1] and other[0] < one[1] for one, other in pairs)
    has_new_header = second.rows[0] != first.rows[0] and all(one.header for one in second.rows[0])
    return is_aligned and len(first.columns) == len(second.columns) > 0 and not has_new_header


def continuation(
    first: list[list[Cell]], rows: list[list[Cell]], last: Block, page: int, doubts: set[str]
) -> list[Block]:
    """Returns the blocks of ``rows``, which have the header of the rows on their table's ``first`` page, and follow ``last``.

    If ``rows`` have a header of their own, they become the end of ``first``, because later pages need it.
    So do the rows below which those of the next page may be indented.
    """
    before, whole = table_blocks(first), table_blocks(first + rows, page=page, doubts=doubts)
    earlier = Counter(block.text for block in before)
    has_new_header = sum(block.row == 1 for block in whole) > sum(block.row == 1 for block in before)
    keyed = [row for row in first + rows if row and row[0].text and row != first[0]]
    if has_new_header:
        first[_KEPT_ROWS:] = rows
    elif any(paths := list(ancestors(row[0].indentation for row in keyed))):
        first += [keyed[at] for at in (*paths[-1], len(keyed) - 1) if any(keyed[at] is row for row in rows)]
    blocks: list[Block] = []
    for block in whole:
        earlier[block.text] -= 1
        if earlier[block.text] < 0:
            blocks.append(block._replace(row=last.row + len(blocks) + 1) if block.row else block)
    return blocks
