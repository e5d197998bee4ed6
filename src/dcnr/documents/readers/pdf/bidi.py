"""Restores the logical order of Arabic and Hebrew text from the positions of its glyphs. PDFium's order depends on the producer."""

from __future__ import annotations

import re
import unicodedata

RIGHT_TO_LEFT = re.compile(r"[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]")
_CLASSES = {"R": "R", "AL": "R", "L": "L", "EN": "9", "AN": "9", "CS": ",", "ES": ",", "ET": "%"}
"""One character for each bidirectional class of Unicode that matters here, so that patterns can find runs."""
_LEFT_TO_RIGHT_RUN = re.compile(r"L(?:[^R]*[L9])?|9(?:,?9)*%?")
_RIGHT_TO_LEFT_RUN = re.compile(r"R(?:[^L]*R)?")
_PRESENTATION_LIGATURE = re.compile("ل[اأإآ]|الله")
_BRACKETS = "()", "[]", "«»"


def is_right_to_left(text: str) -> bool:
    count = 0 if text.isascii() else len(RIGHT_TO_LEFT.findall(text))
    return count > 0 and 2 * count > sum(map(str.isalpha, text))


def ligature(parts: list[tuple[str, float, float]]) -> str:
    """Returns the text of a glyph from its characters and their edges. PDFium reverses them, except those of presentation forms."""
    text = "".join(part[0] for part in parts)
    if not RIGHT_TO_LEFT.search(text) or _PRESENTATION_LIGATURE.fullmatch(text):
        return text
    return "".join(part[0] for part in sorted(parts, key=lambda part: part[1])[::-1])


def logical(pieces: list[str]) -> str:
    """Returns the text of glyphs or words that stand from left to right."""
    text = "".join(pieces)
    if not RIGHT_TO_LEFT.search(text):
        return text
    pieces = [one.strip() or " " for one in pieces]
    classes = "".join(_CLASSES.get(unicodedata.bidirectional(one[0]), " ") for one in pieces)
    runs = (
        [(0, len(pieces))] if is_right_to_left(text) else [one.span() for one in _RIGHT_TO_LEFT_RUN.finditer(classes)]
    )
    for outer in runs:
        for start, end in (*(inner.span() for inner in _LEFT_TO_RIGHT_RUN.finditer(classes, *outer)), outer):
            pieces[start:end] = reversed(pieces[start:end])
    text = "".join(pieces).replace("\N{ARABIC TATWEEL}", "")
    for pair in _BRACKETS:  # Some producers mirror them, so only their neighbors tell which is meant.
        text = re.sub(rf"(?<!\S)[{re.escape(pair)}](?=\w)", pair[0], text)
        text = re.sub(rf"(?<=\S)[{re.escape(pair)}](?!\w)", pair[1], text)
    return text
