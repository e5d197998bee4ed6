"""Puts the text boxes of a slide into reading order, so that each text follows its own heading."""

from __future__ import annotations

import math
from itertools import groupby
from typing import Literal, NamedTuple

from dcnr.documents.readers.office import cell, table

_MARGIN_SHARE = 0.1
"""Share of a box at each edge that may overlap its neighbor, because it is usually empty."""
_Axis = Literal["x", "y"]


class TextBox(NamedTuple):
    """A shape with text, or a group or table of them, and its extents on the slide."""

    html: str
    x: range
    y: range
    is_line: bool = False
    """Whether it is one paragraph outside of a placeholder, which may be a cell of a grid."""
    is_label: bool = False
    """Whether it is one short paragraph without a bullet, which may be a heading."""
    emphasis: tuple[int, bool] = 0, False
    """Font size and boldness."""
    columns: int = 1
    """Number of columns within the box."""


_Band = list[TextBox]


def arranged(boxes: _Band) -> _Band:
    """Orders boxes by recursive XY-cut: columns from the left, but row by row if they are single lines or have headings on the left."""
    rows, columns = bands(boxes, "y"), bands(boxes, "x")
    if len(cards := _rows_of_cards(rows)) > 1:
        return _in_turn(cards)
    if len(rows) > 1 and all(box.is_line for box in boxes):
        runs = groupby(rows, lambda row: len(row) > 1)
        return [box for _, run in runs for box in _grid(list(run))]
    if len(rows) > 1 and len(columns) > 1 and _are_labels(columns[0]):
        begins_section = [any(box in columns[0] for box in row) for row in rows]
        if _are_labels(rows[0]) and all(begins_section[1:]):
            return _grid(rows)
        if not _are_labels(rows[0]) and len(sections := _joined(rows, begins_section)) > 1:
            return _in_turn(sections)
    if len(columns) > 1:
        return _in_turn(columns)
    if len(rows) > 1:
        return _in_turn(_between_wide_boxes(rows))
    return sorted(boxes, key=lambda box: (box.y.start, box.x.start))


def is_doubtful(ordered: _Band) -> bool:
    """Whether several headings are followed by several texts, so that it is not clear which belongs to which."""
    kinds = "".join(("h" if box.is_label else "t") * min(box.columns, 2) for box in ordered)
    return "hhtt" in kinds


def bands(boxes: _Band, axis: _Axis) -> list[_Band]:
    """Divides boxes at every gap along an axis."""
    divided: list[_Band] = []
    end = -math.inf
    for box in sorted(boxes, key=lambda box: _core(box, axis)):
        start, stop = _core(box, axis)
        if start >= end:
            divided.append([])
        divided[-1].append(box)
        end = max(end, stop)
    return divided


def _core(box: TextBox, axis: _Axis) -> tuple[float, float]:
    extent = box.x if axis == "x" else box.y
    margin = _MARGIN_SHARE * len(extent)
    return extent.start + margin, extent.stop - margin


def _in_turn(parts: list[_Band]) -> _Band:
    return [box for part in parts for box in arranged(part)]


def _are_labels(band: _Band) -> bool:
    return len(band) > 1 and all(box.is_label for box in band)


def _joined(rows: list[_Band], begins_part: list[bool]) -> list[_Band]:
    parts: list[_Band] = []
    for row, begins in zip(rows, begins_part, strict=True):
        if begins or not parts:
            parts.append([])
        parts[-1] += row
    return parts


def _rows_of_cards(rows: list[_Band]) -> list[_Band]:
    """Joins rows into parts that each begin with headings like those of the first row. Returns none if that has no headings."""
    begins_part = []
    for row, below in zip(rows, [*rows[1:], []], strict=False):
        emphasis = min(box.emphasis for box in row)
        stands_out = bool(below) and all(not box.is_label or box.emphasis < emphasis for box in below)
        begins_part.append(_are_labels(row) and stands_out and emphasis == min(box.emphasis for box in rows[0]))
    return _joined(rows, begins_part) if begins_part and begins_part[0] else []


def _between_wide_boxes(rows: list[_Band]) -> list[_Band]:
    """Joins the rows that share columns. A box that lies across the columns, such as a subtitle or a remark, stands alone."""
    parts = [rows[0]]
    for row in rows[1:]:
        if len(bands(parts[-1], "x")) > 1 and len(bands(parts[-1] + row, "x")) > 1:
            parts[-1] = parts[-1] + row
        else:
            parts.append(row)
    return parts


def _grid(rows: list[_Band]) -> _Band:
    """Returns rows of boxes as a table if they form columns, such as prices below their names."""
    boxes = [box for row in rows for box in row]
    if len(cards := _rows_of_cards(rows)) > 1:
        return _in_turn(cards)
    columns = bands(boxes, "x")
    if len(rows) == 1 or len(columns) == 1 or len(columns) != max(map(len, rows)):
        return _in_turn(rows)
    has_header = min(box.emphasis for box in rows[0]) > max(box.emphasis for box in boxes[len(rows[0]) :])
    lines = []
    for row in rows:
        cells = ""
        for column in columns:
            content = "".join(box.html for box in row if box in column)
            cells += cell(content, 1, 1, "", is_header=has_header and row is rows[0])
        lines.append(cells)
    return [TextBox(table(lines), boxes[0].x, boxes[0].y)]
