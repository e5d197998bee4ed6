"""Recognizes lists that are typed or printed, and infers the nesting of lists from their indentation."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise

from dcnr.documents.readers.indentation import SLACK_CHARACTERS, STEP_CHARACTERS, typed_indent
from dcnr.documents.readers.indented_lists import indented_lists
from dcnr.documents.readers.passages import Block
from dcnr.documents.readers.typography import BULLET

_GLYPH = "[•◦▪●○■‣⁃➢➤►❖\uf0a7\uf0b7\uf0d8\uf076]"
"""A character that is nothing but a bullet. The private code points are Word's bullets in Symbol and Wingdings."""
GLYPH_BULLET = re.compile(rf"{_GLYPH}\s*(?=\S)")
_BULLET = rf"{_GLYPH}\s*|(?:[-–·]|\*(?!.* \*))\s+"
_NUMBER = r"\(?(?:\d{1,3}|[a-zA-Z]|[ivx]{2,4})\)|(?:\d{1,3}|[a-z]|[ivx]{2,4})\."
_SIGN = r"\[[ xX]\]|[+☐☑☒✓✔✗✘]"
"""A marker that has a meaning, and is kept."""
MARKER = re.compile(rf"(?:(?P<bullet>{_BULLET})|(?:(?P<number>{_NUMBER})|{_SIGN})\s+)(?=\S)")
_INNER_MARKER = re.compile(r"(?P<bullet>o(?:\s+(?=[A-Z\d])|\s{2,}))|(?P<number>\d\d?(?:\.\d\d?)+)\.?\s")
"""A marker that only counts inside a list. Elsewhere it is rather a word, a time or an amount."""
_WRAPPED_CHARACTERS = 60
"""Least width at which text is wrapped."""


class Nesting:
    """The open items of a list, with the indentation of their markers in characters, and the markers' kinds."""

    def __init__(self) -> None:
        self._open: list[tuple[float, str]] = []

    def item(self, indent: float, kind: str) -> int:
        """Opens an item and returns its depth, from 1. Below a number, a new kind of marker nests even if it is not indented."""
        self._close(indent, indent + SLACK_CHARACTERS)
        for at, (open_indent, open_kind) in enumerate(self._open):
            if open_indent > indent - SLACK_CHARACTERS and open_kind in (kind, BULLET):
                del self._open[at:]
                break
        self._open.append((indent, kind))
        return len(self._open)

    def paragraph(self, indent: float) -> int:
        """Returns the depth of the item to which a paragraph without a marker belongs; 0 if it ends the list."""
        self._close(indent, indent - SLACK_CHARACTERS)
        return len(self._open)

    def _close(self, indent: float, limit: float) -> None:
        while self._open and not indent - STEP_CHARACTERS <= self._open[-1][0] <= limit:
            self._open.pop()


def _split_at_items(block: Block) -> list[Block]:
    """Divides a paragraph whose lines are the items of a list."""
    lines = block.text.strip("\n").expandtabs().split("\n")
    indents = list(map(typed_indent, lines))
    starts = [number for number, line in enumerate(lines) if MARKER.match(line.lstrip())]
    if len(starts) <= 1 or not block.is_prose:
        return [block]
    starts = sorted([*starts, *_prose_starts(lines, indents, starts)])
    edges = pairwise([0, *starts, len(lines)])
    return [block._replace(text="\n".join(lines[start:end])) for start, end in edges if start < end]


def _prose_starts(lines: list[str], indents: list[int], starts: list[int]) -> Iterator[int]:
    """Yields the lines that end a list: the text after it, or the introduction of the next. Items begin at ``starts``."""
    width = max(_WRAPPED_CHARACTERS, *map(len, lines))
    for start, end in pairwise([*starts, len(lines)]):
        if end == len(lines):
            candidates = range(start + 1, end)
        elif lines[end - 1].rstrip().endswith(":") and _kind(lines[start]) == _kind(lines[end]):
            candidates = range(max(start + 1, end - 1), end)
        else:
            continue
        for number in candidates:
            above, first_word = lines[number - 1].rstrip(), lines[number].lstrip().partition(" ")[0]
            is_wrapped = len(f"{above} {first_word}") > width and not above.endswith((".", "!", "?"))
            if indents[number] <= indents[start] and first_word[:1].isupper() and not is_wrapped:
                yield number
                break


def _kind(item: str) -> str:
    """Returns what the markers of one level share, such as "1." or "a)"."""
    marker = MARKER.match(item.lstrip()) or _INNER_MARKER.match(item.lstrip())
    number = marker["number"] if marker else None
    return re.sub(r"[a-z]+", "a", re.sub(r"\d+", "1", number.lower())) if number else BULLET


def typed_lists(paragraphs: Iterable[Block]) -> list[Block]:
    """Marks the paragraphs that begin with a typed marker as items, and those that are indented below them as their parts."""
    nesting = Nesting()
    pairs: list[tuple[Block, Block]] = []
    for block in paragraphs:
        text, indent = block.text.lstrip(), block.indent + typed_indent(block.text)
        marker = MARKER.match(text) or (_INNER_MARKER.match(text) if pairs and pairs[-1][1].depth else None)
        if not block.is_prose:
            nesting, listed = Nesting(), block
        elif marker:
            depth = nesting.item(indent, _kind(text))
            text = f"{BULLET} {text[marker.end() :]}" if marker["bullet"] else text
            listed = block._replace(text=text, depth=depth, begins_item=True)
        else:
            listed = block._replace(depth=nesting.paragraph(indent))
        pairs.append((block, listed))
    blocks = []
    for _, group in groupby(pairs, lambda pair: pair[1].depth > 0):
        run = list(group)
        # A single number or dash is rather a date, a heading or a signature.
        is_list = sum(listed.begins_item for _, listed in run) > 1 or GLYPH_BULLET.match(run[0][0].text.lstrip())
        blocks += [listed if is_list else block for block, listed in run]
    return indented_lists(blocks)


def with_typed_lists(blocks: Iterable[Block]) -> list[Block]:
    """Marks the lists that are typed in the lines of ``blocks``."""
    return typed_lists(piece for block in blocks for piece in _split_at_items(block))
