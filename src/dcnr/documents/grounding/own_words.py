"""Removes from an answer what code has added to the model's text: citations with their dates, and a quoted list."""

from __future__ import annotations

import re

from dcnr.documents.content.quotation import without_quotation
from dcnr.documents.language.detection import REPLIES

_AS_OF = "|".join(re.escape(text).replace(r"\{\}", r"\d{4}(?:-\d\d){0,2}") for text in REPLIES["as_of"].values())
_CITATION = re.compile(rf"(?: |(?<=[.!?。]))(?:\[[1-9](?:, ?[1-9])*\])+(?!\()(?: \((?:{_AS_OF})\))?")
"""A citation, unlike a year in brackets, an index in code or a link."""
_CODE = re.compile(r"(```.*?(?:```|\Z)|`[^`\n]*(?:`|\Z))", re.DOTALL)


def without_citations(text: str) -> str:
    """Removes citations, except from code."""
    return "".join(part if part.startswith("`") else _CITATION.sub("", part) for part in _CODE.split(text))


def own_words(answer: str) -> str:
    return without_citations(without_quotation(answer))
