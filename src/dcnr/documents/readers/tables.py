"""Turns a table of any format into lines that name their headers: ``Category: Student | Annual fee (EUR): 170``."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from dcnr.documents.content.passages import check_size
from dcnr.documents.language.sentences import CELL_SEPARATOR
from dcnr.documents.readers.cell_colors import UNEXPLAINED, has_color_code
from dcnr.documents.readers.indentation import typed_indent
from dcnr.documents.readers.passages import Block, clean
from dcnr.documents.readers.row_groups import SECTION_CHARACTERS, Sections, indented_groups, with_keys
from dcnr.documents.readers.stacked_tables import Part, stacked_tables
from dcnr.documents.readers.table_headers import (
    EMPTY,
    Row,
    Slot,
    column_names,
    filled,
    has_values,
    is_marked,
    rests_on_flag,
    texts,
    title_depth,
)
from dcnr.errors import InvalidData

UNNAMED = "it is unclear whether a row of a table is a header, so the rows below it have no column names"
FLAGGED = "the first row of a table was read as its header, but may be a row like the others"
SLOTS_MOST = 2_000_000
"""Limit of a table's rows times its columns."""
_MARGIN_WEIGHT = 2
_NOTE = re.compile(
    r"[*†(¹²³].+|\w+: .+|(\S+ ){2,}\S+\.|.+ (in|en) (?i:[€$£]|eur(os?)?|usd|gbp|chf|pounds|dollars)(\W.*)?"
)
"""A footnote, a labelled remark, a sentence or a unit."""
_BREAK_BETWEEN_DIGITS = re.compile(r"\n(?<=\d\n)(?=\d)")


class Cell(NamedTuple):
    """A cell that spans ``rows`` and ``columns``. ``header``: the file marks it as one, or sets it in bold."""

    text: str
    rows: int = 1
    columns: int = 1
    header: bool = False
    color: str = ""
    indent: float = 0
    """Width of the cell's margin in characters. Spaces may be typed beyond it."""
    is_flagged: bool = False
    """Whether only a flag makes it a header. Many programs set that for every first row."""

    @property
    def indentation(self) -> float:
        """The whole indentation. A margin is never a slip as a space may be, so that a narrower one counts."""
        return _MARGIN_WEIGHT * self.indent + typed_indent(self.text)


def table_blocks(
    rows: Sequence[Sequence[Cell]], caption: str = "", page: int = 0, doubts: set[str] | None = None
) -> list[Block]:
    """Returns a table's caption and title rows as a paragraph, a block for each row, and the notes in its last rows.

    As in HTML, ``rows`` leave out the cells that others cover. Adds to ``doubts``. Raises :class:`InvalidData` if the table is too large.
    """
    grid = _grid(rows)
    if all(len(filled(row)) == 1 for row in grid) and not any(map(is_marked, grid[:1])):  # A frame around prose.
        cells = Cell(caption), *(cell for row in rows for cell in row)
        return [Block(cell.text, page=page, indent=cell.indent) for cell in cells if cell.text]
    start = title_depth(grid)
    end = len(grid)
    while end > start + 1 and _is_note(grid[end - 1]):
        end -= 1
    doubts = set() if doubts is None else doubts
    blocks = []
    for part in stacked_tables(grid[:start], grid[start:end]):
        blocks += _part_blocks(part, caption, page, doubts)
    check_size(sum(len(block.text) for block in blocks))
    blocks.append(Block("\n".join(filled(row)[0].text for row in grid[end:]), page=page))
    return [block for block in blocks if block.text]


def _part_blocks(part: Part, caption: str, page: int, doubts: set[str]) -> list[Block]:
    if part.is_doubtful:
        doubts.add(UNNAMED)
    elif part.depth == 1 and rests_on_flag(part.rows):
        doubts.add(FLAGGED)
    if has_color_code(part.rows[max(1, part.depth) :]):
        doubts.add(UNEXPLAINED)
    caption = clean("\n".join([caption, *(CELL_SEPARATOR.join(texts(filled(row))) for row in part.titles)]))
    blocks, size = [Block(caption, page=page)], 0
    for number, line in enumerate(_lines(part.rows, part.depth, doubts), 1):
        size += len(line)
        check_size(size)
        blocks.append(Block(line, page=page, row=number, caption=caption))
        if number == 1 and not part.depth and (part.is_doubtful or not has_values(part.rows[0])):
            caption = f"{caption}\n{line}".strip()  # It may be a header after all, which later passages need.
    return blocks


def check_slots(count: int) -> None:
    if count > SLOTS_MOST:
        raise InvalidData(f"it has a table of more than {SLOTS_MOST:,} cells: divide it", reason_code="too_large")


def _grid(rows: Sequence[Sequence[Cell]]) -> list[Row]:
    """Returns the rows and columns in which a text begins. A merged cell stands in each position that it covers."""
    placed: list[list[Slot]] = []
    above: list[Slot] = []
    for number, cells in enumerate(rows):
        slots = {slot.left: slot for slot in above if slot.bottom > number}
        column = 0
        for cell in cells:
            while column in slots:
                column = slots[column].right
            text = _BREAK_BETWEEN_DIGITS.sub("; ", clean(cell.text)).replace("\n", " ")
            right, bottom = column + max(1, cell.columns), number + max(1, cell.rows)
            place = column, right, bottom, number
            slots[column] = Slot(text, cell.header, *place, cell.color, cell.indentation, cell.is_flagged)
        above = list(slots.values())
        check_slots(len(placed) * len(above))
        if any(clean(cell.text) for cell in cells):
            placed.append(filled(above))
    columns = sorted({slot.left for row in placed for slot in row})
    check_slots(len(placed) * len(columns))
    grid = [[EMPTY] * len(columns) for _ in placed]
    for row, sparse in zip(grid, placed, strict=True):
        for slot in sorted(sparse, key=lambda one: one.left):
            left, right = bisect_left(columns, slot.left), bisect_left(columns, slot.right)
            row[left:right] = [slot] * (right - left)
    return grid


def _spans_table(row: Row) -> bool:
    return len(row) > 1 and row[0] is row[-1] is not EMPTY


def _has_only_key(row: Row) -> bool:
    return len(row) > 1 and filled(row) == row[:1]


def _is_note(row: Row) -> bool:
    return _spans_table(row) or (_has_only_key(row) and bool(_NOTE.fullmatch(row[0].text)))


def _dividers(body: list[Row]) -> list[bool]:
    """Returns for each row whether it is a section's name or a remark, as opposed to a row that may lack its values."""
    keys = [row[0] for row in body if not _has_only_key(row)]
    lone = [row[0].text for row in body if _has_only_key(row)]
    keys_are_marked = all(key.header for key in keys)
    # Keys that repeat are only told apart by their sections.
    needs_sections = len(set(texts(keys))) < len(keys) and _has_only_key(body[0]) and set(lone).isdisjoint(texts(keys))
    return [
        _spans_table(row) or (_has_only_key(row) and (needs_sections or (row[0].header and not keys_are_marked)))
        for row in body
    ]


def _lines(grid: list[Row], depth: int, doubts: set[str]) -> Iterator[str]:
    """Yields the lines of a table that begins with ``depth`` header rows."""
    names = column_names(grid[:depth], len(grid[0]))
    header = [texts(row) for row in grid[:depth]]
    body = [row for row in grid[depth:] if texts(row) not in header]
    paths, is_divider = indented_groups(body, doubts), _dividers(body)
    groups = {slot for path in paths for slot in path}
    records = [row for row, divides in zip(body, is_divider, strict=True) if not (divides or _is_name(row, groups))]
    if any(name and not any(row[column].text for row in records) for column, name in enumerate(names)):
        yield CELL_SEPARATOR.join(filter(None, names))  # No row would name the empty column.
    keyed = iter(with_keys(records, doubts) if depth else records)
    sections = Sections(doubts)
    for row, path, divides, next_divides in zip(body, paths, is_divider, [*is_divider[1:], True], strict=False):
        if _is_name(row, groups):  # Its members repeat it.
            sections.pass_over(row, ends_section=divides)
        elif not divides:
            section = sections.name_of(row, is_last=next_divides, heads_group=not groups.isdisjoint(row))
            yield CELL_SEPARATOR.join([*section, *texts(path), *_fields(next(keyed), names)])
        elif (is_divider[0] or row[0].header) and not next_divides and len(row[0].text) <= SECTION_CHARACTERS:
            sections.begin([row[0].text])
        else:  # A remark, such as "Lunch break", says nothing about the rows below it.
            sections.begin([])
            yield row[0].text


def _is_name(row: Row, groups: set[Slot]) -> bool:
    """Whether a row has nothing but the name of one of the ``groups``."""
    return not groups.isdisjoint(row) and len(filled(row)) == 1


def _fields(row: Row, names: list[str]) -> list[str]:
    """Returns a row's values with their names. Without names, empty cells stay, because only its position explains a value."""
    if not any(names):
        last = max(column for column, slot in enumerate(row) if slot.text)
        return texts(row[: last + 1])
    pairs = (pair for pair, _ in groupby(zip(names, row, strict=True)))
    return [f"{name}: {slot.text}" if name else slot.text for name, slot in pairs if slot.text]
