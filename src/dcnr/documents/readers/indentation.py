"""Measures indentation, and finds the lines that it puts below others. All lengths are in characters."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

SLACK_CHARACTERS = 1.5
"""Indentations that differ by less are the same, as those of numbers that are aligned on the right."""
STEP_CHARACTERS = 16
"""Text that begins farther to the right of the line or marker above it is centered, or in another column."""
_CHARACTERS_PER_UNIT = {"in": 14.4, "cm": 5.67, "mm": 0.567, "pt": 0.2, "px": 0.15, "em": 2, "rem": 2, "ex": 1, "ch": 1}
_WIDE_SPACES = str.maketrans(dict.fromkeys("\u2003\u3000", "  "))


def characters(length: str | None) -> float:
    """Returns a length of CSS or OpenDocument, such as "0.5in"; 0 if it has another form."""
    parts = re.fullmatch(r"(-?\d*\.?\d+)([a-z]+)", length or "")
    return float(parts[1]) * _CHARACTERS_PER_UNIT.get(parts[2], 0) if parts else 0


def typed_indent(text: str) -> int:
    """Returns the width of the spaces and tabs before the first word of a text."""
    blanks = text[: len(text) - len(text.lstrip())].rpartition("\n")[2]
    return len(blanks.translate(_WIDE_SPACES).expandtabs())


def ancestors(indents: Iterable[float]) -> Iterator[list[int]]:
    """Yields for each line the indexes of the lines below which it is indented, the outermost first."""
    path: list[tuple[int, float]] = []
    for index, indent in enumerate(indents):
        while path and path[-1][1] > indent - SLACK_CHARACTERS:
            path.pop()
        yield [above for above, _ in path]
        path.append((index, indent))
