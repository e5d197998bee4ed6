"""Writes an answer that consists of quotes: a fixed lead-in, and each quote above a line with its source."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from dcnr.documents.content.quotation import ATTRIBUTION, Quotation, escaped
from dcnr.documents.grounding.decisions import is_newer
from dcnr.documents.language.detection import reply
from dcnr.gateway.answers.quotes.quote import Quote
from dcnr.gateway.answers.search.index import Source

PassageUrl = Callable[[str], str]
"""Returns the link to the passage with an id."""


@dataclass(frozen=True, slots=True)
class Reply:
    """``text`` is a lead-in or a correction, and its citations and those of ``quotes`` are numbers of ``sources``, from 1."""

    text: str
    quotes: Sequence[Quote]
    sources: Sequence[Source]
    language: str

    def markdown(self, passage_url: PassageUrl) -> str:
        blocks = [self.text] if self.text else []
        for position, quote in enumerate(self.quotes):
            if relation := self._relation(position):
                blocks.append(f"*{reply(relation, self.language)}*")
            blocks.append("\n".join(f"> {line}".rstrip() for line in quote.markdown.splitlines()))
            label = quote.label if quote.date in quote.label else f"{quote.label} ({quote.date})"
            link = f"[{escaped(label.strip() or '…')}]({passage_url(quote.sources[0].passage.id)})"
            blocks.append(ATTRIBUTION + " ".join([link, *(f"[{number}]" for number in self._numbers(quote))]))
        return "\n\n".join(blocks)

    def to_json(self) -> dict[str, Any]:
        """The members of a response from which a page can show the quotes itself."""
        quotes = [
            {"text": quote.markdown, "label": quote.label, "date": quote.date, "relation": self._relation(position)}
            | {"chosen": quote.is_chosen}
            | Quotation(tuple(quote.sentences), is_cut=quote.cuts[1]).to_json()
            for position, quote in enumerate(self.quotes)
        ]
        return {"lead_in": self.text, "quotes": quotes}

    @property
    def quotation(self) -> Quotation | None:
        """The references by which an example stores all quotes."""
        sentences = [sentence for quote in self.quotes for sentence in quote.sentences]
        ids = list(dict.fromkeys(id for id, _ in sentences))
        sentences.sort(key=lambda sentence: (ids.index(sentence[0]), sentence[1]))
        return Quotation(tuple(sentences), is_cut=self.quotes[-1].cuts[1]) if sentences else None

    @property
    def citations(self) -> list[dict[str, Any]]:
        """The quoted sources, each with the spans of its sentences."""
        numbers = {source.passage.id: number for number, source in enumerate(self.sources, 1)}
        quoted = self.quotation.spans if self.quotation else {}
        return [{"number": numbers[id], "spans": list(map(list, spans))} for id, spans in quoted.items()]

    def fitted(self, fits: Callable[[Reply], bool]) -> Reply:
        """Returns the reply with as many of its first sentences as ``fits`` allows."""
        if fits(self):
            return self
        sentences = [sentence for quote in self.quotes for sentence in quote.sentences]

        def beginning(count: int) -> Reply:
            cut = (quote.only(set(sentences[:count])) for quote in self.quotes)
            return replace(self, quotes=[quote for quote in cut if quote.sources])

        return beginning(bisect_left(range(1, len(sentences) + 1), True, key=lambda count: not fits(beginning(count))))

    def _numbers(self, quote: Quote) -> list[int]:
        ids = [source.passage.id for source in self.sources]
        return list(dict.fromkeys(ids.index(source.passage.id) + 1 for source in quote.sources))

    def _relation(self, position: int) -> str:
        """Whether a quote is "earlier" or "later" than those above it; '' if their dates do not tell."""
        own, above = self.quotes[position].date, [quote.date for quote in self.quotes[:position] if quote.date]
        if own and any(is_newer(date, own) for date in above):
            return "earlier"
        return "later" if any(is_newer(own, date) for date in above) else ""
