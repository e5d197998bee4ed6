"""Turns the pages of a PDF into headings, paragraphs and the rows of tables, and names what could not be read."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing

import pypdfium2
from pypdfium2 import raw

from dcnr.documents.readers.lists import typed_lists
from dcnr.documents.readers.passages import BREAK, Block, Extracted
from dcnr.documents.readers.pdf.annotations import read_annotations
from dcnr.documents.readers.pdf.contents import continuation, page_contents
from dcnr.documents.readers.pdf.graphics import Graphics, area
from dcnr.documents.readers.pdf.hyphenation import Hyphenation
from dcnr.documents.readers.pdf.layout import PAGE_BREAK_SHARE, Page, Table, TextLine, height, text_line
from dcnr.documents.readers.pdf.lines import page_lines
from dcnr.documents.readers.pdf.link_targets import read_links, write_targets
from dcnr.documents.readers.pdf.margins import drop_running_lines
from dcnr.documents.readers.pdf.paragraphs import mend_words, with_paragraphs
from dcnr.documents.readers.pdf.tilt import CROOKED, even_sizes, page_tilt
from dcnr.documents.readers.pdf.words import Words, upright_text
from dcnr.documents.readers.tables import Cell, table_blocks
from dcnr.documents.readers.typography import BOXES
from dcnr.errors import InvalidData

PAGES = 2000
"""Most pages of a file."""
_CHARACTERS_PER_VOTE = 20
"""The body's font size is the median over all lines, each counted once more for this many characters."""
_CHARACTER_EM = 0.5
"""Average width of a character, in which indentation is counted."""
_PICTURE_SHARE = 0.03
"""Pictures that cover this share of a page, and have hardly any text on them, may be scans or screenshots, and are no logos."""
_SCAN_CHARACTERS = 40
_PAGES_NAMED = 5
_NEXT_MARKS = re.compile(r"\n(?:> ?)+")
"""The quote marks of a paragraph's further lines."""
_UNMAPPED = "a font does not name its characters, so text may be wrong or missing"
_ARROWS = "drawn arrows are not read"
_PICTURES = "text in pictures is not read"


def read_pdf(data: bytes) -> Extracted:
    with closing(_open(data)) as document:
        pages = [_read_page(page) for page in document]
        outline = {one.get_title().strip(): one.level + 1 for one in document.get_toc()}
        title, has_xfa = document.get_metadata_value("Title"), document.get_formtype() == raw.FORMTYPE_XFA_FULL
        attachments = document.count_attachments()
    if not any(page.lines for page in pages):
        raise InvalidData(
            "it has no text, like a scan: run text recognition (OCR) on it first", reason_code="file_without_text"
        )
    even_sizes(pages)
    link_doubts = write_targets(pages)
    blocks = _blocks(pages, outline)
    notes = [*_notes(pages), *sorted(link_doubts)]
    if has_xfa:
        notes.append("its XFA form is not read: print it to a new PDF")
    if attachments:
        notes.append("its attached files are not read")
    # The first word stands apart, as it may complete one that is divided elsewhere.
    printed = "\n".join(span.text.replace(" ", "\n", 1) for page in pages for line in page.lines for span in line)
    return Extracted(blocks, title, "; ".join(notes), printed=printed)


def _open(data: bytes) -> pypdfium2.PdfDocument:
    try:
        document = pypdfium2.PdfDocument(data)
    except pypdfium2.PdfiumError as error:
        if error.err_code in (raw.FPDF_ERR_PASSWORD, raw.FPDF_ERR_SECURITY):
            raise InvalidData("it is encrypted: save it without a password", reason_code="file_encrypted") from error
        raise
    if len(document) > PAGES:
        raise InvalidData(
            f"it has {len(document):,} pages, expected at most {PAGES:,}: divide it", reason_code="too_large"
        )
    document.init_forms()
    return document


def _read_page(page: pypdfium2.PdfPage) -> Page:
    with closing(page):  # It closes its text, too.
        text = upright_text(page)
        tilt = page_tilt(text)
        graphics = Graphics(page, tilt.degrees)
        fields, struck = read_annotations(page, graphics.upright)
        words = Words(text, graphics, struck)
        lines = page_lines(words, fields, graphics)
        links = read_links(text, graphics.upright)
        doubts = {_UNMAPPED} if words.are_unmapped() else set()
    if lines and sum(map(area, graphics.pictures)) > _PICTURE_SHARE * area(graphics.box):
        on_top = (one for line in lines for one in line if any(box.contains(*one.center) for box in graphics.pictures))
        if sum(len(one.text) for one in on_top) < _SCAN_CHARACTERS:
            doubts.add(_PICTURES)
    if graphics.has_arrows():
        doubts.add(_ARROWS)
    if tilt.is_crooked:
        doubts.add(CROOKED)
    is_tilted_scan = bool(lines and tilt.degrees and tilt.is_recognized)
    return Page(lines, graphics.horizontal, graphics.vertical, graphics.box, doubts, links, is_tilted_scan)


def _notes(pages: list[Page]) -> Iterator[str]:
    if empty := sum(not page.lines for page in pages):
        yield f"{empty} of its {len(pages)} pages have no text"
    for doubt in sorted(set[str]().union(*(page.doubts for page in pages))):
        numbers = [str(number) for number, page in enumerate(pages, 1) if doubt in page.doubts]
        more = f" and {len(numbers) - _PAGES_NAMED} more" if len(numbers) > _PAGES_NAMED else ""
        yield f"{doubt} ({'pages' if len(numbers) > 1 else 'page'} {', '.join(numbers[:_PAGES_NAMED])}{more})"


def _blocks(pages: list[Page], outline: dict[str, int]) -> list[Block]:
    drop_running_lines(pages, _body_size([text_line(line) for page in pages for line in page.lines]))
    lines = [text_line(line) for page in pages for line in page.lines]
    contents = list(page_contents(pages))
    prose = [one for items in contents for one in items if isinstance(one, TextLine) and one.text.endswith(".")]
    body, sizes = max(_body_size(lines), _body_size(prose)), {line.size for line in lines}  # Tables have smaller type.
    hyphenation = Hyphenation("\n".join(line.text for line in lines))
    blocks: list[Block] = []
    rows: list[list[Cell]] = []
    for number, (page, items) in enumerate(zip(pages, contents, strict=True), 1):
        for item in with_paragraphs(items, page):
            if isinstance(item, Table):
                own = [[one._replace(text=hyphenation.unwrap(one.text)) for one in row] for row in item.rows]
                if item.is_continued:
                    blocks += continuation(rows, own, blocks[-1], number, page.doubts)
                else:
                    rows = own
                    blocks += table_blocks(rows, page=number, doubts=page.doubts)
                continue
            whole = hyphenation.unwrap(_NEXT_MARKS.sub("\n", item.text) if item.text.startswith(">") else item.text)
            text = whole.lstrip("•◦▪ ")
            size_rank = 1 + sum(other > item.size for other in sizes)
            if item.size > body:
                level = size_rank
            elif text in outline:
                level = size_rank + outline[text]
            else:
                level = 0
            indent = item.start / (_CHARACTER_EM * (body or 1))
            blocks.append(Block(whole if text and not level else text, level, number, indent=indent))
        if _ends_early(page):
            blocks.append(BREAK)
    mend_words(blocks, hyphenation)
    return typed_lists(block._replace(text=block.text.translate(BOXES)) for block in blocks)


def _body_size(lines: list[TextLine]) -> int:
    votes = [size for line in lines for size in [line.size] * (1 + len(line.text) // _CHARACTERS_PER_VOTE)]
    return sorted(votes)[len(votes) // 2] if votes else 0


def _ends_early(page: Page) -> bool:
    return all(height(line, page) > PAGE_BREAK_SHARE for line in page.lines)
