"""Finds the running headers and footers of pages."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

from dcnr.documents.readers.pdf.layout import Line, Page, by_baseline, height, text_line

_RUNNING_SHARE = 0.1
"""Share of a page's height at its top and bottom in which headers and footers stand."""
_MARGIN_GAP_EM = 2.5
"""Distance from the text at which a line with columns is a running line, and no row of a table."""
_ROW_GAP_EM = 4
"""The least such distance from text that has columns too."""
_LETTER_PAGES = 3
"""A document up to this long keeps the header of its first page, which may be all that names its sender or date."""
_BROWSER_LINE = re.compile(r"\d+[-./]\d+[-./]\d+,? \d\d?:\d\d\b.*|(https?|file)://\S+ \d+/\d+")
"""What a browser adds when it prints: the time with the title, and the address with the page's number."""
_BROWSER_SHARE = 0.04
"""Share of a page's height at its top and bottom in which those lines stand."""


def drop_running_lines(pages: list[Page], body: int) -> None:
    """Removes headers, footers and page numbers."""
    for page in pages:
        page.lines = [line for line in page.lines if not _is_from_browser(line, page)]
    margins = [list(_margins(page, number)) for number, page in enumerate(pages, 1)]
    counts = Counter(key for page in margins for key in {key for key, _ in page})
    for number, (page, candidates) in enumerate(zip(pages, margins, strict=True), 1):
        running = [
            line for key, line in candidates if counts[key] > max(1, len(pages) / 2) and text_line(line).size <= body
        ]
        if number == 1 and len(pages) <= _LETTER_PAGES:
            running = [line for line in running if height(line, page) < 1 / 2]
        page.lines = [line for line in page.lines if line not in running] or page.lines


def _is_from_browser(line: Line, page: Page) -> bool:
    is_at_edge = not _BROWSER_SHARE < height(line, page) < 1 - _BROWSER_SHARE
    return is_at_edge and bool(_BROWSER_LINE.fullmatch(text_line(line).text))


def _margins(page: Page, number: int) -> Iterator[tuple[str, Line]]:
    """Yields a page's highest and lowest line, each with what a running line has in common on all pages."""
    lines = sorted(page.lines, key=lambda line: line[0].baseline)
    for ordered in (lines, lines[::-1]):
        outer = [line for line in ordered if abs(line[0].baseline - ordered[0][0].baseline) < line[0].size / 2]
        inner = ordered[len(outer) : len(outer) + 1]
        near = [
            line
            for line in ordered[len(outer) :]
            if abs(line[0].baseline - ordered[0][0].baseline) < _ROW_GAP_EM * line[0].size
        ]
        heads_columns = any(len(row) > 1 for row in by_baseline(span for line in near for span in line))
        for line in outer:
            y = line[0].center[1]
            is_ruled = sum(rule.start < y < rule.end for rule in page.vertical) > 2
            is_inside = _RUNNING_SHARE < height(line, page) < 1 - _RUNNING_SHARE and not line[0].text.isdecimal()
            is_close = any(abs(one[0].baseline - line[0].baseline) < _MARGIN_GAP_EM * line[0].size for one in inner)
            is_row = is_ruled or (sum(map(len, outer)) > 1 and (is_close or heads_columns))  # Tables repeat headers.
            if not is_row and not (is_close and is_inside):
                text = text_line(line).text
                yield "" if text.isdecimal() else text.replace(str(number), "", 1), line
