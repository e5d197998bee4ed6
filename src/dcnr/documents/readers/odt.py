"""Reads OpenDocument text files by translating them into HTML, with tracked changes accepted."""

from __future__ import annotations

from collections import defaultdict
from functools import cache
from html import escape

from lxml.etree import _Element as Element

from dcnr.documents.readers.diagrams import ARROW
from dcnr.documents.readers.doubts import is_colored, is_white
from dcnr.documents.readers.equations import linear
from dcnr.documents.readers.indentation import characters
from dcnr.documents.readers.lists import Nesting
from dcnr.documents.readers.office import (
    PAGE_NUMBER,
    QUOTE_STYLE,
    UNREAD,
    Package,
    Properties,
    cell,
    formatted,
    link,
    paragraph,
    quotation,
    tree,
    value,
)
from dcnr.documents.readers.passages import Extracted
from dcnr.documents.readers.rendering import render
from dcnr.documents.readers.tables import check_slots
from dcnr.documents.readers.typography import BULLET, TICKED, UNTICKED, advance, bullet, in_font, integer, numeral

_FIXED = {
    **UNREAD,
    **{"tab": "<x-tab/>", "line-break": "<br/>"},
    **dict.fromkeys(("tracked-changes", "forms", "note-citation", "number", "placeholder", "script"), ""),
    **dict.fromkeys(("covered-table-cell", "index-title-template", "desc", "binary-data"), ""),
}
"""Translations that do not depend on an element's content."""
_TAGS = {"table": "table", "table-header-rows": "thead", "note-body": "x-footnote", "ruby-text": "rt"}
_TAGS |= dict.fromkeys(("text-box", "custom-shape", "rect", "ellipse"), "x-box")
_FAMILIES = {"p": "paragraph", "h": "paragraph", "span": "text", "a": "text"}
_LAYOUT = "margin-left", "text-indent", "text-align", "marker-start", "marker-end"
_RISES = {"super": 1, "sub": -1}
_SPACES_MOST = 100
_HANGING_CHARACTERS = 3.6
"""The usual distance by which a marker stands before its text."""


def read_odt(data: bytes) -> Extracted:
    package = Package(data, "ODT")
    content, styles = package.part("content.xml", expected="body/text"), package.part("styles.xml")
    translator = Translator(package, styles, content)
    body = translator.html(content.find("body/text"), {})
    used = translator.master_pages or {"Standard"}
    used |= {one.get("next-style-name") for one in styles.iter("master-page") if one.get("name") in used}
    margins = [part for one in styles.iter("master-page") if one.get("name") in used for part in one]
    translator = Translator(package, styles)  # The names of automatic styles are only valid in their own part.
    headers = tuple(translator.html(one, {}) for one in margins if one.tag.startswith("header"))
    footers = tuple(translator.html(one, {}) for one in margins if one.tag.startswith("footer"))
    return render([(0, tree(body, headers, footers))], package.title())


class Translator:
    def __init__(self, package: Package, *parts: Element) -> None:
        self.master_pages: set[str] = set()
        """Names of the page styles that the translated paragraphs use."""
        self.style = cache(self._resolved_style)
        self._package = package
        self._definitions = {
            (one.get("family", one.tag), one.get("name")): one
            for part in parts
            for one in part.iter("style", "list-style", "font-face")
        }
        self._outline = parts[0].find("styles/outline-style")
        self._controls = {one.get("id"): one for one in parts[-1].iterfind("body/text/forms//*[@id]")}
        self._counts: dict[object, dict[int, int]] = defaultdict(dict)
        """The counters of each list by its element, its id and its style; None has those of the headings."""
        self._nestings: dict[Element, Nesting] = defaultdict(Nesting)
        """The open items of each element that has lists, such as the body or a text box."""
        self._outer_depths: dict[Element, int] = {}
        """The number of items below which each outermost list is indented."""

    def html(self, element: Element, style: Properties) -> str:
        tag = element.tag
        if tag == "control" and element.get("control") in self._controls:
            return f" {escape(_control_value(self._controls[element.get('control')]))} "
        if tag == "image" and element.xpath("preceding-sibling::object"):  # Its preview.
            return ""
        if tag in _FIXED:
            return _FIXED[tag]
        if tag.endswith("-source") or (tag == "title" and element.getparent().tag not in _FAMILIES):
            return ""  # The template of an index, or the alternative text of a shape.
        if tag in _FAMILIES:
            style = style | self.style(_FAMILIES[tag], element.get("style-name", ""))
        elif tag in ("note-body", "text-box"):
            style = {name: setting for name, setting in style.items() if name in ("display", "text-line-through-style")}
        if tag in ("p", "h") and (style.get("master-page-name") or not self.master_pages):
            self.master_pages.add(style.get("master-page-name") or "Standard")
        content = self._text(element.text, style)
        content += "".join([self.html(child, style) + self._text(child.tail, style) for child in element])
        if _is_hidden(element):
            return f'<span hidden="">{content}</span>'
        if self._is_arrow(element):
            return f"{ARROW}<x-box>{content}</x-box>"
        match tag:
            case "p" | "h":
                level = 1 + integer(element.get("outline-level"), 1) if tag == "h" else int("is-title" in style)
                html = paragraph(content, level, *self._place(element, style), first_line_indent(style))
                return quotation(html) if "is-quotation" in style else html
            case "s":
                return " " * min(integer(element.get("c"), 1), _SPACES_MOST)
            case "table-row":
                return _repeated(
                    f"<tr>{content}</tr>", element.get("number-rows-repeated") if value(element, ".") else ""
                )
            case "table-cell":
                rows, columns = (integer(element.get(f"number-{one}-spanned"), 1) for one in ("rows", "columns"))
                fill = self.style("table-cell", element.get("style-name", "")).get("fill", "")
                return _repeated(cell(content, rows, columns, fill), element.get("number-columns-repeated"))
            case "object":
                embedded = self._package.part(f"{element.get('href')}/content.xml")
                return escape(linear(embedded)) if embedded.tag == "math" else UNREAD["object-ole"]
            case "fieldmark" | "fieldmark-start":
                return escape(_form_value(element))
            case "a":
                return link(content, element.get("href", ""))
            case "page-number":
                return PAGE_NUMBER + content
        return f"<{_TAGS[tag]}>{content}</{_TAGS[tag]}>" if tag in _TAGS else content

    def _is_arrow(self, element: Element) -> bool:
        """Whether an element is a connector, a line with an arrowhead, or a shape that is an arrow."""
        if element.tag == "custom-shape" and "arrow" in value(element, "enhanced-geometry/@type").lower():
            return True
        if element.tag not in ("line", "polyline", "path", "custom-shape"):
            return bool(element.tag == "connector")
        style = self.style("graphic", element.get("style-name", ""))
        return bool(style.get("marker-start") or style.get("marker-end"))

    def _resolved_style(self, family: str, name: str) -> Properties:
        """Returns the attributes, text properties and "fill" of a style, with those that it inherits."""
        style: Properties = {}
        seen = set()
        while name not in seen and (family, name) in self._definitions:
            seen.add(name)
            for one in self._definitions[family, name].iter("style", "text-properties"):
                style = dict(one.attrib) | style
            for layout in self._definitions[family, name].iter("paragraph-properties", "graphic-properties"):
                style = {key: setting for key, setting in layout.items() if key in _LAYOUT} | style
            for fill in filter(is_colored, self._definitions[family, name].xpath("*/@background-color")):
                style.setdefault("fill", fill)
            name = self._definitions[family, name].get("parent-style-name", "")
        if family == "paragraph" and any(QUOTE_STYLE.fullmatch(ancestor.replace("_20_", " ")) for ancestor in seen):
            style["is-quotation"] = ""
        return style | {"is-title": ""} if "Title" in seen else style

    def _font(self, style: Properties) -> str:
        face = self._definitions.get(("font-face", style.get("font-name")), style)
        return str(face.get("font-family", style.get("font-name", "")))

    def _text(self, text: str | None, style: Properties) -> str:
        if not text:
            return ""
        position = style.get("text-position", "").partition(" ")[0]
        return formatted(
            escape(in_font(text, self._font(style))),
            hidden=style.get("display") == "none",
            white=is_white(style.get("color", "")) and "fill" not in style,
            struck=is_struck(style),
            bold=style.get("font-weight") == "bold",
            rise=_RISES.get(position, integer(position)),
        )

    def _place(self, element: Element, style: Properties) -> tuple[str, int]:
        """Counts a paragraph, and returns its label and its depth in a list. A list that is indented below another is nested in it."""
        lists = _lists_around(element)
        name = next(filter(None, (part.get("style-name") for part in lists)), style.get("list-style-name"))
        label, depth = self._label(element, style, lists, name), len(lists)
        nesting = self._nestings[(lists[-1] if lists else element).getparent()]
        if not lists:
            return label, nesting.paragraph(characters(style.get("margin-left"))) if value(element, ".") else 0
        if label and depth == 1:
            definition = self._definitions.get(("list-style", name), element)
            indent = characters(value(definition, "*[@level=1]//@margin-left"))
            self._outer_depths[lists[-1]] = nesting.item(max(0, indent - _HANGING_CHARACTERS), BULLET) - 1
        return label, self._outer_depths.get(lists[-1], 0) + depth

    def _label(self, element: Element, style: Properties, lists: list[Element], name: str | None) -> str:
        """Counts a heading or the first paragraph of an item, and returns its number. ``name`` is the style of its ``lists``."""
        item = element.getparent()
        if item.tag == "list-item" and not element.xpath("preceding-sibling::p|preceding-sibling::h"):
            definition = self._definitions.get(("list-style", item.get("style-override", name)), self._outline)
            return self._number(definition, len(lists), self._list_counts(lists[-1]), item)
        if element.tag == "h" and element.get("is-list-header") != "true" and style.get("list-style-name") != "":
            return self._number(self._outline, integer(element.get("outline-level"), 1), self._counts[None], element)
        return ""

    def _list_counts(self, outermost: Element) -> dict[int, int]:
        if outermost not in self._counts:
            style = "style", outermost.get("style-name")
            continued = outermost.get(
                "continue-list", style if outermost.get("continue-numbering") == "true" else outermost
            )
            self._counts.update(dict.fromkeys((outermost, outermost.get("id", ""), style), self._counts[continued]))
        return self._counts[outermost]

    def _number(self, definition: Element | None, depth: int, counts: dict[int, int], item: Element) -> str:
        levels = {} if definition is None else {integer(one.get("level")): one for one in definition}
        if depth not in levels:
            return ""
        if levels[depth].tag == "list-level-style-image":
            return BULLET
        level = levels[depth]
        advance(counts, depth, integer(level.get("start-value"), 1))
        counts[depth] = integer(item.get("start-value"), counts[depth])
        if "bullet-char" in level.attrib:
            return bullet(level.get("bullet-char"), self._font({k: v for one in level for k, v in one.items()}))
        numbers = []
        for index in sorted(one for one in levels if one <= depth):  # A skipped level counts as one item.
            count = counts.setdefault(index, integer(levels[index].get("start-value"), 1))
            if depth - index < integer(level.get("display-levels"), 1):
                numbers.append(numeral(count, levels[index].get("num-format", "").partition(",")[0]))
        return f"{level.get('num-prefix', '')}{'.'.join(filter(None, numbers))}{level.get('num-suffix', '')}"


def first_line_indent(style: Properties) -> float:
    """Returns the indentation in characters of the first line of a paragraph or a spreadsheet's cell."""
    if style.get("text-align") in ("center", "right", "end"):
        return 0
    return characters(style.get("margin-left")) + characters(style.get("text-indent"))


def _lists_around(element: Element) -> list[Element]:
    """Returns the lists in which a paragraph stands, the innermost first."""
    lists = []
    while element.getparent().tag in ("list-item", "list-header"):
        element = element.getparent().getparent()
        lists.append(element)
    return lists


def is_struck(style: Properties) -> bool:
    """Whether a style strikes text out. Within a spreadsheet's cell, LibreOffice only writes the line's type."""
    return style.get("text-line-through-type", style.get("text-line-through-style", "none")) != "none"


def _is_hidden(element: Element) -> bool:
    if element.tag in ("p", "h"):
        return any(one.get("is-hidden") == "true" for one in element.iter("hidden-paragraph"))
    flags = element.get("is-hidden"), element.get("showing-place-holder")
    return element.get("display") in ("none", "false") or "true" in flags


def _repeated(content: str, attribute: str | None) -> str:
    count = integer(attribute, 1)
    check_slots(count * content.count("<td"))
    return content * count


def _control_value(control: Element) -> str:
    if control.tag in ("checkbox", "radio"):
        is_ticked = control.get("current-state") == "checked" or control.get("current-selected") == "true"
        return f"{TICKED if is_ticked else UNTICKED} {control.get('label', '')}"
    if control.tag == "password":
        return ""
    return value(control, "@current-value|option[@current-selected='true']/@label") or value(control, "@value|@label")


def _form_value(field: Element) -> str:
    """Returns the state of a check box or drop-down list that came from one of Word's legacy forms."""
    if field.get("type", "").endswith("FORMCHECKBOX"):
        return TICKED if value(field, "param[@name='Checkbox_Checked']/@value") == "true" else UNTICKED
    chosen = integer(value(field, "param[@name='Dropdown_Selected']/@value"))
    return value(field, f"param[@name='Dropdown_ListEntry'][{chosen + 1}]/@value")
