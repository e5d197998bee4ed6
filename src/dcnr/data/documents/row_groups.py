"""Finds the rows for which a label holds: a section's name above them, or a first cell that is typed only once."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise

from dcnr.data.documents.doubts import lacks_text
from dcnr.data.documents.table_headers import Row, filled, follows_gap, is_marked, texts
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load

UNGROUPED = "it is unclear to which group some rows of a table belong, so they name none"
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

    def name_of(self, row: Row, *, is_last: bool) -> list[str]:
        """Returns the name of the section to which the next row belongs, if any. ``is_last``: no row of that section follows."""
        name, last = self._name, self._last
        if not name:
            return []
        amounts, all_sums = _amounts(row), self._earlier_sums.copy()
        all_sums.update(self._sums)
        is_total = bool(last and any(self._earlier_sums.values())) and _is_sum(amounts, all_sums)
        # Round prices often happen to be the sum of those above them.
        may_be_total = is_total and is_last and row[0].text not in self._keys
        if not may_be_total and not (last and _is_set_apart(row, last)):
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
    return list(_filled_down(groups))


def _filled_down(groups: list[list[Row]]) -> Iterator[Row]:
    for group in groups:
        for row in group:
            yield [group[0][0], *row[1:]]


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
