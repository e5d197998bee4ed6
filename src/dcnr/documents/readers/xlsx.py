"""Reads XLSX files, Transitional and Strict, which differ in their namespaces.

lxml streams the sheets, and openpyxl decodes references, dates and escapes. Its loaders do not fit: the streaming one knows neither
merged cells nor hidden rows, and the other creates an object for every empty cell that is merged or has a style.
"""

from __future__ import annotations

import io
import re
from contextlib import suppress
from typing import NamedTuple

from lxml import etree
from lxml.etree import _Element as Element
from openpyxl.styles.numbers import BUILTIN_FORMATS
from openpyxl.utils.cell import coordinate_to_tuple
from openpyxl.utils.datetime import MAC_EPOCH, WINDOWS_EPOCH, from_ISO8601, to_excel
from openpyxl.utils.escape import unescape

from dcnr.compute.datasets.tables.number_formats import shown
from dcnr.documents.readers import sheets
from dcnr.documents.readers.cell_colors import Paint
from dcnr.documents.readers.doubts import WHITE_TEXT, cell_color, is_colored, is_white
from dcnr.documents.readers.links import Links
from dcnr.documents.readers.office import ON, Package, check_entities
from dcnr.documents.readers.passages import Extracted
from dcnr.documents.readers.tables import Cell
from dcnr.documents.readers.typography import in_font, integer, script

_EMPTY_ROWS = rb"(?:<row [^>]*+>(?:(?<=/>)|(?:<c [^>]*+>(?:(?<=/>)|</c>))*+</row>)\s*(?=<row r=)){1,1000}"
"""Rows that only have styles, before a row that states its number. A million take long to parse."""
_FORMATS = {
    **BUILTIN_FORMATS,
    **dict.fromkeys((5, 6, 42), "#,##0"),
    **dict.fromkeys((7, 8, 44), "#,##0.00"),
    **dict.fromkeys((14, *range(27, 32), 36, 50, 51, 54, 57, 58), "yyyy-mm-dd"),
    22: "yyyy-mm-dd h:mm",
    47: "mm:ss.0",
}
"""The built-in number formats by id. Those that follow the reader's country have no currency, and an unambiguous date."""
_FOREIGN_NAMES = re.compile(r"(?i)\[\$-(?!\w*09\]|F800|en|x-).*(mmm|ddd)")
"""A date format with names in a stated language. The ids of English end in 09, and F800 is the reader's language."""
_LINK_FORMULA = re.compile(r'(?i)HYPERLINK\("([^"]+)"\s*,')
_INDENT_CHARACTERS = 3
"""Width of one step of a cell's indentation."""
_WHITES = {"theme": "0"}, {"indexed": "1"}, {"indexed": "9"}
_UNREAD = {"drawing": sheets.DRAWINGS, "ctrlProp": sheets.DRAWINGS, "comments": sheets.COMMENTS}
"""The doubt for each type of a sheet's related parts."""


class _Style(NamedTuple):
    code: str | None = "General"
    bold: bool = False
    struck: bool = False
    font: str = ""
    color: str = ""
    fill: str = ""
    indent: int = 0


def read_xlsx(data: bytes) -> Extracted:
    return sheets.extracted(*sheets_of(data))


def sheets_of(data: bytes) -> tuple[list[sheets.Sheet], set[str]]:
    return _Workbook(data).read()


def _font(font: Element) -> _Style:
    values = {etree.QName(one).localname: one.get("val", "1") for one in font.iterchildren("{*}*")}
    return _Style(
        bold=values.get("b") in ON,
        struck=values.get("strike") in ON,
        font=values.get("name", values.get("rFont", "")),
        color=_color(font.find("{*}color")),
    )


def _color(color: Element | None) -> str:
    """Returns ARGB, "white", or a text that tells a color of the theme or palette from others."""
    if color is None:
        return ""
    return "white" if color.attrib in _WHITES else str(color.get("rgb", color.attrib))


class _Workbook:
    def __init__(self, data: bytes) -> None:
        self._package = package = Package(data, "XLSX")
        self._doubts: set[str] = set()
        self._links = Links((), 0, self._doubts)  # A row's link is one of its values, however many rows there are.
        path = package.related("").get("officeDocument", "")
        self._root, self._parts = package.part(path, expected="sheets"), package.related(path)
        self._strings = package.part(self._parts.get("sharedStrings", "")).findall("si")
        self._styles = self._read_styles(package.part(self._parts.get("styles", "")))
        settings = {name for one in self._root for name, value in one.items() if value in ON}
        self._epoch = MAC_EPOCH if "date1904" in settings else WINDOWS_EPOCH
        # Libraries that cannot compute formulas save 0 as their result, and ask for a calculation.
        self._zero_is_placeholder = "fullCalcOnLoad" in settings

    def read(self) -> tuple[list[sheets.Sheet], set[str]]:
        visible = []
        for entry in self._root.iterfind("sheets/sheet"):
            if entry.get("state", "visible") != "visible":
                self._doubts.add(sheets.HIDDEN)
                continue
            path = self._parts[entry.get("id")]
            visible.append(self._sheet(entry.get("name"), path))
            for kind, part in self._package.related(path).items():
                if kind in _UNREAD and (kind != "drawing" or len(self._package.part(part))):
                    self._doubts.add(_UNREAD[kind])
        return visible, self._doubts

    def _read_styles(self, root: Element) -> dict[int, _Style]:
        own = {int(one.get("numFmtId")): one.get("formatCode") for one in root.iterfind("numFmts/numFmt")}
        codes = _FORMATS | own
        fonts = dict(enumerate(map(_font, root.iterfind("fonts/*"))))
        if any(_font(one).struck for one in root.iterfind("dxfs/dxf/font")):
            self._doubts.add(sheets.CONDITIONAL)
        colors = (one.find("patternFill[@patternType='solid']/fgColor") for one in root.iterfind("fills/*"))
        fills = dict(enumerate(map(_color, colors)))
        styles = {}
        for number, one in enumerate(root.iterfind("cellXfs/*")):
            font, code, fill = (int(one.get(name, 0)) for name in ("fontId", "numFmtId", "fillId"))
            indent = _INDENT_CHARACTERS * integer(one.xpath("string(alignment[not(@horizontal='right')]/@indent)"))
            styles[number] = fonts.get(font, _Style())._replace(
                code=codes.get(code), fill=fills.get(fill, ""), indent=indent
            )
        return styles

    def _sheet(self, name: str, path: str) -> sheets.Sheet:
        sheet, row = sheets.Sheet(name=name), 0
        source = io.BytesIO(self._package.read(path, skipped=_EMPTY_ROWS))
        parser = etree.iterparse(
            source, tag=("{*}row", "{*}col", "{*}mergeCell", "{*}hyperlink"), resolve_entities=False
        )
        targets = self._package.targets(path)
        for _, element in parser:
            is_hidden = element.get("hidden") in ON or element.get("ht", element.get("width")) == "0"
            if element.tag.endswith("row"):
                row = int(element.get("r", row + 1))
                if is_hidden:
                    sheet.hidden_rows.append(row)
                if next(element.iter("{*}v", "{*}is", "{*}f"), None) is not None:
                    self._read_row(element, row, sheet)
            elif element.tag.endswith("hyperlink"):
                place = coordinate_to_tuple(element.get("ref").partition(":")[0])
                url = targets.get(element.xpath("string(@*[local-name()='id'])"), "")
                if cell := sheet.cells.get(place):
                    sheet.cells[place] = cell._replace(text=cell.text + self._links.suffix(url, cell.text))
            elif is_hidden:
                sheet.hidden_columns += range(
                    int(element.get("min")), min(int(element.get("max")), sheets.COLUMNS_MOST) + 1
                )
            elif merged := re.fullmatch(r"([A-Z]+\d+):([A-Z]+\d+)", element.get("ref", "")):
                (top, left), (bottom, right) = map(coordinate_to_tuple, merged.groups())
                if cell := sheet.cells.get((top, left)):
                    sheet.cells[top, left] = cell._replace(rows=bottom - top + 1, columns=right - left + 1)
            element.clear()
            if element.getprevious() is not None:
                del element.getparent()[0]
        check_entities(parser.root)
        return sheet

    def _read_row(self, element: Element, row: int, sheet: sheets.Sheet) -> None:
        column, paints = 0, []
        for cell in element.iterchildren("{*}c"):
            column = coordinate_to_tuple(cell.get("r"))[1] if cell.get("r") else column + 1
            style = self._styles.get(int(cell.get("s", 0))) or _Style()
            if text := self._text(cell, style) if len(cell) else "":
                if formula := _LINK_FORMULA.match(cell.findtext("{*}f", "")):
                    text += self._links.suffix(formula[1], text)
                color = cell_color(style.fill, style.color)
                sheet.add(row, column, Cell(text, header=style.bold, color=color, indent=style.indent))
                if is_white(style.color) and not is_colored(style.fill):
                    self._doubts.add(WHITE_TEXT)
            paints.append(Paint(range(column, column + 1), text, style.fill))
        sheet.paint(row, paints)

    def _text(self, cell: Element, style: _Style) -> str:
        kind, value, item = cell.get("t", "n"), cell.findtext("{*}v", ""), cell.find("{*}is")
        if kind == "s" and value:
            item = self._strings[int(value)]
        if item is not None:
            return self._shown(self._string(item, style), style.code or "")
        is_missing = cell.find("{*}v") is None if kind == "str" else not value
        if (is_missing or (value == "0" and self._zero_is_placeholder)) and cell.find("{*}f") is not None:
            self._doubts.add(sheets.UNCOMPUTED)
            return ""
        if not self._valid(value, style.struck):
            return ""
        match kind:
            case "b":
                return "TRUE" if value in ON else "FALSE"
            case "d":
                return self._shown(to_excel(from_ISO8601(value), self._epoch), style.code)
            case "n":
                return self._shown(float(value), style.code)
            case "e":
                self._doubts.add(sheets.ERRORS)
        return self._shown(in_font(unescape(value), style.font), style.code or "")

    def _string(self, item: Element, style: _Style) -> str:
        """Returns a string without its struck runs and phonetic guides. A run's font replaces that of the cell."""
        text = ""
        for run in (item, *item.iterchildren("{*}r")):
            font, piece = run.find("{*}rPr"), unescape(run.findtext("{*}t", ""))
            own = style if font is None else _font(font)
            if font is not None and font.find("{*}vertAlign[@val='superscript']") is not None:
                piece = script(piece, "^")
            text += self._valid(in_font(piece, own.font), own.struck)
        return text

    def _valid(self, text: str, is_struck: bool) -> str:
        if is_struck and text.strip():
            self._doubts.add(sheets.STRUCK)
            return ""
        return text

    def _shown(self, value: float | str, code: str | None) -> str:
        if code is not None:
            if not isinstance(value, str) and _FOREIGN_NAMES.match(code):
                self._doubts.add("months and weekdays were written in English")
            with suppress(ValueError, ArithmeticError):
                return shown(value, code, self._epoch)
        self._doubts.add(sheets.UNFORMATTED)
        return shown(value, "General", self._epoch)
