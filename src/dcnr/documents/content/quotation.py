"""A quotation: the sentences that code inserts into an answer word for word. It refers to passages, and has none of their text."""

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
"""The beginning of the line below a quote, which names its source."""
_QUOTED = re.compile(rf"(?:\A|\n\n)(?:\*[^\n*]++\*\n\n)?(?P<lines>(?:>.*\n)++)\n{ATTRIBUTION}(?=.*\[\d\]).*")
"""A quote in an answer, with the label "Earlier" above it and its source below."""
_MARKUP = re.compile(
    r"[\\`*<\[\]]|(?<![^\W_])_|_(?![^\W_])|~(?=~)|&(?=#?\w+;)|(?:^ *|(?<=[-+.)] ))(?:[#>=]|-(?=(?:[- ]*-)?$))",
    re.MULTILINE,
)
"""Characters with which a document's text would become a link, a picture, HTML, emphasis or a citation."""
_ADDED_MARKUP = re.compile(r"^> ?|\\(.)|\*\*", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Quotation:
    sentences: tuple[tuple[str, Span], ...]
    """The quoted sentences in their order, each by its passage's id and its span."""
    is_cut: bool = False
    """Whether the text goes on."""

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


def escaped(text: str) -> str:
    """Returns Markdown that shows a document's text as it is."""
    return _MARKUP.sub(lambda markup: f"\\{markup[0]}", text)


def without_quotation(answer: str) -> str:
    """Returns an answer without its quotes."""
    return _QUOTED.sub("", answer)


def with_plain_quotes(answer: str) -> str:
    """Returns an answer whose quotes are plain text, without their markup and sources."""
    return _QUOTED.sub(lambda quote: "\n\n" + _ADDED_MARKUP.sub(r"\1", quote["lines"]).rstrip(), answer)
