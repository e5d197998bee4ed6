"""Detects the encoding of a text file, and decodes it."""

from __future__ import annotations

import re

import charset_normalizer

from dcnr.data.tables.encoding import may_be_windows, wide_encoding
from dcnr.errors import InvalidData

_SNIFFED_BYTES = 4096
"""Length of a file's beginning from which UTF-16 and UTF-32 are detected."""
_CHARACTERS_PER_NUL = 30
"""A decoded text with more than one NUL in this many characters is binary, or in another encoding."""
_NON_ASCII_PER_ERROR = 4
"""A file with more than this many non-ASCII characters per decoding error is damaged UTF-8, and not in an older encoding."""
_CENTRAL_EUROPEAN = re.compile(rb"[A-Za-z][\xb3\xb9\xbe\xbf][a-z]{2}")
"""ł, ą, ľ or ż within a word, where Windows-1252 would have ³, ¹, ¾ or ¿."""
_OTHER_SCRIPTS = "cp1251 koi8_r cp1253 cp1255 cp1256 gb18030 big5 cp932 euc_jp cp949 utf_16_le utf_16_be"


def decoded(data: bytes, declared: str = "") -> tuple[str, str]:
    """Returns a file's text, and a note if its encoding is a guess."""
    for encoding in filter(None, (wide_encoding(data[:_SNIFFED_BYTES]), "utf-8", declared)):
        try:
            text = data.decode(encoding)
        except (UnicodeError, LookupError):
            continue
        if text.count("\0") <= len(text) / _CHARACTERS_PER_NUL:
            return text.removeprefix("\ufeff"), ""
    lenient = data.decode(errors="replace")
    non_ascii = len(lenient) - len(lenient.encode("ascii", "ignore"))
    errors = lenient.count("\ufffd")
    if errors and non_ascii > _NON_ASCII_PER_ERROR * errors:
        raise InvalidData(
            "it has bytes that are invalid in its encoding: save it as UTF-8 again", reason_code="file_encoding"
        )
    is_latin = may_be_windows([data])
    if is_latin and _CENTRAL_EUROPEAN.search(data):
        encoding = "cp1250"
    elif is_latin:  # Western encodings differ in few letters, so the usual one wins a tie.
        matches = charset_normalizer.from_bytes(data, cp_isolation=["cp1252", "cp1250"])
        best = min(matches, key=lambda one: (one.chaos, "cp1252" not in one.could_be_from_charset), default=None)
        encoding = "cp1252" if best is None or "cp1252" in best.could_be_from_charset else best.encoding
    elif best := charset_normalizer.from_bytes(data, cp_isolation=_OTHER_SCRIPTS.split()).best():
        encoding = best.encoding
    else:
        raise InvalidData(
            "it is no text, or damaged, or its encoding is unknown: save it as UTF-8", reason_code="file_encoding"
        )
    return data.decode(encoding), f"its encoding was guessed as {encoding}"
