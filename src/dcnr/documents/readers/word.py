"""Reads DOCX files by translating them into HTML, with tracked changes accepted."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape

from lxml.etree import _Element as Element

from dcnr.documents.readers.diagrams import ARROW, is_arrow
from dcnr.documents.readers.doubts import is_colored, is_white
from dcnr.documents.readers.equations import linear
from dcnr.documents.readers.lists import Nesting
from dcnr.documents.readers.office import (
    OFF,
    PAGE_NUMBER,
    UNREAD,
    Package,
    Properties,
    cell,
    formatted,
    link,
    paragraph,
    quotation,
    table,
    tree,
    value,
)
from dcnr.documents.readers.passages import Extracted
from dcnr.documents.readers.rendering import render
from dcnr.documents.readers.typography import TICKED, UNTICKED, in_font, integer
from dcnr.documents.readers.word_styles import Numbering, first_line_indent, is_on, properties, resolved_styles

_FIXED = {
    **UNREAD,
    **{"tab": "<x-tab/>", "ptab": " ", "noBreakHyphen": "-", "br": "<br/>", "cr": "<br/>"},
    **dict.fromkeys(("pPr", "rPr", "tcPr", "sdtPr", "del", "moveFrom", "Fallback"), ""),
}
"""Translations that do not depend on an element's content. A ``Fallback`` is a copy for older programs."""
_FIELDS_WITHOUT_TEXT = "FORMCHECKBOX", "FORMDROPDOWN", "FORMTEXT", "XE", "TC", "TA", "SET", "ADDIN", "NUMPAGES"
_BODY_TEXT_LEVEL = 9
_TITLE_LEVEL = -1
_RISES = {"superscript": 1, "subscript": -1}
_SCRIPT_HALF_POINTS = 6
"""Shift from the baseline from which a number counts as raised or lowered."""


def read_docx(data: bytes) -> Extracted:
    package = Package(data, "DOCX")
    path = package.related("").get("officeDocument", "")
    document, related = package.part(path, expected="body"), package.related(path)
    translator = _Translator(package, related)
    body = translator.html(document, {})
    has_even_pages = is_on(properties(package.part(related.get("settings", "")), "*"), "evenAndOddHeaders")

    def margins(tag: str) -> tuple[str, ...]:
        ids = dict.fromkeys(_shown_margins(document, tag, has_even_pages))
        return tuple(translator.html(package.part(related.get(one, "")), {}) for one in ids)

    root = tree(body, margins("headerReference"), margins("footerReference"))
    note = "" if translator.numbering.is_exact else "some list numbers were written as plain digits"
    return render([(0, root)], package.title(), note)


def _shown_margins(document: Element, tag: str, has_even_pages: bool) -> Iterator[str]:
    """Yields the ids of the headers or footers that each section uses. It inherits those that it does not name."""
    ids: dict[str, str] = {}
    for section in document.iter("sectPr"):
        ids |= {one.get("type", "default"): one.get("id") for one in section.iterfind(tag)}
        shown = {"first": is_on(properties(section, "*"), "titlePg"), "default": True, "even": has_even_pages}
        yield from (ids[kind] for kind in shown if shown[kind] and kind in ids)


@dataclass(slots=True)
class _Cell:
    """A cell whose spans grow as the cells that it covers are read."""

    content: str
    columns: int
    is_header: bool
    fill: str = ""
    rows: int = 1


class _Translator:
    def __init__(self, package: Package, related: dict[str, str]) -> None:
        self.numbering = Numbering(package.part(related.get("numbering", "")))
        self._nesting = Nesting()
        self._unfinished = ""
        """A drop cap, or text before a deleted or hidden paragraph mark, which the next paragraph continues."""
        self._styles = resolved_styles(package.part(related.get("styles", "")))
        self._notes = {
            (f"{one.tag}Reference", one.get("id")): one
            for kind in ("footnotes", "endnotes")
            for one in package.part(related.get(kind, ""))
        }
        self._fields: list[str | None] = []
        """The code of each open field, or None once its result has begun."""
        self._link_ends: list[str] = []
        """What follows the result of each open field."""

    def html(self, element: Element, style: Properties) -> str:
        match element.tag:
            case tag if tag in _FIXED:
                return _FIXED[tag]
            case "body":
                content = self._content(element, style)
                return content + ("<x-unread>text after an unclosed field</x-unread>" if any(self._fields) else "")
            case "p":
                return self._paragraph(element)
            case "r":
                return self._run(element, style)
            case "t":
                return "" if any(self._fields) else escape(in_font(element.text or "", style.get("rFonts", "")))
            case "sym" | "symEx":
                return escape(in_font(chr(int(element.get("char", "20"), 16)), element.get("font", "")))
            case "fldChar" | "instrText":
                return self._field(element)
            case "hyperlink":
                return link(self._content(element, style), element.get("href", ""))
            case "fldSimple":
                code = element.get("instr", "")
                return _field_text(code, len(element) > 0) + self._content(element, style) + _link_end(code)
            case "sdt" if is_on(properties(element, "sdtPr/*"), "showingPlcHdr"):
                return ""
            case "sdt" if element.find("sdtPr/checkbox") is not None and len(value(element, "sdtContent").strip()) <= 1:
                return TICKED if is_on(properties(element, "sdtPr/checkbox/*"), "checked") else UNTICKED
            case "tbl":
                return self._table(element)
            case "oMath":
                return f" {escape(linear(element))} "
            case "ruby":
                return escape(f"{value(element, 'rubyBase')}({value(element, 'rt')})")
            case "anchor" | "inline" if element.xpath("docPr[@hidden='1' or @hidden='true']"):
                return f'<span hidden="">{self._content(element, style)}</span>'
            case "spPr" | "stroke" | "shape" if is_arrow(element):
                return ARROW + self._content(element, style)
            case "txbxContent" | "txBody" | "textpath":  # The last is WordArt, such as a watermark.
                return f"<x-box>{escape(element.get('string', ''))}{self._content(element, {})}</x-box>"
            case tag if (tag, element.get("id")) in self._notes:
                return f"<x-footnote>{self._content(self._notes.pop((tag, element.get('id'))), {})}</x-footnote>"
        return self._content(element, style)

    def _content(self, element: Element, style: Properties) -> str:
        return "".join([self.html(child, style) for child in element])

    def _paragraph(self, element: Element) -> str:
        own = properties(element, "pPr/*", "pPr/numPr/*")
        style = self._styles.get(own.get("pStyle", ""), {}) | own
        mark = style | properties(element, "pPr/rPr/*")
        is_removed = any(is_on(mark, one) for one in ("del", "moveFrom", "vanish")) and not is_on(mark, "specVanish")
        label = "" if is_removed else self.numbering.label(style)
        content, self._unfinished = self._unfinished, ""
        nesting, self._nesting = self._nesting, Nesting()  # Footnotes and text boxes have their own lists.
        content += self._content(element, style)
        self._nesting = nesting
        is_drop_cap = value(element, "pPr/framePr/@dropCap") in ("drop", "margin")
        if (is_removed or is_drop_cap) and element.xpath("following-sibling::*[1][self::p]"):
            self._unfinished = content
            return ""
        outline = integer(style.get("outlineLvl"), _BODY_TEXT_LEVEL)
        if outline < _BODY_TEXT_LEVEL:
            self._nesting = Nesting()
            return paragraph(content, 1 + outline - _TITLE_LEVEL, label)
        depth = self.numbering.depth(style, own, nesting, is_item=bool(label)) if content.strip() else 0
        html = paragraph(content, 0, label, depth, first_line_indent(style))
        return quotation(html) if is_on(style, "quotation") else html

    def _run(self, run: Element, inherited: Properties) -> str:
        own = properties(run, "rPr/*")
        named = self._styles.get(own["rStyle"], {}) if "rStyle" in own else {}
        # A character style toggles these properties of the paragraph's style.
        toggled = {name: "off" for name in ("vanish", "strike") if is_on(named, name) and is_on(inherited, name)}
        style = inherited | named | toggled | own
        content = self._content(run, style)
        shift = int(integer(style.get("position")) / _SCRIPT_HALF_POINTS) if content.isdecimal() else 0
        return formatted(
            content,
            hidden=is_on(style, "vanish"),
            white=is_white(style.get("color", "")) and not is_colored(style.get("highlight", style.get("shd", ""))),
            struck=is_on(style, "strike") or is_on(style, "dstrike"),
            bold=is_on(style, "b"),
            rise=_RISES.get(style.get("vertAlign", ""), shift),
        )

    def _field(self, element: Element) -> str:
        kind = element.get("fldCharType")
        if kind == "begin":
            self._fields.append("")
            self._link_ends.append("")
            return _form_value(element)
        if not self._fields:
            return ""
        code = self._fields.pop()
        if element.tag == "instrText":
            self._fields.append(None if code is None else code + (element.text or ""))
            return ""
        if kind == "separate":
            self._fields.append(None)
            self._link_ends[-1] = _link_end(code or "")
        elif (link_end := self._link_ends.pop()) and not any(self._fields):
            return link_end
        return _field_text(code, kind == "separate") if code and not any(self._fields) else ""

    def _table(self, element: Element) -> str:
        rows: list[list[_Cell]] = []
        above: dict[int, _Cell] = {}
        table_style = self._styles.get(value(element, "tblPr/tblStyle/@val"), {})
        has_header = "firstRow" in table_style and value(element, "tblPr/tblLook/@firstRow") not in OFF
        for row in _children(element, "tr"):
            row_style = properties(row, "trPr/*")
            if "del" in row_style:
                continue
            is_header = is_on(row_style, "tblHeader") or (has_header and not rows)
            column, current = integer(row_style.get("gridBefore")), {}
            cells = [_Cell("", column, is_header)] if column else []
            for one in _children(row, "tc"):
                style = properties(one, "tcPr/*")
                width = integer(style.get("gridSpan"), 1)
                if style.get("vMerge", "restart") != "restart" and column in above:
                    current[column] = above[column]
                    current[column].rows += 1
                elif style.get("hMerge", "restart") != "restart" and cells:
                    cells[-1].columns += width
                else:
                    is_placeholder = one.getparent().tag == "sdtContent" and one.xpath("../../sdtPr/showingPlcHdr")
                    content = "" if is_placeholder else self._content(one, {})
                    current[column] = _Cell(content, width, is_header, style.get("shd", ""))
                    cells.append(current[column])
                column += width
            rows.append(cells)
            above = current
        lines = (
            "".join(cell(one.content, one.rows, one.columns, one.fill, one.is_header) for one in row) for row in rows
        )
        return table(lines)


def _children(parent: Element, tag: str) -> Iterator[Element]:
    """Yields a table's rows or a row's cells, which content controls may wrap."""
    for child in parent:
        if child.tag == tag:
            yield child
        else:
            yield from _children(child, tag)


def _form_value(field: Element) -> str:
    """Returns the state of a check box or drop-down list of Word's legacy forms."""
    if field.find("ffData/checkBox") is not None:
        box = properties(field, "ffData/checkBox/*")
        return TICKED if is_on(box, "checked" if "checked" in box else "default") else UNTICKED
    menu = properties(field, "ffData/ddList/*")
    chosen = integer(menu.get("result", menu.get("default")))
    return escape(value(field, f"ffData/ddList/listEntry[{chosen + 1}]/@val"))


def _link_end(code: str) -> str:
    """Returns the end of a link if a field's code is one, and otherwise ''."""
    target = re.match(r'\s*HYPERLINK\s+"?([^"\s]+)"?(?:\s+\\l\s+"([^"]+))?', code)
    return f'<x-link href="{escape("#".join(filter(None, target.groups())))}"/>' if target else ""


def _field_text(code: str, has_result: bool) -> str:
    """Returns what a field shows beside the result that Word has saved."""
    match code.split():
        case ["PAGE", *_]:
            return PAGE_NUMBER
        case _ if has_result:
            return ""
        case ["MACROBUTTON" | "GOTOBUTTON", _, *words]:
            return escape(" ".join(words))
        case ["SYMBOL", number, *_] if number.isdecimal():
            font = re.search(r'\\f\s*"([^"]*)', code)
            return escape(in_font(chr(int(number)), font[1] if font else ""))
        case words if not words or words[0] in _FIELDS_WITHOUT_TEXT:
            return ""
    return "<x-unread>fields without a saved value</x-unread>"
