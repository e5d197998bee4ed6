"""Collects the text of a file in the simplest way, without its structure. Of the readers, it only shares the decoding.

Where it is in doubt whether a text is shown, it leaves the text out, so that :mod:`~.coverage` raises no false alarm.
"""

from __future__ import annotations

import html
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from email.message import Message
from html.parser import HTMLParser
from io import BytesIO
from xml.parsers import expat
from zipfile import ZipFile

from dcnr.base.decoding import decoded
from dcnr.documents.readers import mail
from dcnr.documents.readers.markup import decoded_page

_UNSHOWN_HTML = frozenset(
    {"title", "script", "style", "template", "noscript", "nav", "datalist", "rp", "select", "math", "xml"}
    | {"svg", "canvas", "iframe", "object", "video", "audio"}
)
_OPEN_XML_PARTS = re.compile(
    r"word/(document|footnotes|endnotes)\d*\.xml|ppt/slides/[^/]+\.xml|xl/(sharedStrings|worksheets/[^/]+)\.xml"
)
_OPEN_DOCUMENT_PART = re.compile(r"(?i)content\.xml")
_UNSHOWN_XML = frozenset(
    {"del", "moveFrom", "Fallback", "oMath", "rPh", "fld", "ruby"}
    | {"annotation", "tracked-changes", "forms", "note-citation", "number", "placeholder", "script"}
    | {"content-validations", "desc", "title", "binary-data", "index-title-template", "covered-table-cell"}
)
"""Elements of Open XML and OpenDocument: deletions, copies, comments, templates, and what is rewritten."""
_MARKDOWN_SYNTAX = re.compile(
    r"\A---\r?\n(?s:.*?)\n---|^[ >]*(?:```|~~~).*|^[ >]*\[[^^\]\n][^\]\n]*\]:.*(?:\n\s+[\"'(].*)?"
    r"|!\[[^\[\]]*\]|(?<=\])(?:\((?:[^()]|\([^()]*\))*\)|\[[^\]\n]*\])|^[ >]*\d+[.)]",
    re.MULTILINE,
)
"""Front matter, fences, the definitions and targets of links, the descriptions of pictures, and items' numbers."""
_RST_SYNTAX = re.compile(
    r"^( *)\.\.(?!\S)(?! (?:note|warning|important|tip|attention|caution|hint|admonition|epigraph)::)"
    r".*(?:\n(?:\1 +.*|$))*"
    r"|^ *(?:\.\.|__) .*|^ *:[\w -]+:|:[\w-]+:(?=`)|(?<=`):[\w-]+:|<[^<>]*>`_|\|[^|\s][^|\n]*\|"
    r"|\[[^\[\]\n]+\]_|^ *\(?\w+[.)]|^ *=+ +=[= ]*(?:\n.+)*",
    re.MULTILINE,
)
"""Comments, most directives, fields, roles, targets, substitutions, items' numbers, and simple tables."""
_PICTURE_NAME = re.compile(r"\[[^\[\]]*\]|<[^<>]*>")
"""What the plain version of a mail has in the place of pictures and links."""


class _Page(HTMLParser):
    """Collects the texts of an HTML page with another parser than the reader's."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.texts: list[str] = []
        self._unshown: list[str] = []
        self.feed(page)
        self.close()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag in _UNSHOWN_HTML:
            self._unshown.append(tag)

    def handle_endtag(self, tag: str) -> None:
        while tag in self._unshown and self._unshown.pop() != tag:
            pass  # Elements that were left open end with it.

    def handle_data(self, data: str) -> None:
        if not self._unshown:
            self.texts.append(data)


def _plain(data: bytes) -> Iterator[str]:
    yield decoded(data, errors="replace")[0]


def _html(data: bytes) -> Iterator[str]:
    yield from _Page(decoded_page(data)[0]).texts


def _markdown(data: bytes) -> Iterator[str]:
    yield from _Page(_MARKDOWN_SYNTAX.sub("\n", decoded(data, errors="replace")[0])).texts


def _rst(data: bytes) -> Iterator[str]:
    yield html.unescape(_RST_SYNTAX.sub("\n", decoded(data, errors="replace")[0].replace("\r\n", "\n")))


def _mail(data: bytes) -> Iterator[str]:
    return _mail_texts(mail.parsed(data))


def _mail_texts(part: Message, *, is_alternative: bool = False) -> Iterator[str]:
    """Yields the texts of all alternatives, so that what only one of them says is missed."""
    kind = part.get_content_type()
    if part.is_multipart():
        is_shown = kind.startswith("multipart/") or (
            kind == "message/rfc822" and "Content-Transfer-Encoding" not in part
        )
        for inner in part.get_payload() if is_shown else ():
            assert isinstance(inner, Message)
            yield from _mail_texts(inner, is_alternative=kind == "multipart/alternative")
    elif kind in ("text/plain", "text/html") and part.get_content_disposition() != "attachment":
        text, _ = mail.text_of(part)
        if kind == "text/html":
            yield from _Page(text).texts
        else:  # The plain version lays out the HTML version's tables in its own way, so only its words count.
            yield from _PICTURE_NAME.sub(" ", text).split() if is_alternative else [text]


def _open_xml(data: bytes) -> Iterator[str]:
    with ZipFile(BytesIO(data)) as archive:
        for name in filter(_OPEN_XML_PARTS.fullmatch, archive.namelist()):
            part = archive.read(name)
            if "worksheets" not in name or b"inlineStr" in part:  # Most sheets have all texts in the shared strings.
                yield from _xml_texts(part, lambda path: path[-1] == "t")


def _open_document(data: bytes) -> Iterator[str]:
    with ZipFile(BytesIO(data)) as archive:
        for name in filter(_OPEN_DOCUMENT_PART.fullmatch, archive.namelist()):
            yield from _xml_texts(archive.read(name), lambda path: "p" in path or "h" in path)


def _xml_texts(data: bytes, is_text: Callable[[list[str]], bool]) -> list[str]:
    """Returns the texts of the elements whose path ``is_text`` accepts. It builds no tree, as sheets are large."""
    texts: list[str] = []
    path: list[str] = []
    fields: list[str] = []  # The last mark of each open field of Word. Between "begin" and "separate" stands its code.

    def start(name: str, attributes: dict[str, str]) -> None:
        path.append(name.rpartition(":")[2])
        if path[-1] == "fldChar":
            mark = next((value for key, value in attributes.items() if key.endswith("fldCharType")), "")
            fields[:] = (fields if mark == "begin" else fields[:-1]) + ([] if mark == "end" else [mark])
        elif path[-1] == "showingPlcHdr":  # The content of this control is only a prompt.
            path[-3] = "placeholder"
        elif not {"1", "true"}.isdisjoint(map(attributes.get, ("hMerge", "vMerge"))):
            path[-1] = "covered-table-cell"

    def characters(text: str) -> None:
        if is_text(path) and _UNSHOWN_XML.isdisjoint(path) and "begin" not in fields:
            texts.append(re.sub(r"_x[\dA-F]{4}_", "\n", text))

    parser = expat.ParserCreate()
    parser.buffer_text = True
    parser.StartElementHandler, parser.CharacterDataHandler = start, characters
    parser.EndElementHandler = lambda _: path.pop()
    with suppress(expat.ExpatError, ValueError):  # A damaged part that no reader needs must not refuse the file.
        parser.Parse(data, True)
    return texts


VISIBLE_TEXTS: dict[str, Callable[[bytes], Iterator[str]]] = {
    **{"text": _plain, "csv": _plain, "html": _html, "markdown": _markdown, "rst": _rst, "mail": _mail},
    **dict.fromkeys(("docx", "pptx", "xlsx"), _open_xml),
    **dict.fromkeys(("odt", "ods"), _open_document),
}
"""The function for each format, except PDF: only its reader can tell which glyphs are visible."""
