"""Extracts the text of plain text, Markdown, HTML and DOCX files. The last three share one walk over HTML."""

from __future__ import annotations

import html
import io
import re
from typing import Any

import docx
from docx.oxml import parse_xml
from lxml import etree
from markdown_it import MarkdownIt

from dcnr.data.documents.archives import open_archive
from dcnr.data.documents.decoding import decoded
from dcnr.data.documents.passages import Block, Extracted

_CHARSET_BYTES = 2048
"""Length of an HTML file's beginning that is searched for a declared encoding."""
_HEADINGS = {f"h{level}": level for level in range(1, 7)}
_BLOCKS = re.compile(r"h[1-6r]|p|div|li|[oud]l|d[td]|tr|table|pre|blockquote|.*caption|section|article|(head|foot)er")
_UNSEEN = "//head|//script|//style|//template|//noscript|//nav|//svg|//*[@hidden or contains(translate(@style,' ',''),'display:none')]"
_WORD = "{http://schemas.openxmlformats.org/wordprocessingml/2006/main}"
_WORD_TAGS = {"p": "p", "tr": "tr", "tc": "td", "br": "br"}
_WORD_CHARACTERS = {"t": "", "tab": " ", "noBreakHyphen": "-"}
_WORD_UNSEEN = "pPr", "rPr", "del", "moveFrom", "Fallback"  # Properties, tracked deletions, copies of text boxes.


def read_text(data: bytes) -> Extracted:
    text, note = decoded(data)
    return Extracted([Block(one) for one in re.split(r"\n\s*\n", "\n".join(text.splitlines()))], note=note)


def read_markdown(data: bytes) -> Extracted:
    text, note = decoded(data)
    text = re.sub(r"\A---\r?\n(?=\w+:)(?s:.*?)\n---\r?\n", "", text)  # Front matter.
    return _of_html(MarkdownIt().enable("table").render(text), note)


def read_html(data: bytes) -> Extracted:
    declared = re.search(rb"""charset=["']?([\w-]+)""", data[:_CHARSET_BYTES], re.IGNORECASE)
    name = declared[1].decode().lower() if declared else ""
    return _of_html(*decoded(data, {"iso-8859-1": "cp1252", "gb2312": "gb18030"}.get(name, name)))  # As browsers do.


def _of_html(text: str, note: str = "") -> Extracted:
    parser = etree.HTMLParser(encoding="utf-8", remove_comments=True, remove_pis=True, huge_tree=True)
    root = etree.fromstring(f"{text}<p>".encode(), parser)
    unseen, verbatim = set(root.xpath(_UNSEEN)), set(root.xpath("//pre|//pre//*"))
    blocks, line, level = [], "", 0
    walk = etree.iterwalk(root, events=("start", "end"))
    for event, element in walk:
        tag, starts = element.tag, event == "start"
        if _BLOCKS.fullmatch(tag) and not (tag == "p" and element.getparent().tag in ("td", "th", "li")):
            blocks.append(Block(line, level))
            line = ""
            if tag in _HEADINGS:
                level = _HEADINGS[tag] if starts else 0
            if starts and tag == "li":
                line = _item_number(element)
        elif starts and line.strip():
            line += {"br": "\n", "p": " ", "td": " | ", "th": " | "}.get(tag, "")
        if starts and element in unseen:
            walk.skip_subtree()
            continue
        piece, container = (element.text, element) if starts else (element.tail, element.getparent())
        if piece:
            line += piece if container in verbatim else re.sub(r"\s", " ", piece)
    return Extracted([*blocks, Block(line)], root.findtext("head/title") or "", note)


def _item_number(item: Any) -> str:
    """Returns the prefix of an item of an ordered list, such as "3. "; '' in other lists."""
    parent = item.getparent()
    if parent.tag != "ol":
        return ""
    start = parent.get("start", "")
    first = int(start) if start.isdecimal() else 1
    return f"{first + parent.index(item)}. "


def read_docx(data: bytes) -> Extracted:
    open_archive(data, "DOCX")
    document = docx.Document(io.BytesIO(data))
    names = {one.style_id: re.fullmatch(r"(?i)title|heading ([1-5])", one.name or "") for one in document.styles}
    headings = {style: f"h{int(name[1] or 0) + 1}" for style, name in names.items() if name}

    def as_html(element: Any) -> str:
        name = element.tag.rpartition("}")[2]
        if name in _WORD_CHARACTERS:
            return html.escape(element.text or _WORD_CHARACTERS[name])
        if name in _WORD_UNSEEN:
            return ""
        style = element.find(f"{_WORD}pPr/{_WORD}pStyle") if name == "p" else None
        tag = (style is not None and headings.get(style.get(f"{_WORD}val"))) or _WORD_TAGS.get(name)
        inner = "".join(map(as_html, element))
        return f"<{tag}>{inner}</{tag}>" if tag else inner

    notes = [one.target_part for one in document.part.rels.values() if re.search("(foot|end)notes$", one.reltype)]
    parts = [document.element.body, *(parse_xml(one.blob) for one in notes)]
    return _of_html("".join(map(as_html, parts)))._replace(title=document.core_properties.title)
