"""The three ways to fold text, by which different spellings compare as equal."""

from __future__ import annotations

import re
import unicodedata
from functools import lru_cache

_ACCENTS = re.compile("[\u0300-\u036f\u064b-\u065f]")
_VARIANTS = str.maketrans("ıłøđςىیکةךםןףץ’‐–\t", "ilodσييكهכמנפצ'-- ")
_IGNORED = re.compile("[\u0300-\u036f\u0591-\u05bd\u05bf-\u05c7\u0640\u064b-\u065f\u0670\u00ad\u200c\u200d]")
"""Accents, the optional vowels of Hebrew and Arabic, soft hyphens and joiners."""
_LETTERS = dict(zip("ıłøđىیکةךםןףץ", "ilodييكهכמנפצ", strict=True))
_VARIANT = re.compile(rf"[{''.join(_LETTERS)}]|[^\D0-9]")


def fold_case(text: str) -> str:
    """Removes differences of case and width only, for names and questions in which an accent matters."""
    return unicodedata.normalize("NFKC", text).casefold()


def fold_for_search(text: str) -> str:
    """Removes differences of case, accents and width, and writes all digits in ASCII. The length may change: ß becomes ss."""
    text = unicodedata.normalize("NFC", _IGNORED.sub("", unicodedata.normalize("NFKD", text).casefold()))
    return _VARIANT.sub(lambda match: _LETTERS.get(match[0]) or str(int(match[0])), text)


def fold_in_place(text: str) -> str:
    """Removes differences of case, accents, width and digits. Every character keeps its position, so spans hold in both texts."""
    return text.translate({ord(character): _fold_character(character) for character in set(text)})


@lru_cache(10_000)
def _fold_character(character: str) -> str:
    if character.isdecimal():
        return str(int(character))
    folded = _ACCENTS.sub("", unicodedata.normalize("NFKD", character).lower()).translate(_VARIANTS)
    return folded if len(folded) == 1 else character
