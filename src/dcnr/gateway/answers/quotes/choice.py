"""Decides which quotes an answer shows: the search's best and the model's choice, each with its other version."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import NamedTuple

from dcnr.community.people.examples import EXAMPLE_PASSAGES
from dcnr.documents.grounding.decisions import is_newer
from dcnr.documents.language.detection import reply
from dcnr.gateway.answers.quotes.quote import Quote, Sentence
from dcnr.gateway.answers.quotes.reply import Reply
from dcnr.gateway.answers.quotes.versions import Standing, changes_figure, may_contradict
from dcnr.gateway.answers.search.index import Source

_CLEAR_LEAD = 0.35
"""Unless a model has chosen another quote, the search's second one is shown too if the first leads by less than this score."""


class Version(NamedTuple):
    """A quote as it is shown. ``standing``: ``None`` = the question asks for a certain time, so that no version is outdated."""

    quote: Quote
    standing: Standing | None

    @property
    def applies(self) -> bool:
        return self.standing is None or self.standing.applies


@dataclass(frozen=True, slots=True)
class Candidate:
    """One of the quotes from which a model chooses."""

    found: Source
    """The quote as search has found it."""
    score: float
    has_keywords: bool
    """Whether it has enough of the question's keywords to be about the same matter."""
    versions: Sequence[Version]
    """The completed quote and its other version, the valid one first."""


@dataclass(frozen=True, slots=True)
class Choice:
    """A model's choice among the candidates."""

    index: int
    is_sure: bool
    marked: Sentence | None = None


def quoted_reply(candidates: Sequence[Candidate], choice: Choice | None, language: str) -> Reply:
    """Returns the answer from candidates, given with the search's best first. ``choice``: ``None`` = no model was asked."""
    if not candidates:
        return Reply(reply("declined", language), (), (), language)
    best, chosen = candidates[0], candidates[choice.index if choice else 0]
    versions = _joined(chosen.versions, best.versions)
    if chosen is best and len(versions) == 1 and candidates[1:] and best.score - candidates[1].score < _CLEAR_LEAD:
        versions = _joined([*versions, *candidates[1].versions], versions)
    versions = _with_later_mention(versions, candidates)
    while len(merged_sources(source for version in versions for source in version.quote.sources)) > EXAMPLE_PASSAGES:
        versions.pop()
    quotes = [version.quote for version in versions]
    if choice and choice.is_sure:
        quotes = _with_choice(versions, chosen.found, choice.marked)
    shown = [source for quote in quotes for source in quote.sources]
    ids = {source.passage.id for source in shown}
    others = [candidate.found for candidate in candidates if candidate.found.passage.id not in ids]
    return Reply(_lead_in(choice, language), quotes, merged_sources(shown + others)[:EXAMPLE_PASSAGES], language)


def _lead_in(choice: Choice | None, language: str) -> str:
    if choice is None:
        return reply("searched", language)
    return reply("found", language) if choice.is_sure else f"{reply('declined', language)} {reply('nearest', language)}"


def _joined(chosen: Sequence[Version], searched: Sequence[Version]) -> list[Version]:
    """Returns the versions of the model's choice before those of the search's, unless a later one may contradict an earlier one.

    A page already shows the search's quotes, so these stay as they are, and the others lose the sentences that they repeat."""
    joined: list[Version] = []
    for version in chosen:
        left = version.quote
        for shown in searched:
            left, had_sentences = left.without(shown.quote), bool(left.sources)
            if had_sentences and not left.sources and shown not in joined:
                joined.append(shown)
        if left.sources:
            joined.append(version._replace(quote=left))
    joined += [shown for shown in searched if shown not in joined]
    if any(_may_overrule(below, above) for above, below in combinations(joined, 2)):
        joined.sort(key=lambda version: version.standing or (), reverse=True)
    return joined


def _with_later_mention(shown: list[Version], candidates: Sequence[Candidate]) -> list[Version]:
    """Adds the newest quote that is later than all that applies, and has the question's keywords or changes a figure.

    It may end or change the matter in any words, or only mention it. So it is shown, but does not lead. What reads as a
    failed motion comes last among them."""
    applying = [version for version in shown if version.applies]
    newest = max((version.quote.parts[0].date for version in applying), default="")
    if not (newest and shown[0].standing):
        return shown
    sentences = {sentence for version in shown for sentence in version.quote.sentences}
    later = [
        version
        for candidate in candidates
        for version in candidate.versions
        if is_newer(version.quote.date, newest) and sentences.isdisjoint(version.quote.sentences)
        if candidate.has_keywords or changes_figure(version.quote.texts, applying[0].quote.texts)
    ]
    if not later:
        return shown
    mention = max(later, key=lambda version: (version.applies, version.quote.date))
    position = shown.index(applying[-1]) + 1
    return [*shown[:position], mention, *shown[position:]]


def _may_overrule(version: Version, other: Version) -> bool:
    if not (version.standing and other.standing and version.quote.date and other.quote.date):
        return False
    if version.standing.applies != other.standing.applies:
        return version.standing.applies
    return version.standing > other.standing and may_contradict(version.quote.texts, other.quote.texts)


def _with_choice(versions: Sequence[Version], found: Source, marked: Sentence | None) -> list[Quote]:
    """Flags the quote with most of ``found``. It gets the mark only if it leads and reads as something that applies, and no other
    quote may overrule it, or be its section's rule for a neighboring case."""
    sentences = {(found.passage.id, span) for span in found.spans}
    shares = [len(sentences.intersection(version.quote.sentences)) for version in versions]
    quotes, index = [version.quote for version in versions], shares.index(max(shares))
    chosen = quotes[index]
    is_alone = not any(quote.is_beside(chosen) or is_newer(quote.date, chosen.date) for quote in quotes[1:])
    may_mark = index == 0 and is_alone and len(chosen.sentences) > 1 and versions[index].applies
    quotes[index] = replace(chosen, is_chosen=shares[index] > 0, marked=marked if may_mark else None)
    return quotes


def merged_sources(sources: Iterable[Source]) -> list[Source]:
    """Returns each passage once, with the spans of all its excerpts."""
    merged: dict[str, Source] = {}
    for source in sources:
        known = merged.get(source.passage.id, source)
        merged[source.passage.id] = replace(known, spans=tuple(sorted({*known.spans, *source.spans})))
    return list(merged.values())
