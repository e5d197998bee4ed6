"""Cuts a document's text into passages of 200 to 300 tokens: at headings, then between paragraphs, then between sentences.

Tables are cut between rows, and each of their passages repeats the caption and the notes. Lists are cut between items.

Each item of a list begins a line with its marker, indented by two spaces for each level of nesting. Its further lines are indented by
two more, also where a passage begins with one. A list has no empty line, and one stands before and after it.

Each quoted sentence has a line of its own, with a mark after the indentation. A passage that begins in a quotation
repeats its attribution.
"""

from __future__ import annotations

import math
import re
import unicodedata
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import groupby, product
from typing import NamedTuple

from dcnr.documents.content.passages import HEADING_SEPARATOR, Passage
from dcnr.documents.content.quoted_text import attributions, header_fields, names_writer
from dcnr.documents.language.sentences import CELL_SEPARATOR, QUOTE_MARK, sentences
from dcnr.documents.language.token_estimate import TOKEN_BYTES, tokens

TOKENS_LEAST, TOKENS_MOST = 200, 300
_PASSAGE_CHARACTERS = TOKENS_MOST * TOKEN_BYTES
HEADING_CHARACTERS = 200
"""Length limit of a heading. A longer one is treated as a paragraph."""
_CONTEXT_TOKENS = 50
"""Length limit of each text that a table's passages repeat: that above it, that below it, and the first cell of a divided row."""
_CONTEXT_PARAGRAPHS = 2
"""Number of paragraphs on each side of a table that may be its caption or unit."""
_LOOKAHEAD_TOKENS = 3 * TOKENS_MOST
"""Length of the text that is considered when the end of a passage is chosen."""
_LEAST_SHARE_DIVISOR = 3
"""Near the end of a section, a passage may shrink to the remaining tokens divided by this."""
_INVISIBLE = re.compile(
    r"\x1b\[[\d;]*m|[\0-\x1f\x7f-\x9f\xad\u200b\u202a-\u202e\u2066-\u2069\ud800-\uf8ff\ufeff\ufffe\uffff]"
)
"""Color codes, control characters, soft hyphens, overrides of the writing direction, and code points without a standard meaning."""
_INDENT = "  "
_DEPTH_MOST = 10
"""Lists that are nested more deeply are not indented further."""
_MARKER_CHARACTERS = 12
"""A full stop among this many first characters of an item belongs to its number."""
_SENTENCE_END = re.compile(r"[.!?…؟।][\"'”’»)]*\s|[。！？][”」』）]*")
_BOUNDARIES = (r"\n\n", _SENTENCE_END.pattern, r"\n", r"[,;:]\s|[，、；]", r"\s", r"(?s).")
"""Patterns after which a passage may end, the best first."""


class Block(NamedTuple):
    """A paragraph, or with a ``level`` from 1 a heading. ``page``: 0 = the format has none."""

    text: str
    level: int = 0
    page: int = 0
    row: int = 0
    """Number of a table's row, from 1; 0 for other blocks."""
    caption: str = ""
    """Caption of a row's table."""
    depth: int = 0
    """Nesting of the list's item to which the paragraph belongs, from 1; 0 outside of lists."""
    begins_item: bool = False
    """Whether the paragraph is the first of its item. Its text then begins with the marker."""
    is_code: bool = False
    indent: float = 0
    """Width of the paragraph's margin in characters. Spaces may be typed beyond it."""
    quote: int = 0
    """Nesting of the quotation in which the paragraph stands, from 1; 0 for the document's own words."""

    @property
    def is_prose(self) -> bool:
        """Whether the block is no heading, row, code or part of a list."""
        return not (self.level or self.row or self.depth or self.is_code)


class _Part(NamedTuple):
    """A row or a piece of prose. A passage that begins with it repeats ``above``, and one that ends with it ``below``."""

    page: int
    text: str
    separator: str = "\n\n"
    above: str = ""
    below: str = ""


class Extracted(NamedTuple):
    """What was read from a file. ``title``: from its metadata. ``note``: a doubt that the user should know."""

    blocks: list[Block]
    title: str = ""
    note: str = ""
    invalid: str = ""
    """The text that was left out because it is hidden or struck."""
    printed: str = ""
    """The visible text of a PDF's pages, before their layout was analyzed."""


BREAK = Block("\f")
"""Ends a passage without beginning a section, as a forced page break does."""


def clean(text: str) -> str:
    """Returns text in NFC, with single spaces, and without empty lines and control characters."""
    if text.isprintable():  # Most cells of a table take this faster way.
        return unicodedata.normalize("NFC", " ".join(text.split()))
    lines = (" ".join(_INVISIBLE.sub("", " ".join(line.split())).split()) for line in text.splitlines())
    return unicodedata.normalize("NFC", "\n".join(filter(None, lines)))


def cut(blocks: Iterable[Block], title: str) -> tuple[Passage, ...]:
    """Returns the passages of a document. Each has the headings above it, and the page on which it begins."""
    passages: list[Passage] = []
    headings: list[Block] = []
    section: list[Block] = []
    above: Block | None = None  # A heading that no text has followed yet.
    for given in (*blocks, Block("end", level=1)):  # A final heading flushes the last section.
        block = _with_marks(given._replace(text=clean(given.text)))
        is_heading = block.level and 0 < len(block.text) <= HEADING_CHARACTERS
        if is_heading or (given == BREAK and section):
            if above and above.level >= block.level:
                section = [above]  # A heading without text or subheadings would otherwise be in no passage.
            path = HEADING_SEPARATOR.join(heading.text for heading in headings if heading.text != title).replace(
                "\n", " "
            )
            section = list(_without_skipped_levels(section))
            parts = list(_packed(section) if any(block.row for block in section) else _pieces(section))
            for page, text, *_ in _attributed(parts):
                passages.append(Passage(title=title, heading=path[-HEADING_CHARACTERS:], page=page, text=text))
            section = []
        if is_heading:
            headings, above = [*(one for one in headings if one.level < block.level), block], block
        elif block.text:
            section.append(block)
            above = None
    return tuple(passages)


def _with_marks(block: Block) -> Block:
    """Writes the marks into a quoted block. A quoted heading becomes a paragraph, as own text may follow it."""
    if not block.quote or not block.text:
        return block

    def marked(lines: Iterable[str]) -> str:
        return "\n".join(QUOTE_MARK * min(block.quote, _DEPTH_MOST) + line for line in lines)

    def stays_whole(line: str) -> bool:
        return bool(block.row or block.is_code or header_fields(line) or names_writer(line))

    lines: list[str] = []
    for is_whole, run in groupby(block.text.split("\n"), stays_whole):
        text = "\n".join(run)
        lines += (
            text.split("\n") if is_whole else [text[start:end].replace("\n", " ") for start, end in sentences(text)]
        )
    return block._replace(text=marked(lines), level=0, caption=marked(block.caption.splitlines()))


def _attributed(parts: list[_Part]) -> Iterator[_Part]:
    """Yields the passages of a section. Those that begin within a quotation first say whose it is."""
    whole = "\n\n".join(part.text for part in parts)
    sources = {start: source for (start, _), source in attributions(whole).items()}
    position = 0
    for part in parts:
        first = position + len(part.text) - len(part.text.lstrip())
        lines = [whole[start:end] for start, end in sources.get(first, ()) if start < position]
        yield part._replace(text=_joined("\n".join(lines), part.text))
        position += len(part.text) + len("\n\n")


def _without_skipped_levels(section: list[Block]) -> Iterator[Block]:
    """Yields the blocks with depths that count only the items which stand above them in the section."""
    open_depths: list[int] = []
    for block in section:
        open_depths = [depth for depth in open_depths if depth <= block.depth]
        if block.begins_item and block.depth not in open_depths:
            open_depths.append(block.depth)
        yield block._replace(depth=min(len(open_depths), _DEPTH_MOST)) if block.depth else block


def _packed(section: list[Block]) -> Iterator[_Part]:
    """Yields the passages of a section with tables."""
    page, text, below = 0, "", ""
    for part in _parts(section):
        if text and tokens(_joined(text, part.text, part.below)) <= TOKENS_MOST:
            text += part.separator + part.text
        else:
            if text:
                yield _Part(page, _joined(text, below))
            page, text = part.page, _joined(part.above, part.text)
        below = part.below
    yield _Part(page, _joined(text, below))


def _joined(*paragraphs: str) -> str:
    return "\n\n".join(filter(None, paragraphs))


def _parts(section: list[Block]) -> Iterator[_Part]:
    # The rows of one table share the difference between their position and their number.
    for table, run in groupby(range(len(section)), lambda at: at - section[at].row if section[at].row else None):
        positions = list(run)
        start, end = positions[0], positions[-1] + 1
        if table is None:
            yield from _pieces(section[start:end])
            continue
        before = section[max(0, start - _CONTEXT_PARAGRAPHS - 1) : start]
        context = _joined(*reversed(_context(before[::-1])))
        below = _joined(*_context(section[end : end + _CONTEXT_PARAGRAPHS + 1], is_below=True))
        for row in section[start:end]:
            caption = _shortened(row.caption, _CONTEXT_TOKENS).splitlines()
            above = _joined(context, *(line for line in caption if line not in context))
            for text in _divided(row.text, TOKENS_MOST - tokens(_joined(above, " ", below))):
                yield _Part(row.page, text, "\n" if row.row > 1 else "\n\n", above, below)


def _context(neighbors: list[Block], *, is_below: bool = False) -> list[str]:
    """Returns the short paragraphs on one side of a table that belong to it. They and ``neighbors`` begin with the nearest."""
    context: list[str] = []
    for block, beyond in zip(neighbors[:_CONTEXT_PARAGRAPHS], [*neighbors[1:], BREAK], strict=False):
        if block.row or (block.depth and beyond.depth) or tokens(_joined(*context, block.text)) > _CONTEXT_TOKENS:
            break
        # The only paragraph between two tables is the caption of the second. A sentence may also be a note on the first.
        if beyond.row and (context or (is_below and (beyond.caption or not block.text.endswith(".")))):
            break
        context.append(block.text)
    return context


def _divided(row: str, room_tokens: float) -> Iterator[str]:
    """Yields a row, or its parts if it is too long. Each repeats the first cell, and the name of a cell that goes on."""
    key = row.partition(CELL_SEPARATOR)[0] + CELL_SEPARATOR
    if tokens(key) > _CONTEXT_TOKENS:
        key = ""
    while (fitting := _shortened(row, room_tokens)) != row:
        least = len(_shortened(row, room_tokens / 2))  # More than is repeated, so that the rest shrinks.
        patterns = map(re.compile, (re.escape(CELL_SEPARATOR), *_BOUNDARIES))
        end = next(filter(None, ([match.end() for match in one.finditer(fitting, least)] for one in patterns)))[-1]
        yield row[:end].removesuffix(CELL_SEPARATOR).strip()
        name, colon, _ = row[:end].rpartition(CELL_SEPARATOR)[2].partition(": ")
        repeated = key + name + colon
        row = (repeated if colon and tokens(repeated) <= _CONTEXT_TOKENS else key) + row[end:]
    yield row


def _shortened(text: str, most_tokens: float) -> str:
    text = text[: int(most_tokens * TOKEN_BYTES)]
    if tokens(text) <= most_tokens:
        return text
    return text[: bisect_right(range(len(text)), most_tokens, key=lambda end: tokens(text[:end])) - 1]


def _pieces(section: list[Block]) -> Iterator[_Part]:
    """Yields the passages of a section without tables."""
    text, starts = _laid_out(section)
    units = sorted(_list_units(section, text, starts))
    start = 0
    while start < len(text):
        index = bisect_right(starts, start + 1) - 1
        block = section[index]
        indent = _INDENT * (block.depth - 1 if block.begins_item and start <= starts[index] else block.depth)
        if block.quote and not text[start : start + _PASSAGE_CHARACTERS].lstrip().startswith(QUOTE_MARK):
            indent += QUOTE_MARK * min(block.quote, _DEPTH_MOST)  # The rest of a very long sentence.
        end = start + _length(indent + text[start : start + _LOOKAHEAD_TOKENS * TOKEN_BYTES]) - len(indent)
        end = _outside_units(text, start, end, indent, units)
        is_in_list = block.depth and start and "\n\n" not in text[start - 2 : start + 1]
        yield _Part(block.page, indent + text[start:end].strip(), "\n" if is_in_list else "\n\n")
        start = end


def _laid_out(section: list[Block]) -> tuple[str, list[int]]:
    """Returns a section's text, and where each block begins. A paragraph that ends a page without punctuation goes on."""
    text, starts = "", []
    for before, block in zip([None, *section], section, strict=False):
        indent = _INDENT * (block.depth - 1 if block.begins_item else block.depth)
        if before:
            is_plain = not (block.begins_item or block.quote or before.quote)
            may_go_on = is_plain and (block.depth == before.depth or block.text[0].islower())
            if may_go_on and before.page != block.page and before.text[-1] not in '.!?"”。！？':
                text, indent = text + " ", ""
            else:
                text += "\n" if before.depth and block.depth else "\n\n"
        starts.append(len(text))
        text += indent + block.text.replace("\n", "\n" + _INDENT * block.depth)
    return text, starts


def _list_units(section: list[Block], text: str, starts: list[int]) -> Iterator[tuple[int, int]]:
    """Yields the spans that should not be cut: lists, items, and the beginnings of both with what introduces them."""
    edges = [*starts, len(text)]
    for index, block in enumerate(section):
        if not block.begins_item:
            continue
        sentence_end = _SENTENCE_END.search(text, edges[index] + _MARKER_CHARACTERS, edges[index + 1])
        ends = [edges[index + 1], edges[_item_end(section, index)]]
        ends += [sentence_end.end()] if sentence_end else []
        beginnings = [edges[index]]
        if index == 0 or section[index - 1].depth < block.depth:  # The first item of a list, or of a nested one.
            after = next((at for at in range(index, len(section)) if section[at].depth < block.depth), len(section))
            ends.append(edges[after])
            if index:
                beginnings.append(edges[index - 1])
            if index and block.depth == 1:
                stops = _SENTENCE_END.finditer(text, edges[index - 1], edges[index] - len("\n\n"))
                beginnings += [stop.end() for stop in stops if stop.end() < edges[index] - len("\n\n")][-1:]
        for start, end in product(beginnings, ends):
            if end - start <= _PASSAGE_CHARACTERS and tokens(text[start:end].rstrip()) <= TOKENS_MOST:
                yield start, end


def _item_end(section: list[Block], index: int) -> int:
    """Returns the index of the first block after an item and all that is nested in it."""
    depth = section[index].depth
    for at in range(index + 1, len(section)):
        if section[at].depth < depth or (section[at].depth == depth and section[at].begins_item):
            return at
    return len(section)


def _outside_units(text: str, start: int, end: int, indent: str, units: list[tuple[int, int]]) -> int:
    """Moves the end of a passage to an edge of the outermost unit that it would cut. The passage begins with ``indent``."""
    near = units[bisect_left(units, (end - _PASSAGE_CHARACTERS, 0)) : bisect_left(units, (end, 0))]
    divided = [unit for unit in near if start <= unit[0] and end < unit[1]]
    unit = max(divided, key=lambda span: (span[1], -span[0]), default=())
    edges = [edge for edge in unit if tokens(indent) < tokens(indent + text[start:edge].strip()) <= TOKENS_MOST]
    return max(edges, key=lambda edge: min(edge - start, len(text) - edge), default=end)


def _length(text: str) -> int:
    """Returns the length of the first passage of ``text``. The last ones of a section share what is left, so that none is tiny."""
    left = min(tokens(text), _LOOKAHEAD_TOKENS)
    if left <= TOKENS_MOST:
        return len(text)
    least = min(TOKENS_LEAST, left / _LEAST_SHARE_DIVISOR)
    counts = least, left / math.ceil(left / TOKENS_MOST), min(TOKENS_MOST, left - least)
    low, ideal, high = (bisect_right(range(len(text)), n, key=lambda end: tokens(text[:end])) - 1 for n in counts)
    candidates = ([match.end() for match in re.compile(one).finditer(text, low, high)] for one in _BOUNDARIES)
    return min(next(filter(None, candidates)), key=lambda end: abs(end - ideal))
