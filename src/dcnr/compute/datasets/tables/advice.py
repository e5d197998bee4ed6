"""Advice in messages about table values that are not numbers."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable

from dcnr.base.platform.shell import quote

SHOWN_GROUPS = 4
"""Maximum number of groups of similarly spelled class labels that a note to the user lists."""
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
"""Patterns of table cells such as ``9%`` or ``$5``, each with advice to make it a number. As class labels, 9% would sort after 10%."""


def change(text: str) -> str:
    """Returns advice on rewriting a table cell such as ``9%`` so that it parses as a number; '' if it resembles no number."""
    return next((advice for pattern, advice in _CHANGES if re.fullmatch(pattern, text.strip())), "")


def numbering(column: str) -> str:
    """Returns the advice to read a text column as class labels."""
    return f"`--classes {quote(column)}` numbers its values"


def left_out(column: str, text: str) -> str:
    """Returns a note on why a column is left out and how to keep it. ``text`` is one of its values."""
    if not text:
        return f"{column} (empty)"
    advice = change(text)
    remedy = f"to keep the column, {advice}" if advice else numbering(column)
    return f"{column} (text such as {text[:40]!r}; {remedy})"


def alike(labels: Iterable[str]) -> str:
    """Lists the labels that differ only in case, width, spaces or final periods, and may mean one class; '' = none."""
    by_spelling: dict[str, list[str]] = {}
    for label in labels:
        spelling = "".join(unicodedata.normalize("NFKC", label).casefold().split()).rstrip(".")
        by_spelling.setdefault(spelling, []).append(label)
    groups = [" and ".join(map(repr, group)) for group in by_spelling.values() if len(group) > 1]
    more = f", and {len(groups) - SHOWN_GROUPS:,} other groups" if len(groups) > SHOWN_GROUPS else ""
    return f"{', '.join(groups[:SHOWN_GROUPS])}{more}" if groups else ""
