"""Draws curves as text, so that they can also be read in a file or an e-mail."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import isfinite
from statistics import fmean

MARKS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
"""Characters with which curves are drawn: A for the first, B for the second, and so on."""
SEVERAL = "*"
"""Character that is drawn where curves overlap."""
_LABEL_CHARACTERS = 9


def draw(curves: Sequence[Mapping[int, float]], *, width: int, height: int) -> list[str]:
    """Lines of a chart, ``width`` characters wide with its axis. ``curves`` map steps to values. A column shows the mean of its
    steps, ``height`` lines show the values from the lowest to the highest mean. Without any finite value: no lines."""
    last = max((step for curve in curves for step in curve), default=0)
    columns = min(last, width - _LABEL_CHARACTERS - 2)
    drawn = [_means(curve, last, columns) for curve in curves]
    values = [value for curve in drawn for value in curve.values()]
    if not values:
        return []
    low, high = min(values), max(values)
    cells: dict[tuple[int, int], str] = {}
    for mark, curve in zip(MARKS, drawn, strict=False):
        for column, value in curve.items():
            line = round((high - value) / (high - low) * (height - 1)) if high > low else height - 1
            cells[line, column] = mark if cells.get((line, column), mark) == mark else SEVERAL
    labels = {0: f"{high:.4g}", height - 1: f"{low:.4g}"}
    lines = [
        f"{labels.get(line, ''):>{_LABEL_CHARACTERS}} |"
        + "".join(cells.get((line, column), " ") for column in range(columns)).rstrip()
        for line in range(height)
    ]
    axis = f"{'step':>{_LABEL_CHARACTERS}} 1{last:>{max(columns, 2)}}"
    return [*lines, axis]


def _means(curve: Mapping[int, float], last: int, columns: int) -> dict[int, float]:
    """Returns the mean of a curve's finite values in each column of the chart."""
    parts: dict[int, list[float]] = {}
    for step, value in curve.items():
        if isfinite(value):
            parts.setdefault((step - 1) * columns // last, []).append(value)
    return {column: fmean(part) for column, part in parts.items()}
