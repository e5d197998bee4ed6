"""The note on a file, and the doubts about colors, which many formats share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

LEFT_OUT = "left out: "
WHITE_TEXT = "white text was read, although it may be invisible"
COLORED_CELLS = f"{LEFT_OUT}the colors of empty cells"
_WHITE = re.compile(r"(?i)white|#fff|(#|ff|00)?(f[a-f]){3}|rgb\((25[0-5][, ]*){3}\)")
"""White or nearly white, in CSS or as hexadecimal RGB or ARGB."""
_RGB = re.compile(r"(?:#|\w\w)(\w\w)(\w\w)(\w\w)")
_NO_FILL = "", "auto", "none", "transparent"


def joined_note(doubts: Iterable[str]) -> str:
    """Joins doubts, or whole notes, into a note that lists once what was left out."""
    sentences, omissions = set[str](), set[str]()
    for doubt in "; ".join(doubts).split("; "):
        if doubt.startswith(LEFT_OUT):
            omissions.update(doubt.removeprefix(LEFT_OUT).split(", "))
        elif doubt:
            sentences.add(doubt)
    listed = [LEFT_OUT + ", ".join(sorted(omissions))] if omissions else []
    return "; ".join(sorted(sentences) + listed)


def lacks_text(doubts: Iterable[str]) -> bool:
    """Whether doubts say that struck or hidden text was left out."""
    return any("struck" in doubt or "hidden" in doubt for doubt in doubts)


def is_white(color: str) -> bool:
    return bool(_WHITE.fullmatch(color))


def is_colored(fill: str) -> bool:
    return fill not in _NO_FILL and not is_white(fill)


def cell_color(fill: str, font_color: str = "") -> str:
    """Returns a text that differs between cells that look different. Gray and unknown font colors count as black."""
    rgb = _RGB.fullmatch(font_color)
    ink = font_color if rgb and len(set(rgb.groups())) > 1 else ""
    return fill + ink if is_colored(fill) else ink


def is_color_coded(row: Sequence[tuple[str, str]]) -> bool:
    """Whether an empty cell has a color that the text before it lacks, as in a booking plan. A cell is its text and its fill."""
    behind_text: set[str] = set()
    for text, fill in row:
        if text.strip():
            behind_text.add(fill)
        elif behind_text and fill not in behind_text and is_colored(fill):
            return True
    return False
