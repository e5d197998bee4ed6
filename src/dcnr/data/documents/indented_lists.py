"""Recognizes lists without markers, whose nesting only their indentation shows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise

from dcnr.data.documents.indentation import ancestors, typed_indent
from dcnr.data.documents.passages import Block
from dcnr.data.documents.typography import BULLET

_ITEM_CHARACTERS = 120
"""A longer paragraph is prose, whose indentation may mark a quotation or a first line."""
_NAME_CHARACTERS = 55
"""A longer line above an indented one may be wrapped, with a hanging indent."""
_STEP_CHARACTERS = 16
"""A line that begins farther to the right of the one above it is centered, or in another column."""


def indented_lists(blocks: Iterable[Block]) -> list[Block]:
    """Marks short lines as items where several of them are indented below others."""
    marked: list[Block] = []
    for may_be_list, run in groupby(blocks, _may_be_items):
        paragraphs = list(run)
        marked += _with_items(paragraphs) if may_be_list else paragraphs
    return marked


def _may_be_items(block: Block) -> bool:
    is_paragraph = not (block.level or block.row or block.depth or block.is_code)
    return is_paragraph and all(len(line.strip()) <= _ITEM_CHARACTERS for line in block.text.split("\n"))


def _with_items(paragraphs: list[Block]) -> list[Block]:
    """Returns the paragraphs, of which those with items are divided into their lines."""
    lines = [
        (owner, block._replace(text=text.strip(), indent=block.indent + typed_indent(text)))
        for owner, block in enumerate(paragraphs)
        for text in block.text.split("\n")
        if text.strip()
    ]
    depths = _depths([line for _, line in lines])
    pieces: dict[int, list[Block]] = {}
    for (owner, is_item), run in groupby(enumerate(lines), lambda pair: (pair[1][0], pair[0] in depths)):
        own = {index: line for index, (_, line) in run}
        if is_item:
            pieces.setdefault(owner, []).extend(_item(line, depths[index]) for index, line in own.items())
        else:
            text = "\n".join(line.text for line in own.values())
            pieces.setdefault(owner, []).append(paragraphs[owner]._replace(text=text))
    divided = {lines[index][0] for index in depths}
    return [
        piece for owner, block in enumerate(paragraphs) for piece in (pieces[owner] if owner in divided else [block])
    ]


def _item(line: Block, depth: int) -> Block:
    return line._replace(text=f"{BULLET} {line.text}", depth=depth, begins_item=True)


def _depths(lines: list[Block]) -> dict[int, int]:
    """Returns the depth of each line that is an item, by its index."""
    paths = list(ancestors(line.indent for line in lines))
    depths: dict[int, int] = {}
    for span in _spans(lines, paths):
        indented = Counter(round(lines[index].indent) for index in span if paths[index])
        if max(indented.values()) == 1:  # Centered lines all begin elsewhere.
            continue
        is_introduced = lines[span.start].text.endswith(":") and indented.total() == len(span) - 1
        items = span[1:] if is_introduced else span
        depths |= {index: 1 + len(paths[index]) - len(paths[items.start]) for index in items}
    return depths


def _spans(lines: list[Block], paths: list[list[int]]) -> Iterator[range]:
    """Yields the runs of lines that begin with a group's name and end with a member of a group."""
    starts = [index for index, path in enumerate(paths) if not path]
    groups = [range(start, end) for start, end in pairwise([*starts, len(lines)])]
    for is_named, run in groupby(groups, lambda group: _is_named([lines[index] for index in group])):
        if is_named and (nested := [group for group in run if len(group) > 1]):
            yield range(nested[0].start, nested[-1].stop)


def _is_named(group: list[Block]) -> bool:
    """Whether a line is a name and no sentence, and the lines that are indented below it keep close to it."""
    is_name = len(group[0].text) <= _NAME_CHARACTERS and not group[0].text.endswith((".", ",", ";", "!"))
    return is_name and all(line.indent - above.indent <= _STEP_CHARACTERS for above, line in pairwise(group))
