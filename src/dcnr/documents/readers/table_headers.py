"""Finds the header rows of a table. Most files do not mark them, so their content decides."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from statistics import mode

from dcnr.documents.language.dates import WEEKDAYS, month_number
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load
from dcnr.documents.readers.indentation import SLACK_CHARACTERS

_DEPTH_MOST = 4
_NAME_CHARACTERS = 120
"""Length limit of a header cell that is not marked as one."""
SAMPLE_ROWS = 50
"""Number of rows with which a possible header is compared."""
WORD_SHAPES = frozenset(("Word", "word"))
"""The shapes of texts without digits."""
_SHORT_NAME = re.compile(r"(\S+ )?\S*[^\s.?。？؟]")
_QUESTION = re.compile(r"\S++ .+[?؟]|.+？")
_CACHED_SHAPES = 1024
_NUMBER_KIND = "9"
_UNIT = re.compile(r"[(\[]\D+[)\]]|(in )?([€$£¥%]|EUR|USD|GBP|CHF|[Ee]uros?|[kcm]?[gml]|min|h|°[CF]|kWh?|m[²³])(/\w+)?")
_YEAR = re.compile(r"(19|20)\d\d")
_VALUE = re.compile(r"([A-Z]{3} )?\W*\d")
_NUMBER = re.compile(r"-?\d+([,.' ]\d{3})*([.,]\d+)?")
_LETTERS = re.compile(r"[^\W\d]+")
_WORDS = load("tables")
_COLUMN_NAME = re.compile(rf"({'|'.join(_WORDS['columns'].split())}|(column|header) ?\d)s?")
_VALUE_WORDS = frozenset(_WORDS["values"].split())
_SERIES = [
    *(re.compile(any_of(entries)) for entries in _WORDS["series"].values()),
    re.compile("|".join([*WEEKDAYS, r"^(mo|di|mi|do|fr|sa|so)\b"])),
]


@dataclass(frozen=True, slots=True, eq=False)
class Slot:
    """A cell at its position. ``right`` and ``bottom`` are exclusive. Slots are equal only if they are the same cell."""

    text: str = ""
    header: bool = False
    left: int = 0
    right: int = 0
    bottom: int = 0
    top: int = 0
    color: str = ""
    indent: float = 0
    is_flagged: bool = False


Row = list[Slot]
EMPTY = Slot()


def texts(row: Row) -> list[str]:
    return [slot.text for slot in row]


def filled(row: Row) -> Row:
    """Returns the cells that have text, a merged one once."""
    return [slot for slot in dict.fromkeys(row) if slot.text]


def is_marked(row: Row) -> bool:
    """Whether the file marks a row as a header. The corner is often left unmarked."""
    return all(slot.header for slot in filled(row[1:]) or row[:1])


def follows_gap(row: Row, above: Row) -> bool:
    """Whether the file has an empty row between two rows."""
    return max(slot.top for slot in row) > max(slot.bottom for slot in above)


def is_indented(row: Row, above: Row) -> bool:
    return bool(row[0].text and above[0].text) and row[0].indent - above[0].indent >= SLACK_CHARACTERS


def _names_group(grid: list[Row]) -> bool:
    """Whether the first row is the name of one of several groups, below each of which rows are indented."""
    if len(filled(grid[0])) > 1 or len(grid) == 1 or not is_indented(grid[1], grid[0]):
        return False
    return any(is_indented(row, above) and not is_indented(above, grid[0]) for above, row in pairwise(grid[1:]))


def title_depth(grid: list[Row]) -> int:
    """Returns the number of rows above the header: those of one cell, and half-empty ones above a complete header."""
    start = next((number for number, row in enumerate(grid) if len(filled(row)) > 1), 0)
    if start and not grid[start - 1][0].text and all(texts(grid[start - 1][1:])):
        return start - 1  # The only name beside an empty corner.
    if start and _names_group(grid[start - 1 :]):
        while start > 1 and is_indented(grid[start - 1], grid[start - 2]):
            start -= 1
        return start - 1
    for number, row in enumerate(grid[start : start + _DEPTH_MOST], start):
        if len(row) - row.count(EMPTY) <= max(2, len(row) / 2) < len(row) and not all(texts(row[1:])):
            continue
        below = grid[number + 1 : number + SAMPLE_ROWS]
        stands_out = is_marked(row) or (any(map(has_values, below)) and not has_values(row))
        if number > start and stands_out and row[0].text and not _subdivides(row, grid[number - 1]):
            return number
        break
    return start


def has_values(row: Row) -> bool:
    """Whether a row has a number, date or address. Years do not count, because they also name columns."""
    return any(value_kind(slot.text) not in ("", "year") for slot in row)


def header_depth(grid: list[Row], *, begins_with_header: bool = False) -> int:
    """Returns the number of header rows, which is 0 for a table such as a key-value list."""
    if _names_group(grid) or (grid[1:] and len(grid[0]) > 1 == len(filled(grid[0])) and _names_group(grid[1:])):
        return 0
    grid = grid[:SAMPLE_ROWS]
    if any(sum(slot.text.endswith(":") for slot in filled(row)) > 1 for row in grid[1:_DEPTH_MOST]):
        return 0  # A form, which has labels in many rows.
    marks_differ = not all(map(is_marked, grid))
    is_known = begins_with_header or (marks_differ and is_marked(grid[0]) and not contradicts_mark(grid))
    if len(grid) == 1 or not (is_known or _reads_as_header(grid[0], grid[1:])):
        return 0
    if not is_known and not is_marked(grid[0]) and all(row[0].header for row in grid):
        return 0  # The header is the first column.
    depth = 1
    while depth < min(_DEPTH_MOST, len(grid) - 1):
        above, row, *below = grid[depth - 1 :]
        beside_corner = [slot for slot in filled(row) if slot is not row[0]]
        if not beside_corner or _has_data(row, below):
            break
        has_units = all(_UNIT.fullmatch(slot.text) for slot in beside_corner) and row[0] in (EMPTY, above[0])
        lacks_key = not row[0].text and all(other[0].text for other in below)
        differs = not above[0].text or (has_values(below[0]) and not has_values(row))
        is_balance = row[0].text and {value_kind(slot.text) for slot in beside_corner} == {_NUMBER_KIND}
        # Below a complete header, bold type may as well stress the first record.
        completes = not row[0].text or len(filled(above)) < len(above) or _names_values(row, below)
        is_bold = marks_differ and is_marked(row) and not is_balance and completes and not is_indented(below[0], row)
        is_second_level = _subdivides(row, above) or _names_columns(row, above, below)
        if not (has_units or (lacks_key and differs) or is_second_level or is_bold):
            break
        depth += 1
    return depth


def contradicts_mark(grid: list[Row]) -> bool:
    """Whether the first row is marked as the header, but has the content of a record."""
    row, *below = grid[:SAMPLE_ROWS]
    if not below or not row[0].text or not is_marked(row) or all(map(is_marked, below)):
        return False
    if any(map(is_column_name, _words(row[1:]))) or _reads_as_header(row, below) or _counts_up(row):
        return False
    are_labels = all(other[0].text.endswith(":") for other in (row, *below)) and not row[-1].text.endswith(":")
    has_value = has_values(row) or _is_series(row[0].text, below[0][0].text)
    is_priced = len(row) == 2 and is_value_word(row[1].text) and any(map(has_values, below))
    return are_labels or is_priced or (has_value and _has_data(row, below))


def _counts_up(row: Row) -> bool:
    """Whether three or more integers rise evenly beside a row's corner, as sizes or years do."""
    cells = texts(row[1:])
    if not cells[2:] or not all(text.isdecimal() and len(text) <= len("2000") for text in cells):
        return False
    steps = {int(second) - int(first) for first, second in pairwise(cells)}
    return len(steps) == 1 and min(steps) > 0


def _words(row: Row) -> list[str]:
    return re.findall(r"[\w-]+", " ".join(texts(row)))


def rests_on_flag(grid: list[Row]) -> bool:
    """Whether only a flag speaks for the first row as the header."""
    row, *below = grid[:SAMPLE_ROWS]
    if not all(slot.is_flagged for slot in filled(row)) or any(map(is_column_name, _words(row[1:]))):
        return False
    kinds = {value_kind(other[-1].text) for other in below}
    has_mixed_values = len(row) == 2 and len(kinds) > 1 and not _reads_as_header(row, below)
    return has_mixed_values or (len(row) > 1 and is_guessed_header(grid))


def is_guessed_header(grid: list[Row]) -> bool:
    """Whether nothing in its content speaks for the first row as the header, as in a table of names."""
    row, *below = grid[:SAMPLE_ROWS]
    if not row[0].text or any(map(is_column_name, _words(row))) or _is_series(row[-2].text, row[-1].text):
        return False
    if _heads_questions(row, below):
        return False
    for column, slot in enumerate(row):
        values = texts(filled([other[column] for other in below]))
        if not values or slot.text in values:
            continue
        if shape(slot.text) != mode(map(shape, values)) or value_kind(slot.text) or len(set(values)) <= len(values) / 2:
            return False
    return True


def column_names(header: list[Row], width: int) -> list[str]:
    """Returns each column's name, which joins those of its header rows."""
    levels = [texts(row) for row in header]
    for number, row in enumerate(header[1:]):
        # Without merged cells, a group's name stands above its first column only.
        if _repeats_names(row) or not row[0].text:
            group, names = "", texts(row)
            for column, name in enumerate(names):
                group = levels[number][column] or group
                if name and (names.count(name) > 1 or not names[0]):
                    levels[number][column] = group
    parts = (dict.fromkeys(level[column].rstrip(": ") for level in levels) or [""] for column in range(width))
    # In a row of units, a dash says that there is none.
    return [" ".join(filter(None, (first, *(part for part in rest if part != "-")))) for first, *rest in parts]


def _reads_as_header(row: Row, below: list[Row]) -> bool:
    if any(len(slot.text) > _NAME_CHARACTERS for slot in row):
        return False
    if not row[0].text and any(other[0].text for other in below):
        return True
    if row[3:] and texts(row[1:]) == [str(number) for number in range(1, len(row))]:
        return True
    if _has_data(row, below) or (row[0].text.endswith(":") and below[0][0].text.endswith(":")):
        return False
    if len(row) != 2 or any(map(is_column_name, row[1].text.partition("(")[0].split()[-1:])):
        return True
    if has_values(row) or is_value_word(row[1].text):
        return False
    if _heads_questions(row, below):
        return True
    values = texts(filled([other[1] for other in below]))
    if row[1].text not in values and len(set(values)) <= len(values) / 2:
        return bool(values)
    # The values of a key-value list are of several kinds, and those below a header are of one.
    columns = ([value_kind(slot.text) for slot in column if slot.text] for column in zip(*below, strict=True))
    return any(kinds.count(kind) > max(1, len(kinds) / 2) for kinds in columns for kind in kinds if kind)


def _heads_questions(row: Row, below: list[Row]) -> bool:
    """Whether a row has only names of one or two words, of which one stands above a column of questions."""
    if not all(map(_SHORT_NAME.fullmatch, texts(row))):
        return False
    columns = zip(*map(texts, below), strict=True)
    return any(sum(map(is_question, column)) > len(column) / 2 for column in columns)


def _has_data(row: Row, below: list[Row]) -> bool:
    """Whether more of a row's cells resemble those below them than are words above numbers."""
    if below and _is_series(row[0].text, below[0][0].text) and not any(map(is_column_name, texts(row[1:2]))):
        return True
    votes = 0
    below = below[:1] + [other for other in below[1:] if not _may_be_next_header(row, other)]
    below = [other for other in below if texts(other) != texts(row)]
    for column, slot in enumerate(row):
        values = [other[column].text for other in below if other[column].text and other[column] is not slot]
        if not (slot.text and values):
            continue
        kind, units = mode(map(value_kind, values)), {re.sub(r"[\W\d]", "", value) for value in values}
        if kind == "year" and any(value_kind(value) != kind for value in values):
            continue  # Amounts that happen to look like years.
        if kind:  # "1 day" differs from "5 euros" and "8 euros".
            has_other_unit = len(units) == 1 < len(values) and re.sub(r"[\W\d]", "", slot.text) not in units
            if not (value_kind(slot.text) or is_value_word(slot.text)):
                votes -= 1
            elif value_kind(slot.text) == kind and not has_other_unit:
                votes += 1
        elif slot.text in values:
            votes += 1
    return votes > 0


def _may_be_next_header(row: Row, other: Row) -> bool:
    """Whether a later row has the same corner, or the same names beside one that counts on, as "Week 2" does."""
    has_same_names = texts(row[1:]) == texts(other[1:]) and _is_series(row[0].text, other[0].text)
    return has_same_names or row[0].text == other[0].text != ""


def _is_series(first: str, second: str) -> bool:
    """Whether two keys are of one sort, such as months, offices, or "Court 1" and "Court 2"."""
    keys = fold_in_place(first), fold_in_place(second)
    if first == second or value_kind(first):
        return False
    differ_in_numbers = len({re.sub(r"\d+", "9", key) for key in keys}) == 1
    return differ_in_numbers or all(map(month_number, keys)) or any(all(map(one.search, keys)) for one in _SERIES)


def is_column_name(text: str) -> bool:
    return bool(_COLUMN_NAME.fullmatch(fold_in_place(text)))


def is_question(text: str) -> bool:
    """Whether a text is a question of several words. One word, such as "Where?", is rather the label of a form."""
    return bool(_QUESTION.fullmatch(text))


def is_value_word(text: str) -> bool:
    return fold_in_place(text).replace(" ", "_") in _VALUE_WORDS


@lru_cache(_CACHED_SHAPES)
def shape(text: str) -> str:
    """Returns a pattern that similar texts share, such as "Sat 7 Mar" and "Sun 15 Mar", or one of :data:`WORD_SHAPES`."""
    if re.search(r"[\d@]", text):
        return value_kind(f"0|{text}")  # The digit makes a value of any text.
    return "Word" if text[:1].isalpha() and not text[:1].islower() else "word"


def value_kind(text: str) -> str:
    """Returns a pattern that values of one kind share, such as "9:9" for times; '' for words."""
    if "@" in text:
        return "address"
    if _YEAR.fullmatch(text):
        return "year"
    if not _VALUE.match(text):
        return ""
    return _LETTERS.sub("a", _NUMBER.sub(_NUMBER_KIND, text))


def _repeats_names(row: Row) -> bool:
    return len(set(texts(filled(row)))) < len(filled(row))


def _names_values(row: Row, below: list[Row]) -> bool:
    """Whether a row has only words, of which one stands above a column of numbers, dates or addresses."""
    if has_values(row) or any(map(is_value_word, texts(row))):
        return False
    columns = (texts(filled(list(column))) for slot, *column in zip(row, *below, strict=True) if slot.text)
    return any(sum(map(bool, map(value_kind, column))) > len(column) / 2 for column in columns)


def _names_columns(row: Row, above: Row, below: list[Row]) -> bool:
    """Whether the row above leaves columns without a name of their own, and the content of a full row supplies them."""
    if len(filled(above[1:])) == len(above) - 1 and above[0] is not above[min(1, len(above) - 1)]:
        return False
    if len(filled(row)) < len(row) or has_values(row):
        return False
    return _names_values(row, below) or sum(any(map(is_column_name, _words([slot]))) for slot in row) > 1


def _subdivides(row: Row, above: Row) -> bool:
    """Whether a row names the columns of the groups in the row above it."""
    if not set(above).isdisjoint(filled(row)):
        return True
    groups = [slot for slot, following in pairwise(above) if slot is following and slot.text and slot is not above[0]]
    has_gaps = any(slot.text and not upper.text for upper, slot in zip(above[1:], row[1:], strict=True))
    if not (row[0].text and above[0].text) and groups:
        return True
    return (has_gaps or bool(groups)) and _repeats_names(row) and all(texts(row[1:]))
