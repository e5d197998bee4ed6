"""Names in error messages: the nearest known one, and lists of bounded length."""

from __future__ import annotations

import difflib
import heapq
from collections.abc import Sequence
from typing import Final

ALIKE_LENGTH_MOST: Final = 64
"""Longest unknown name that gets a "did you mean" suggestion, because the search's work grows with the square of the length."""
COMPARED_MOST: Final = 50
"""Number of candidates for a "did you mean" suggestion, those with the most similar letters, that are compared in detail."""
NAMED_MOST: Final = 20
"""Limit on the nodes shown for a cycle, and on the unknown names that get a suggestion. A hostile file could have thousands."""


def nearest(name: str, known: Sequence[str], otherwise: str = "") -> str:
    """Suggests the most similar known name for a message; else ``otherwise``, or a list of all names."""
    close: list[str] = []
    if len(name) <= ALIKE_LENGTH_MOST:
        letters = set(name)

        def difference(other: str) -> tuple[int, int]:
            return (len(letters.symmetric_difference(other)), abs(len(other) - len(name)))

        short = (other for other in known if len(other) <= ALIKE_LENGTH_MOST)
        close = difflib.get_close_matches(name, heapq.nsmallest(COMPARED_MOST, short, key=difference), n=1)
    return repr(close[0]) if close else otherwise or f"one of {', '.join(known)}"


def fewer(names: list[str], most: int = NAMED_MOST) -> list[str]:
    """Shortens a list of names for a message to about ``most``, by leaving out the middle ones."""
    if len(names) <= most:
        return names
    half = most // 2
    return [*names[:half], f"{len(names) - 2 * half} more", *names[-half:]]
