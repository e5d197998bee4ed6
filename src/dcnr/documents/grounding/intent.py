"""Tells by its wording what a member's message asks for: a fact, an overview, or a text to be written."""

from __future__ import annotations

import re
from enum import Enum, auto

from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import any_of, load

_CHARACTERS = 400
"""Length of the beginning that is read."""
_WORDS = {name: any_of(entries) for name, entries in load("intent").items()}
_REQUEST = rf"(?:^|[.!?,:¿]) ?(?:{_WORDS['polite']} ){{0,4}}"
_WRITING = re.compile(
    rf"{_REQUEST}{_WORDS['write']}(?! ich)|{_WORDS['addressed']}(?:.* helfen,)?[^,]*{_WORDS['write_last']}|{_WORDS['write_anywhere']}"
)
_PROCEEDINGS = r"\bwhat (?:did|was|has|got) (?:\w+ ){0,3}(?:decide|agree|discuss|resolve|happen)e?d? (?:at|in|last)\b"
_OVERVIEW = re.compile(rf"{_REQUEST}{_WORDS['survey']}|{_WORDS['survey_anywhere']}|{_PROCEEDINGS}")
_ITEMS = re.compile(_WORDS["items"])
_COMMUNITY, _LOCAL = re.compile(_WORDS["community"]), re.compile(_WORDS["local"])


class Intent(Enum):
    FACT = auto()
    OVERVIEW = auto()
    """A summary or a list."""
    WRITING = auto()


def intent_of(message: str) -> Intent:
    text = _beginning(message)
    if _OVERVIEW.search(text):  # A long message brings the text that is to be summarized.
        return Intent.OVERVIEW if len(message) <= _CHARACTERS else Intent.WRITING
    return Intent.WRITING if _WRITING.search(text) else Intent.FACT


def asks_for_items(message: str) -> bool:
    """Whether a message has words such as "list" or "steps"."""
    return bool(_ITEMS.search(_beginning(message)))


def names_community(message: str) -> bool:
    """Whether a message has words such as "our" or "the club"."""
    return bool(_COMMUNITY.search(_beginning(message)))


def may_be_local(message: str) -> bool:
    """Whether a message has words such as "I", "where" or "allowed", with which it may well be about the community."""
    return bool(_LOCAL.search(_beginning(message)))


def _beginning(message: str) -> str:
    return " ".join(fold_in_place(message[:_CHARACTERS]).split())
