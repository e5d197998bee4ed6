"""Finds where the lines and arrows of a slide begin and end (ECMA-376, part 1, 20.1.7.6 and 20.1.10.56)."""

from __future__ import annotations

import cmath
import math

from lxml.etree import _Element as Element

from dcnr.documents.readers.diagrams import Connector, Point, is_arrow
from dcnr.documents.readers.office import ON, value
from dcnr.documents.readers.typography import integer

_DIAGONAL = (0, 0), (1, 1)
_RIGHTWARDS, _DOWNWARDS = ((0, 0.5), (1, 0.5)), ((0.5, 0), (0.5, 1))
_LINES: dict[str, tuple[Point, ...]] = {
    **dict.fromkeys(("bentConnector2", "curvedConnector2"), ((0, 0), (1, 0), (1, 1))),
    **dict.fromkeys(("bentConnector3", "curvedConnector3"), ((0, 0), (0.5, 0), (0.5, 1), (1, 1))),
}
"""The corners of a line that is not straight, as shares of its frame."""
_BLOCK_ARROWS: dict[str, tuple[Point, ...]] = {
    **dict.fromkeys(("rightArrow", "notchedRightArrow", "stripedRightArrow", "leftRightArrow"), _RIGHTWARDS),
    **dict.fromkeys(("downArrow", "upDownArrow"), _DOWNWARDS),
    **{"leftArrow": _RIGHTWARDS[::-1], "upArrow": _DOWNWARDS[::-1]},
}
_UNITS_PER_DEGREE = 60_000


def connector(shape: Element, x: range, y: range) -> Connector | None:
    """Returns the connector that a shape with these extents draws, if any. One of an unknown form has no length."""
    geometry, key = value(shape, "spPr/prstGeom/@prst"), value(shape, "*/cNvPr/@id")
    heads = _has_head(shape, "headEnd"), _has_head(shape, "tailEnd")
    corners: tuple[Point, ...]
    if shape.tag == "cxnSp" or geometry == "line" or geometry[:-1].endswith("Connector"):
        corners = _LINES.get(geometry, _DIAGONAL)
    elif geometry in _BLOCK_ARROWS:
        corners, heads = _BLOCK_ARROWS[geometry], (geometry in ("leftRightArrow", "upDownArrow"), True)
    elif any(map(is_arrow, shape.iterfind("spPr"))):
        corners, heads = ((0, 0), (0, 0)), (False, True)
    else:
        return None
    if shape.xpath("ancestor::grpSp/grpSpPr/xfrm[@rot != 0 or @flipH = 1 or @flipV = 1]"):
        corners = (0, 0), (0, 0)  # The extents of a group's members ignore how it is turned.
    ids = value(shape, "*/*/stCxn/@id"), value(shape, "*/*/endCxn/@id")
    return Connector([_placed(corner, shape, x, y) for corner in corners], key, ids, heads)


def _has_head(shape: Element, end: str) -> bool:
    return value(shape, f"spPr/ln/{end}/@type") not in ("", "none")


def _placed(corner: Point, shape: Element, x: range, y: range) -> Point:
    """Returns where a corner is on the slide. A shape is first flipped, and then turned around its center."""
    across, down = (-1 if value(shape, f"spPr/xfrm/@{flip}") in ON else 1 for flip in ("flipH", "flipV"))
    offset = complex(across * (corner[0] - 0.5) * len(x), down * (corner[1] - 0.5) * len(y))
    offset *= cmath.rect(1, math.radians(integer(value(shape, "spPr/xfrm/@rot")) / _UNITS_PER_DEGREE))
    return (x.start + x.stop) / 2 + offset.real, (y.start + y.stop) / 2 + offset.imag
