"""Recognizes lists without markers, whose nesting only their indentation shows."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from itertools import groupby, pairwise

from dcnr.documents.readers.indentation import SLACK_CHARACTERS, STEP_CHARACTERS, ancestors, typed_indent
from dcnr.documents.readers.passages import Block
from dcnr.documents.readers.typography import BULLET

_ITEM_CHARACTERS = 120
"""A longer paragraph is prose, whose indentation may mark a quotation or a first line."""
_NAME_CHARACTERS = 55
"""A longer line above an indented one may be wrapped, with a hanging indent."""
_LONE_ITEMS_MOST = 4
"""More lines without members between two groups are rather paragraphs between two lists."""
_AMOUNT = r" ?(?:[€$£] ?\d|\d[\d.,' ]*(?:[€$£]|[A-Z]{3}\b|[Ee]uro))"
_CODE = re.compile(rf"^[^\w\"“„«€$£§]|=(?!{_AMOUNT})|[{{}}\\]|::|</|\w_\w|[a-z]:\w+ +\w+:\w")
"""Signs of code, markup or a command's output, whose indentation makes no list."""


def indented_lists(blocks: Iterable[Block]) -> list[Block]:
    """Marks short lines as items where several of them are indented below others."""
    marked: list[Block] = []
    for (may_be_list, _), run in groupby(blocks, lambda block: (_may_be_items(block), block.quote)):
        paragraphs = list(run)
        marked += _with_items(paragraphs) if may_be_list else paragraphs
    return marked


def _may_be_items(block: Block) -> bool:
    return block.is_prose and all(len(line.strip()) <= _ITEM_CHARACTERS for line in block.text.split("\n"))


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
        members = [index for index in span if paths[index]]
        # Centered lines all begin elsewhere, and a sentence that is indented alone is a quotation.
        are_names = not any(lines[index].text.endswith(".") for index in members)
        places = Counter((round(lines[index].indent), are_names or paths[index][-1]) for index in members)
        if max(places.values()) == 1:
            continue
        is_introduced = lines[span.start].text.endswith(":") and len(members) == len(span) - 1
        items = span[1:] if is_introduced else span
        depths |= {index: 1 + len(paths[index]) - len(paths[items.start]) for index in items}
    return depths


def _spans(lines: list[Block], paths: list[list[int]]) -> list[range]:
    """Returns the runs of lines that begin with a group's name and end with a member of a group."""
    starts = [index for index, path in enumerate(paths) if not path]
    spans: list[range] = []
    is_open = False
    for start, end in pairwise([*starts, len(lines)]):
        if not _is_group(lines[start:end]):
            is_open = False
        elif end > start + 1:
            goes_on = is_open and start - spans[-1].stop <= _LONE_ITEMS_MOST
            spans.append(range(spans.pop().start if goes_on else start, end))
            is_open = True
    return spans


def _is_group(lines: list[Block]) -> bool:
    """Whether a line is a name, and those that are indented below it, if any, are neither code nor wrapped prose."""
    name = lines[0].text
    is_sentence = name.endswith((".", ",", ";", "!")) or (name.endswith(":") and len(lines) == 1)
    if is_sentence or len(name) > _NAME_CHARACTERS:
        return False
    if any(line.indent <= lines[1].indent - SLACK_CHARACTERS for line in lines[2:]):
        return False  # No list returns to a level that it has skipped.
    for above, line in pairwise(lines):
        is_wrapped = len(above.text) > _NAME_CHARACTERS and line.text[0].islower()
        if is_wrapped or line.indent - above.indent > STEP_CHARACTERS:
            return False
    return not any(_CODE.search(line.text) for line in lines)
