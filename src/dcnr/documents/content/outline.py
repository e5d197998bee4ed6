"""Reads the structure of consecutive passages from their text: paragraphs, table rows, and the nested items of lists."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from dcnr.documents.language.sentences import CELL_SEPARATOR, ITEM, sentences

Span = tuple[int, int]
"""The start and the end of a part of a passage's text, in code points."""
_STEP = re.compile(r"\(?(\d+)[.)] ")
_REMARKS = 3
"""Most paragraphs between two numbered steps of one list."""


class Place(NamedTuple):
    """A sentence, by the index of its passage and its span in that passage's text."""

    passage: int
    span: Span


@dataclass(slots=True, eq=False)
class Block:
    """A paragraph, a table row or an item of a list. The items of a list are the children of the paragraph or item above them."""

    sentences: list[Place] = field(default_factory=list)
    """The block's own sentences; empty = it stands for the heading above a list."""
    parent: Block | None = None
    children: list[Block] = field(default_factory=list)
    indent: int = -1
    """The column of an item's marker; -1 = it is no item."""

    @property
    def all_sentences(self) -> list[Place]:
        """The sentences of the block and of all items below it, in their order."""
        return sorted(place for part in self.walk() for place in part.sentences)

    @property
    def introduction(self) -> list[Place]:
        """The sentence that stands before the block's items, if there is one."""
        return [place for place in self.sentences if self.children and place < self.children[0].sentences[0]][-1:]

    def walk(self) -> Iterator[Block]:
        """Yields the block, and all items below it."""
        yield self
        for child in self.children:
            yield from child.walk()

    def ancestors(self) -> Iterator[Block]:
        """Yields the blocks above an item, the nearest first."""
        block = self.parent
        while block:
            yield block
            block = block.parent


def begins_in_list(text: str) -> bool:
    """Whether a passage's text begins with an item of a list, or inside one."""
    return text.startswith(" ") or bool(ITEM.match(text))


def outline(texts: Sequence[str]) -> list[Block]:
    """Returns the outermost blocks of the texts of consecutive passages."""
    roots: list[Block] = []
    open_blocks: list[Block] = []
    for number, text in enumerate(texts):
        position = 0
        for start, end in sentences(text):
            gap, sentence = text[position:start], text[start:end]
            if position == 0 or "\n" in gap:
                follows_row = CELL_SEPARATOR in text[text.rfind("\n", 0, position) + 1 : position]
                indent = len(gap.rpartition("\n")[2])
                if follows_row and len(open_blocks) == 1:
                    open_blocks = []  # A row introduces no list.
                if _resumes_numbering(roots, sentence, texts):
                    open_blocks = _reopened(roots)
                is_apart = position == 0 or "\n\n" in gap or CELL_SEPARATOR in sentence
                _begin_line(roots, open_blocks, indent, is_item=bool(ITEM.match(sentence)), is_apart=is_apart)
            open_blocks[-1].sentences.append(Place(number, (start, end)))
            position = end
    return roots


def _resumes_numbering(roots: Sequence[Block], sentence: str, texts: Sequence[str]) -> bool:
    """Whether a sentence begins the next numbered step of a list that paragraphs have interrupted."""
    lists = [root for root in roots[-_REMARKS - 1 :] if root.children]
    if not lists or lists[-1] is roots[-1]:
        return False
    passage, (start, _) = lists[-1].children[-1].sentences[0]
    last, own = _STEP.match(texts[passage], start), _STEP.match(sentence)
    return bool(last and own and int(own[1]) == int(last[1]) + 1)


def _reopened(roots: list[Block]) -> list[Block]:
    """Moves the paragraphs after the last list into its last item, and returns the open blocks."""
    remarks: list[Place] = []
    while not roots[-1].children:
        remarks[:0] = roots.pop().sentences
    roots[-1].children[-1].sentences += remarks
    return roots[-1:]


def _begin_line(roots: list[Block], open_blocks: list[Block], indent: int, *, is_item: bool, is_apart: bool) -> None:
    """Makes the last of ``open_blocks`` the block of a new line. ``is_apart``: unless it is indented, it begins a paragraph."""
    was_in_list = len(open_blocks) > 1
    while open_blocks and open_blocks[-1].indent >= indent:
        open_blocks.pop()
    ends_paragraph = not is_item and len(open_blocks) == 1 and (is_apart or was_in_list)
    if ends_paragraph or not open_blocks:
        roots.append(Block())
        open_blocks[:] = roots[-1:]
    if is_item:
        item = Block(parent=open_blocks[-1], indent=indent)
        open_blocks[-1].children.append(item)
        open_blocks.append(item)
