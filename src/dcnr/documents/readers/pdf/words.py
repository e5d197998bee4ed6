"""Reads the visible words of a page. Calls into PDFium dominate the time, so only the ends of most words are looked at."""

from __future__ import annotations

import ctypes
import math
import re
from collections.abc import Iterator
from itertools import groupby
from statistics import mode
from typing import Any, NamedTuple

import pypdfium2
from pypdfium2 import raw

from dcnr.documents.readers.pdf.bidi import RIGHT_TO_LEFT, ligature
from dcnr.documents.readers.pdf.graphics import Graphics, between, with_addresses
from dcnr.documents.readers.pdf.layout import COLUMN_GAP_EM, STRUCK, Box, Rule, Span
from dcnr.documents.readers.typography import UNKNOWN, in_font

_WORD = re.compile(r"\d+|_+|[^\s\d_\ufffe]+\ufffe?|\ufffe")
"""Digits stand alone, as they may be raised. PDFium writes U+FFFE for a hyphen at the end of a line, and no line break."""
_GAP = re.compile(r"\s+")
_UNMAPPED = re.compile(r"[\0-\x08\x0e-\x1f\x80-\x9f\ue000-\uf8ff\ufffd]")
_UNMAPPED_LETTER = re.compile(rf"{_UNMAPPED.pattern}(?<=\w.)\w")
_MISMAPPED_KASHIDA = re.compile(r"([\u0621-\u063a\u0641-\u064a])\1{3}")
"""Some fonts map the stroke that stretches an Arabic word to a letter."""
_PLAUSIBLE = re.compile(r"[a-z\d .,]")
"""Without a mapping, PDFium returns a glyph's code. These characters suggest that the codes are ASCII."""
_SAMPLES = 50
"""Number of characters from which a page's direction and legibility are estimated."""
_UNMAPPED_SHARE = 0.1
_STRIKE_EM = 0.15, 0.5
"""Range of heights above the baseline in which a line strikes text."""
_LEAST_SIZE_POINTS = 1.5
_SLOPE_MOST = 0.2
_BOLD = re.compile(rb"bold|black|heavy|demi|-medi$|(cm|sf)bx", re.IGNORECASE)
_NAME_BYTES = 256
_SYMBOL_FONT = re.compile(r"(Wingdings|Webdings|Symbol)[ -]?([23]?)(?:MT|Regular)?$")
_PRIVATE_USE = re.compile(r"[\uf000-\uf0ff]")
_CHARACTER_EM_MOST = 1.1
"""Text that is wider per character is spread over the cells of a table."""
_OUTLINED = raw.FPDF_TEXTRENDERMODE_STROKE, raw.FPDF_TEXTRENDERMODE_FILL_STROKE

_text_object = with_addresses(raw.FPDFText_GetTextObject, ctypes.c_void_p, ctypes.c_int)
_font = with_addresses(raw.FPDFTextObj_GetFont, ctypes.c_void_p)
_loose_box = with_addresses(raw.FPDFText_GetLooseCharBox, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)


class _Style(NamedTuple):
    """What the characters of a text object share. ``brightness`` is None if they are not painted."""

    address: int
    baseline: float
    size: float
    brightness: float | None
    bold: bool
    symbol_font: str
    is_turned: bool
    is_optional: bool


def upright_text(page: pypdfium2.PdfPage) -> pypdfium2.PdfTextPage:
    """Rotates a page so that most of its text is upright, and returns the text."""
    text, matrix, angles = page.get_textpage(), raw.FS_MATRIX(), []
    for index in samples(text):
        raw.FPDFText_GetMatrix(text, index, matrix)
        angles.append(round(math.degrees(math.atan2(matrix.b, matrix.a)) / 90) % 4 * 90)
    if not angles or mode(angles) == page.get_rotation():
        return text
    page.set_rotation(mode(angles))
    return page.get_textpage()


def samples(text: pypdfium2.PdfTextPage) -> list[int]:
    """Returns the indices of some drawn characters from all over a page."""
    count = text.count_chars()
    return [at for at in range(0, count, 1 + count // _SAMPLES) if not raw.FPDFText_IsGenerated(text, at)]


class Words:
    """The words of a page, in the order of drawing. Right-to-left text comes as glyphs.

    A word that follows a space begins with it, or with a tab if it was placed apart without a space character.
    """

    def __init__(self, text: pypdfium2.PdfTextPage, graphics: Graphics, struck: list[Box]) -> None:
        self._text, self._graphics, self._struck = text, graphics, struck
        self._address = ctypes.addressof(text.raw.contents)
        self._styles: dict[int, _Style] = {}
        self._previous: _Style | None = None
        self._fonts: dict[int, tuple[bool, str]] = {}
        self._box, self._matrix = raw.FS_RECTF(), raw.FS_MATRIX()
        self._x, self._y = ctypes.c_double(), ctypes.c_double()
        self._name = (ctypes.c_ushort * _NAME_BYTES)()
        self._is_rotated = graphics.upright != pypdfium2.PdfMatrix()
        self._characters: str = text.get_text_range()
        if len(self._characters) != text.count_chars():  # Control characters and surrogates shift the indices.
            codes = (raw.FPDFText_GetUnicode(text.raw, at) for at in range(text.count_chars()))
            self._characters = "".join(map(chr, codes)).replace("\x02", "\ufffe")

    def are_unmapped(self) -> bool:
        """Whether the fonts do not say which characters many of the glyphs are."""
        indices = samples(self._text)
        is_frequent = sum(map(self._is_unmapped, indices)) > _UNMAPPED_SHARE * len(indices)
        return is_frequent or any(one.search(self._characters) for one in (_UNMAPPED_LETTER, _MISMAPPED_KASHIDA))

    def _is_unmapped(self, index: int) -> bool:
        character = self._characters[index]
        if _PLAUSIBLE.match(character) or self._style(index).symbol_font:
            return False
        return bool(raw.FPDFText_HasUnicodeMapError(self._text, index) or _UNMAPPED.match(character))

    def __iter__(self) -> Iterator[Span]:
        has_right_to_left = RIGHT_TO_LEFT.search(self._characters)
        for line in re.finditer(r"\S(?:[^\r\n\ufffe]*\S)?", self._characters):
            if has_right_to_left and RIGHT_TO_LEFT.search(line[0]):
                yield from self._glyphs(*line.span())
                continue
            if self._is_plain(*line.span()):
                yield from self._visible(*line.span(), self._style(line.start()))
                continue
            turned: list[Span] = []
            for match in _WORD.finditer(self._characters, *line.span()):
                start, end = match.span()
                style = self._style(start)
                if style.is_turned:
                    turned += self._visible(start, end, style)
                elif self._is_uniform(end - 1, style):
                    yield from self._visible(start, end, style)
                else:
                    for _, group in groupby(range(start, end), self._format):
                        run = list(group)
                        for word in self._visible(run[0], run[-1] + 1, self._style(run[0])):
                            yield word._replace(text=STRUCK) if self._is_struck(run[0]) else word
            if turned:  # Such as a column's header or a watermark. It counts as one word at its start.
                first = turned[0]
                yield first._replace(text="".join(one.text for one in turned), right=first.left + first.size)

    def _is_plain(self, start: int, end: int) -> bool:
        """Whether a line can count as one word, which is much faster: it is one object, without gaps, and no shape touches it."""
        style = self._style(start)
        if (
            self._is_rotated
            or style.is_turned
            or self._style(end - 1) is not style
            or not self._is_uniform(end - 1, style)
        ):
            return False
        if self._graphics.divides(self._extent(start)[0], self._extent(end - 1)[1], style.baseline + style.size / 3):
            return False
        box, target = self._box, ctypes.addressof(self._box)
        for gap in _GAP.finditer(self._characters, start, end):
            _loose_box(self._address, gap.start() - 1, target)
            right = box.right
            _loose_box(self._address, gap.end(), target)
            if box.left - right > COLUMN_GAP_EM * style.size:
                return False
        return "_" not in self._characters[start:end]  # A blank may be filled in.

    def _glyphs(self, start: int, end: int) -> Iterator[Span]:
        drawn = (at for at in range(start, end) if not self._is_guessed_space(at))
        for (x, _), group in groupby(drawn, self._origin):
            run = list(group)
            parts = [(self._characters[at], *self._extent(at)) for at in run]
            style, right = self._style(run[0]), max(part[2] for part in parts)
            glyph = Span(ligature(parts), x, right, style.baseline, style.size, style.bold)
            if glyph.text.isspace() or (self._is_shown(glyph, style) and not self._is_struck(run[0])):
                yield glyph

    def _is_guessed_space(self, index: int) -> bool:
        """Whether PDFium has added a space. It has no width, and no meaningful position."""
        return self._characters[index] == " " and math.isclose(*self._extent(index))

    def _visible(self, start: int, end: int, style: _Style) -> list[Span]:
        text = self._characters[start:end]
        # PDFium itself maps the font Symbol, unless the file maps it to private code points.
        if style.symbol_font and (style.symbol_font != "Symbol" or _PRIVATE_USE.match(text)):
            text = in_font(text, style.symbol_font).replace(UNKNOWN, "•")
        if self._characters[start - 1] in " \xa0":
            is_placed = style is not self._previous and raw.FPDFText_IsGenerated(self._text.raw, start - 1)
            text = ("\t" if is_placed else " ") + text
        self._previous = style
        word = Span(text, self._extent(start)[0], self._extent(end - 1)[1], style.baseline, style.size, style.bold)
        if end - start > 1 and word.right - word.left > _CHARACTER_EM_MOST * (end - start) * style.size:
            return [one for at in range(start, end) for one in self._visible(at, at + 1, style)]
        return [word] if self._is_shown(word, style) else []

    def _is_shown(self, word: Span, style: _Style) -> bool:
        graphics = self._graphics
        if style.size < _LEAST_SIZE_POINTS or not graphics.box.contains(word.left + 1, word.baseline):
            return False
        if style.brightness is None:  # Text recognition puts unpainted text on a scan.
            return any(picture.contains(*word.center) for picture in graphics.pictures)
        is_suspect = style.is_optional or graphics.may_hide(word, style.address, style.brightness)
        return not is_suspect or style.is_turned or not graphics.is_blank(word)

    def _is_uniform(self, last: int, style: _Style) -> bool:
        """Whether a word ends on the baseline on which it begins, and nothing may strike it."""
        if self._struck or (self._graphics.horizontal and self._strikes(style)):
            return False
        return _text_object(self._address, last) == style.address or abs(self._origin(last)[1] - style.baseline) < 1

    def _format(self, index: int) -> tuple[int, int, bool]:
        """Returns what the characters of a word share. PDFium may join digits that stand below each other."""
        style = self._style(index)
        return round(style.size), round(style.baseline), self._is_struck(index)

    def _strikes(self, style: _Style) -> list[Rule]:
        low, high = _STRIKE_EM
        return between(self._graphics.horizontal, style.baseline + low * style.size, style.baseline + high * style.size)

    def _is_struck(self, index: int) -> bool:
        style, x = self._style(index), sum(self._extent(index)) / 2
        if any(box.contains(x, style.baseline + style.size / 3) for box in self._struck):
            return True
        # A rule that only passes behind the text does not begin and end at characters.
        return any(
            rule.start < x < rule.end and all(self._has_text(end, rule.position, style.size) for end in rule[1:])
            for rule in self._strikes(style)
        )

    def _has_text(self, x: float, y: float, size: float) -> bool:
        point = (
            pypdfium2.PdfMatrix()
            .rotate(self._text.page.get_rotation(), ccw=True)
            .on_point(*self._graphics.tilted.on_point(x, y))
        )
        return self._text.get_index(*point, 2 * size, size) is not None

    def _extent(self, index: int) -> tuple[float, float]:
        """Returns the left and right edge of a character."""
        box = self._box
        _loose_box(self._address, index, ctypes.addressof(box))
        if self._is_rotated:
            left, _, right, _ = self._graphics.upright.on_rect(box.left, box.bottom, box.right, box.top)
            return left, right
        return box.left, box.right

    def _origin(self, index: int) -> tuple[float, float]:
        raw.FPDFText_GetCharOrigin(self._text.raw, index, self._x, self._y)
        point = self._x.value, self._y.value
        return self._graphics.upright.on_point(*point) if self._is_rotated else point

    def _style(self, index: int) -> _Style:
        address = _text_object(self._address, index)
        if style := self._styles.get(address):
            return style
        handle, matrix = ctypes.cast(address, raw.FPDF_PAGEOBJECT), self._matrix
        raw.FPDFText_GetMatrix(self._text.raw, index, matrix)
        run, rise = self._graphics.upright.on_point(matrix.a, matrix.b)
        size = abs(raw.FPDFText_GetFontSize(self._text.raw, index)) * math.hypot(matrix.c, matrix.d)
        if size < _LEAST_SIZE_POINTS:  # A Type 3 font may have a scale of its own.
            _, bottom, _, top = self._text.get_charbox(index, loose=True)
            size = top - bottom
        painting = raw.FPDFTextObj_GetTextRenderMode(handle)
        brightness = 0 if painting in _OUTLINED else self._graphics.brightness(handle)
        if (font := _font(address)) not in self._fonts:
            name = ctypes.create_string_buffer(_NAME_BYTES)
            raw.FPDFText_GetFontInfo(self._text, index, name, _NAME_BYTES, None)
            symbols = _SYMBOL_FONT.match(name.value.decode("latin-1").rpartition("+")[2])
            self._fonts[font] = bool(_BOLD.search(name.value)), " ".join(symbols.groups()).strip() if symbols else ""
        self._styles[address] = _Style(
            address,
            self._origin(index)[1],
            size,
            None if painting == raw.FPDF_TEXTRENDERMODE_INVISIBLE else brightness,
            *self._fonts[font],
            is_turned=abs(rise) > _SLOPE_MOST * run,
            is_optional=self._is_optional(handle),
        )
        return self._styles[address]

    def _is_optional(self, handle: Any) -> bool:
        """Whether an object is in a layer, which may be switched off."""
        for number in range(raw.FPDFPageObj_CountMarks(handle)):
            mark = raw.FPDFPageObj_GetMark(handle, number)
            raw.FPDFPageObjMark_GetName(mark, self._name, _NAME_BYTES, ctypes.c_ulong())
            if self._name[:3] == [*b"OC\0"]:
                return True
        return False
