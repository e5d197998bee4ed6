"""Finds the rows for which a label holds: a section's name, a row below which they are indented, or a key typed once."""

from __future__ import annotations

import math
import re
from collections import Counter
from itertools import pairwise

from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load
from dcnr.documents.readers.doubts import lacks_text
from dcnr.documents.readers.indentation import SLACK_CHARACTERS, ancestors
from dcnr.documents.readers.table_headers import Row, filled, follows_gap, is_marked, texts, value_kind

UNGROUPED = "it is unclear to which group some rows of a table belong, so they name none"
SECTION_CHARACTERS = 80
"""Length limit of the name of a section or group, which each of its rows repeats."""
_TOTAL = re.compile(any_of(load("tables")["totals"]))
_AMOUNT = re.compile(r"[^\d-]*+(-?)\D*+(\d+(?:[,.' ]\d{3})*)(?:[.,](\d\d?))?\D*")
_TIME = re.compile(r"(\d\d?)[:.h](\d\d)\b")


def _amounts(row: Row) -> dict[int, float]:
    """Returns the numbers beside a row's first cell, by column."""
    amounts = {}
    for column, slot in enumerate(row[1:], 1):
        if match := _AMOUNT.fullmatch(slot.text):
            sign, whole, fraction = match.groups("0")
            amounts[column] = float(f"{sign}{''.join(filter(str.isdecimal, whole))}.{fraction}")
    return amounts


def _is_sum(amounts: dict[int, float], sums: Counter[int]) -> bool:
    return any(amounts.values()) and all(math.isclose(amount, sums[column]) for column, amount in amounts.items())


class Sections:
    """Follows the sections of a table. One ends at a row that is set apart, which may be the total of all sections."""

    def __init__(self, doubts: set[str]) -> None:
        self._doubts = doubts
        self._name: list[str] = []
        self._last: Row = []
        self._keys: set[str] = set()
        self._sums, self._earlier_sums = Counter[int](), Counter[int]()

    def begin(self, name: list[str]) -> None:
        """Ends the current section. ``name`` is empty if no other one begins."""
        self._earlier_sums.update(self._sums)
        self._name, self._last, self._sums = name, [], Counter()

    def pass_over(self, row: Row, *, ends_section: bool) -> None:
        """Takes note of a row that gives no line, so that it leaves no gap."""
        if ends_section:
            self.begin([])
        elif self._last:
            self._last = row

    def name_of(self, row: Row, *, is_last: bool, heads_group: bool) -> list[str]:
        """Returns the name of the section to which the next row belongs, if any.

        ``is_last``: no row of that section follows. ``heads_group``: rows are indented below it, so it is no total.
        """
        name, last = self._name, self._last
        if not name:
            return []
        amounts, all_sums = _amounts(row), self._earlier_sums.copy()
        all_sums.update(self._sums)
        is_total = bool(last and any(self._earlier_sums.values())) and _is_sum(amounts, all_sums)
        # Round prices often happen to be the sum of those above them.
        may_be_total = is_total and is_last and row[0].text not in self._keys
        if heads_group or not (may_be_total or (last and _is_set_apart(row, last))):
            self._keys.add(row[0].text)
            self._sums.update(amounts)
            self._last = row
            return name
        is_subtotal = _is_sum(amounts, self._sums)
        if not (is_total or is_subtotal):
            self._doubts.add(UNGROUPED)
        self.begin([])
        return name if is_subtotal else []


def _is_set_apart(row: Row, above: Row) -> bool:
    is_bold = (row[0].header and not above[0].header) or (is_marked(row) and not is_marked(above))
    return is_bold or follows_gap(row, above) or _reads_as_total(row)


def _reads_as_total(row: Row) -> bool:
    has_only_amounts = not row[0].text and len(_amounts(row)) == len(filled(row))
    return has_only_amounts or bool(_TOTAL.search(fold_in_place(filled(row)[0].text)))


def indented_groups(rows: list[Row], doubts: set[str]) -> list[Row]:
    """Returns for each row the cells below which it is indented, the outermost first."""
    paths: list[Row] = [[] for _ in rows]
    column = _indented_column(rows)
    if column is None:
        return paths
    places = [at for at, row in enumerate(rows) if row[column].text]
    keyed = [rows[at][column:] for at in places]
    above = list(ancestors(row[0].indent for row in keyed))
    if _has_names_below(keyed, above):
        doubts.add(UNGROUPED)
        return paths
    heads = {path[-1] for path in above if path}
    for index, path in enumerate(above):
        if index and _reads_as_total(keyed[index]):
            path = _groups_of_total(keyed, above, index)
        elif path and keyed[index][0].header and not keyed[path[-1]][0].header and index not in heads:
            path = path[:-1]  # A bold result, which accountants indent further than its terms.
        names = [keyed[at][0] for at in path]
        paths[places[index]] = [name for name in names if len(name.text) <= SECTION_CHARACTERS]
        if len(paths[places[index]]) < len(names):
            doubts.add(UNGROUPED)
    for at, row in enumerate(rows[1:], 1):
        if not row[column].text and not _reads_as_total(row):  # It continues the row above it.
            paths[at] = paths[at - 1]
    return paths


def _indented_column(rows: list[Row]) -> int | None:
    """Returns the column whose indentation groups the rows: the first, or the one beside a first column of codes."""
    for column in range(min(2, len(rows[0])) if rows else 0):
        keys = filled([row[column] for row in rows])
        indents = {key.indent for key in keys}
        if keys and max(indents) - min(indents) >= SLACK_CHARACTERS and not _is_padded(keys):
            return column
        if not all(any(map(str.isdecimal, key.text)) for key in keys):
            break
    return None


def _is_padded(cells: Row) -> bool:
    """Whether spaces only align cells on the right or center them."""
    if not any(sum(map(str.isalpha, cell.text)) > len("EUR") or not value_kind(cell.text) for cell in cells):
        return True
    if len({cell.indent for cell in cells}) <= 2:  # Two lengths may end together by chance.
        return False
    edges = ([cell.indent + share * len(cell.text) for cell in cells] for share in (0.5, 1))
    return any(max(edge) - min(edge) < 1 for edge in edges)


def _has_names_below(rows: list[Row], above: list[list[int]]) -> bool:
    """Whether groups may end with their names, as subtotals do, because indented rows come before any name."""
    outermost = min(row[0].indent for row in rows)
    return rows[0][0].indent - outermost >= SLACK_CHARACTERS and not above[-1] and any(above)


def _groups_of_total(rows: list[Row], above: list[list[int]], index: int) -> list[int]:
    """Returns the groups of a total, which accountants indent further than its terms, or less."""
    path, before = above[index], above[index - 1]
    if path[-1:] == [index - 1] and _amounts(rows[index - 1]):
        return before
    if len(before) > len(path) and not _amounts(rows[before[len(path)]]):
        group, sums = before[: len(path) + 1], Counter[int]()
        for at in range(group[-1], index):
            if above[at] == group:
                sums.update(_amounts(rows[at]))
        if _is_sum(_amounts(rows[index]), sums):
            return group
    return path


def with_keys(rows: list[Row], doubts: set[str]) -> list[Row]:
    """Fills empty first cells from above where the rows are evidently grouped. Otherwise such a cell may be a vacancy."""
    groups: list[list[Row]] = []
    for row in rows:
        if groups and not row[0].text and not _reads_as_total(row):
            groups[-1].append(row)
        else:
            groups.append([row])
    if not any(group[0][0].text and group[1:] for group in groups):
        return rows
    # The key of a group may have been in a cell that was left out.
    if lacks_text(doubts) or not _are_groups(groups):
        doubts.add(UNGROUPED)
        return rows
    return [[group[0][0], *row[1:]] for group in groups for row in group]


def _are_groups(groups: list[list[Row]]) -> bool:
    """Whether no key is typed twice, and the second column rises within each group and mostly starts anew with the next."""
    groups = [group for group in groups if not _reads_as_total(group[0])]
    keys = texts([group[0][0] for group in groups])
    if len(set(keys)) < len(keys) or not all(keys):
        return False
    order: dict[str, int] = {}
    last, restarts = (0, 0), []
    for previous, group in pairwise([[], *groups]):
        ranks = [_rank(row[1].text, order) for row in group]
        is_broken = any(follows_gap(row, above) or not row[1].text for above, row in pairwise(group))
        if is_broken or ranks != sorted(set(ranks)):
            return False
        if previous[1:]:
            restarts.append(ranks[0] < last)
        last = ranks[-1]
    return sum(restarts) > len(restarts) / 2


def _rank(text: str, order: dict[str, int]) -> tuple[int, int]:
    """Returns the hour and minute of a time. Other texts rank by their first appearance, which ``order`` records."""
    if time := _TIME.match(text):
        return int(time[1]), int(time[2])
    return 0, order.setdefault(text, len(order))
