"""Decides whether a question is answered with quotes, and finds those, and the excerpts for a model's own words."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from sqlite3 import Connection

from dcnr.community.people.examples import EXAMPLE_PASSAGES
from dcnr.documents.content.quotes import CANDIDATES
from dcnr.documents.grounding.decisions import is_change
from dcnr.documents.grounding.intent import Intent, asks_for_items, intent_of, may_be_local, names_community
from dcnr.documents.language.token_estimate import tokens
from dcnr.gateway.answers.quotes.choice import Candidate, Version, merged_sources
from dcnr.gateway.answers.quotes.quote import Quote
from dcnr.gateway.answers.quotes.section import Section
from dcnr.gateway.answers.quotes.versions import Versions
from dcnr.gateway.answers.search.index import Source
from dcnr.gateway.answers.search.meaning import Meaning
from dcnr.gateway.answers.search.query import Part, Query
from dcnr.gateway.answers.search.ranking import SURE_CERTAINTY, Hit, named_by_date, rank

_PARTIAL_FIT = 0.5
"""If one quote fits, a search by keywords also returns those with this share of the required keywords."""
_EXCERPT_TOKENS = {Intent.FACT: 500, Intent.WRITING: 250, Intent.OVERVIEW: 700}
"""Estimated length of all excerpts from which a model writes. The first one may be longer."""
_EXCERPTS_TRIED = 20


@dataclass(frozen=True, slots=True)
class Findings:
    sources: Sequence[Source] = ()
    """The passages with the excerpts from which a model writes its own words, the best first."""
    candidates: Sequence[Candidate] = ()
    """The best quotes, if the question is answered with quotes."""
    question: Part | None = None
    """The question that is answered with quotes, also if there are none; ``None`` = a model writes the answer."""


@dataclass(frozen=True, slots=True)
class Search:
    """One query on an index."""

    db: Connection
    query: Query
    dates: Mapping[str, str]
    """The dates of the documents that may be returned, by id."""
    names: Mapping[str, str]
    """The names that sources show for documents with equal names, by id."""
    kept: Container[str]
    """Ids of the documents whose sentences that address the assistant a producer has kept."""
    meaning: Meaning | None

    def passages(self, limit: int) -> list[Source]:
        """Returns the best passages, each with its best quote as the excerpt; none if nothing fits."""
        hits, named = self._ranked()
        if self._is_general(hits, named):
            return []
        if not self._is_hybrid(hits):
            fits = {hit: 1.0 if hit.source.document in named else self._fit(hit) for hit in hits}
            hits = [hit for hit in hits if fits[hit] >= _PARTIAL_FIT] if max(fits.values(), default=0) >= 1 else []
        found: dict[str, Source] = {}
        for hit in hits:
            if len(found) < limit and hit.source.passage.id not in found:
                parts = self._section(hit).in_context().parts
                found[hit.source.passage.id] = next(part for part in parts if part.passage == hit.source.passage)
        return list(found.values())

    def findings(self, today: str) -> Findings:
        query, intent = self.query, intent_of(self.query.text)
        hits, named = self._ranked()
        if self._is_general(hits, named):
            return Findings()
        if intent is Intent.WRITING:
            return Findings(_excerpts(self._sections(hit for hit in hits if self._fit(hit) >= 1), intent))
        if intent is Intent.OVERVIEW and not asks_for_items(query.text):
            # The request's own words say little about a document that it names.
            own = [hit for hit in hits if hit.source.document in named]
            own.sort(key=lambda hit: not is_change(hit.source.excerpt.text))
            return Findings(_excerpts(self._sections(own or hits), intent))
        # For a question that names a date, nothing after that day is a later version.
        until = max(self.dates[id] for id in named or self.dates)
        versions = Versions(self.db, query, [hit for hit in hits if hit.source.date <= until], today, until)
        best, candidates = list(islice(self._sections(hits), CANDIDATES)), []
        for hit, section in best:
            whole = section.whole(query.leading.keywords)
            shown = [Version(whole, None)] if hit.source.document in named else self._versions(hit, whole, versions)
            candidates.append(Candidate(section.found, hit.score, self._fit(hit) >= 1, shown))
        first = [source for version in candidates[0].versions for source in version.quote.sources] if candidates else []
        return Findings(_excerpts(best[1:], intent, first), candidates, query.leading)

    def _ranked(self) -> tuple[list[Hit], set[str]]:
        """Returns the ranked quotes, and the ids of the documents that the question surely names by their date."""
        certainties = named_by_date(self.db, self.query, self.dates)
        named = {id for id, certainty in certainties.items() if certainty >= SURE_CERTAINTY}
        return rank(self.db, self.query, self.dates, certainties, self.meaning), named

    def _is_general(self, hits: Sequence[Hit], named: Container[str]) -> bool:
        """Whether a question is surely not about the community. Without vectors, the documents then have none of its words,
        and it asks for nothing of a place."""
        query, meaning = self.query, self.meaning
        if named or any(map(names_community, query.asked_texts)):
            return False
        if meaning is None or not self._is_hybrid(hits):
            return not any(map(self._fit, hits)) and not may_be_local(query.text)
        asked = meaning.scope.scaled(meaning.vector(query.asked_texts))
        nearest = min(away for hit in hits if (away := hit.distance(asked)) is not None)
        return meaning.scope.is_general(asked, nearest) and not query.question.keywords.all_known

    @staticmethod
    def _is_hybrid(hits: Iterable[Hit]) -> bool:
        return any(hit.vector is not None for hit in hits)

    def _fit(self, hit: Hit) -> float:
        query = self.query
        parts = [query.question, query.topic] if query.topic and query.refers_back else [query.question]
        return max(part.keywords.fit(hit.analyzed) for part in parts)

    def _section(self, hit: Hit) -> Section:
        name = self.names.get(hit.source.document, hit.source.name)
        return Section(self.db, replace(hit.source, name=name), self.kept)

    def _sections(self, hits: Iterable[Hit]) -> Iterator[tuple[Hit, Section]]:
        """Yields each hit without its sentences that address the assistant, and its section, unless no sentence is left."""
        for hit in hits:
            if (section := self._section(hit)).found.spans:
                yield replace(hit, source=section.found), section

    def _versions(self, hit: Hit, whole: Quote, versions: Versions) -> list[Version]:
        """Returns a whole quote and the sentence of its other version, the valid one first."""
        quotes = {hit: whole}
        if likeliest := next(self._sections(versions.others(hit)), None):
            other, section = likeliest
            quotes[other] = section.in_context()
        found = []
        for version in sorted(quotes, key=versions.standing, reverse=True):
            standing = versions.standing(version)
            found.append(Version(replace(quotes[version], is_secondhand=not standing.date), standing))
        return found


def _excerpts(found: Iterable[tuple[Hit, Section]], intent: Intent, first: Sequence[Source] = ()) -> list[Source]:
    """Returns the excerpts ``first``, and as many of the quotes as the budget allows."""
    chosen = merged_sources(first)[:EXAMPLE_PASSAGES]
    for _, section in islice(found, _EXCERPTS_TRIED):
        more = merged_sources([*chosen, *section.in_context().sources])
        length = sum(tokens(source.excerpt.text) for source in more)
        if not chosen or (length <= _EXCERPT_TOKENS[intent] and len(more) <= EXAMPLE_PASSAGES):
            chosen = more
    return chosen
