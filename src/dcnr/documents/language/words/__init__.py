"""Word lists in many languages, as TOML files, and the means to match them regardless of case and accents.

Spaces separate the entries of a list. In an entry, ``_`` stands for a space and ``*`` for the rest of a word.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from importlib.resources import files
from typing import Any

from dcnr.documents.language.folding import fold_in_place

LETTER = r"[a-z\u00df-\u052f\u05d0-\u05ea\u0620-\u064a\u0900-\u0963]"
"""Pattern of a folded Latin, Greek, Cyrillic, Hebrew, Arabic or Devanagari letter."""
_UNSPACED_FROM = "\u2e80"
"""The East Asian scripts begin here. No space marks the end of their words."""


def load(name: str, fold: Callable[[str], str] = fold_in_place) -> dict[str, Any]:
    """Returns the folded content of a TOML file of this package."""
    return tomllib.loads(fold((files(__package__) / f"{name}.toml").read_text("utf-8")))


def any_of(entries: str) -> str:
    """Returns a pattern that matches any entry of a list as a whole word. An entry that begins with ``*`` also ends a compound."""
    words, endings, unspaced = [], [], []
    for entry in sorted(entries.split(), key=len, reverse=True):
        pattern = re.escape(entry.lstrip("*")).replace("_", "[ _-]").replace(r"\*", r"[\w\u0900-\u0963]{0,20}")
        if entry[0] >= _UNSPACED_FROM:
            unspaced.append(pattern)
        elif entry[0] == "*":
            endings.append(pattern)
        else:
            words.append(pattern)
    spaced = "|".join([f"(?<!{LETTER})(?:{'|'.join(words)})", *endings])
    return "(?:" + "|".join([f"(?:{spaced})(?!{LETTER})", *unspaced]) + ")"
