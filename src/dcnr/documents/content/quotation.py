"""A quotation: a list that code inserts word for word below an answer. It refers to passages, and has none of their text."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from dcnr.documents.content.outline import Span
from dcnr.documents.content.passages import PASSAGE_CHARACTERS
from dcnr.errors import InvalidData

ATTRIBUTION = "— "
"""The beginning of the line below a quoted list, which names its source."""
_QUOTED = re.compile(rf"\n\n(?:>.*\n)++\n{ATTRIBUTION}(?=.*\[\d\]).*")


@dataclass(frozen=True, slots=True)
class Quotation:
    sentences: tuple[tuple[str, Span], ...]
    """The quoted sentences in their order, each by its passage's id and its span."""
    is_cut: bool = False
    """Whether the list goes on."""

    @property
    def spans(self) -> dict[str, tuple[Span, ...]]:
        """The quoted sentences of each passage."""
        spans: dict[str, tuple[Span, ...]] = {}
        for id, span in self.sentences:
            spans[id] = (*spans.get(id, ()), span)
        return spans

    def to_json(self) -> dict[str, Any]:
        passages = [{"id": id, "spans": list(map(list, spans))} for id, spans in self.spans.items()]
        return {"passages": passages, "cut": self.is_cut}


def read_quotation(value: Any, passages: Sequence[str]) -> Quotation | None:
    """Checks and converts the JSON of a quotation from the passages with these ids. Raises :class:`InvalidData`."""
    if not value:
        return None
    try:
        quoted = {part["id"]: read_spans(part["spans"]) for part in value["passages"]}
    except (TypeError, ValueError, KeyError) as error:
        raise InvalidData('expected a quotation such as {"passages": [{"id": ID, "spans": [[0, 80]]}]}') from error
    if not quoted.keys() <= set(passages):
        raise InvalidData("expected only the example's own passages in its quotation")
    sentences = tuple((id, span) for id, spans in quoted.items() for span in spans)
    return Quotation(sentences, value.get("cut") is True) if sentences else None


def read_spans(value: Any) -> tuple[Span, ...]:
    """Checks and converts the JSON of spans in one passage. Raises :class:`InvalidData`, and for other shapes than
    pairs ``TypeError`` or ``ValueError``."""
    spans = tuple((start, end) for start, end in value)
    bounds = [0, *chain.from_iterable(spans), PASSAGE_CHARACTERS]
    if any(type(bound) is not int for bound in bounds) or bounds != sorted(bounds):
        raise InvalidData(f"expected spans from 0 to {PASSAGE_CHARACTERS:,} in ascending order, without overlaps")
    return spans


def without_quotation(answer: str) -> str:
    """Returns an answer without the list that was inserted below it."""
    return _QUOTED.sub("", answer)
