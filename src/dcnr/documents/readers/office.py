"""What the readers of DOCX, PPTX and ODT share: the XML parts of an archive, and the HTML into which they are translated."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from html import escape
from urllib.parse import unquote

from lxml import etree
from lxml.etree import _Element as Element

from dcnr.documents.readers.archives import open_archive
from dcnr.errors import InvalidData

Properties = dict[str, str]
ON, OFF = ("1", "true"), ("0", "false", "off")
_PARSER = etree.XMLParser(remove_comments=True, remove_pis=True, resolve_entities=False, huge_tree=True)
_UNREAD_TAGS = {
    **dict.fromkeys(("blip", "imagedata", "image", "contentPart"), "pictures"),
    **dict.fromkeys(
        ("OLEObject", "oleObj", "altChunk", "subDoc", "object-ole", "plugin", "videoFile"), "embedded files"
    ),
    **{"chart": "charts", "relIds": "SmartArt", "control": "form controls"},
    **dict.fromkeys(("commentReference", "annotation"), "comments"),
}
UNREAD = {name: f"<x-unread>{kind}</x-unread>" for name, kind in _UNREAD_TAGS.items()}
"""The translation of the elements whose content is not read."""
PAGE_NUMBER = "<x-page/>"
"""Marks a paragraph that has the number of its page."""
QUOTE_STYLE = re.compile(r"(?i)(intense |block ?)?(quote|quotations?)|block text")
"""The names under which Word, LibreOffice and pandoc store their styles for quotations, in every language."""
_PAGE_LINE = re.compile(r"\W*+(\w{1,8}\W++)?\d*+(\W*+\w{0,3}\W*+\d++)?\W*+")
"""A line such as "- 3 -" or "Page 3 of 12"."""


class Package:
    """The XML parts of a file. Their names lose the namespaces, in which alone Strict Open XML differs for text."""

    def __init__(self, data: bytes, format_name: str) -> None:
        self._archive = open_archive(data, format_name)
        self._names = {unquote(name).replace("\\", "/").lower(): name for name in self._archive.namelist()}

    def part(self, path: str, expected: str = "", skipped: bytes = b"") -> Element:
        """Returns a part's root, which is empty if it is missing. Raises :class:`InvalidData` unless it has ``expected``.

        The links of Open XML get their target as ``href``.
        """
        root = etree.fromstring(self.read(path, skipped) or b"<missing/>", _PARSER)
        check_entities(root)
        for element in root.iter("*"):
            element.tag = element.tag.rpartition("}")[2]
            for key, value in element.items():
                if key.startswith("{"):
                    del element.attrib[key]
                    element.set(key.rpartition("}")[2], value)
        if expected and root.find(expected) is None:
            raise InvalidData("it is damaged, or not what its extension says")
        if links := root.xpath("//hyperlink[@id]|//hlinkClick[@id]"):
            targets = self.targets(path)
            for element in links:
                fragment = f"#{element.get('anchor')}" if element.get("anchor") else ""
                element.set("href", targets.get(element.get("id"), "") + fragment)
        return root

    def read(self, path: str, skipped: bytes = b"") -> bytes:
        """Returns a part without the matches of the pattern ``skipped``; b"" if it is missing."""
        name = self._names.get(posixpath.normpath(unquote(path)).lstrip("/").lower())
        data = self._archive.read(name) if name else b""
        return re.sub(skipped, b"", data) if skipped else data

    def related(self, path: str) -> dict[str, str]:
        """Returns the paths of the parts to which an Open XML part refers, by id and also by type, such as "styles"."""
        folder, name = posixpath.split(path)
        return {
            key: posixpath.join(folder, one.get("Target", ""))
            for one in self.part(f"{folder}/_rels/{name}.rels")
            for key in (one.get("Id"), posixpath.basename(one.get("Type", "")))
        }

    def targets(self, path: str) -> dict[str, str]:
        """Returns the targets of an Open XML part's relationships as they are written, by id."""
        folder, name = posixpath.split(path)
        return {entry.get("Id"): entry.get("Target", "") for entry in self.part(f"{folder}/_rels/{name}.rels")}

    def title(self) -> str:
        return str(self.part(self.related("").get("core-properties", "meta.xml")).findtext(".//title", ""))


def check_entities(element: Element) -> None:
    """Refuses a part that declares XML entities. They are never expanded, so their text would be lost."""
    declarations = element.getroottree().docinfo.internalDTD
    if declarations is not None and declarations.entities():
        raise InvalidData("it declares XML entities: save it again in an office program")


def value(element: Element, path: str) -> str:
    """Returns the text of the first match of an XPath, or ''."""
    return str(element.xpath(f"string({path})"))


def paragraph(content: str, level: int = 0, label: str = "", depth: int = 0, indent: float = 0) -> str:
    """Returns the HTML of a paragraph, or with a ``level`` from 1 of a heading.

    ``label`` and ``depth`` place it in a list. ``indent`` is that of its first line, in characters.
    """
    tag = f"h{min(level, 10)}" if level > 0 else "p"
    style = f' style="text-indent: {indent:.1f}ch"' if indent > 0 and not label else ""
    return f'<{tag} x-label="{escape(label)}" x-depth="{depth}"{style}>{content}</{tag}>'


def formatted(content: str, *, hidden: bool = False, white: bool, struck: bool, bold: bool, rise: int) -> str:
    """Returns the HTML of a run of text. ``rise`` is positive above the baseline. ``white``: and without a fill of its own."""
    if white:
        content = f'<font color="white">{content}</font>'
    for tag, applies in {"b": bold, "sup": rise > 0, "sub": rise < 0, "s": struck}.items():
        if applies and content:
            content = f"<{tag}>{content}</{tag}>"
    return f'<span hidden="">{content}</span>' if hidden else content


def quotation(content: str) -> str:
    return f"<blockquote>{content}</blockquote>"


def link(content: str, url: str) -> str:
    return f'<a href="{escape(url)}">{content}</a>' if url else content


def cell(content: str, rows: int, columns: int, fill: str, is_header: bool = False) -> str:
    tag = "th" if is_header else "td"
    return f'<{tag} rowspan="{rows}" colspan="{columns}" bgcolor="{escape(fill)}">{content}</{tag}>'


def table(rows: Iterable[str]) -> str:
    return f"<table><tr>{'</tr><tr>'.join(rows)}</tr></table>"


def tree(body: str, headers: tuple[str, ...] = (), footers: tuple[str, ...] = ()) -> Element:
    """Parses translated HTML. Each distinct page header and footer is added once, without the lines that count pages."""
    header, footer = ("".join(dict.fromkeys(margins)) for margins in (headers, footers))
    page = f"<body><header>{header}</header>{body}<footer>{footer}</footer></body>"
    root = etree.fromstring(re.sub(r"</(su[bp])><\1>", "", page), _PARSER)  # Editors divide runs anywhere.
    for line in root.xpath("(header|footer)//x-page/ancestor::p[1]"):
        if _PAGE_LINE.fullmatch(value(line, "normalize-space()")):
            line.clear()
    for logo in root.xpath("(header|footer)//x-unread[.='pictures']"):  # A note on every letterhead would be noise.
        logo.tag, logo.text = "span", ""
    first = next((one for one in root[1:] if value(one, "normalize-space()")), root)
    if re.fullmatch(r"h\d", first.tag):  # Only the first text can become the title.
        first.addnext(root[0])
    return root
