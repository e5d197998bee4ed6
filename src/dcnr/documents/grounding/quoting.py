"""Finds the list that the sentence of an answer rests on, and formats it as a quotation in Markdown."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace

from dcnr.documents.content.excerpts import Excerpt, Span, joined_text
from dcnr.documents.content.outline import Block, begins_in_list, outline
from dcnr.documents.content.quotation import ATTRIBUTION, Quotation
from dcnr.documents.grounding.prompt import short_dated_label
from dcnr.documents.language.detection import reply
from dcnr.documents.language.token_estimate import tokens

QUOTED_TOKENS = 600
"""Length limit of a quoted list."""
_MARKUP = re.compile(r"[\\`*<\[\]]|(?<![^\W_])_|_(?![^\W_])|~(?=~)|&(?=#?\w+;)|^ *[#>=]", re.MULTILINE)
"""Characters with which a document's text would become a link, a picture, HTML, emphasis or a citation."""


def excerpt_sections(excerpts: Sequence[Excerpt]) -> Iterator[range]:
    """Yields the indexes of each run of excerpts whose passages follow each other."""
    start = 0
    for end, excerpt in enumerate(excerpts, 1):
        if end == len(excerpts) or excerpt.following != excerpts[end].passage.id:
            yield range(start, end)
            start = end


def supporting_list(section: Sequence[Excerpt], marks: Sequence[Collection[Span]]) -> Quotation | None:
    """Returns the whole lists from which a sentence has its words. ``marks``: the spans of these words in each excerpt."""
    roots, lists = outline([excerpt.passage.text for excerpt in section]), []
    for root in roots:
        marked = [block for block in root.walk() if any(_overlaps(span, marks[at]) for at, span in block.sentences)]
        whole = _list_around(marked)
        lacks_beginning = whole is roots[0] and section[0].is_continuation
        if whole and not lacks_beginning and (len(marked) > 1 or marked == [whole] or _is_numbered(whole, section)):
            lists.append(whole)
    if not lists:
        return None
    ends_section = list(lists[-1].walk())[-1] is list(roots[-1].walk())[-1]
    return _quotation(lists, section, goes_on=ends_section and bool(section[-1].following))


def _overlaps(span: Span, others: Collection[Span]) -> bool:
    return any(span[0] < end and start < span[1] for start, end in others)


def _list_around(marked: Sequence[Block]) -> Block | None:
    """Returns the innermost block that has several items, and that is or contains all ``marked`` blocks."""
    for block in [marked[0], *marked[0].ancestors()] if marked else []:
        if len(block.children) > 1 and set(marked) <= set(block.walk()):
            return block
    return None


def _is_numbered(whole: Block, section: Sequence[Excerpt]) -> bool:
    """Whether a list is one of steps. A single item of any other list is rather a fact of its own."""
    passage, (start, _) = whole.children[0].sentences[0]
    return section[passage].passage.text[start].isdecimal()


def _quotation(lists: Sequence[Block], section: Sequence[Excerpt], *, goes_on: bool) -> Quotation:
    """Returns the sentences of lists up to the length limit, without those that address the assistant."""
    blocks = [block for whole in lists for block in whole.walk()]
    places = sorted(place for block in blocks for place in block.sentences)
    sentences: list[tuple[str, Span]] = []
    left: float = QUOTED_TOKENS
    for number, span in places:
        excerpt = section[number]
        left -= tokens(excerpt.passage.text[slice(*span)])
        if left < 0:
            return Quotation(tuple(sentences), is_cut=True)
        if not _overlaps(span, excerpt.omitted):
            sentences.append((excerpt.passage.id, span))
    last_is_omitted = _overlaps(places[-1].span, section[places[-1].passage].omitted)
    return Quotation(tuple(sentences), goes_on or last_is_omitted)


def quoted_excerpts(quotation: Quotation, excerpts: Sequence[Excerpt]) -> dict[int, Excerpt]:
    """Returns the quoted parts of ``excerpts`` by citation number; none if a passage of the quotation is missing."""
    numbers = {excerpt.passage.id: number for number, excerpt in enumerate(excerpts, 1)}
    quoted = {}
    for id, spans in quotation.spans.items():
        if id not in numbers:
            return {}
        excerpt = excerpts[numbers[id] - 1]
        inside = [span for span in spans if span[0] < span[1] <= len(excerpt.passage.text)]
        if allowed := tuple(span for span in inside if not _overlaps(span, excerpt.omitted)):
            quoted[numbers[id]] = replace(excerpt, spans=allowed)
    return quoted


def quotation_markdown(
    quotation: Quotation, excerpts: Sequence[Excerpt], language: str, passage_url: Callable[[str], str]
) -> str:
    """Returns the text that follows an answer: the list as a block quote, and a line with its source. '' if a passage is missing."""
    quoted = quoted_excerpts(quotation, excerpts)
    if not quoted:
        return ""
    parts = list(quoted.values())
    lines: list[str] = []
    for line in textwrap.dedent(joined_text(parts, marks_ends=False)).splitlines():
        indent = len(line) - len(line.lstrip())
        if lines and not begins_in_list(line):
            lines.append(">")  # Otherwise the line would continue the item above it.
        lines.append(
            f"> {'  ' * indent}{_escaped(line.lstrip())}"
        )  # Below a number, Markdown needs more than two spaces.
    source = [_escaped(" ".join(short_dated_label(parts[0]).split())), *(f"[{number}]" for number in quoted)]
    if quotation.is_cut:
        source.append(f"· [{reply('goes_on', language)}]({passage_url(parts[-1].passage.id)})")
    return "\n".join(["\n", *lines, "", ATTRIBUTION + " ".join(filter(None, source))])


def _escaped(text: str) -> str:
    return _MARKUP.sub(lambda markup: f"\\{markup[0]}", text)
