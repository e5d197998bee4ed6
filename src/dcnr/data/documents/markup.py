"""Extracts the text of plain text, Markdown, HTML and DOCX files. The last three share one walk over HTML."""

from __future__ import annotations

import html
import io
import re
import zipfile
from typing import Any

import charset_normalizer
import docx
from docx.oxml import parse_xml
from lxml import etree
from markdown_it import MarkdownIt

from dcnr.data.documents.passages import Block, Extracted
from dcnr.data.tables.encoding import may_be_windows, wide_encoding
from dcnr.errors import InvalidData

UNPACKED_BYTES = 256 << 20
_OTHER_SCRIPTS = "cp1251 koi8_r cp1253 cp1255 cp1256 gb18030 big5 cp932 euc_jp cp949 utf_16_le utf_16_be"
_HEADINGS = {f"h{level}": level for level in range(1, 7)}
_BLOCKS = re.compile(r"h[1-6r]|p|div|li|[oud]l|d[td]|tr|table|pre|blockquote|.*caption|section|article|(head|foot)er")
_UNSEEN = "//head|//script|//style|//template|//noscript|//nav|//svg|//*[@hidden or contains(translate(@style,' ',''),'display:none')]"
_WORD = "{http://schemas.openxmlformats.org/wordprocessingml/2006/main}"
_WORD_TAGS = {"p": "p", "tr": "tr", "tc": "td", "br": "br"}
_WORD_CHARACTERS = {"t": "", "tab": " ", "noBreakHyphen": "-"}
_WORD_UNSEEN = "pPr", "rPr", "del", "moveFrom", "Fallback"  # Properties, tracked deletions, copies of text boxes.


def _decoded(data: bytes, declared: str = "") -> tuple[str, str]:
    """Returns a file's text, and a note if its encoding is a guess."""
    for encoding in filter(None, (wide_encoding(data[:4096]), "utf-8", declared)):
        try:
            if (text := data.decode(encoding)).count("\0") <= len(text) / 30:
                return text.removeprefix("\ufeff"), ""
        except (UnicodeError, LookupError):
            continue
    lenient = data.decode(errors="replace")
    if len(lenient) - len(lenient.encode("ascii", "ignore")) > 4 * lenient.count("\ufffd") > 0:
        raise InvalidData("it has bytes that are invalid in its encoding: save it as UTF-8 again")
    if may_be_windows([data]):  # Western encodings differ in few letters, so the usual one wins a tie.
        matches = charset_normalizer.from_bytes(data, cp_isolation=["cp1252", "cp1250"])
        best = min(matches, key=lambda one: (one.chaos, "cp1252" not in one.could_be_from_charset), default=None)
        encoding = "cp1252" if best is None or "cp1252" in best.could_be_from_charset else best.encoding
    elif best := charset_normalizer.from_bytes(data, cp_isolation=_OTHER_SCRIPTS.split()).best():
        encoding = best.encoding
    else:
        raise InvalidData("it is no text, or damaged, or its encoding is unknown: save it as UTF-8")
    return data.decode(encoding), f"its encoding was guessed as {encoding}"


def read_text(data: bytes) -> Extracted:
    text, note = _decoded(data)
    return Extracted([Block(one) for one in re.split(r"\n\s*\n", "\n".join(text.splitlines()))], note=note)


def read_markdown(data: bytes) -> Extracted:
    text, note = _decoded(data)
    text = re.sub(r"\A---\r?\n(?=\w+:)(?s:.*?)\n---\r?\n", "", text)  # Front matter.
    return _of_html(MarkdownIt().enable("table").render(text), note)


def read_html(data: bytes) -> Extracted:
    declared = re.search(rb"""charset=["']?([\w-]+)""", data[:2048], re.IGNORECASE)
    name = declared[1].decode().lower() if declared else ""
    return _of_html(*_decoded(data, {"iso-8859-1": "cp1252", "gb2312": "gb18030"}.get(name, name)))  # As browsers do.


def _of_html(text: str, note: str = "") -> Extracted:
    parser = etree.HTMLParser(encoding="utf-8", remove_comments=True, remove_pis=True, huge_tree=True)
    root = etree.fromstring(f"{text}<p>".encode(), parser)
    unseen, verbatim = set(root.xpath(_UNSEEN)), set(root.xpath("//pre|//pre//*"))
    blocks, line, level = [], "", 0
    for event, element in (walk := etree.iterwalk(root, events=("start", "end"))):
        tag, starts = element.tag, event == "start"
        if _BLOCKS.fullmatch(tag) and not (tag == "p" and element.getparent().tag in ("td", "th", "li")):
            blocks.append(Block(line, level))
            line, level = "", _HEADINGS[tag] * starts if tag in _HEADINGS else level
            if starts and tag == "li" and (parent := element.getparent()).tag == "ol":
                first = parent.get("start", "")
                line = f"{parent.index(element) + (int(first) if first.isdecimal() else 1)}. "
        elif starts and line.strip():
            line += {"br": "\n", "p": " ", "td": " | ", "th": " | "}.get(tag, "")
        if starts and element in unseen:
            walk.skip_subtree()
        elif piece := element.text if starts else element.tail:
            line += piece if (element if starts else element.getparent()) in verbatim else re.sub(r"\s", " ", piece)
    return Extracted([*blocks, Block(line)], root.findtext("head/title") or "", note)


def read_docx(data: bytes) -> Extracted:
    if data.startswith(b"\xd0\xcf\x11\xe0"):
        raise InvalidData("it is encrypted, or in Word's old format: save it as DOCX without a password")
    if sum(one.file_size for one in zipfile.ZipFile(io.BytesIO(data)).infolist()) > UNPACKED_BYTES:
        raise InvalidData(f"it unpacks to more than {UNPACKED_BYTES >> 20} MiB")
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
