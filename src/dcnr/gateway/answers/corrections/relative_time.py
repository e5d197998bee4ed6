"""Decides how long a question and its answer hold if they speak of "tomorrow" or "the next meeting"."""

from __future__ import annotations

import datetime
import re

from dcnr.documents.language.dates import WEEKDAYS
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load

_PERIOD_DAYS = 7
"""Days for which a statement about "this year" or "the next meeting" holds, unless the month ends first."""
_WORDS = {name: any_of(entries) for name, entries in load("relative_time").items()}


def _pointing_at(nouns: str) -> str:
    """Returns a pattern for "next week", "next board meeting" and "semaine prochaine", but not "last Friday of each month"."""
    return rf"{_WORDS['pointers']}[ '](?:\w+ )?(?:{nouns})(?! {_WORDS['within']})|(?:{nouns}) {_WORDS['after']}"


_DAY = re.compile(f"{_WORDS['day']}|{_pointing_at('|'.join([_WORDS['weeks'], *WEEKDAYS]))}")
_TIMELESS = re.compile(rf"{_WORDS['timeless']}|(?:{'|'.join(WEEKDAYS)})s? morgen\b")
_PERIOD = re.compile(f"{_WORDS['period']}|{_pointing_at(_WORDS['periods'])}")


def is_outdated(question: str, answer: str, written: datetime.date, today: datetime.date) -> bool:
    """Whether a question or its answer may mean something else ``today`` than on the day on which they were ``written``."""
    question, answer = (_TIMELESS.sub("", fold_in_place(text)) for text in (question, answer))
    both = f"{question}\n{answer}"
    if _DAY.search(both):
        return today != written
    if _PERIOD.search(both) or re.search(_WORDS["occasion"], question):
        return (today - written).days >= _PERIOD_DAYS or today.month != written.month
    return False
