"""Reads plain text, reStructuredText, Markdown and HTML."""

from __future__ import annotations

import html
import re

from docutils.core import publish_parts
from docutils.utils import Reporter, SystemMessage
from lxml import etree
from markdown_it import MarkdownIt
from markdown_it.token import Token

from dcnr.base.decoding import decoded
from dcnr.documents.content.passages import DOCUMENT_BYTES
from dcnr.documents.readers.aligned import aligned_table, column_doubt
from dcnr.documents.readers.doubts import joined_note
from dcnr.documents.readers.indentation import typed_indent
from dcnr.documents.readers.lists import with_typed_lists
from dcnr.documents.readers.passages import Block, Extracted
from dcnr.documents.readers.quotes import split_at_marks
from dcnr.documents.readers.rendering import render
from dcnr.documents.readers.word_html import restore_lists
from dcnr.errors import InvalidData

_CHARSET_BYTES = 1 << 16
"""Length of an HTML file's beginning that is searched for a declared encoding."""
_DECLARED = re.compile(rb"""(?i)<(?:meta|\?xml)\s[^<>]*?(?:charset|encoding)\s*=\s*["']?([\w-]+)""")
_DOCUTILS_SETTINGS = {
    **{"file_insertion_enabled": False, "raw_enabled": False, "_disable_config": True, "embed_stylesheet": False},
    **{"halt_level": Reporter.WARNING_LEVEL, "warning_stream": False, "traceback": True, "syntax_highlight": "none"},
    "line_length_limit": DOCUMENT_BYTES,
}
_DOCUTILS_LISTS = re.compile(r'<ol class="(lower|upper)(alpha|roman)')
_FRONT_MATTER = re.compile(r"\A---\r?\n(?=[\w-]+:)(?s:.*?)\n---\r?\n")
_START_TAG = re.compile(r"(?<!\]\()<(!--|[\w-]+(?=[\s>]))")
_WITHOUT_END_TAG = re.compile(r"w?br|hr|img|input|col|source|meta|link|a|p|div|li|t[rdh]|d[td]|option")
_RAW_TEXT_TAG = re.compile(r"</?(script|style|title|textarea|xmp|iframe|noembed|noframes|plaintext)\b", re.IGNORECASE)
_NO_MARKUP = "\u200b"
"""A zero-width space, which keeps Markdown from recognizing markup. Unlike a backslash, it leaves no trace in code."""


def read_text(data: bytes) -> Extracted:
    text, note = decoded(data)
    paragraphs = re.split(r"\n\s*\n", "\n".join(text.splitlines()))
    blocks, doubts = [], {note}
    for part in (part for paragraph in paragraphs for part in split_at_marks(Block(paragraph))):
        blocks += [block._replace(quote=part.quote) for block in aligned_table(part.text, doubts=doubts)] or [part]
    note = joined_note([*doubts, *(column_doubt(block.text) for block in blocks)])
    return Extracted(with_typed_lists(blocks), note=note)


def read_rst(data: bytes) -> Extracted:
    text, note = decoded(data)
    try:
        page = publish_parts(text, writer="html5", settings_overrides=_DOCUTILS_SETTINGS)["html_body"]
    except SystemMessage:
        notes = note, "it has invalid or unsupported markup, and was read as plain text"
        return read_text(data)._replace(note=joined_note(notes))
    return _of_html(_DOCUTILS_LISTS.sub(r'<ol style="list-style: \1-\2" class="', page), note)


def read_markdown(data: bytes) -> Extracted:
    text, note = decoded(data)
    text = _FRONT_MATTER.sub(_title_and_date, text)
    closed = set(re.findall(r"</([\w-]+)", text.lower())) | ({"!--"} if "-->" in text else set())

    def markup_or_prose(tag: re.Match[str]) -> str:
        """A tag that is never closed is prose, as in "write to <name>"."""
        name = tag[1].lower()
        return tag[0] if name in closed or _WITHOUT_END_TAG.fullmatch(name) else f"<{_NO_MARKUP}{tag[1]}"

    text = _START_TAG.sub(markup_or_prose, text)
    text = re.sub(r"(?m)^(?=\[\^.+?\]:)", f"\n{_NO_MARKUP}", text)  # A footnote would pass for the target of a link.
    parser = MarkdownIt("js-default", {"html": True})
    tokens = parser.parse(text)
    for token in (child for one in tokens for child in one.children or ()):
        if token.type == "html_inline" and _RAW_TEXT_TAG.match(token.content):
            token.content = html.escape(token.content)
    _indent_rows(tokens, re.split(r"\r\n?|\n", text))
    return _of_html(parser.renderer.render(tokens, parser.options, {}), note)


def _indent_rows(tokens: list[Token], lines: list[str]) -> None:
    """Keeps the spaces before the first cell of a table's row, which Markdown drops, unless they align the column."""
    for row, cell, content in zip(tokens, tokens[1:], tokens[2:], strict=False):
        if row.type == "tr_open" and row.map and cell.attrGet("style") in (None, "text-align:left"):
            line = lines[row.map[0]].lstrip("> ")
            if line.startswith("|") and content.children:
                content.children.insert(0, Token("text", "", 0, content="\xa0" * typed_indent(line[1:])))


def _title_and_date(front_matter: re.Match[str]) -> str:
    """Returns as Markdown what site generators show of YAML front matter."""
    fields = {name: text.strip("\"' \r") for name, text in re.findall(r"(?m)^([\w-]+):(.*)", front_matter[0])}
    title, date = fields.pop("title", ""), fields.pop("date", "")
    rest = "<x-unread>front matter</x-unread>" if fields else ""
    return "\n\n".join([title and f"# {title}", date, rest, ""])


def read_html(data: bytes) -> Extracted:
    return _of_html(*decoded_page(data))


def decoded_page(data: bytes) -> tuple[str, str]:
    """Returns the text of an HTML file in the encoding that it declares, and a note."""
    declared = _DECLARED.search(data, 0, _CHARSET_BYTES)
    return decoded(data, declared[1].decode() if declared else "")


def _of_html(text: str, note: str) -> Extracted:
    parser = etree.HTMLParser(encoding="utf-8", remove_comments=True, remove_pis=True, huge_tree=True)
    text = re.sub(r"(?i)</(body|html)\s*>", "", text)  # Browsers read on after them.
    root = etree.fromstring(f"{text}<p>".encode(), parser)
    if root is None or parser.error_log.filter_from_fatals():
        raise InvalidData("it has unclosed tags, or they are nested too deeply")
    for form in root.xpath("(//tbody|//tr)/form"):  # It would separate rows or cells from their table.
        form.tag = "x-wrapper"
    etree.strip_tags(root, "x-wrapper")
    restore_lists(root)
    for path, kind in {"//link[@rel='stylesheet']": "linked style sheets", "//embed": "embedded files"}.items():
        if root.xpath(path):
            etree.SubElement(root, "x-unread").text = kind
    return render([(0, root)], root.findtext("head/title") or "", note)
