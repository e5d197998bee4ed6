"""What users can do about values that are not numbers."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from shlex import quote

SHOWN_GROUPS = 4
"""Number of groups of similar labels that are listed."""
_NUMBER = r"[+\-\u2212]?\s?[0-9][0-9.,'\u2019 \u00a0\u202f]*"
_CURRENCY = r"(?:[$\u00a2\u00a3\u00a5\u20a0-\u20bf]|USD|EUR|GBP|CHF|JPY|CNY|INR)"
_UNIT = r"(?:[kmc\u00b5\u03bc]?(?:m|g|l|L|s|V|A|W|Pa)[\u00b2\u00b3]?|[kM]?Hz|[kMGT]i?B|min|h|km/h|mph|lbs?|oz|ft|in|\u00b0[CF]?)"
_CHANGES = (
    (rf"{_NUMBER}[%\u2030]|%{_NUMBER}", "write it without the percent sign"),
    (rf"[+\-\u2212]?{_CURRENCY}\s?{_NUMBER}|{_NUMBER}{_CURRENCY}", "write it without the currency"),
    (r"[+-]?[0-9]+(?:_[0-9]+)+(?:\.[0-9]*)?", "write it without underscores"),
    (rf"{_NUMBER}{_UNIT}", "write it without the unit"),
    (rf"(?:[<>\u2264\u2265~\u2248]=?|ca\.)\s?{_NUMBER}", "write the number alone"),
    (rf"\({_NUMBER}\)|[0-9.,]+-", "write a minus sign before it"),
    (r"[0-9.eE+-]+(?:\s+[0-9.eE+-]+)+", "separate the columns by commas, not by spaces"),
    (r"\[[0-9.,eE+\-\s]+\]", "write each element in a column of its own, named x.0, x.1, ..."),
    (r"0[xX][0-9a-fA-F]+", "write it as a decimal number"),
    (
        r"[0-9]{1,4}([-/.])[0-9]{1,2}\1[0-9]{1,4}(?:[ T].*)?|[0-9]{1,2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]*)?)?(?: ?[AaPp][Mm])?",
        "write dates and times as numbers, such as days since the first one",
    ),
)
"""How people write numbers that are not read as numbers, with what to change. As classes, 9% would come after 10%."""


def change(text: str) -> str:
    """What to change in a file so that ``text`` is read as a number; empty if it is a word."""
    return next((advice for pattern, advice in _CHANGES if re.fullmatch(pattern, text.strip())), "")


def numbering(column: str) -> str:
    """How a column of text can be read."""
    return f"`--classes {quote(column)}` numbers its values"


def left_out(column: str, text: str) -> str:
    """Why a column is left out, and how it can be kept. ``text`` is one of its values."""
    if not text:
        return f"{column} (empty)"
    advice = change(text)
    remedy = f"to keep the column, {advice}" if advice else numbering(column)
    return f"{column} (text such as {text[:40]!r}; {remedy})"


def alike(labels: Iterable[str]) -> str:
    """Labels that people may mean as one class, because only letter case, width, spaces or final periods differ; '' if there
    are none."""
    meant: dict[str, list[str]] = {}
    for label in labels:
        meant.setdefault("".join(unicodedata.normalize("NFKC", label).casefold().split()).rstrip("."), []).append(label)
    groups = [" and ".join(map(repr, found)) for found in meant.values() if len(found) > 1]
    more = f", and {len(groups) - SHOWN_GROUPS:,} other groups" if len(groups) > SHOWN_GROUPS else ""
    return f"{', '.join(groups[:SHOWN_GROUPS])}{more}" if groups else ""
