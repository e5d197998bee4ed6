"""Reads the lines, filled areas and pictures of a page, which divide, strike or hide its text."""

from __future__ import annotations

import ctypes
from bisect import bisect_left
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, NamedTuple

import pypdfium2
from pypdfium2 import raw

from dcnr.documents.readers.pdf.layout import Box, Rule, Span

SNAP_POINTS = 3.0
"""Lines this close together are one line, and an area this thin is a line."""
_SLANT_POINTS = 0.6
_SEGMENTS_MOST = 1000
"""A longer path is a drawing."""
_AREAS_MOST = 500
"""Number of a page's largest areas that are considered as background or cover."""
_RECTANGLE_SEGMENTS = 5
_WHITE = 255
_LEAST_CONTRAST = 12
_RENDERED_PIXELS = 1000
_CHECKBOX_POINTS = 6, 16
_ARROWHEAD_POINTS = 2, 20
_TRIANGLE_CORNERS, _ARROW_CORNERS = 3, 7


def with_addresses(function: Any, result: Any, *more: Any) -> Callable[..., Any]:
    """Returns a PDFium function whose handles are integers. Those can be compared, and a call takes half the time."""
    return ctypes.cast(function, ctypes.PYFUNCTYPE(result, ctypes.c_void_p, *more))


_page_object = with_addresses(raw.FPDFPage_GetObject, ctypes.c_void_p, ctypes.c_int)
_form_object = with_addresses(raw.FPDFFormObj_GetObject, ctypes.c_void_p, ctypes.c_ulong)
_object_type = with_addresses(raw.FPDFPageObj_GetType, ctypes.c_int)


class _Area(NamedTuple):
    order: int
    box: Box
    brightness: float


class Graphics:
    """The shapes of a page. ``upright`` turns its coordinates into those of :mod:`~.layout`, and ``tilted`` restores the tilt."""

    def __init__(self, page: pypdfium2.PdfPage, tilt_degrees: float = 0) -> None:
        rotated = pypdfium2.PdfMatrix().rotate(page.get_rotation())
        self.upright, self.tilted = rotated.rotate(tilt_degrees), pypdfium2.PdfMatrix().rotate(tilt_degrees, ccw=True)
        self._rendered_box = Box(*rotated.on_rect(*page.get_bbox()))
        self.box = Box(*self.upright.on_rect(*page.get_bbox()))
        self.horizontal: list[Rule] = []
        self.vertical: list[Rule] = []
        self.pictures: list[Box] = []
        self._page = page
        self._order: dict[int, int] = {}
        self._areas: list[_Area] = []
        self._squares: list[Box] = []
        self._ticks: list[Box] = []
        self._arrowheads: list[Box] = []
        self._has_block_arrow = False
        self._line_ends: list[tuple[float, float]] = []
        self._color = [ctypes.c_uint() for _ in "RGBA"]
        self._read([_page_object(page.raw, n) for n in range(raw.FPDFPage_CountObjects(page))], self.upright)
        self.horizontal, self.vertical = joined(self.horizontal, _SLANT_POINTS), joined(self.vertical, _SLANT_POINTS)
        self._areas = sorted(sorted(self._areas, key=lambda one: area(one.box))[-_AREAS_MOST:], reverse=True)

    def brightness(self, handle: Any) -> float | None:
        """Returns the brightness of an object's fill color, or None if it is transparent."""
        if not raw.FPDFPageObj_GetFillColor(handle, *self._color):
            return 0
        red, green, blue, alpha = self._color
        return (red.value + green.value + blue.value) / 3 if alpha.value else None

    def may_hide(self, word: Span, address: int, brightness: float) -> bool:
        """Whether a word of the object at ``address`` lies below an area, or has its background's color."""
        x, y = word.center
        for order, (left, bottom, right, top), background in self._areas:
            if bottom <= y <= top and left <= x <= right:
                return order > self._order.get(address, order) or abs(background - brightness) < _LEAST_CONTRAST
        return _WHITE - brightness < _LEAST_CONTRAST

    def divides(self, left: float, right: float, y: float) -> bool:
        """Whether a rule, or the edge of an area or of the page, crosses a line of text."""
        boxes = (box for box in (self.box, *(one.box for one in self._areas)) if box.bottom < y < box.top)
        is_ruled = any(rule.start < y < rule.end for rule in between(self.vertical, left, right))
        return is_ruled or any(left < box.left < right or left < box.right < right for box in boxes)

    def is_blank(self, word: Span) -> bool:
        """Whether the rendered page has only one color in the place of a word."""
        pixels, stride, scale = self._rendered
        inset = (word.right - word.left) / 5  # Neighbors may reach into its box.
        box = Box(
            *self.tilted.on_rect(
                word.left + inset, word.baseline, word.right - inset, word.baseline + word.size * 2 / 3
            )
        )
        left, right = (max(0, int((x - self._rendered_box.left) * scale)) for x in (box.left, box.right))
        top, bottom = (int((self._rendered_box.top - y) * scale) for y in (box.top, box.bottom))
        shown = b"".join(pixels[row * stride + left : row * stride + right + 1] for row in range(top, bottom + 1))
        return bool(shown) and max(shown) - min(shown) < _LEAST_CONTRAST

    def checkboxes(self) -> Iterator[tuple[Box, bool]]:
        """Yields the small squares, and whether something is drawn inside."""
        centers = [((one.left + one.right) / 2, (one.bottom + one.top) / 2) for one in self._ticks[:_AREAS_MOST]]
        for square in self._squares[:_AREAS_MOST]:
            yield square, any(square.contains(*center) for center in centers)

    def has_arrows(self) -> bool:
        """Whether a line ends in a small triangle, or a shape is an arrow."""
        heads, ends = self._arrowheads[:_AREAS_MOST], self._line_ends[-_SEGMENTS_MOST:]
        return self._has_block_arrow or any(head.contains(*end) for head in heads for end in ends)

    @cached_property
    def _rendered(self) -> tuple[bytes, int, float]:
        scale = _RENDERED_PIXELS / max(self._page.get_size())
        bitmap = self._page.render(scale, grayscale=True, may_draw_forms=False)
        return bytes(bitmap.buffer), bitmap.stride, scale

    def _read(self, addresses: list[int], outer: pypdfium2.PdfMatrix) -> None:
        for address in addresses:
            self._order[address] = len(self._order)
            if (kind := _object_type(address)) == raw.FPDF_PAGEOBJ_TEXT:
                continue
            handle, own = ctypes.cast(address, raw.FPDF_PAGEOBJECT), raw.FS_MATRIX()
            raw.FPDFPageObj_GetMatrix(handle, own)
            matrix = pypdfium2.PdfMatrix.from_raw(own).multiply(outer)
            if kind == raw.FPDF_PAGEOBJ_FORM:
                self._read([_form_object(address, n) for n in range(raw.FPDFFormObj_CountObjects(handle))], matrix)
            elif kind == raw.FPDF_PAGEOBJ_IMAGE:
                self.pictures.append(Box(*matrix.on_rect(0, 0, 1, 1)))
            elif kind == raw.FPDF_PAGEOBJ_PATH and raw.FPDFPath_CountSegments(handle) <= _SEGMENTS_MOST:
                self._read_path(handle, matrix)

    def _read_path(self, handle: Any, matrix: pypdfium2.PdfMatrix) -> None:
        filled, stroked = ctypes.c_int(), ctypes.c_int()
        raw.FPDFPath_GetDrawMode(handle, filled, stroked)
        brightness = self.brightness(handle) if filled else None
        for points, edges in _subpaths(handle, matrix):
            box = _bounds(points)
            short, long = sorted((box.right - box.left, box.top - box.bottom))
            if short > SNAP_POINTS and brightness is not None:
                self._areas.append(_Area(len(self._order), box, brightness))
            if len(set(points)) == _TRIANGLE_CORNERS and _ARROWHEAD_POINTS[0] < short <= long < _ARROWHEAD_POINTS[1]:
                self._arrowheads.append(Box(box.left - 1, box.bottom - 1, box.right + 1, box.top + 1))
            elif stroked and points[0] != points[-1]:
                self._line_ends += points[0], points[-1]
            self._has_block_arrow |= long > _CHECKBOX_POINTS[1] and _is_block_arrow(points, edges)
            is_small = short > SNAP_POINTS / 2 and SNAP_POINTS < long <= _CHECKBOX_POINTS[1]
            if is_small and short > SNAP_POINTS and brightness is not None and brightness < _WHITE / 2:
                self._ticks.append(box)
            if is_small and (stroked or len(points) > _RECTANGLE_SEGMENTS):
                is_upright = all(min(one.right - one.left, one.top - one.bottom) < _SLANT_POINTS for one in edges)
                if not is_upright:
                    self._ticks.append(box)
                elif len(edges) > 2 and short >= max(_CHECKBOX_POINTS[0], long - 1):
                    self._squares.append(box)
            elif stroked:
                for edge in edges:
                    self._add_rule(edge, _SLANT_POINTS)
            elif brightness is not None:
                self._add_rule(box, SNAP_POINTS)

    def _add_rule(self, box: Box, thickness: float) -> None:
        width, height = box.right - box.left, box.top - box.bottom
        if height <= min(thickness, width):
            self.horizontal.append(Rule((box.bottom + box.top) / 2, box.left, box.right))
        elif width <= thickness:
            self.vertical.append(Rule((box.left + box.right) / 2, box.bottom, box.top))


def area(box: Box) -> float:
    return (box.right - box.left) * (box.top - box.bottom)


def between(rules: list[Rule], low: float, high: float) -> list[Rule]:
    """Returns those of the sorted ``rules`` whose position is in a range."""
    return rules[bisect_left(rules, (low,)) : bisect_left(rules, (high,))] if rules else []


def joined(rules: list[Rule], distance: float) -> list[Rule]:
    """Returns sorted rules, of which those that continue each other, up to ``distance`` aside, are one."""
    snapped: list[Rule] = []
    for rule in sorted(rules):
        is_near = snapped and rule.position - snapped[-1].position <= distance
        snapped.append(Rule(snapped[-1].position, rule.start, rule.end) if is_near else rule)
    whole: list[Rule] = []
    for rule in sorted(snapped):
        if whole and whole[-1].position == rule.position and rule.start <= whole[-1].end + SNAP_POINTS:
            whole[-1] = Rule(rule.position, whole[-1].start, max(rule.end, whole[-1].end))
        else:
            whole.append(rule)
    return whole


def _subpaths(handle: Any, matrix: pypdfium2.PdfMatrix) -> Iterator[tuple[list[tuple[float, float]], list[Box]]]:
    """Yields the points of each subpath, and the bounds of its straight edges."""
    x, y = ctypes.c_float(), ctypes.c_float()
    points: list[tuple[float, float]] = []
    edges: list[Box] = []
    for number in range(raw.FPDFPath_CountSegments(handle)):
        segment = raw.FPDFPath_GetPathSegment(handle, number)
        kind = raw.FPDFPathSegment_GetType(segment)
        if kind == raw.FPDF_SEGMENT_MOVETO and points:
            yield points, edges
            points, edges = [], []
        raw.FPDFPathSegment_GetPoint(segment, x, y)
        points.append(matrix.on_point(x.value, y.value))
        if kind == raw.FPDF_SEGMENT_LINETO:
            edges.append(_bounds(points[-2:]))
    if points:
        yield points, edges


def _is_block_arrow(points: list[tuple[float, float]], edges: list[Box]) -> bool:
    """Whether a path has an arrow's seven corners, and only the two edges of its tip are slanted."""
    if len(set(points)) != _ARROW_CORNERS or len(edges) < _ARROW_CORNERS - 1:
        return False
    return sum(min(edge.right - edge.left, edge.top - edge.bottom) > _SLANT_POINTS for edge in edges) == 2


def _bounds(points: list[tuple[float, float]]) -> Box:
    xs, ys = zip(*points, strict=True)
    return Box(min(xs), min(ys), max(xs), max(ys))
