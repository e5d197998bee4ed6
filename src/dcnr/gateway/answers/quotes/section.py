"""Completes a quote from its section: with the sentences that it cannot stand without, and to the whole of its list or table."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby, islice, takewhile
from sqlite3 import Connection

from dcnr.documents.content.outline import Block, Place, outline
from dcnr.documents.content.quotes import QUOTE_WORDS, word_count
from dcnr.documents.grounding.decisions import continues, may_be_outcome
from dcnr.documents.grounding.injection import omitted_spans
from dcnr.documents.language.sentences import CELL_SEPARATOR, ITEM, quote_depth, sentences
from dcnr.documents.language.terms import analyze
from dcnr.gateway.answers.quotes.quote import Quote
from dcnr.gateway.answers.search.dated import is_of_meeting
from dcnr.gateway.answers.search.index import Source, select
from dcnr.gateway.answers.search.keywords import Keywords

WHOLE_WORDS = 300
"""Length up to which a list or table is shown whole."""
_ITEM_WORDS = 120
"""Length up to which a part of an item always brings the whole item. In minutes, its last note may reject the motion in its first."""
_NEIGHBORS = 3
"""Most passages on each side of a quote's own that are read."""
_SHORT_WORDS = 25
"""A shorter quote gets the text that follows it: often one sentence names the matter, and the next has the fact."""
_REMARK_WORDS, _REMARKS = 4, 3
"""Length of a sentence that always goes with the one before it, and the most sentences that are added in that way."""
_CAPTION_WORDS, _CAPTIONS = 20, 2
"""Length and number of the sentences before a table that count as its caption and unit."""


def with_omissions(source: Source, kept: Container[str]) -> Source:
    """Marks the sentences that address the assistant, unless their document is one of the ``kept``."""
    if source.document in kept:
        return source
    return replace(source, omitted=omitted_spans(source.passage.heading, source.passage.text))


class Section:
    """The passages around the quote ``found`` that stand under the same heading. ``kept``: as in :func:`with_omissions`."""

    def __init__(self, db: Connection, found: Source, kept: Container[str]) -> None:
        before, after = (_neighbors(db, found, step) for step in (-1, 1))
        self._goes_on = len(before) > _NEIGHBORS, len(after) > _NEIGHBORS
        before, after = before[:_NEIGHBORS][::-1], after[:_NEIGHBORS]
        self._sources = _all_with_omissions([*before, found, *after], kept)
        self._roots = outline([source.passage.text for source in self._sources])
        self._places = sorted(place for root in self._roots for place in root.all_sentences)
        self._word_counts = {place: word_count(self._text(place)) for place in self._places}
        self._found = {Place(len(before), span) for span in found.spans}
        self.found = self._sources[len(before)].quoting(found.spans)
        """The quote without the sentences that address the assistant."""

    def in_context(self) -> Quote:
        """Returns the quote with what it cannot be understood without."""
        return self._quote(self._with_context())

    def whole(self, keywords: Keywords) -> Quote:
        """Returns the quote in its context, with the lists and tables of which it has a part. ``keywords`` choose the rows of a long table."""
        chosen = self._with_context()
        touched, is_minutes = frozenset(chosen), is_of_meeting(self.found)
        for root in self._roots:
            # In minutes, each item with notes is a matter of its own.
            if not (is_minutes and any(item.children for item in root.children)):
                chosen.update(self._list(root, touched, WHOLE_WORDS))
        for rows in self._tables():
            if not touched.isdisjoint(rows):
                chosen.update(self._rows(rows, keywords))
        return self._quote(chosen)

    def _with_context(self) -> set[Place]:
        chosen, places = set(self._found), self._places
        if any(quote_depth(self._text(place)) for place in chosen):  # Its writer and the reply may stand anywhere.
            own = min(chosen).passage
            return {place for place in places if place.passage == own}
        first, last = places.index(min(chosen)), places.index(max(chosen))
        if first and continues(self._text(places[first])):
            chosen.add(places[first - 1])
        for place in places[last + 1 :]:
            if self._words(chosen) >= _SHORT_WORDS or self._words([place]) > QUOTE_WORDS:
                break
            chosen.add(place)
        introductions = {place for root in self._roots for block in root.walk() for place in block.introduction}
        following = takewhile(lambda place: place not in introductions, places[places.index(max(chosen)) + 1 :])
        chosen.update(islice(takewhile(self._is_remark, following), _REMARKS))
        touched = frozenset(chosen)
        for root in self._roots:
            for item in root.children:
                chosen.update(self._list(item, touched, _ITEM_WORDS))
            for block in root.walk():
                if not chosen.isdisjoint(block.sentences):
                    chosen.update(place for above in block.ancestors() for place in above.introduction)
        for rows in self._tables():
            if not chosen.isdisjoint(rows):
                chosen.update(self._caption(rows))
        return chosen

    def _is_remark(self, place: Place) -> bool:
        """Whether a sentence may reverse the one before it, as the outcome of a motion does."""
        return self._words([place]) <= _REMARK_WORDS or may_be_outcome(self._text(place))

    def _list(self, block: Block, touched: frozenset[Place], most_words: int) -> Iterator[Place]:
        """Yields the largest lists within ``block`` that are short enough, and of which something is ``touched``."""
        whole = {*block.introduction, *(place for child in block.children for place in child.all_sentences)}
        if block.parent:
            whole.update(block.sentences)
        if touched.isdisjoint(whole):
            return
        if self._words(whole) <= most_words:
            yield from whole
        else:
            for child in block.children:
                yield from self._list(child, touched, most_words)

    def _tables(self) -> Iterator[list[Place]]:
        runs = groupby(self._places, lambda place: CELL_SEPARATOR in self._text(place))
        return (list(rows) for is_table, rows in runs if is_table)

    def _caption(self, rows: Sequence[Place]) -> Iterable[Place]:
        before = self._places[: self._places.index(rows[0])][::-1]
        return takewhile(lambda place: self._words([place]) <= _CAPTION_WORDS, before[:_CAPTIONS])

    def _rows(self, rows: Sequence[Place], keywords: Keywords) -> Iterable[Place]:
        """Returns a short table whole, and of a long one the rows with most of the keywords. Each row names its columns."""
        if self._words(rows) <= WHOLE_WORDS:
            return rows
        fits = {row: keywords.fit(analyze(self._text(row))) for row in rows}
        best = max(fits.values())
        matching = [row for row in rows if fits[row] == best]
        return matching if self._words(matching) <= WHOLE_WORDS else ()

    def _quote(self, chosen: set[Place]) -> Quote:
        before, after = self._goes_on
        parts, earlier = [], set[str]()
        for number, source in enumerate(self._sources):
            own = [place for place in sorted(chosen) if place.passage == number]
            # Each passage of a table repeats its caption.
            spans = [place.span for place in own if self._text(place) not in earlier or ITEM.match(self._text(place))]
            earlier.update(self._text(place) for place in own if CELL_SEPARATOR in source.passage.text)
            parts.append(source.quoting(spans) if spans else replace(source, spans=()))
        return Quote(tuple(parts), follows_text=before, precedes_text=after)

    def _text(self, place: Place) -> str:
        return self._sources[place.passage].passage.text[slice(*place.span)]

    def _words(self, places: Iterable[Place]) -> int:
        return sum(map(self._word_counts.__getitem__, places))


def _neighbors(db: Connection, source: Source, step: int) -> list[Source]:
    """Returns the passages of a section before (``step`` = -1) or after ``source``, the nearest first, and one more than are read."""
    rows = [row for row, same in select(db, "id", source.passage.id) if same.document == source.document]
    found = []
    for away in range(1, _NEIGHBORS + 2 if rows else 0):
        neighbor = next((other for _, other in select(db, "row", rows[0] + step * away)), None)
        if neighbor is None or (neighbor.document, neighbor.passage.heading) != (
            source.document,
            source.passage.heading,
        ):
            break
        found.append(replace(source, passage=neighbor.passage))
    return found


def _all_with_omissions(section: Sequence[Source], kept: Container[str]) -> list[Source]:
    """Marks the sentences that address the assistant. What they ask for may stand in the next passage."""
    marked, earlier = [], ""
    for unmarked in section:
        source, text = with_omissions(unmarked, kept), unmarked.passage.text
        if earlier:
            demanded = [(start - len(earlier), end - len(earlier)) for start, end in omitted_spans("", earlier + text)]
            carried = {
                span for span in sentences(text) if any(start < span[1] and span[0] < end for start, end in demanded)
            }
            source = replace(source, omitted=tuple(sorted(carried.union(source.omitted))))
        marked.append(source)
        earlier = f"{earlier}{text}\n" if source.omitted else ""
    return marked
