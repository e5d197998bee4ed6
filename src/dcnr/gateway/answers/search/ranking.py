"""Ranks quotes for a query by meaning, keywords and dates in one score."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from sqlite3 import Connection

from dcnr.documents.content.passages import HEADING_SEPARATOR
from dcnr.documents.content.quotes import quotes_of
from dcnr.documents.language.question import Question
from dcnr.documents.language.sentences import ITEM
from dcnr.documents.language.terms import Analyzed, terms
from dcnr.gateway.answers.search.dated import named_documents
from dcnr.gateway.answers.search.encoder import Vectors
from dcnr.gateway.answers.search.index import Source, analyze_source, opening, select
from dcnr.gateway.answers.search.keywords import matching
from dcnr.gateway.answers.search.meaning import Meaning
from dcnr.gateway.answers.search.query import Part, Query
from dcnr.gateway.answers.search.vectors import distance, normalize

_KEYWORD_PASSAGES, _DATED_PASSAGES, _NEAREST_PASSAGES = 20, 20, 40
"""Number of passages whose quotes are scored: from each FTS5 query, of the documents that a date names, and by their vectors."""
_DISTANCE_WEIGHT = 3.0
"""Weight of a quote's distance from the question."""
_KEYWORD_WEIGHT = 1.35
"""Weight of BM25, times the question's specificity where there are vectors."""
_MENTION_PENALTY, _INFORMATIVE_WORDS = 0.27, 20
"""Score that a quote loses if it has no other words than the question, and the number of new words from which it loses none."""
_AGENDA_PENALTY = 0.7
"""Score that a quote loses if it only has the question's words as an item without notes."""
_BARE_HEADING_WORDS = 2
"""A heading without text is only a quote if it has more new words than this, or a number."""
_DATE_WEIGHT = 0.6
"""Bonus of a document that the question surely names by its date."""
_OPENING_WEIGHT = 0.1
"""Further bonus of that document's first passage, which tells when a meeting was and who came."""
_RECENCY_WEIGHT = 0.4
"""Lead of the newest quote over the oldest, times its BM25: of two decisions on the same matter, the later comes first."""
_TOPIC_WEIGHT, _FOLLOW_UP_TOPIC_WEIGHT = 0.15, 0.7
"""Weight of the topic relative to the last question: usually, and if that refers back."""
_BARE_ITEM = re.compile(rf"(?m)^{ITEM.pattern}.*[^.\n]$(?!\n )")
SURE_CERTAINTY = 0.5
"""A question means a document if it names its date with this certainty."""


@dataclass(frozen=True, slots=True, eq=False)
class Hit:
    """A quote that search has found."""

    source: Source
    """The passage, with the quote's spans."""
    analyzed: Analyzed
    """The index terms of the quote and its label."""
    vector: Vectors | None
    """The :meth:`~.scope.Scope.scaled` vector; ``None`` = the quote has not been encoded."""
    score: float = 0.0

    def distance(self, vector: Vectors | None) -> float | None:
        return None if vector is None or self.vector is None else distance(self.vector, vector)


def rank(
    db: Connection, query: Query, dates: Mapping[str, str], named: Mapping[str, float], meaning: Meaning | None
) -> list[Hit]:
    """Returns the quotes that are nearest to a query, the best first. ``dates``: those of the documents that may be returned, by id.
    ``named``: the result of :func:`named_by_date`."""
    hits = list(_quotes(_passages(db, query, dates, named, meaning), query.leading.questions[-1], meaning))
    if not hits:
        return []
    is_hybrid = any(hit.vector is not None for hit in hits)
    keyword_weight = _KEYWORD_WEIGHT * (query.leading.keywords.specificity if is_hybrid else 1)
    own = _scores(query.question, hits, meaning, keyword_weight)
    for hit, bonus in _date_bonuses(db, query, hits, named):
        own[hit] += bonus
    if not query.topic:
        return _ordered(own)
    topic = _scores(query.topic, hits, meaning, keyword_weight)
    weight = _FOLLOW_UP_TOPIC_WEIGHT if query.refers_back else _TOPIC_WEIGHT
    with_topic, alone = _ordered({hit: own[hit] + weight * topic[hit] for hit in hits}), _ordered(own)
    # Wording is no proof of a follow-up, so the other reading keeps its best quote.
    merged = [*with_topic[:2], alone[0], *with_topic] if query.refers_back else [with_topic[0], *alone]
    best_by_source: dict[Source, Hit] = {}
    for hit in merged:
        best_by_source.setdefault(hit.source, hit)
    return list(best_by_source.values())


def named_by_date(db: Connection, query: Query, dates: Mapping[str, str]) -> dict[str, float]:
    """Returns the certainties of the documents that the question names. A follow-up that names none inherits those of its topic."""
    named = named_documents(db, query.question.questions[0], dates)
    if not named and query.topic and query.refers_back:
        inherited = named_documents(db, query.topic.questions[0], dates)
        return {id: _FOLLOW_UP_TOPIC_WEIGHT * certainty for id, certainty in inherited.items()}
    return named


def _ordered(scores: Mapping[Hit, float]) -> list[Hit]:
    """Sorts by score. Of quotes with the same heading and text, the newest takes the place of the best."""
    distinct: dict[tuple[str, str], Hit] = {}
    for hit in sorted(scores, key=lambda hit: -scores[hit]):
        key = hit.source.passage.heading, hit.source.excerpt.text
        best = distinct.setdefault(key, replace(hit, score=scores[hit]))
        if hit.source.date > best.source.date:
            distinct[key] = replace(hit, score=best.score)
    return list(distinct.values())


def _passages(
    db: Connection, query: Query, dates: Mapping[str, str], named: Iterable[str], meaning: Meaning | None
) -> list[Source]:
    """Returns the passages whose quotes are scored."""

    def first(count: int, sources: Iterable[Source]) -> Iterable[Source]:
        """Returns the first approved passages. Of those with the same heading and text, the newest takes the place."""
        newest: dict[tuple[str, str], Source] = {}
        for source in (replace(source, date=dates[source.document]) for source in sources if source.document in dates):
            key = source.passage.heading, source.passage.text
            if key not in newest and len(newest) == count:
                break
            newest[key] = max(newest.get(key, source), source, key=lambda source: source.date)
        return newest.values()

    postings = query.question.keywords.postings
    found = list(first(_KEYWORD_PASSAGES, matching(db, postings)))
    if query.topic:
        found += first(_KEYWORD_PASSAGES, matching(db, postings | query.topic.keywords.postings))
    found += first(_DATED_PASSAGES, (source for id in named for _, source in select(db, "document", id)))
    if meaning:
        ids = meaning.matrix.nearest(meaning.vector(query.asked_texts))
        found += first(_NEAREST_PASSAGES, (source for id in ids for _, source in select(db, "id", id)))
    return list(dict.fromkeys(found))


def _quotes(sources: Sequence[Source], question: Question, meaning: Meaning | None) -> Iterator[Hit]:
    """Yields the quotes of passages, without bare headings such as those of a template for minutes."""
    encoded = meaning.lookup({source.passage for source in sources}) if meaning else {}
    for source in sources:
        passage = source.passage
        if passage.text == passage.heading.rpartition(HEADING_SEPARATOR)[2]:
            has_number = any(map(str.isdecimal, passage.text[3:]))  # An item's own number does not count.
            if not has_number and question.new_words(passage.text) <= _BARE_HEADING_WORDS:
                continue
        quotes = quotes_of(passage.text)
        vectors = meaning.scope.scaled(normalize(encoded[passage])) if meaning and passage in encoded else ()
        for spans, vector in zip_longest(quotes, vectors[: len(quotes)]):
            quote = replace(source, spans=spans)
            yield Hit(quote, analyze_source(quote), vector)


def _scores(part: Part, hits: Sequence[Hit], meaning: Meaning | None, keyword_weight: float) -> dict[Hit, float]:
    """Scores quotes for the question or for its topic."""
    asked = meaning.scope.distinctive(meaning.vector(part.texts)) if meaning else None
    distances = {hit: away for hit in hits if (away := hit.distance(asked)) is not None}
    nearest, farthest = min(distances.values(), default=0), max(distances.values(), default=0)
    mean_length = sum(hit.analyzed.terms.total() for hit in hits) / len(hits) or 1
    scores = {}
    for hit in hits:
        scores[hit] = keyword_weight * part.keywords.score(hit.analyzed, mean_length)
        if _only_lists(hit.source, part.questions[-1]):
            scores[hit] -= _AGENDA_PENALTY
        if hit in distances:
            # A title or a line of a form is nearer to a question than its answer is, because it has nothing else.
            new_words = part.questions[-1].new_words(hit.source.excerpt.text)
            scores[hit] -= _DISTANCE_WEIGHT * distances[hit]
            scores[hit] -= _MENTION_PENALTY * max(1 - new_words / _INFORMATIVE_WORDS, 0)
        else:  # A quote that is not encoded yet must not lose to all that are.
            fit = min(part.keywords.fit(hit.analyzed), 1)
            scores[hit] -= _DISTANCE_WEIGHT * (fit * nearest + (1 - fit) * farthest)
    return scores


def _only_lists(quote: Source, question: Question) -> bool:
    """Whether a quote has an item of the question's words alone, and nothing below it."""
    items = _BARE_ITEM.findall(quote.excerpt.text)
    return any(not question.new_words(item) and not question.terms.keys().isdisjoint(terms(item)) for item in items)


def _date_bonuses(
    db: Connection, query: Query, hits: Sequence[Hit], named: Mapping[str, float]
) -> Iterator[tuple[Hit, float]]:
    """Yields each quote's bonus for being named by its date, and for being new. One without a date is of medium age."""
    known = sorted({hit.source.date for hit in hits} - {""})
    mean_length = sum(hit.analyzed.terms.total() for hit in hits) / len(hits) or 1
    for hit in hits:
        source = hit.source
        recency = bisect_left(known, source.date) / (len(known) - 1) - 1 / 2 if source.date and len(known) > 1 else 0
        bonus = _RECENCY_WEIGHT * recency * query.question.keywords.score(hit.analyzed, mean_length)
        if certainty := named.get(source.document):
            bonus += certainty * _DATE_WEIGHT
            if (first := opening(db, source.document)) and first.passage == source.passage:
                bonus += certainty * _OPENING_WEIGHT
        yield hit, bonus
