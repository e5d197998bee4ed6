"""Measures how askew a scanned page lay. Half a degree moves the end of a line by half its height, and so into another row."""

from __future__ import annotations

import ctypes
import math
import re
from itertools import islice, pairwise
from statistics import linear_regression, median, median_low
from typing import NamedTuple

import pypdfium2
from pypdfium2 import raw

from dcnr.documents.readers.pdf.layout import Page
from dcnr.documents.readers.pdf.words import samples

CROOKED = "the lines of a scan are not parallel, so values may be in the wrong rows"
_LEAST_DEGREES = 0.15
_MOST_DEGREES = 10
_WORDS_MOST = 500
"""Number of words whose positions are compared."""
_JITTER_POINTS = 3
"""Error of the baseline that text recognition gives a word."""
_LEAST_RUN_POINTS = 40
_AGREEING_SHARE = 0.75
"""A page is tilted if this share of its runs, by length, slopes in the same direction."""
_CROOKED_POINTS = 6
"""A line that still rises or falls this far on the levelled page reaches into its neighbor."""
_SIZE_ERROR_SHARE = 0.15
"""Error of the font size that text recognition gives a tilted line."""

_Point = tuple[float, float]


class Tilt(NamedTuple):
    """A page's counterclockwise angle. ``is_recognized``: its text is unpainted, as text recognition leaves it."""

    degrees: float = 0
    is_recognized: bool = False
    is_crooked: bool = False


class _Run(NamedTuple):
    """Words that follow each other on one line."""

    degrees: float
    length: float


def page_tilt(text: pypdfium2.PdfTextPage) -> Tilt:
    """Returns the tilt that the text's matrices state, or else that of the positions of its words."""
    matrix, angles, unpainted = raw.FS_MATRIX(), [], 0
    upright = pypdfium2.PdfMatrix().rotate(text.page.get_rotation())
    for index in samples(text):
        raw.FPDFText_GetMatrix(text, index, matrix)
        run, rise = upright.on_point(matrix.a, matrix.b)
        angles.append(math.degrees(math.atan2(rise, run)))
        painting = raw.FPDFTextObj_GetTextRenderMode(raw.FPDFText_GetTextObject(text, index))
        unpainted += painting == raw.FPDF_TEXTRENDERMODE_INVISIBLE
    if not angles:
        return Tilt()
    is_recognized, origins = unpainted > len(angles) / 2, _origins(text, upright)
    lines = _runs(origins, is_recognized=is_recognized)
    degrees = median_low(angles)
    if abs(degrees) < _LEAST_DEGREES:
        # Text recognition may write a table column by column, which gives lines when it is turned.
        columns = _runs([(-y, x) for x, y in origins], is_recognized=True) if is_recognized else []
        degrees = _common_angle(lines + columns)
    if abs(degrees) > _MOST_DEGREES:
        return Tilt(0, is_recognized, is_crooked=is_recognized)
    drifts = (line.length * math.radians(abs(line.degrees - degrees)) for line in lines)
    return Tilt(degrees, is_recognized, is_recognized and max(drifts, default=0) > _CROOKED_POINTS)


def _origins(text: pypdfium2.PdfTextPage, upright: pypdfium2.PdfMatrix) -> list[_Point]:
    """Returns where the first words begin, in the order of drawing. Right-to-left text is turned by half a circle."""
    x, y, origins = ctypes.c_double(), ctypes.c_double(), []
    for word in islice(re.finditer(r"\S+", text.get_text_range()), _WORDS_MOST):
        raw.FPDFText_GetCharOrigin(text.raw, word.start(), x, y)
        origins.append(upright.on_point(x.value, y.value))
    leftward = sum(following[0] < point[0] - _JITTER_POINTS for point, following in pairwise(origins))
    return [(-x, -y) for x, y in origins] if leftward > len(origins) / 2 else origins


def _runs(origins: list[_Point], *, is_recognized: bool) -> list[_Run]:
    chains = [origins[:1]]
    for (left, height), (x, y) in pairwise(origins):
        if x <= left or abs(y - height) > _JITTER_POINTS + math.radians(_MOST_DEGREES) * (x - left):
            chains.append([])
        chains[-1].append((x, y))
    runs = []
    for chain in chains:
        if chain and (length := chain[-1][0] - chain[0][0]) >= _LEAST_RUN_POINTS:
            xs, ys = zip(*chain, strict=True)
            # In typeset text, a single step is a cell with another alignment.
            is_level = not is_recognized and len(set(ys)) <= max(2, len(ys) / 2)
            runs.append(_Run(0 if is_level else math.degrees(math.atan(linear_regression(xs, ys).slope)), length))
    return runs


def _common_angle(runs: list[_Run]) -> float:
    """Returns the median angle by length, or 0 if the runs are level or disagree."""
    total, passed = sum(run.length for run in runs), 0.0
    for degrees, length in sorted(runs):
        passed += length
        if passed >= total / 2:
            agreeing = sum(run.length for run in runs if run.degrees * degrees > 0)
            return degrees if abs(degrees) >= _LEAST_DEGREES and agreeing >= _AGREEING_SHARE * total else 0
    return 0


def even_sizes(pages: list[Page]) -> None:
    """Gives text of nearly the usual size that size in a tilted scan, so that a line that was guessed larger is no heading."""
    if not any(page.is_tilted_scan for page in pages):
        return
    lines = [line for page in pages for line in page.lines]
    usual = median(span.size for line in lines for span in line for _ in span.text)
    for line in lines:
        line[:] = [
            span._replace(size=usual) if abs(span.size / usual - 1) < _SIZE_ERROR_SHARE else span for span in line
        ]
