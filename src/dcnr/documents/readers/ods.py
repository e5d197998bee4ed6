"""Reads OpenDocument spreadsheets, which store each cell's text as it is shown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import partial

from lxml.etree import _Element as Element

from dcnr.compute.datasets.tables.number_formats import SIGN
from dcnr.documents.readers import sheets
from dcnr.documents.readers.cell_colors import Paint
from dcnr.documents.readers.doubts import cell_color
from dcnr.documents.readers.odt import Translator, first_line_indent, is_struck
from dcnr.documents.readers.office import Package, Properties, tree, value
from dcnr.documents.readers.passages import Extracted
from dcnr.documents.readers.rendering import render
from dcnr.documents.readers.tables import Cell
from dcnr.documents.readers.typography import integer

_PLAIN = re.compile(r"<p[^>]*>(?:<b>)?([^<&]*)(?:</b>)?</p>")
_EMPTY_ROW = (
    rb'<table:table-row[^>]*>(?:<table:table-cell(?: table:(?:style|number)[\w-]+="[^"]*")*/>)*</table:table-row>'
)
_EMPTY_ROWS = rb"(?:%b\s*){100}(?=%b)" % (_EMPTY_ROW, _EMPTY_ROW)
"""Most of a long run of empty rows. A million would fill the memory."""
_LIMITS = {"rows": 1 << 24, "columns": sheets.COLUMNS_MOST}
"""Size of LibreOffice's largest sheets."""


def read_ods(data: bytes) -> Extracted:
    return sheets.extracted(*sheets_of(data))


def sheets_of(data: bytes) -> tuple[list[sheets.Sheet], set[str]]:
    return _Spreadsheet(data).read()


def _positions(elements: Iterable[Element], axis: str) -> Iterator[tuple[Element, range]]:
    """Yields each element with the "rows" or "columns" in which it is repeated."""
    end = 0
    for element in elements:
        start, end = end, end + max(1, integer(element.get(f"number-{axis}-repeated")))
        yield element, range(start, max(start + 1, min(end, _LIMITS[axis])))


class _Spreadsheet:
    def __init__(self, data: bytes) -> None:
        package = Package(data, "ODS")
        self._content = package.part("content.xml", expected="body/spreadsheet", skipped=_EMPTY_ROWS)
        self._translator = Translator(package, package.part("styles.xml"), self._content)
        self._style = partial(self._translator.style, "table-cell")
        self._doubts: set[str] = set()

    def read(self) -> tuple[list[sheets.Sheet], set[str]]:
        hidden = self._content.xpath("automatic-styles/style[table-properties/@display='false']/@name")
        tables = self._content.findall("body/spreadsheet/table")
        visible = [self._sheet(table) for table in tables if table.get("style-name") not in hidden]
        if len(visible) < len(tables):
            self._doubts.add(sheets.HIDDEN)
        conditional = map(self._style, self._content.xpath("automatic-styles/style/map/@apply-style-name"))
        if any(map(is_struck, conditional)):
            self._doubts.add(sheets.CONDITIONAL)
        return visible, self._doubts

    def _sheet(self, table: Element) -> sheets.Sheet:
        sheet = sheets.Sheet(name=table.get("name", ""))
        for one in table.iter("annotation", "frame", "custom-shape", "rect", "ellipse", "control", "connector", "line"):
            self._doubts.add(sheets.COMMENTS if one.tag == "annotation" else sheets.DRAWINGS)
        column_styles: dict[int, str] = {}
        for element, columns in _positions(table.iter("table-column"), "columns"):
            column_styles |= dict.fromkeys(columns, element.get("default-cell-style-name"))
            if element.get("visibility", "visible") != "visible":
                sheet.hidden_columns += columns
        for line, rows in _positions(table.iter("table-row"), "rows"):
            if line.get("visibility", "visible") != "visible":
                sheet.hidden_rows += rows
            self._read_row(line, rows, column_styles, sheet)
        return sheet

    def _read_row(self, line: Element, rows: range, column_styles: dict[int, str], sheet: sheets.Sheet) -> None:
        paints = []
        for element, columns in _positions(line, "columns"):
            if element.tag != "table-cell":
                continue
            name = element.get("style-name", line.get("default-cell-style-name"))
            has_content = len(element) or {"value-type", "formula"} & {*element.attrib}
            for column in columns if has_content else columns[:1]:
                style = self._style(name or column_styles.get(column))
                cell = self._cell(element, style) if has_content else Cell("")
                painted = range(column, column + 1) if has_content else columns
                paints.append(Paint(painted, cell.text, style.get("fill", "")))
                for row in rows if cell.text.strip() else ():
                    sheet.add(row, column, cell)
        if any(paint.text.strip() for paint in paints):
            for row in rows:
                sheet.paint(row, paints)

    def _cell(self, element: Element, style: Properties) -> Cell:
        paragraphs = [self._translator.html(one, style) for one in element.iterchildren("p", "h", "list")]
        text = self._text("".join(paragraphs))
        if element.get("value-type") == "error":
            self._doubts.add(sheets.ERRORS)
        if not paragraphs:  # Some libraries only write the value.
            text = value(element, "@value|@date-value|@time-value|@boolean-value|@string-value")
            if text and "data-style-name" in style:
                self._doubts.add(sheets.UNFORMATTED)
            elif not text and element.get("formula"):
                self._doubts.add(sheets.UNCOMPUTED)
        if element.get("value", "").startswith("-") and re.search("[1-9]", text) and not SIGN.search(text):
            text = f"-{text}"  # Only the color shows the sign.
        rows, columns = (max(1, integer(element.get(f"number-{axis}-spanned"))) for axis in _LIMITS)
        color = cell_color(style.get("fill", ""), style.get("color", ""))
        return Cell(text, rows, columns, style.get("font-weight") == "bold", color, first_line_indent(style))

    def _text(self, html: str) -> str:
        if plain := _PLAIN.fullmatch(html):  # Rendering every cell would take many times as long.
            return plain[1]
        rendered = render([(0, tree(html))], has_lists=False)
        self._doubts.add(rendered.note)
        return "\n".join(block.text for block in rendered.blocks)
