"""Turns an HTML tree into the blocks that a browser shows. The readers of other formats translate their files into HTML.

They may use more tags: ``x-footnote`` and ``x-box``, whose content follows the paragraph in which they stand, ``x-tab``,
``x-link``, which ends a link and has its ``href``, and ``x-unread``, whose text names something that is not read. The attribute
``x-label`` is a paragraph's automatic number or bullet, and ``x-depth`` the nesting of the list's item to which it belongs.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import groupby

from lxml import etree
from lxml.etree import _Element as Element

from dcnr.documents.language.sentences import CELL_SEPARATOR
from dcnr.documents.readers.aligned import aligned_table, column_doubt
from dcnr.documents.readers.css import GAPS, OFFSETS, Style, computed_styles, own_indent
from dcnr.documents.readers.doubts import (
    COLORED_CELLS,
    LEFT_OUT,
    WHITE_TEXT,
    cell_color,
    is_color_coded,
    is_colored,
    is_white,
    joined_note,
)
from dcnr.documents.readers.equations import linear
from dcnr.documents.readers.indentation import typed_indent
from dcnr.documents.readers.links import Links
from dcnr.documents.readers.lists import with_typed_lists
from dcnr.documents.readers.passages import HEADING_CHARACTERS, Block, Extracted, clean
from dcnr.documents.readers.tables import Cell, table_blocks
from dcnr.documents.readers.typography import (
    BOXES,
    BULLET,
    TICKED,
    UNKNOWN,
    UNTICKED,
    in_font,
    integer,
    numeral,
    script,
)

_HEADINGS = {f"h{level}": level for level in range(1, 11)}
_NO_CONTENT = {"title", "script", "style", "template", "noscript", "nav", "datalist", "rp"}
_UNREAD = {
    **dict.fromkeys(("img", "svg", "canvas"), "pictures"),
    **dict.fromkeys(("iframe", "frame", "object", "video", "audio"), "embedded files"),
}
_SCRIPTS = {"super": "^", "sub": "_"}
_NUMERALS = {
    **{"decimal": "1", "decimal-leading-zero": "01", "lower-roman": "i", "upper-roman": "I", "lower-greek": "α"},
    **{"lower-alpha": "a", "lower-latin": "a", "upper-alpha": "A", "upper-latin": "A"},
    **{first: first for first in "1aAiI"},
}
_ZERO = re.compile(r"[0.]+[a-z%]*")
_FAR_OUTSIDE = re.compile(r"-(999|\d{4})")
_WORD_GAP = re.compile(r"(?<![-.\d])(([4-9]|\d\d+)p[xt]|(0?\.[3-9]|[1-9])[.\d]*r?em)")
"""A length of at least 4 pixels or 0.3 em."""
_FOOTNOTE = re.compile(r"\[\^\d+\]: ")
_CHECKBOX = re.compile(r"\s*\[[ xX]\]\s")
_MARGIN_CHARACTERS = 200
"""Limit of an indentation, which no page is wide enough to show."""
_LINK_CONTEXT_CHARACTERS = 500
"""A link's target is not written if it stands among this many characters before it."""
_NO_BREAK_SPACE = "\xa0"
_COLLAPSIBLE = re.compile(r"[ \t\r\n]+")
_ALERT = re.compile(r"\[![A-Za-z]+\]")
"""The beginning of an alert such as "[!NOTE]"."""
_BOLD = re.compile(r"bold|[6-9]00")
_UNKNOWN_SYMBOL = re.compile(f"[{UNKNOWN}\ue000-\uf8ff]")


@dataclass(slots=True)
class _Flow:
    """The text of a document, a cell or a footnote while it is collected."""

    has_lists: bool
    """False where the paragraphs become one line, as in a cell: items then have no bullet and no depth."""
    blocks: list[Block] = field(default_factory=list)
    line: str = ""
    level: int = 0
    label: str = ""
    """The number of a list's item, which waits for the item's first text."""
    begins_item: bool = False
    depths: list[int] = field(default_factory=lambda: [0])
    """The depth in lists of each open element."""
    margins: list[float] = field(default_factory=lambda: [0])
    """The indentation in characters of each open element."""
    indent: float = 0
    """The indentation of the element in which the paragraph's text begins."""
    is_code: bool = False
    quote: int = 0
    """The number of open quotations."""
    floats: list[Block] = field(default_factory=list)
    """Footnotes and text boxes that follow the current paragraph."""
    boldness: set[bool] = field(default_factory=set)
    """Whether each piece of text is bold."""

    def end_paragraph(self) -> None:
        depth = self.depths[-1] if self.has_lists and not self.level else 0
        if self.line.strip():
            text = f"{self.label} {self.line}".translate(BOXES).strip(" ")
            begins_item = self.begins_item and depth > 0
            if begins_item and not self.label and not _CHECKBOX.match(text) and clean(text):
                text = f"{BULLET} {text.lstrip()}"
            block = Block(text, self.level, depth=depth, begins_item=begins_item, is_code=self.is_code)
            self.blocks.append(block._replace(indent=self.indent, quote=self.quote))
            self.label, self.begins_item = "", False
        self.add(block if block.row else block._replace(depth=block.depth + depth) for block in self.floats)
        self.line, self.floats, self.is_code = "", [], False

    def add(self, blocks: Iterable[Block]) -> None:
        """Appends blocks that were collected on their own, such as a table's."""
        self.blocks += [block._replace(quote=block.quote + self.quote) for block in blocks] if self.quote else blocks


def render(
    pages: Iterable[tuple[int, Element]], title: str = "", note: str = "", *, has_lists: bool = True
) -> Extracted:
    """Returns the text of trees, each of which comes with its page number. Adds to ``note`` what was left out.

    Without ``has_lists``, the items of lists are plain paragraphs, as a cell needs them.
    """
    pages = list(pages)
    renderer = _Renderer([root for _, root in pages])
    blocks = []
    for page, root in pages:
        renderer.styles = computed_styles(root)
        flow = renderer.flow(root, has_lists=has_lists)
        for (has_tabs, _), group in groupby(
            flow.blocks, lambda block: ("\t" in block.text and not block.level, block.quote)
        ):
            blocks += [one._replace(page=page) for one in (renderer.tabbed(list(group)) if has_tabs else group)]
    if any(_UNKNOWN_SYMBOL.search(one.text) for one in blocks):
        renderer.left_out.add("unknown symbols")
    omissions = (LEFT_OUT + kind for kind in renderer.left_out)
    return Extracted(
        with_typed_lists(blocks) if has_lists else blocks,
        title,
        joined_note([note, *renderer.doubts, *omissions]),
        "\n".join(renderer.invalid),
    )


class _Renderer:
    def __init__(self, roots: list[Element]) -> None:
        self.styles: dict[Element, Style] = {}
        self.left_out: set[str] = set()
        self.doubts: set[str] = set()
        self.invalid: list[str] = []
        """The texts that are hidden or struck."""
        self._next_numbers: dict[Element, int] = {}
        self._footnote_count = 0
        urls, characters = [], 0
        for root in roots:
            urls += [link.get("href", "") for link in root.iter("a", "x-link")]
            for element in root.iter():  # XPath takes quadratic time to order the texts of nested elements.
                text = None if element.tag in ("script", "style") else element.text
                characters += len(text or "") + len(element.tail or "")
        self._links = Links(urls, characters, self.doubts)

    def flow(self, root: Element, *, has_lists: bool = False) -> _Flow:
        """Collects the text of an element. It does not recurse, because unclosed tags nest deeply."""
        flow = _Flow(has_lists)
        opened: dict[Element, int] = {}  # The length of the line at which each shown element began.
        walk = etree.iterwalk(root, events=("start", "end"))
        for event, element in walk:
            if event == "end":
                if element in opened:
                    self._close(element, flow, opened.pop(element))
                if element is not root:
                    self._write(element.tail, element.getparent(), flow)
                continue
            label = self._label(element)  # A struck item keeps its number from the next one.
            if not self._is_valid(element):
                if _is_struck(self.styles[element]) and " " in "".join(element.itertext()):
                    flow.line += " "  # The words beside it stay apart.
                walk.skip_subtree()
                continue
            self._separate(element, flow)
            opened[element] = len(flow.line)
            flow.quote += _is_quotation(element)
            flow.level = _HEADINGS.get(element.tag, flow.level)
            flow.depths.append(_depth(element, flow.depths[-1], is_item=bool(label)))
            flow.margins.append(min(flow.margins[-1] + own_indent(self.styles[element]), _MARGIN_CHARACTERS))
            number = "" if label == BULLET else label
            if number and not any(map(str.strip, element.itertext())):  # A number that stands alone, such as "§ 3".
                flow.line += f"{number} "
            elif label:
                flow.label, flow.begins_item = f"{flow.label} {number}".strip(), True
            flow.line += self._generated(element, "before")
            if element is not root and self._replace(element, flow):
                walk.skip_subtree()
            else:
                self._write(element.text, element, flow)
        flow.end_paragraph()
        return flow

    def tabbed(self, paragraphs: list[Block]) -> list[Block]:
        """Returns paragraphs that have tabs as a table, if they are one."""
        text = "\n".join(
            _NO_BREAK_SPACE * round(block.indent) + block.text.removeprefix(f"{BULLET} " if block.begins_item else "")
            for block in paragraphs
        )
        if table := aligned_table(text, is_monospaced=False, doubts=self.doubts):
            return [block._replace(quote=paragraphs[0].quote) for block in table]
        self.doubts.add(column_doubt(text))
        return paragraphs

    def _close(self, element: Element, flow: _Flow, start: int) -> None:
        flow.line += self._generated(element, "after")
        if sign := _SCRIPTS.get(self.styles[element].get("vertical-align", "")):
            flow.line = flow.line[:start] + script(flow.line[start:], sign)
        if _ends_link(element) and not flow.level:  # Every passage of a section would repeat the target in a heading.
            text = flow.line.rstrip()
            suffix = self._links.suffix(
                element.get("href", ""), text[-_LINK_CONTEXT_CHARACTERS:] + (element.tail or "")
            )
            flow.line = text + suffix + flow.line[len(text) :]
        self._separate(element, flow)
        if element.tag in _HEADINGS:
            flow.level = 0
        if element.tag == "li" or element.get("x-label") or self.styles[element].get("display") == "list-item":
            flow.label, flow.begins_item = "", False
        flow.quote -= _is_quotation(element)
        flow.depths.pop()
        flow.margins.pop()

    def _separate(self, element: Element, flow: _Flow) -> None:
        style = self.styles[element]
        display = style.get("display", "inline")
        around = self.styles.get(element.getparent(), {}).get("display", "")
        if element.tag in _HEADINGS or not display.startswith(("inline", "contents", "table-cell")):
            flow.end_paragraph()
        elif display != "inline" or around.endswith(("flex", "grid")) or element.tag == "li" or _is_set_apart(style):
            flow.line += " "

    def _is_valid(self, element: Element) -> bool:
        """Returns whether an element is shown and not struck through, and notes the text of any other."""
        style = self.styles[element]
        if element.tag in _NO_CONTENT:
            return False
        is_hidden = _is_hidden(style)
        if not is_hidden and not _is_struck(style):
            return True
        if any(map(str.strip, element.itertext())):
            self.left_out.add("hidden text" if is_hidden else "struck text")
            self.invalid.append("".join(element.itertext()))
        return False

    def _write(self, text: str | None, container: Element, flow: _Flow) -> None:
        if not text:
            return
        style = self.styles[container]
        if text.strip():
            if style.get("visibility") in ("hidden", "collapse") or _ZERO.fullmatch(style.get("font-size", "")):
                self.left_out.add("hidden text")
                self.invalid.append(text)
                text = " "
            else:
                flow.is_code = style.get("white-space") == "pre"
                flow.boldness.add(bool(_BOLD.match(style.get("font-weight", ""))))
                if is_white(style.get("color", "")) and not is_colored(style.get("background", "")):
                    self.doubts.add(WHITE_TEXT)  # It is kept, because a shape or picture may lie behind it.
        if not flow.line or flow.line.isspace():
            flow.indent = 0 if style.get("text-align") in ("center", "right") else flow.margins[-1]
        text = _collapsed(text, style, begins_line=not flow.line.rpartition("\n")[2].strip())
        flow.line += in_font(text, style.get("font-family", "").partition(",")[0])

    def _generated(self, element: Element, side: str) -> str:
        content = self.styles[element].get(f"{side}:content", "")
        if re.search(r"(counters?|attr)\(", content):
            self.left_out.add("numbers or labels from a style sheet")
        literal = re.fullmatch(r'"((?:[^"\\]|\\")*)"', content)
        return literal[1].replace("\\", "") if literal else ""

    def _label(self, element: Element) -> str:
        """Counts an item of a list, and returns its marker, such as "3." or a bullet."""
        style, parent = self.styles[element], element.getparent()
        if style.get("display") != "list-item":
            return str(element.get("x-label", ""))
        step = -1 if "reversed" in parent.attrib else 1
        if parent not in self._next_numbers:
            self._next_numbers[parent] = integer(parent.get("start"), 1 if step > 0 else len(parent.findall("li")))
        number = integer(element.get("value"), self._next_numbers[parent])
        self._next_numbers[parent] = number + step
        words = style.get("list-style", "").split()
        if firsts := [_NUMERALS[word] for word in words if word in _NUMERALS]:
            return f"{numeral(number, firsts[0])}."
        return "" if "none" in words else BULLET

    def _replace(self, element: Element, flow: _Flow) -> bool:
        """Writes an element that shows something else than its content in line. Returns False for any other."""
        match element.tag:
            case "br":
                flow.line += "\n"
            case "x-tab":
                flow.line += "\t"
            case "input" | "select":
                flow.line += f" {_control_value(element)} "
            case "math":
                flow.line += linear(element)
            case "table" if not _is_layout(element):
                flow.add(self._table(element))
            case "x-box":
                flow.floats += self.flow(element, has_lists=flow.has_lists).blocks
            case "x-footnote":
                self._footnote_count += 1
                mark = f"[^{self._footnote_count}]"
                flow.line += mark
                flow.floats.append(Block(f"{mark}: {_joined(self.flow(element).blocks)}"))
            case "x-unread":
                self.left_out.add(element.text)
            case tag if tag in _UNREAD:
                self.left_out.add(_UNREAD[tag])
                if element.xpath("ancestor::td[1][not(normalize-space())]"):  # An icon that is a cell's value.
                    flow.line += f" {element.get('alt', '')} "
            case _:
                return False
        return True

    def _table(self, table: Element) -> list[Block]:
        rows: list[list[Cell]] = []
        sections = [one for one in table if self._is_valid(one)]
        captions = [table.text or "", *(one.tail or "" for one in table)]  # Browsers show stray text above the table.
        for section in sorted(sections, key=lambda one: (one.tag != "thead", one.tag == "tfoot")):
            own_rows = section.xpath("self::tr|tr")
            if not own_rows:
                captions.append(_joined(self.flow(section).blocks))
            for row in own_rows:
                # An invalid row counts for the cells that span it.
                rows.append(self._row(row, captions, is_on_top=not rows) if self._is_valid(row) else [])
        self.doubts.update(LEFT_OUT + kind for kind in self.left_out)
        return table_blocks(rows, clean("\n".join(captions)), doubts=self.doubts)

    def _row(self, row: Element, captions: list[str], *, is_on_top: bool) -> list[Cell]:
        elements = [one for one in row if one.tag not in _NO_CONTENT]
        shown = [one for one in elements if self._is_valid(one) or self.styles[one].get("display") != "none"]
        cells = [self._cell(one, captions, is_on_top=is_on_top) for one in shown]
        fills = [self.styles[one].get("background", "") for one in shown]
        if is_color_coded([(cell.text, fill) for cell, fill in zip(cells, fills, strict=True)]):
            self.doubts.add(COLORED_CELLS)
        return cells

    def _cell(self, cell: Element, captions: list[str], *, is_on_top: bool) -> Cell:
        flow, section = self.flow(cell), cell.getparent().getparent()
        is_header = cell.tag == "th" or section.tag == "thead" or flow.boldness == {True}
        rows = integer(cell.get("rowspan"), 1) or 1 + len(cell.xpath("../following-sibling::tr"))
        if is_on_top:  # Every row would repeat the footnotes of a header.
            captions += [one.text for one in flow.blocks if _FOOTNOTE.match(one.text)]
            names = (one for one in flow.blocks if not _FOOTNOTE.match(one.text))
            text = " ".join(_joined([one]) if one.row else one.text for one in names)
        else:
            text = _joined(flow.blocks)
        color = cell_color(self.styles[cell].get("background", ""))
        first = next(iter(flow.blocks), Block(""))
        text = " " * typed_indent(first.text) + text.lstrip()
        is_flagged = is_header and flow.boldness != {True}
        return Cell(text, rows, integer(cell.get("colspan"), 1), is_header, color, first.indent, is_flagged)


def _collapsed(text: str, style: Style, *, begins_line: bool) -> str:
    """Returns text whose whitespace is plain spaces. The indentation that a browser shows becomes no-break spaces."""
    white_space, words = style.get("white-space", ""), text.lstrip()
    if white_space.startswith("pre"):
        return text
    if not begins_line:
        return re.sub(r"\s", " ", text)
    blanks = text.removesuffix(words)
    if white_space != "break-spaces":
        blanks = _COLLAPSIBLE.sub(" ", blanks).lstrip(" ")
    return _NO_BREAK_SPACE * typed_indent(blanks) + re.sub(r"\s", " ", words)


def _depth(element: Element, outer: int, *, is_item: bool) -> int:
    """Returns the depth in lists of an element whose parent has the depth ``outer``."""
    if "x-depth" in element.attrib:
        return integer(element.get("x-depth"))
    # Editors also put a nested list beside the item to which it belongs.
    is_beside_item = element.tag in ("ul", "ol") and element.getparent().tag in ("ul", "ol")
    return outer + 1 if is_item or is_beside_item else outer


def _is_quotation(element: Element) -> bool:
    """Whether an element quotes. A ``blockquote`` without a border only indents, and Markdown uses one for alerts."""
    if element.tag != "blockquote":
        return False
    style = element.get("style", "").replace(" ", "")
    only_indents = "border:none" in style and "border-left" not in style and element.get("type") != "cite"
    return not only_indents and not _ALERT.match(element.findtext("p", ""))


def _ends_link(element: Element) -> bool:
    """Whether an element is the last part of a link that has text. Editors divide a link where its formatting changes."""
    if element.tag != "a":
        return bool(element.tag == "x-link")
    following = element.getnext()
    goes_on = following is not None and not element.tail and following.get("href") == element.get("href")
    return bool(element.xpath("normalize-space()")) and not (goes_on and following.xpath("normalize-space()"))


def _is_hidden(style: Style) -> bool:
    is_off_screen = any(_FAR_OUTSIDE.match(style.get(name, "")) for name in OFFSETS)
    return is_off_screen or style.get("display") == "none" or bool(_ZERO.fullmatch(style.get("opacity", "")))


def _is_set_apart(style: Style) -> bool:
    """Whether an inline element keeps a distance from its neighbors, as a badge or a price tag does."""
    has_gap = any(_WORD_GAP.search(style[name]) for name in GAPS if name in style)
    return has_gap or style.get("float") == "right"


def _is_struck(style: Style) -> bool:
    return "line-through" in style.get("text-decoration", "")


def _joined(blocks: list[Block]) -> str:
    """Returns blocks as one paragraph, in which names and numbers stay apart. An inner table's rows stand in parentheses."""
    texts = (f"({block.text.replace(CELL_SEPARATOR, ', ')})" if block.row else block.text for block in blocks)
    text = "\n".join(f"“{own.strip()}”" if block.quote else own for block, own in zip(blocks, texts, strict=True))
    return re.sub(r"(?<=[\w)”])\n(?=([\w“]))", lambda end: " " if end[1].islower() else "; ", clean(text))


def _is_layout(table: Element) -> bool:
    """Returns whether a table only arranges a page, so that its cells are read one after the other."""
    rows = table.xpath("tr|*/tr")
    if table.get("role") in ("presentation", "none") or all(len(row) <= 1 for row in rows):
        return True
    labels = [text for cell in rows[0] if (text := cell.xpath("normalize-space()"))]
    has_prose = any(len(text) > HEADING_CHARACTERS for text in labels)
    if table.xpath("thead|tr/th|*/tr/th") or (len(rows) > 1 and len(labels) > 1 and not has_prose):
        return False
    has_sections = any(one.getnext() is not None for one in table.iterdescendants(*_HEADINGS))
    return has_sections or table.find(".//table") is not None or (has_prose and len(rows) == 1)


def _control_value(control: Element) -> str:
    if control.tag == "select":
        chosen = control.xpath(".//option[@selected]") or control.xpath("(self::*[not(@multiple)]//option)[1]")
        return ", ".join(one.get("label") or one.xpath("normalize-space()") for one in chosen)
    kind = control.get("type", "").lower()
    if kind in ("checkbox", "radio"):
        return TICKED if "checked" in control.attrib else UNTICKED
    return "" if kind in ("hidden", "password") else str(control.get("value", ""))
