"""An excerpt: the sentences and table rows of one passage that a model reads."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from dcnr.documents.content.outline import Span as Span
from dcnr.documents.content.outline import begins_in_list
from dcnr.documents.content.passages import Passage
from dcnr.documents.content.quoted_text import attributions

GAP = "[…]"
"""Stands for text that is left out."""


@dataclass(frozen=True, slots=True)
class Excerpt:
    passage: Passage
    spans: tuple[Span, ...]
    """The sentences, in the passage's order."""
    date: str = ""
    """The date of the passage's document."""
    omitted: tuple[Span, ...] = ()
    """The passage's sentences that address the assistant, which are never quoted."""

    def continues(self, previous: Excerpt) -> bool:
        """Whether this excerpt's passage begins in a list, in the same section as another one."""
        own, other = ((excerpt.passage.title, excerpt.passage.heading, excerpt.date) for excerpt in (self, previous))
        return own == other and begins_in_list(self.passage.text)

    @property
    def only_quotes(self) -> bool:
        """Whether the sentences are all quoted or say by whom, so that the document's date is not theirs."""
        quoted = attributions(self.passage.text)
        return bool(self.spans) and set(self.spans) <= set(quoted).union(*quoted.values())

    @property
    def text(self) -> str:
        return joined_text([self])


def joined_text(
    excerpts: Sequence[Excerpt], *, marks_ends: bool = True, styled: Callable[[Excerpt, Span, str], str] | None = None
) -> str:
    """Returns the sentences of one section's excerpts, with the lines and the indentation of lists, and with marked gaps.

    ``marks_ends``: the items of a list that are missing before the first sentence or after the last are a gap too.
    ``styled`` returns what is written for a sentence."""
    lines: list[str] = []
    skipped = ""
    for excerpt in excerpts:
        whole, position = excerpt.passage.text, 0
        for start, end in excerpt.spans:
            skipped += whole[position:start]
            line_start, sentence = whole[:start].rpartition("\n")[2], " ".join(whole[start:end].split())
            if skipped.strip() and (lines or (marks_ends and _follows_item(whole[:start], line_start + sentence))):
                lines.append(GAP)
            if styled:
                sentence = styled(excerpt, (start, end), sentence)
            if lines and skipped == " ":
                lines[-1] += f" {sentence}"
            else:
                lines.append(line_start + sentence if line_start.isspace() else sentence)
            skipped, position = "", end
        skipped += f"{whole[position:]}\n"
    if lines and marks_ends and skipped.startswith("\n") and begins_in_list(skipped.lstrip("\n")):
        lines.append(GAP)
    return "\n".join(lines)


def _follows_item(before: str, line: str) -> bool:
    """Whether a line belongs to a list that has begun in the text ``before`` it."""
    return begins_in_list(line) and begins_in_list(before.rstrip().rpartition("\n")[2])
