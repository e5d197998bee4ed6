"""Reads PPTX files by translating each slide into HTML. A slide is a page, and its title is a heading."""

from __future__ import annotations

import math
from functools import cache
from html import escape
from itertools import groupby

from lxml.etree import _Element as Element

from dcnr.data.documents.doubts import is_white
from dcnr.data.documents.equations import linear
from dcnr.data.documents.office import OFF, ON, UNREAD, Package, cell, formatted, paragraph, table, tree, value
from dcnr.data.documents.passages import Block, Extracted
from dcnr.data.documents.rendering import render
from dcnr.data.documents.typography import advance, bullet, in_font, integer, numeral

_TITLES = "title", "ctrTitle"
_SLIDE_LEVEL = 2
_SHAPES = "(.|AlternateContent/Choice[1])/*[*/cNvPr]"
_BACKDROPS = "//bgPr|//pic|//spPr/solidFill|//spPr/gradFill|//sp/style"
"""What may lie behind white text."""
_NUMERALS = {"alphaLc": "a", "alphaUc": "A", "romanLc": "i", "romanUc": "I", "circleNum": "①"}
_PUNCTUATION = {"ParenBoth": "({})", "ParenR": "{})", "Plain": "{}"}
_X, _Y = "x", "y"
_Boxes = dict[Element, dict[str, range]]
"""The extents of shapes along both axes."""


def read_pptx(data: bytes) -> Extracted:
    package = Package(data, "PPTX")
    path = package.related("").get("officeDocument", "")
    presentation, slides = package.part(path, expected="notesSz"), package.related(path)
    template = cache(package.part)
    size = {axis: integer(value(presentation, f"sldSz/@c{axis}")) for axis in (_X, _Y)}
    pages = []
    seen: set[Element] = set()
    for number, entry in enumerate(presentation.iterfind("sldIdLst/sldId"), 1):
        path = slides[entry.get("id")]
        root, related = package.part(path, expected="cSld/spTree"), package.related(path)
        if root.get("show") in OFF:
            pages.append((number, tree("<x-unread>hidden slides</x-unread>")))
            continue
        layout = related.get("slideLayout", "")
        templates = template(layout), template(package.related(layout).get("slideMaster", ""))
        slide = _Slide(*templates, size, number)
        body = slide.shapes(root.find("cSld/spTree").xpath(_SHAPES))
        for front, back in zip((root, templates[0]), templates, strict=True):  # Their own text counts once.
            if front.get("showMasterSp") in OFF or back in seen:
                break
            seen.add(back)
            body += slide.shapes(back.xpath("cSld/spTree/sp[not(*/nvPr/ph)]"))
        if package.part(related.get("notesSlide", "")).xpath("//sp[*/nvPr/ph/@type='body']//t[normalize-space()]"):
            body += "<x-unread>speaker notes</x-unread>"
        page = tree(body)
        if any(one.xpath(_BACKDROPS) for one in (root, *templates)):
            page.set("bgcolor", "unknown")
        pages.append((number, page))
    extracted = render(pages, package.title())
    blocks: list[Block] = []
    for block in extracted.blocks:
        if blocks and block.page != blocks[-1].page and not block.level:  # It does not belong under the last title.
            blocks.append(Block(f"Slide {block.page}", _SLIDE_LEVEL, block.page))
        blocks.append(block)
    return extracted._replace(blocks=blocks)


class _Slide:
    def __init__(self, layout: Element, master: Element, size: dict[str, int], number: int) -> None:
        self._layout, self._master, self._size, self._number = layout, master, size, number

    def shapes(self, shapes: list[Element]) -> str:
        """Translates the shapes of a slide or group: the title first, and the others in reading order."""
        titles = [one for one in shapes if _role(one) in _TITLES]
        texts = [one for one in shapes if one not in titles and value(one, ".//t")]
        others = [one for one in shapes if one not in titles and not value(one, ".//t")]
        body = self._arranged({one: self._extents(one) for one in texts})
        return "".join([*map(self._shape, titles), body, *map(self._shape, others)])

    def _arranged(self, boxes: _Boxes) -> str:
        """Translates shapes by recursive XY-cut: columns of paragraphs from the left, but single lines row by row."""
        are_lines = all(len(one.findall(".//p")) == 1 and _role(one) != "body" for one in boxes)
        rows, columns = _bands(boxes, _Y), _bands(boxes, _X)
        if are_lines and len(rows) > 1:
            runs = groupby(rows, lambda row: len(row) > 1)
            return "".join(self._grid(list(run)) for _, run in runs)
        for bands in (columns, rows):
            if len(bands) > 1:
                return "".join(map(self._arranged, bands))
        return "".join(map(self._shape, sorted(boxes, key=lambda one: (boxes[one][_Y].start, boxes[one][_X].start))))

    def _grid(self, rows: list[_Boxes]) -> str:
        """Translates rows of shapes, as a table if they form columns, such as prices below their names."""
        columns = _bands({shape: box for row in rows for shape, box in row.items()}, _X)
        if len(rows) == 1 or len(columns) == 1 or len(columns) != max(map(len, rows)):
            return "".join(map(self._arranged, rows))
        lines = []
        for row in rows:
            contents = ("".join(self._shape(one) for one in row if one in column) for column in columns)
            lines.append("".join(f"<td>{content}</td>" for content in contents))
        return table(lines)

    def _lineage(self, shape: Element) -> list[Element]:
        """Returns a shape, and the placeholders of the layout and the master from which it inherits."""
        if not (role := _role(shape)):
            return [shape]
        in_layout = self._layout.xpath(
            "//sp[*/nvPr/ph[sum(@idx)=$index]]", index=integer(value(shape, "*/nvPr/ph/@idx"))
        )
        return [shape, *in_layout, *self._master.xpath("//sp[*/nvPr/ph/@type=$role]", role=role)]

    def _extents(self, shape: Element) -> dict[str, range]:
        frames = (frame for one in self._lineage(shape) for frame in one.xpath("(.|spPr|grpSpPr)/xfrm"))
        frame = next(frames, shape)
        starts = {axis: integer(value(frame, f"off/@{axis}")) for axis in (_X, _Y)}
        return {axis: range(start, start + integer(value(frame, f"ext/@c{axis}"))) for axis, start in starts.items()}

    def _shape(self, shape: Element) -> str:
        is_outside = shape.getparent().tag == "spTree" and any(
            extent.stop < 0 or extent.start > self._size[axis] > 0 for axis, extent in self._extents(shape).items()
        )
        if is_outside or _is_set(shape, "*/cNvPr/@hidden"):
            return f'<span hidden="">{escape(value(shape, ".//t"))}</span>'
        if shape.tag == "grpSp":
            return self.shapes(shape.xpath(_SHAPES))
        role, lineage = _role(shape), self._lineage(shape)
        styles = [style for one in lineage for style in one.iterfind("txBody/lstStyle")]
        if role == "body":
            styles += self._master.findall("txStyles/bodyStyle")
        lines = _paragraphs(shape, styles) if role != "sldNum" else []
        if role in _TITLES:
            is_cover = self._number == 1 and role == "ctrTitle"
            text = paragraph(" ".join(content for _, _, content in lines), 1 if is_cover else _SLIDE_LEVEL)
        else:
            text = _joined(lines) + "".join(map(_table, shape.iter("tbl")))
        return text + "".join(UNREAD[one.tag] for one in shape.iter(*UNREAD))


def _role(shape: Element) -> str:
    """Returns the type of a placeholder, and '' for another shape."""
    placeholder = shape.find("*/nvPr/ph")
    return "" if placeholder is None else str(placeholder.get("type", "body"))


def _is_set(element: Element, path: str) -> bool:
    return value(element, path) in ON


def _bands(boxes: _Boxes, axis: str) -> list[_Boxes]:
    """Divides shapes at every gap along an axis."""
    bands: list[_Boxes] = []
    end = -math.inf
    for shape in sorted(boxes, key=lambda one: boxes[one][axis].start):
        extent = boxes[shape][axis]
        if extent.start >= end:
            bands.append({})
        bands[-1][shape], end = boxes[shape], max(end, extent.stop)
    return bands


def _table(element: Element) -> str:
    has_header = _is_set(element, "tblPr/@firstRow")
    rows = enumerate(element.iterfind("tr"))
    return table("".join(_cell(one, has_header and not number) for one in row.iterfind("tc")) for number, row in rows)


def _cell(element: Element, is_header: bool) -> str:
    if _is_set(element, "@hMerge") or _is_set(element, "@vMerge"):
        return ""
    rows, columns = integer(element.get("rowSpan"), 1), integer(element.get("gridSpan"), 1)
    fill = value(element, "tcPr/solidFill/*/@val").replace("bg1", "white")
    return cell(_joined(_paragraphs(element, [])), rows, columns, fill, is_header)


def _joined(lines: list[tuple[str, int, str]]) -> str:
    return "".join(paragraph(content, label=label, depth=depth) for label, depth, content in lines)


def _paragraphs(shape: Element, list_styles: list[Element]) -> list[tuple[str, int, str]]:
    """Returns label, depth and HTML of the paragraphs of a shape or cell. ``list_styles`` begin with the one that prevails."""
    lines = []
    counts: dict[int, int] = {}
    sequences: dict[int, tuple[str, int]] = {}
    for one in shape.xpath("txBody/p[.//t[text()]]"):
        depth = integer(value(one, "pPr/@lvl"))
        levels = [
            *one.iterfind("pPr"),
            *(level for style in list_styles for level in style.iterfind(f"lvl{depth + 1}pPr")),
        ]
        marker = next((mark for level in levels for mark in level.iter("buNone", "buChar", "buBlip", "buAutoNum")), one)
        scheme, start = marker.get("type", ""), integer(marker.get("startAt"), 1)
        if sequences.get(depth) != (scheme, start):
            counts.pop(depth, None)
        sequences[depth] = scheme, start
        advance(counts, depth, start)
        if scheme:
            first = next((first for name, first in _NUMERALS.items() if scheme.startswith(name)), "1")
            pattern = next((pattern for name, pattern in _PUNCTUATION.items() if scheme.endswith(name)), "{}.")
            label = pattern.format(numeral(counts[depth], first))
        elif marker.tag in ("buChar", "buBlip"):
            label = bullet(marker.get("char", ""), value(marker, "../buFont/@typeface"))
        else:
            label = ""
        defaults = [default for level in reversed(levels) for default in level.iterfind("defRPr")]
        lines.append((label, depth + 1 if label else depth, "".join(_run(run, defaults) for run in one)))
    return lines


def _run(run: Element, defaults: list[Element]) -> str:
    if run.tag == "br":
        return "<br/>"
    if run.tag not in ("r", "fld"):
        return escape(" ".join(map(linear, run.iter("oMath"))))
    style = {name: setting for one in (*defaults, *run.iterfind("rPr")) for name, setting in one.items()}
    symbols = value(run, "rPr/sym/@typeface")  # This font only applies to private code points.
    text = "".join(
        one if one.isprintable() or one.isspace() else in_font(one, symbols) for one in run.findtext("t", "")
    )
    color = value(run, "rPr/solidFill/*[not(*)]/@val")
    return formatted(
        escape(in_font(text, value(run, "rPr/latin/@typeface"))),
        white=color == "bg1" or is_white(color),
        struck=style.get("strike", "noStrike") != "noStrike",
        bold=style.get("b", "0") not in OFF,
        rise=integer(style.get("baseline")),
    )
