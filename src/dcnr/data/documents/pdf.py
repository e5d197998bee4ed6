"""Extracts the text of a PDF with PDFium, and recovers paragraphs and headings from its layout and outline."""

from __future__ import annotations

import ctypes
import math
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from statistics import median
from typing import NamedTuple

import pypdfium2
from pypdfium2 import raw

from dcnr.data.documents.passages import BREAK, Block, Extracted
from dcnr.errors import InvalidData

PAGES = 2000
"""Most pages of a file."""
_CHARACTERS_PER_VOTE = 20
"""The body's font size is the median over all lines, each counted once more for this many characters."""
_HYPHENATED_SHARE = 0.25
"""A document is hyphenated automatically if more than this share of its broken words also occur without the hyphen."""
_PAGE_BREAK_SHARE = 0.25
"""A page ends in a forced break if more than this share of its height is empty below the text."""
_LEAST_LEADING_EM = 0.9
"""A distance between baselines up to this is not the line spacing, but comes from columns or superscripts."""
_PARAGRAPH_GAP = 1.25
"""Distance between baselines from which a paragraph ends, as a multiple of the line spacing."""
_CHARACTER_EM = 0.7
"""Generous estimate of the width of a character."""
_WORD_SLACK_CHARACTERS = 2
"""Room that a word needs at the end of a line beyond its own characters."""
_MARGIN_LINES = 3
"""Number of lines before and after a line from which its right margin is estimated."""
_LINE = re.compile(r"\S[^\r\n\ufffe]*(?<=\S)\ufffe?")
"""A line of a page's text. PDFium writes U+FFFE for a hyphen at the end of a line, and no line break."""
_JOINT = re.compile(r"(?<=\ufffe)\n|(?<=[\u2e80-\ua4cf\uff00-\uff60])\n(?=[\u2e80-\ua4cf\uff00-\uff60])")
"""A line break that stands for no space: after a hyphen, or within Chinese or Japanese."""


class _Line(NamedTuple):
    text: str
    size: int
    right: float
    baseline: float
    """Height of the baseline above the page's lower edge. Like ``size`` and ``right``, it is in points."""


def read_pdf(data: bytes) -> Extracted:
    try:
        document = pypdfium2.PdfDocument(data)
    except pypdfium2.PdfiumError as error:
        if error.err_code in (raw.FPDF_ERR_PASSWORD, raw.FPDF_ERR_SECURITY):
            raise InvalidData("it is encrypted: save it without a password") from error
        raise
    if len(document) > PAGES:
        raise InvalidData(f"it has {len(document):,} pages, expected at most {PAGES:,}: divide it")
    pages = [list(_lines(page)) for page in document]
    if not (lines := [line for page in pages for line in page]):
        raise InvalidData("it has no text, like a scan: run text recognition (OCR) on it first")
    by_size = sorted(size for line in lines for size in [line.size] * (1 + len(line.text) // _CHARACTERS_PER_VOTE))
    body, sizes = by_size[len(by_size) // 2], set(by_size)
    outline = {one.get_title().strip(): one.level + 1 for one in document.get_toc()}
    hyphen = "" if _is_hyphenated(lines) else "-"
    margins = Counter(_margin(line, n) for n, page in enumerate(pages, 1) for line in {*page[:1], *page[-1:]})
    blocks = []
    for number, page in enumerate(pages, 1):
        running = [one for one in page[:1] + page[-1:] if margins[_margin(one, number)] > max(2, len(pages) / 2)]
        page = [one for one in page if one not in running or one.size > body] or page
        for text, size in _paragraphs(page):
            text = _JOINT.sub("", text).replace("\n", " ").replace("\ufffe", hyphen).lstrip("•◦▪ ")
            size_rank = 1 + sum(other > size for other in sizes)
            if size > body:
                level = size_rank
            elif text in outline:
                level = size_rank + outline[text]
            else:
                level = 0
            blocks.append(Block(text, level, number))
        if not page or min(one.baseline for one in page) > _PAGE_BREAK_SHARE * document.get_page_size(number - 1)[1]:
            blocks.append(BREAK)
    empty = pages.count([])
    note = f"{empty} of its {len(pages)} pages have no text" if empty else ""
    return Extracted(blocks, document.get_metadata_value("Title"), note)


def _is_hyphenated(lines: list[_Line]) -> bool:
    """Whether the hyphens at the ends of lines come from automatic hyphenation, and so are not part of their words."""
    whole = "\n".join(line.text for line in lines)
    words = set(re.findall(r"\w+", whole))
    broken = re.findall(r"\b(\w+)\ufffe\n(\w+)", whole)
    return sum(head + tail in words for head, tail in broken) > _HYPHENATED_SHARE * len(broken)


def _margin(line: _Line, page: int) -> str:
    """Returns what a running header or footer has in common on all pages."""
    return "" if line.text.isdecimal() else line.text.replace(str(page), "", 1)


def _lines(page: pypdfium2.PdfPage) -> Iterator[_Line]:
    with closing(page):  # It closes its text, too.
        text, matrix = page.get_textpage(), raw.FS_MATRIX()
        characters = text.get_text_range()
        for line in _LINE.finditer(characters):
            # The first or last character may be a bullet or a footnote mark, with another size.
            probes = [min(at, text.count_chars() - 1) for at in (line.start(), sum(line.span()) // 2, line.end() - 1)]
            raw.FPDFText_GetMatrix(text, probes[0], matrix)
            size = median(raw.FPDFText_GetFontSize(text, at) for at in probes) * math.hypot(matrix.c, matrix.d)
            right = text.get_charbox(probes[-1], loose=True)[2]
            yield _Line(line[0], round(size), right, median(_baseline(text, at) for at in probes))


def _baseline(text: pypdfium2.PdfTextPage, index: int) -> float:
    """Returns the height of a character's baseline. The lower edge of its box would depend on the font, and on whether it descends."""
    x, y = ctypes.c_double(), ctypes.c_double()
    raw.FPDFText_GetCharOrigin(text, index, x, y)
    return y.value


def _paragraphs(lines: list[_Line]) -> Iterator[tuple[str, int]]:
    """Yields text and font size of a page's paragraphs. One ends where the size changes, a gap follows, or the next word would have fit."""
    gaps = [(one.baseline - following.baseline) / (one.size or 1) for one, following in pairwise(lines)]
    leading = min((gap for gap in gaps if gap > _LEAST_LEADING_EM), default=0)
    start = 0
    for index, line in enumerate(lines):
        if index < len(gaps) and lines[index + 1].size == line.size:
            next_word = re.split(r"[\s\u2e80-\uffff]", lines[index + 1].text)[0]
            word_width = _CHARACTER_EM * (len(next_word) + _WORD_SLACK_CHARACTERS) * line.size
            neighbors = lines[max(index - _MARGIN_LINES, 0) : index + _MARGIN_LINES + 1]
            room = max(one.right for one in neighbors) - line.right
            if gaps[index] < _PARAGRAPH_GAP * leading and room < word_width:
                continue
        yield "\n".join(one.text for one in lines[start : index + 1]), line.size
        start = index + 1
