"""An excerpt: the sentences and table rows of one passage that a model reads."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass

from dcnr.people.documents import Passage

Span = tuple[int, int]
"""The start and the end of a part of a passage's text, in code points."""
_NOT_YET_VALID = "(Future, not valid yet:) "


@dataclass(frozen=True, slots=True)
class Excerpt:
    passage: Passage
    spans: tuple[Span, ...]
    """The sentences, in the passage's order."""
    date: str = ""
    """The date of the passage's document."""

    @property
    def text(self) -> str:
        return self.marked(())

    def marked(self, upcoming: Container[Span]) -> str:
        """Returns the text, with a warning before each ``upcoming`` sentence. Sentences that are not adjacent get lines of their own."""
        whole, parts, position = self.passage.text, [], 0
        for start, end in self.spans:
            parts.append(" " if whole[position:start] == " " else "\n")
            if (start, end) in upcoming:
                parts.append(_NOT_YET_VALID)
            parts.append(" ".join(whole[start:end].split()))
            position = end
        return "".join(parts[1:])
