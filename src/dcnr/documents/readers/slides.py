"""Reads PPTX files by translating each slide into HTML. A slide is a page, and its title is a heading."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from html import escape
from typing import NamedTuple

from lxml.etree import _Element as Element

from dcnr.documents.readers.diagrams import Node, chart
from dcnr.documents.readers.doubts import is_white
from dcnr.documents.readers.equations import linear
from dcnr.documents.readers.office import OFF, ON, UNREAD, Package, cell, formatted, link, paragraph, table, tree, value
from dcnr.documents.readers.passages import Block, Extracted
from dcnr.documents.readers.rendering import render
from dcnr.documents.readers.slide_connectors import connector
from dcnr.documents.readers.slide_layout import TextBox, arranged, bands, is_doubtful
from dcnr.documents.readers.typography import advance, bullet, in_font, integer, numeral

_TITLES = "title", "ctrTitle"
_SLIDE_LEVEL = 2
_SHAPES = "(.|AlternateContent/Choice[1])/*[*/cNvPr]"
_BACKDROPS = "//bgPr|//pic|//spPr/solidFill|//spPr/gradFill|//sp/style"
"""What may lie behind white text."""
_NUMERALS = {"alphaLc": "a", "alphaUc": "A", "romanLc": "i", "romanUc": "I", "circleNum": "①"}
_PUNCTUATION = {"ParenBoth": "({})", "ParenR": "{})", "Plain": "{}"}
_X, _Y = "x", "y"
_FOOTERS = "ftr", "dt", "sldNum"
_LABEL_CHARACTERS = 60
"""Length limit of a text that may be the heading of another."""
_ARROW_CHARACTERS = 30
"""Length limit of the label of an arrow."""
_STEP_CHARACTERS = 120
"""A box with a longer text keeps its place, and only its first paragraph stands in the lines of a flow chart."""
_DEFAULT_SIZE = 1800
"""PowerPoint's default font size, in hundredths of a point."""
_CHARACTER_EMU, _LEVEL_EMU, _CELL_MARGIN_EMU = 63_500, 457_200, 91_440
"""The width of a character, and PowerPoint's default indentation of a level and of a cell, in its unit of length."""
_TYPED_GAP = re.compile(r"\t\s*| {4,}")
_MIXED = "it is unclear which text belongs to which heading on slide {}"


class _Line(NamedTuple):
    """A paragraph of a shape or cell."""

    label: str
    depth: int
    html: str
    indent_emu: int


def read_pptx(data: bytes) -> Extracted:
    package = Package(data, "PPTX")
    path = package.related("").get("officeDocument", "")
    presentation, slides = package.part(path, expected="notesSz"), package.related(path)
    template = cache(package.part)
    size = {axis: integer(value(presentation, f"sldSz/@c{axis}")) for axis in (_X, _Y)}
    pages, doubtful = [], []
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
        body = slide.content(root.find("cSld/spTree"))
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
        if slide.is_doubtful:
            doubtful.append(str(number))
    extracted = render(pages, package.title(), _MIXED.format(", ".join(doubtful)) if doubtful else "")
    blocks: list[Block] = []
    for block in extracted.blocks:
        if blocks and block.page != blocks[-1].page and not block.level:  # It does not belong under the last title.
            blocks.append(Block(f"Slide {block.page}", _SLIDE_LEVEL, block.page))
        blocks.append(block)
    return extracted._replace(blocks=blocks)


class _Slide:
    def __init__(self, layout: Element, master: Element, size: dict[str, int], number: int) -> None:
        self._layout, self._master, self._size, self._number = layout, master, size, number
        self.is_doubtful = False
        self._charted: set[Element] = set()
        """The shapes whose whole text is in the lines of the flow chart."""

    def content(self, shape_tree: Element) -> str:
        """Translates a slide's own shapes, and then the connections between them."""
        connections = self._chart(shape_tree)
        return self.shapes(shape_tree.xpath(_SHAPES)) + connections

    def _chart(self, shape_tree: Element) -> str:
        shapes = [
            shape
            for shape in shape_tree.xpath("(.//sp|.//cxnSp)[not(ancestor::Fallback)]")
            if _role(shape) not in (*_TITLES, *_FOOTERS)
            and not any(map(self._is_hidden, shape.xpath(".|ancestor::grpSp")))
        ]
        nodes, connectors, short = [], [], {}
        for shape in shapes:
            key, extents = value(shape, "*/cNvPr/@id"), self._extents(shape)
            lines = [line.html for line in _paragraphs(shape, self._list_styles(shape))]
            characters = len(value(shape, "normalize-space(txBody)"))
            if characters <= _STEP_CHARACTERS:
                short[key] = shape
            html = " ".join(lines if key in short else lines[:1]).replace("<br/>", " ")
            html = link(html, value(shape, "*/cNvPr/hlinkClick/@href"))
            if line := connector(shape, extents[_X], extents[_Y]):
                connectors.append(line)
            if characters:
                is_bare = bool(line) or _is_set(shape, "*/cNvSpPr/@txBox") or shape.find("spPr/noFill") is not None
                nodes.append(Node(key, html, extents[_X], extents[_Y], is_bare and characters <= _ARROW_CHARACTERS))
        html, ids = chart(nodes, connectors)
        self._charted = {shape for key, shape in short.items() if key in ids}
        return html

    def shapes(self, shapes: list[Element]) -> str:
        """Translates the shapes of a slide or group: the title first, the footers last, and the others in reading order."""
        titles, boxes, others = "", [], ""
        for shape in self._ungrouped(shapes):
            if shape in self._charted:
                continue
            if _role(shape) in _TITLES:
                titles += self._shape(shape)
            elif _role(shape) in _FOOTERS or not value(shape, ".//t[normalize-space()]") or self._is_hidden(shape):
                others += self._shape(shape)
            else:
                boxes.append(self._box(shape, self._shape(shape)))
        ordered = arranged(boxes)
        self.is_doubtful |= is_doubtful(ordered)
        return titles + "".join(box.html for box in ordered) + others

    def _ungrouped(self, shapes: list[Element]) -> Iterator[Element]:
        """Yields shapes, and the members of groups that are no cards, because they have only headings or only texts."""
        has_texts = any(len(shape.xpath("(.|.//sp)/txBody/p[2]")) for shape in shapes)
        for shape in shapes:
            members = shape.xpath(_SHAPES) if shape.tag == "grpSp" and not self._is_hidden(shape) else []
            boxes = [self._box(member) for member in members if value(member, ".//t")]
            is_uniform = len({(box.is_label, box.emphasis) for box in boxes}) == 1
            if is_uniform and (has_texts or len(bands(boxes, "y")) == 1):
                yield from self._ungrouped(members)
            else:
                yield shape

    def _box(self, shape: Element, html: str = "") -> TextBox:
        text, extents = "".join(shape.xpath(".//t/text()")).strip(), self._extents(shape)
        is_single = len(shape.xpath(".//p[.//t[normalize-space()]]")) == 1
        has_marker = any(line.label for line in _paragraphs(shape, self._list_styles(shape)))
        is_label = is_single and not has_marker and len(text) <= _LABEL_CHARACTERS
        emphasis = integer(value(shape, ".//rPr/@sz"), _DEFAULT_SIZE), _is_set(shape, ".//rPr/@b")
        columns = len(_TYPED_GAP.split(text)) if is_label else integer(value(shape, "txBody/bodyPr/@numCol"), 1)
        is_line = is_single and _role(shape) != "body"
        return TextBox(html, extents[_X], extents[_Y], is_line, is_label, emphasis, columns)

    def _lineage(self, shape: Element) -> list[Element]:
        """Returns a shape, and the placeholders of the layout and the master from which it inherits."""
        if not (role := _role(shape)):
            return [shape]
        in_layout = self._layout.xpath(
            "//sp[*/nvPr/ph[sum(@idx)=$index]]", index=integer(value(shape, "*/nvPr/ph/@idx"))
        )
        return [shape, *in_layout, *self._master.xpath("//sp[*/nvPr/ph/@type=$role]", role=role)]

    def _extents(self, shape: Element) -> dict[str, range]:
        """Returns a shape's extents on the slide. Each group around it has its own coordinates."""
        frames = (frame for one in self._lineage(shape) for frame in one.xpath("(.|spPr|grpSpPr)/xfrm"))
        frame, extents = next(frames, shape), {}
        for axis in (_X, _Y):
            start, length = _extent(frame, "off", "ext", axis)
            for group in reversed(shape.xpath("ancestor::grpSp/grpSpPr/xfrm[chOff]")):
                outer_start, outer_length = _extent(group, "off", "ext", axis)
                inner_start, inner_length = _extent(group, "chOff", "chExt", axis)
                scale = outer_length / inner_length if inner_length else 1
                start, length = round(outer_start + scale * (start - inner_start)), round(scale * length)
            extents[axis] = range(start, start + length)
        return extents

    def _is_hidden(self, shape: Element) -> bool:
        extents = self._extents(shape).items()
        is_outside = any(extent.stop < 0 or extent.start > self._size[axis] > 0 for axis, extent in extents)
        return is_outside or _is_set(shape, "*/cNvPr/@hidden")

    def _list_styles(self, shape: Element) -> list[Element]:
        styles = [style for ancestor in self._lineage(shape) for style in ancestor.iterfind("txBody/lstStyle")]
        return styles + (self._master.findall("txStyles/bodyStyle") if _role(shape) == "body" else [])

    def _shape(self, shape: Element) -> str:
        if self._is_hidden(shape):
            return f'<span hidden="">{escape(value(shape, ".//t"))}</span>'
        if shape.tag == "grpSp":
            return self.shapes(shape.xpath(_SHAPES))
        role = _role(shape)
        lines = _paragraphs(shape, self._list_styles(shape)) if role != "sldNum" else []
        if role in _TITLES:
            is_cover = self._number == 1 and role == "ctrTitle"
            text = paragraph(" ".join(line.html for line in lines), 1 if is_cover else _SLIDE_LEVEL)
        else:
            text = link(_joined(lines), value(shape, "*/cNvPr/hlinkClick/@href")) + "".join(
                map(_table, shape.iter("tbl"))
            )
        return text + "".join(UNREAD[one.tag] for one in shape.iter(*UNREAD))


def _role(shape: Element) -> str:
    """Returns the type of a placeholder, and '' for another shape."""
    placeholder = shape.find("*/nvPr/ph")
    return "" if placeholder is None else str(placeholder.get("type", "body"))


def _is_set(element: Element, path: str) -> bool:
    return value(element, path) in ON


def _extent(frame: Element, offset: str, size: str, axis: str) -> tuple[int, int]:
    """Returns the start and the length along an axis that two children of a transform state."""
    return integer(value(frame, f"{offset}/@{axis}")), integer(value(frame, f"{size}/@c{axis}"))


def _table(element: Element) -> str:
    has_header = _is_set(element, "tblPr/@firstRow")
    rows = enumerate(element.iterfind("tr"))
    return table("".join(_cell(one, has_header and not number) for one in row.iterfind("tc")) for number, row in rows)


def _cell(element: Element, is_header: bool) -> str:
    if _is_set(element, "@hMerge") or _is_set(element, "@vMerge"):
        return ""
    rows, columns = integer(element.get("rowSpan"), 1), integer(element.get("gridSpan"), 1)
    fill = value(element, "tcPr/solidFill/*/@val").replace("bg1", "white")
    content = _joined(_paragraphs(element, []), integer(value(element, "tcPr/@marL"), _CELL_MARGIN_EMU))
    return cell(content, rows, columns, fill, is_header)


def _joined(lines: list[_Line], margin_emu: int = 0) -> str:
    return "".join(
        paragraph(line.html, 0, line.label, line.depth, (margin_emu + line.indent_emu) / _CHARACTER_EMU)
        for line in lines
    )


def _paragraphs(shape: Element, list_styles: list[Element]) -> list[_Line]:
    """Returns the paragraphs of a shape or cell. ``list_styles`` begin with the one that prevails."""
    lines: list[_Line] = []
    is_in_list = False
    counts: dict[int, int] = {}
    sequences: dict[int, tuple[str, int]] = {}
    for element in shape.xpath("txBody/p[.//t[text()]]"):
        depth = integer(value(element, "pPr/@lvl"))
        levels = [
            *element.iterfind("pPr"),
            *(level for style in list_styles for level in style.iterfind(f"lvl{depth + 1}pPr")),
        ]
        marker = next(
            (mark for level in levels for mark in level.iter("buNone", "buChar", "buBlip", "buAutoNum")), element
        )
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
        margin = integer(value(element, "pPr/@marL"), depth * _LEVEL_EMU) + integer(value(element, "pPr/@indent"))
        html = "".join(_run(run, defaults) for run in element)
        is_in_list = is_in_list or bool(label)  # Otherwise only the indentation shows the level.
        lines.append(_Line(label, (depth + 1 if label else depth) if is_in_list else 0, html, margin))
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
    content = formatted(
        escape(in_font(text, value(run, "rPr/latin/@typeface"))),
        white=color == "bg1" or is_white(color),
        struck=style.get("strike", "noStrike") != "noStrike",
        bold=style.get("b", "0") not in OFF,
        rise=integer(style.get("baseline")),
    )
    return link(content, value(run, "rPr/hlinkClick/@href"))
