"""Decides what a model reads of the documents for a question, and what happens if that does not answer it."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from sqlite3 import Connection

from dcnr.answers.excerpts.sections import Section, sections
from dcnr.answers.excerpts.selection import Budget, select_excerpts
from dcnr.answers.excerpts.sentence_scores import Sentence, score_sentences, with_newest_leading
from dcnr.answers.search.index import Source
from dcnr.answers.search.meaning import Meaning
from dcnr.answers.search.query import Query
from dcnr.answers.search.ranking import FIT_CERTAINTY, named_by_date, rank_with_scores
from dcnr.documents.grounding.decisions import is_change
from dcnr.documents.grounding.injection import omitted_spans
from dcnr.documents.grounding.intent import Intent, asks_for_items, intent_of, names_community
from dcnr.documents.language.sentences import sentences
from dcnr.people.examples import EXAMPLE_PASSAGES

_RANKED_PASSAGES = 12
"""Number of passages whose sentences compete."""
_SURELY_GENERAL = -0.06
"""A question with a lower score of its scope gets no excerpts, unless the documents have all its words."""
_LISTING_LEAST, _LISTING_WITH_WORDS = 0.2, -0.1
"""Output of the probe above which a question asks for a list: usually, and if it has words such as "how do I"."""
_NAMED_BONUS = 0.3
"""Added to the score of each sentence of a document that the question names."""
_DECISION_SCORE, _OVERVIEW_SCALE = 0.5, 0.3
"""In an overview of a document, the score of a decision, and the factor of the others. The request's own words say little there."""
_BUDGETS = {
    Intent.FACT: Budget(tokens=300, passages=6, margin=0.65),
    Intent.WRITING: Budget(tokens=250, passages=3, margin=0.3),
    Intent.OVERVIEW: Budget(tokens=700, passages=EXAMPLE_PASSAGES, margin=0.7, row_contrast=0),
}
_LIST_BUDGET = Budget(tokens=520, passages=EXAMPLE_PASSAGES, margin=0.65, favors_lists=True)
_PREVIEW = Budget(tokens=120, passages=1, margin=0.45)
"""The excerpt of each result of a search."""


@dataclass(frozen=True, slots=True)
class Findings:
    sources: Sequence[Source] = ()
    """The passages with their excerpts, the best first."""
    needs_gate: bool = False
    """Whether a fact or a list was asked for, so that the gate decides whether the excerpts have it."""
    may_be_general: bool = True
    """Whether the model answers from its own knowledge if the excerpts do not. Otherwise the answer is declined."""
    asks_for_list: bool = False
    """Whether items or steps were asked for, so that the list which an answer rests on is quoted."""


@dataclass(frozen=True, slots=True)
class Search:
    """One query on an index."""

    db: Connection
    query: Query
    dates: Mapping[str, str]
    """The dates of the documents that may be returned, by id."""
    kept: Container[str]
    """Ids of the documents whose sentences that address the assistant a producer has kept."""
    meaning: Meaning | None

    def passages(self, limit: int) -> list[Source]:
        """Returns the best passages, each with an excerpt of its own."""
        ranked = self._ranked(limit, nearest=False)
        alone = [{with_omissions(source, self.kept): score} for source, score in ranked.items()]
        found = score_sentences(self.query, alone, self.meaning)
        results: list[Source] = []
        for section in alone:
            results += select_excerpts([section], found, _PREVIEW) or section
        return results

    def findings(self, today: str) -> Findings:
        query, intent = self.query, intent_of(self.query.text)
        named = {
            id for id, certainty in named_by_date(self.db, query, self.dates).items() if certainty >= FIT_CERTAINTY
        }
        ranked, general = self._in_scope(intent, named=bool(named))
        extended = [_section_with_omissions(section, self.kept) for section in sections(self.db, ranked)]
        found = score_sentences(query, extended, self.meaning)
        if intent is Intent.WRITING and not any(sentence.coverage >= 1 for sentence in found):
            return Findings()
        if named:
            found = _favoring(found, named, intent)
        else:
            found = with_newest_leading(found, query.text, today)
        asks_for_list = self._asks_for_list(intent)
        budget = _LIST_BUDGET if asks_for_list and intent is Intent.FACT else _BUDGETS[intent]
        sources = select_excerpts(extended, found, budget)
        return Findings(
            sources,
            needs_gate=intent is Intent.FACT or asks_for_list,
            may_be_general=general or intent is Intent.WRITING,
            asks_for_list=asks_for_list,
        )

    def _asks_for_list(self, intent: Intent) -> bool:
        """Whether items or steps are asked for. The encoder cannot tell that from a request for a summary."""
        has_words = asks_for_items(self.query.text)
        if intent is Intent.FACT and self.meaning:
            listing = self.meaning.scope.listing(self.meaning.vector(self.query.question.texts))
            return listing > (_LISTING_WITH_WORDS if has_words else _LISTING_LEAST)
        return has_words and intent is not Intent.WRITING

    def _in_scope(self, intent: Intent, *, named: bool) -> tuple[dict[Source, float], bool]:
        """Returns the passages to choose from, and whether the question may be a general one. ``named``: it names a document."""
        query, meaning = self.query, self.meaning
        texts = query.texts if query.refers_back else query.question.texts
        if named or any(map(names_community, texts)):
            return self._ranked(_RANKED_PASSAGES, nearest=True), False
        ranked = self._ranked(_RANKED_PASSAGES, nearest=intent is Intent.FACT and meaning is not None)
        scope = meaning.about_community(texts, (source.passage for source in ranked)) if meaning else None
        if scope is None:
            return ranked, not ranked
        if scope < _SURELY_GENERAL and not query.question.keywords.all_known:
            return {}, True
        return ranked, scope < 0

    def _ranked(self, limit: int, *, nearest: bool) -> dict[Source, float]:
        return rank_with_scores(self.db, self.query, self.dates, limit, self.meaning, nearest=nearest)


def _favoring(found: Sequence[Sentence], named: Container[str], intent: Intent) -> list[Sentence]:
    """Favors the documents that a question names by their date. An overview has only these, and their decisions first."""
    is_overview = intent is Intent.OVERVIEW and any(sentence.source.document in named for sentence in found)
    favored = []
    for sentence in found:
        is_named = sentence.source.document in named
        if not is_overview:
            favored.append(replace(sentence, score=sentence.score + _NAMED_BONUS) if is_named else sentence)
        elif is_named:
            score = _DECISION_SCORE if is_change(sentence.text) else sentence.score * _OVERVIEW_SCALE
            favored.append(replace(sentence, score=score))
    return favored


def with_omissions(source: Source, kept: Container[str]) -> Source:
    """Marks the sentences that address the assistant, unless their document is one of the ``kept``."""
    if source.document in kept:
        return source
    return replace(source, omitted=omitted_spans(source.passage.heading, source.passage.text))


def _section_with_omissions(section: Section, kept: Container[str]) -> Section:
    """Marks the sentences that address the assistant. What they ask for may stand in the next passage of their list."""
    marked: Section = {}
    earlier = ""
    for unmarked, score in section.items():
        source, text = with_omissions(unmarked, kept), unmarked.passage.text
        if earlier:
            demanded = [(start - len(earlier), end - len(earlier)) for start, end in omitted_spans("", earlier + text)]
            carried = {
                span for span in sentences(text) if any(start < span[1] and span[0] < end for start, end in demanded)
            }
            source = replace(source, omitted=tuple(sorted(carried.union(source.omitted))))
        marked[source] = score
        earlier = f"{earlier}{text}\n" if source.omitted else ""
    return marked
