"""Divides a grid at the headers in its middle, so that no row gets the names of another table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from enum import Enum, auto
from typing import NamedTuple

from dcnr.documents.readers.table_headers import (
    SAMPLE_ROWS,
    WORD_SHAPES,
    Row,
    contradicts_mark,
    filled,
    follows_gap,
    header_depth,
    is_column_name,
    is_guessed_header,
    is_indented,
    is_marked,
    is_question,
    is_value_word,
    shape,
    texts,
    value_kind,
)

_ROWS_BELOW = 2
"""Number of rows below a possible header with which it is compared."""
_PAIR = 2
"""Number of columns in a table of keys and values."""


class Part(NamedTuple):
    """One table of a grid. A doubtful one has no header, because its first row may as well be data."""

    titles: list[Row]
    rows: list[Row]
    depth: int
    is_doubtful: bool = False


class _Verdict(Enum):
    DATA = auto()
    DOUBTFUL = auto()
    HEADER = auto()


def stacked_tables(titles: list[Row], grid: list[Row]) -> Iterator[Part]:
    """Yields the tables of a grid. ``titles`` are the rows above it."""
    depth = header_depth(grid)
    if not depth or len(grid[0]) == 1:
        yield Part(titles, grid, depth, not depth and contradicts_mark(grid))
        return
    start, top, has_title = 0, depth, bool(titles)
    is_doubtful = depth == 1 and not is_marked(grid[0]) and is_guessed_header(grid)
    table = _Table(grid[:depth])
    for number in range(depth, len(grid) - 1):
        if number < start + depth:
            continue
        verdict = table.judge(grid[number - 1], grid[number], grid[number + 1 : number + 1 + _ROWS_BELOW])
        if number == start + depth or not table.repeats_header(grid[number - 1]):
            top = number  # Otherwise a new header would begin with the rows that it shares with the last one.
        is_titled = top > start + depth and _is_title(grid[top - 1], grid[top - 2], has_title=has_title)
        if is_titled and table.repeats_header(grid[number]):
            verdict = _Verdict.HEADER
        if verdict is _Verdict.DATA or not table.first_row:
            table.add(grid[number])
            continue
        end = top - 1 if is_titled else top
        yield Part(titles, grid[start:end], 0 if is_doubtful else depth, is_doubtful)
        titles, start, depth, is_doubtful = grid[end:top], top, number + 1 - top, verdict is _Verdict.DOUBTFUL
        if not is_doubtful:
            depth = max(depth, header_depth(grid[top : top + SAMPLE_ROWS], begins_with_header=True))
            table = _Table(grid[top : top + depth])
    yield Part(titles, grid[start:], 0 if is_doubtful else depth, is_doubtful)


def _is_title(row: Row, above: Row, *, has_title: bool) -> bool:
    """Whether a row above a header belongs to it. ``has_title``: the first table has such a row."""
    if len(filled(row)) > 1 or not row[0].text:
        return False
    return has_title or row[0].header or row[0] is row[1] or follows_gap(row, above)


def _count(row: Row) -> range:
    """Returns the integers beside a row's corner if they are consecutive, as years, days or rounds are."""
    cells = texts(filled(row[1:]))
    if not cells or not all(text.isdecimal() and len(text) <= len("2000") for text in cells):
        return range(0)
    numbers = sorted(map(int, cells))
    count = range(numbers[0], numbers[0] + len(numbers))
    return count if numbers == list(count) else range(0)


class _Table:
    """A header, and the texts and shapes that each column has had below it."""

    def __init__(self, header: list[Row]) -> None:
        self.first_row: Row = []
        self._header, self._header_texts = header, list(map(texts, header))
        self._names = [texts(filled(list(column))) for column in zip(*header, strict=True)]
        self._texts = [set[str]() for _ in self._names]
        self._shapes = [Counter[str]() for _ in self._names]

    def repeats_header(self, row: Row) -> bool:
        return texts(row) in self._header_texts

    def add(self, row: Row) -> None:
        if len(filled(row)) > 1 and not self.repeats_header(row):
            self.first_row = self.first_row or row
            for column, slot in enumerate(row):
                if slot.text:
                    self._texts[column].add(slot.text)
                    self._shapes[column][shape(slot.text)] += 1

    def judge(self, above: Row, row: Row, below: list[Row]) -> _Verdict:
        """Returns whether a row is a new header. That takes both the content of a header and a sign of a new beginning."""
        if not self.first_row or filled(row) == row[:1] or self.repeats_header(row):
            return _Verdict.DATA
        if is_indented(above, row) and is_indented(below[0], row) and row[0].text not in self._names[0]:
            return _Verdict.DATA  # The next group.
        is_bold = is_marked(row) and not is_marked(self.first_row)
        # Where the first header is bold, an empty row alone does not announce another one.
        has_gap = follows_gap(row, above) and not is_marked(self._header[0])
        has_title = len(filled(above)) == 1
        has_corner = any(row[0].text == names[0].text for names in self._header) and row[0].text not in self._texts[0]
        if self._counts_on(row):
            return _Verdict.HEADER if is_bold or has_gap or has_corner else _Verdict.DOUBTFUL
        votes = [self._vote(row, column, below) for column in range(len(row))]
        pro, contra = votes.count(1), votes.count(-1)
        if contra:
            return _Verdict.DOUBTFUL if pro > contra or (pro and is_bold) else _Verdict.DATA
        shared = sum(slot.text in names for slot, names in zip(row, self._names, strict=True))
        restarts = bool(below[0][0].text) and below[0][0].text == self.first_row[0].text
        if has_corner and (restarts or pro > 1 or (pro and follows_gap(row, above))):
            return _Verdict.HEADER
        if shared > 1 or (is_bold and (pro or has_title or follows_gap(row, above))) or (has_gap and pro > 1):
            return _Verdict.HEADER
        # In a wider table, one word among numbers is a value such as "Postponed", unless more speaks for a header.
        has_name = shared or any(map(is_column_name, texts(row)))
        may_be_header = pro > 1 or (pro and (has_name or has_title or len(filled(below[0])) <= _PAIR))
        return _Verdict.DOUBTFUL if may_be_header or is_bold or has_gap else _Verdict.DATA

    def _counts_on(self, row: Row) -> bool:
        """Whether a row has consecutive years above which there are none, or numbers that follow those of the header."""
        count = _count(row)
        if len(count) > 1 and value_kind(row[1].text) == "year" and value_kind(self.first_row[1].text) != "year":
            return True
        earlier = _count(self._header[-1]) if count else count
        if not earlier or (len(count) == 1 and value_kind(row[1].text) != "year"):
            return False
        return count.start in (earlier.start, earlier.stop) or count.stop == earlier.start

    def _vote(self, row: Row, column: int, below: list[Row]) -> int:
        """Returns 1 if a cell speaks for a header, -1 if it speaks for data, and otherwise 0."""
        text, names, shapes = row[column].text, self._names[column], self._shapes[column]
        if not text:
            return 0
        if text in self._texts[column] or (is_question(text) and is_question(self.first_row[column].text)):
            return -1
        own = shape(text)
        if column and own in shapes and own not in WORD_SHAPES:  # Most cells of a long table end here.
            return -1
        following = [shape(other[column].text) for other in below if other[column].text]
        is_like_name = own in map(shape, names or filter(None, self._header_texts[-1]))
        values = sum(count for seen, count in shapes.items() if seen not in WORD_SHAPES)
        has_values = values > shapes.total() / 2
        if own not in WORD_SHAPES:
            if is_like_name and own not in shapes:
                return 1
            if not column:  # Keys such as "Team 2" and "U15" stand among words.
                return -1 if has_values and not is_like_name else 0
            is_series = [shape(slot.text) for slot in filled(row[1:])].count(own) > 1  # Such as dates among names.
            return -1 if values else int(is_series and own not in following)
        if text in names:
            return 1
        if is_value_word(text) or not (is_like_name or text[0].isupper()):  # Such as "on request" or a dash.
            return -1
        if not column and not has_values:
            return 0
        begins_values = not values and len(following) == _ROWS_BELOW and WORD_SHAPES.isdisjoint(following)
        if not (has_values or begins_values):
            return 0
        # Several cells with one word, such as "Closed", name no columns, unless the header repeats names too.
        is_repeated = texts(filled(row)).count(text) > 1 and len(set(self._header_texts[-1])) == len(row)
        return -1 if is_repeated else int(bool(column) or not is_marked(row))
