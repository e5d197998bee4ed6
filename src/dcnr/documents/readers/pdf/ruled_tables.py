"""Finds tables whose rows and columns are both divided by rules. Where a rule is missing, cells are merged."""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise, product
from statistics import median

from dcnr.documents.readers.pdf.graphics import SNAP_POINTS, between, joined
from dcnr.documents.readers.pdf.layout import Rule, Span, Table, by_baseline, cell, is_left_aligned
from dcnr.documents.readers.tables import Cell

_LEAST_RULE_POINTS = 7
_SLOTS_MOST = 10_000
"""A finer grid is a drawing."""
_UNRULED_ROWS = 3
"""From this many lines of short values between two rules, each line is a row."""
_VALUE_WORDS = 2
_INNER_GAP_EM = 1


def ruled_tables(spans: list[Span], horizontal: list[Rule], vertical: list[Rule]) -> Iterator[Table]:
    """Yields tables, an inner one before the frame around it."""
    horizontal, vertical = (
        joined([one for one in rules if one.end - one.start > _LEAST_RULE_POINTS], SNAP_POINTS)
        for rules in (horizontal, vertical)
    )
    for across, down in sorted(_grids(horizontal, vertical), key=lambda grid: max(one.end for one in grid[0])):
        if table := _table(spans, sorted(across), sorted(down)):
            taken = set(table.spans)
            spans = [one for one in spans if one not in taken]
            yield table


def _grids(horizontal: list[Rule], vertical: list[Rule]) -> list[tuple[set[Rule], set[Rule]]]:
    """Returns the horizontal and vertical rules of each connected figure."""
    grids: list[tuple[set[Rule], set[Rule]]] = []
    for rule in vertical:
        near = between(horizontal, rule.start - SNAP_POINTS, rule.end + SNAP_POINTS)
        across = {one for one in near if one.start - SNAP_POINTS <= rule.position <= one.end + SNAP_POINTS}
        down = {rule}
        for grid in [one for one in grids if not one[0].isdisjoint(across)]:
            grids.remove(grid)
            across, down = across | grid[0], down | grid[1]
        if across:
            grids.append((across, down))
    return grids


def _edges(rules: list[Rule], crossing: list[Rule]) -> list[float]:
    """Returns the positions of rules. A table without an outer border ends where the crossing rules do."""
    edges = sorted({one.position for one in rules})
    ends = min(one.start for one in crossing), max(one.end for one in crossing)
    return sorted(edges + [end for end in ends if not edges[0] - SNAP_POINTS <= end <= edges[-1] + SNAP_POINTS])


def _divides(rules: list[Rule], position: float, start: float, end: float) -> bool:
    return any(one.start <= (start + end) / 2 <= one.end for one in between(rules, position, position + 1))


def _keep_columns(spans: list[Span], xs: list[float]) -> bool:
    """Whether spans stand in several columns, and each in only one."""
    columns = {(bisect(xs, one.left + 1), bisect(xs, one.right - 1)) for one in spans}
    return len(columns) > 1 and all(first == last for first, last in columns)


def _table(spans: list[Span], across: list[Rule], down: list[Rule]) -> Table | None:
    xs, ys = _edges(down, across), _edges(across, down)[::-1]
    above = [one for one in spans if 0 < one.baseline - ys[0] < one.size and xs[0] < one.center[0] < xs[-1]]
    if len(above) >= len(xs) - 2 and _keep_columns(above, xs):  # The header stands outside the rules.
        ys.insert(0, max(one.center[1] for one in above) + 1)
    width, height = len(xs) - 1, len(ys) - 1
    if width < 2 or width * height > _SLOTS_MOST:
        return None
    slots = defaultdict(list)
    for span in spans:
        x, y = span.center
        slots[bisect(ys, -y, key=lambda edge: -edge) - 1, bisect(xs, x) - 1].append(span)
    columns = ([span for row in range(height) for span in slots[row, column]] for column in range(width))
    edges = [edge if is_left_aligned(column) else None for edge, column in zip(xs, columns, strict=False)]
    rows: list[list[Cell]] = [[] for _ in range(height)]
    contents: list[list[list[Span]]] = [[] for _ in range(height)]
    undivided: dict[int, set[int]] = defaultdict(set)  # Each row's cells that lack a rule, but are not merged.
    covered: set[tuple[int, int]] = set()
    for top, left in product(range(height), range(width)):
        if (top, left) in covered:
            continue
        right = next((at for at in range(left + 1, width) if _divides(down, xs[at], ys[top], ys[top + 1])), width)
        if left in undivided[top] or _keep_columns([one for at in range(left, right) for one in slots[top, at]], xs):
            undivided[top].update(range(left, right))
            right = left + 1
        bottom = next((at for at in range(top + 1, height) if _divides(across, ys[at], xs[left], xs[right])), height)
        merged = sorted(set(product(range(top, bottom), range(left, right))) - covered)
        covered.update(merged)
        inside = [span for slot in merged for span in slots[slot]]
        rows[top].append(cell(inside, bottom - top, right - left, edge=edges[left]))
        if inside:
            contents[top].append(inside)
    if not any(len(row) > 1 for row in contents) or _lacks_rules(contents):
        return None
    return Table(rows, [span for row in contents for inside in row for span in inside], list(pairwise(xs)))


def _lacks_rules(contents: list[list[list[Span]]]) -> bool:
    """Whether the rules only divide groups of rows or columns."""
    lines = [[by_baseline(inside) for inside in row] for row in contents if row]
    stacked = 0
    for first, *others in lines:
        alike = [one for one in others if len(one) >= _UNRULED_ROWS and _is_values(one)]
        if len(first) >= _UNRULED_ROWS and alike:
            stacked += len(first)
    divided = sum(any(_is_values(one) and all(map(_has_gap, one)) for one in row) for row in lines)
    return stacked > len(lines) or divided > len(lines) / 2


def _is_values(lines: list[list[Span]]) -> bool:
    texts = [span.text for line in lines for span in line]
    is_wrapped = texts[0][:1].isupper() and texts[-1][:1].islower()
    return not is_wrapped and median(len(text.split()) for text in texts) <= _VALUE_WORDS


def _has_gap(line: list[Span]) -> bool:
    words = [span for span in line if any(map(str.isalnum, span.text))]  # A currency sign or bullet may stand apart.
    return any(right.left - left.right > _INNER_GAP_EM * left.size for left, right in pairwise(words))
