"""Joins the words of a page into spans and lines. Lines keep the order of drawing, which usually follows the columns of text."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable
from itertools import groupby, pairwise
from operator import attrgetter

from dcnr.documents.readers.pdf.bidi import RIGHT_TO_LEFT, logical
from dcnr.documents.readers.pdf.graphics import Graphics, between
from dcnr.documents.readers.pdf.layout import BASELINE_EM, COLUMN_GAP_EM, STRUCK, Box, Line, Rule, Span
from dcnr.documents.readers.typography import TICKED, UNTICKED, script

_SPACE_EM = 0.17
_LABEL_GAP_EM = 2
"""Greatest distance between a drawn checkbox and its label."""
_SCRIPT_SIZE = 0.9
"""Superscripts and subscripts are smaller than this share of the text's size."""
_SCRIPT_SHIFT_EM = 0.06, 0.6
"""Least and greatest distance of superscripts and subscripts from the baseline."""
_SCRIPT_CHARACTERS = 12
_FIELD_SIZE_POINTS = 8
_ACCENTS = dict(zip("¨´ˆ˜ˇ˚", "\u0308\u0301\u0302\u0303\u030c\u030a", strict=True))
_LOOSE_ACCENT = re.compile(f"([{''.join(_ACCENTS)}])([AEIOUaeiou])")
"""TeX draws an accent as a glyph before its letter."""


def page_lines(words: Iterable[Span], fields: list[tuple[Box, str]], graphics: Graphics) -> list[Line]:
    lines: list[Line] = []
    largest = None
    for word in words:
        if largest is None or (word.baseline != largest.baseline and not _share_line(largest, word)):
            lines.append([])
            largest = word
        elif word.size > largest.size:
            largest = word
        lines[-1].append(word)
    for box, text in fields:
        _insert(lines, box, text)
    for box, is_ticked in graphics.checkboxes():
        beside = [word for line in _beside(lines, box) for word in line]
        is_labeled = any(0 < _distance(word, box) < _LABEL_GAP_EM * word.size for word in beside)
        if (is_labeled or (beside and is_ticked)) and not any(box.contains(*word.center) for word in beside):
            _insert(lines, box, TICKED if is_ticked else UNTICKED)
    starts = _cell_starts(lines)
    return [spans for line in lines if (spans := _spans(line, graphics.vertical, starts))]


def _cell_starts(lines: list[Line]) -> set[Span]:
    """Returns words that begin a cell although the gap is narrow: they are placed one by one, and below each other."""
    placed = [word for line in lines for word in line if word.text[0] == "\t"]
    lefts = Counter(round(word.left, 1) for word in placed)
    aligned = {word for word in placed if lefts[round(word.left, 1)] > 1}
    numbers = {word for word in placed if word.text[1:].isdecimal()}  # They are aligned on the right.
    if len(aligned | numbers) < len(placed) / 2:  # Some producers place every word.
        return set()
    headers = {word for line in lines if all(one.bold and one.text[0] != " " for one in line) for word in line}
    rights = Counter(round(word.right) for line in lines for word in line if word.text[-1].isdecimal())
    after_numbers = {
        word
        for line in lines
        for number, word in pairwise(line)
        if number.text[-1].isdecimal() and rights[round(number.right)] > 1 and word.text[1:2].isupper()
    }
    return aligned | (headers | after_numbers).intersection(placed)


def _share_line(one: Span, other: Span) -> bool:
    small, large = sorted((one.size, other.size))
    may_shift = small < _SCRIPT_SIZE * large or unicodedata.combining(other.text[0])
    reach = min(small, _SCRIPT_SHIFT_EM[1] * large) if may_shift else BASELINE_EM * large
    return abs(one.baseline - other.baseline) <= reach


def _beside(lines: list[Line], box: Box) -> list[Line]:
    return [line for line in lines if box.bottom <= line[0].center[1] <= box.top]


def _distance(word: Span, box: Box) -> float:
    return max(word.left - box.right, box.left - word.right)


def _insert(lines: list[Line], box: Box, text: str) -> None:
    """Puts a field into the nearest line beside it, or else below the lines above it."""
    right = min(box.right, box.left + len(text) * _FIELD_SIZE_POINTS)
    if beside := _beside(lines, box):
        line = min(beside, key=lambda one: min(_distance(word, box) for word in one))
        line.append(Span(f" {text} ", box.left, right, line[0].baseline, line[0].size))
    else:
        index = next((at for at, line in enumerate(lines) if line[0].baseline < box.bottom), len(lines))
        lines.insert(index, [Span(text, box.left, right, box.top - _FIELD_SIZE_POINTS, _FIELD_SIZE_POINTS)])


def _spans(words: list[Span], vertical: list[Rule], starts: set[Span]) -> Line:
    y = words[0].center[1]
    rules = [rule for rule in vertical if rule.start < y < rule.end]
    groups: list[list[Span]] = []
    last = None
    for word in sorted(_with_marks(words), key=attrgetter("left")):
        if not word.text.isspace():
            if (
                last is None
                or word.left - last.right > COLUMN_GAP_EM * max(last.size, word.size)
                or (starts and word in starts)
                or (rules and between(rules, last.center[0], word.center[0]))
            ):
                groups.append([])
            if last is None or word.right > last.right:
                last = word
        if last and word.left - last.right < word.size:  # A space that is far from the text belongs to no span.
            groups[-1].append(word)
    return [_span(group) for group in groups if any(word.text.strip() not in ("", STRUCK) for word in group)]


def _with_marks(words: list[Span]) -> list[Span]:
    """Appends Arabic and Hebrew vowel marks to the letters on which they stand."""
    marks = [one for one in words if unicodedata.combining(one.text[0]) and RIGHT_TO_LEFT.match(one.text)]
    if not marks or len(marks) == len(words):
        return words
    letters = [one for one in words if one not in marks]
    for mark in marks:
        _, index = min((abs(one.center[0] - mark.center[0]), at) for at, one in enumerate(letters))
        letters[index] = letters[index]._replace(text=letters[index].text + mark.text)
    return letters


def _script_sign(word: Span, main: Span) -> str:
    """Returns "^" for a superscript, "_" for a subscript, and otherwise ''."""
    if word.size >= _SCRIPT_SIZE * main.size or abs(word.baseline - main.baseline) < _SCRIPT_SHIFT_EM[0] * main.size:
        return ""
    return "^" if word.baseline > main.baseline else "_"


def _span(group: list[Span]) -> Span:
    words = [word for word in group if word.text != STRUCK]
    # The first or last word may be a bullet or a footnote mark, with another size.
    main = sorted(words, key=attrgetter("size"))[len(words) // 2]
    if main.text.isdecimal() or (words[0].text.strip().isalpha() and words[0].baseline != main.baseline):
        main = max(words, key=attrgetter("size"))
    pieces, right = [], words[0].left
    for sign, run in groupby(words, lambda word: _script_sign(word, main)):
        parts = []
        for word in run:
            if word.left - right > _SPACE_EM * main.size:
                parts.append(" ")
            parts.append(word.text)
            right = max(right, word.right)
        text = "".join(parts)
        pieces += (
            [script(text, sign)]
            if sign and len(text) <= _SCRIPT_CHARACTERS and not RIGHT_TO_LEFT.search(text)
            else parts
        )
    text = " ".join(logical(pieces).split())
    if not text.isascii():
        text = text.encode("utf-16", "surrogatepass").decode("utf-16", "ignore").replace("\ufffe", "-")
        text = _LOOSE_ACCENT.sub(lambda match: match[2] + _ACCENTS[match[1]], text)
    return Span(text, group[0].left, max(right, group[-1].right), main.baseline, main.size, words[0].bold and main.bold)
