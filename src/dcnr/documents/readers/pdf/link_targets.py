"""Writes the targets of a PDF's links into its lines."""

from __future__ import annotations

import ctypes
import re
from collections import defaultdict

import pypdfium2
from pypdfium2 import raw

from dcnr.documents.readers.links import Links
from dcnr.documents.readers.pdf.layout import Box, Link, Page, line_text

_TARGET = re.compile(r" \(http\S+\)")
"""A target that was already inserted, and has no width on the page."""


def read_links(text: pypdfium2.PdfTextPage, upright: pypdfium2.PdfMatrix) -> list[Link]:
    """Returns the links of a page that have text. Of one that runs over several lines, only the last part is kept."""
    parts: dict[bytes, list[Link]] = defaultdict(list)
    position, handle, rectangle = ctypes.c_int(), raw.FPDF_LINK(), raw.FS_RECTF()
    while raw.FPDFLink_Enumerate(text.page, position, handle):
        arguments = text.page.pdf, raw.FPDFLink_GetAction(handle)
        url = ctypes.create_string_buffer(raw.FPDFAction_GetURIPath(*arguments, None, 0))
        raw.FPDFAction_GetURIPath(*arguments, url, len(url))
        raw.FPDFLink_GetAnnotRect(handle, rectangle)
        bottom, top = sorted((rectangle.bottom, rectangle.top))
        edges = rectangle.left, bottom, rectangle.right, top
        if url.value and (words := text.get_text_bounded(*edges).split()):
            link = Link(url.value.decode(errors="replace"), Box(*upright.on_rect(*edges)), words[-1])
            parts[url.value].append(link)
    return [link for own in parts.values() for link in own if not any(_goes_on(link.box, other.box) for other in own)]


def _goes_on(box: Box, other: Box) -> bool:
    """Whether a link goes on in another area with its target: right beside it, or farther left in the next line."""
    half_line = (box.top - box.bottom) / 2
    if abs(other.bottom - box.bottom) < half_line:
        return other.left > box.left and abs(other.left - box.right) < half_line
    return abs(other.top - box.bottom) < half_line and other.left < box.left - half_line


def write_targets(pages: list[Page]) -> set[str]:
    """Adds the targets of each page's links to its lines, and returns doubts."""
    doubts: set[str] = set()
    texts = [" ".join(map(line_text, page.lines)) for page in pages]
    urls = [link.url for page in pages for link in page.links]
    useful = Links(urls, sum(map(len, texts)), doubts)
    for page, text in zip(pages, texts, strict=True):
        for link in sorted(page.links, key=lambda link: -link.box.right):  # A target shifts the text to its right.
            if suffix := useful.suffix(link.url, text):
                _insert(page, link, suffix)
    return doubts


def _insert(page: Page, link: Link, suffix: str) -> None:
    """Puts ``suffix`` after the link's last word. A span has no positions of words, so the nearest occurrence is estimated."""
    for line in page.lines:
        for index, span in reversed(list(enumerate(line))):
            is_beside = link.box.bottom <= span.center[1] <= link.box.top
            if is_beside and span.left < link.box.right and link.box.left < span.right:
                own_length = len(_TARGET.sub("", span.text))
                estimate = own_length * (link.box.right - span.left) / max(1, span.right - span.left)
                ends = [
                    word.end() for word in re.finditer(rf"{re.escape(link.last_word.rstrip('.,;:'))}\w*", span.text)
                ]
                end = min(ends, key=lambda end: abs(end - estimate), default=len(span.text))
                line[index] = span._replace(text=span.text[:end] + suffix + span.text[end:])
                return
