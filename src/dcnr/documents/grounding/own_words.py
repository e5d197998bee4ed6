"""Removes from an answer what code has added to the model's text: citations with their dates, quotes, and their lead-in."""

from __future__ import annotations

import re

from dcnr.documents.content.excerpts import GAP
from dcnr.documents.content.quotation import with_plain_quotes, without_quotation
from dcnr.documents.language.detection import REPLIES

_AS_OF = "|".join(re.escape(text).replace(r"\{\}", r"\d{4}(?:-\d\d){0,2}") for text in REPLIES["as_of"].values())
_CITATION = re.compile(rf"(?: |(?<=[.!?。]))(?:\[[1-9](?:, ?[1-9])*\])+(?!\()(?: \((?:{_AS_OF})\))?")
"""A citation, unlike a year in brackets, an index in code or a link."""
_FIXED = GAP, *(text for name in ("found", "searched", "nearest") for text in REPLIES[name].values())
_DECLINED = "|".join(map(re.escape, REPLIES["declined"].values()))
_LEAD_IN = re.compile(rf"\A(?:(?:{_DECLINED}) )?(?:{'|'.join(map(re.escape, _FIXED))})(?:\n\n|\Z)")
_CODE = re.compile(r"(```.*?(?:```|\Z)|`[^`\n]*(?:`|\Z))", re.DOTALL)


def without_citations(text: str) -> str:
    """Removes citations, except from code."""
    return "".join(part if part.startswith("`") else _CITATION.sub("", part) for part in _CODE.split(text))


def own_words(answer: str) -> str:
    """Returns what a model or a person has written of an answer; '' if it only has quotes."""
    return _LEAD_IN.sub("", without_citations(without_quotation(answer)))


def without_lead_in(answer: str) -> str:
    """Returns an answer as a model may learn it; '' if only code has written it."""
    return _LEAD_IN.sub("", answer) if own_words(answer) else ""


def is_unsure(answer: str) -> bool:
    """Whether an answer begins with the lead-in which says that the documents have no sure answer."""
    return answer.startswith(tuple(REPLIES["declined"].values()))


def as_earlier_turn(answer: str) -> str:
    """Returns an answer as a model reads it later: with the text of its quotes, but without the forms that it would imitate."""
    return _LEAD_IN.sub("", without_citations(with_plain_quotes(answer))) or GAP
