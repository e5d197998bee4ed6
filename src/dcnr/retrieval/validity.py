"""Reranks retrieved sentences so that the decision in force today leads, and drops superseded ones."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from dcnr.people import decisions
from dcnr.retrieval.sentence_scores import Sentence

_LEADING, _LEADING_MARGIN = 3, 0.3
"""Other versions are looked for of this many best sentences, if they are this near to the best score."""
_RELATED, _LOOSELY_RELATED = 0.3, 0.2
"""Similarity at which a change may concern a sentence: usually, and if it fits the question and has a number or an appointment."""
_CLOSELY_RELATED = 0.45
"""Similarity at which a change may concern a sentence if the question has other words than both sentences."""
_SAME_MATTER = 0.6
"""Similarity at which a change replaces a sentence although it lacks some of its keywords."""
_RESTATED = 0.8
"""Similarity at which a newer sentence needs no wording of a change."""
_SOME_KEYWORDS, _MOST_KEYWORDS = 0.4, 2.0
"""Coverage of the question that counts, and that an appointment needs to be to the office that was asked for."""
_LEAD = 0.05
"""Score by which the valid version leads the others."""
_INVALID_PENALTY = 0.2
"""Score that a rejected motion or a decision for the future loses."""
_NUMBER = re.compile(r"(?<=[^\d.§]{2})\d")
"""A number other than that of a paragraph."""


def valid_sentences(found: Sequence[Sentence], question: str, today: str) -> list[Sentence]:
    """Returns the sentences in their order, without replaced and premature ones. A question about the past gets all as they are."""
    if not found or decisions.asks_about_past(question, today):
        return list(found)
    versions = _Versions(found, question, today)
    scores = {one: one.score for one in found}
    for one in found:
        if one.rejection or one in versions.premature:
            scores[one] -= _INVALID_PENALTY
    best, left_out = sorted(found, key=lambda one: -one.score)[:_LEADING], set[Sentence]()
    for leading in best:
        if leading.score < best[0].score - _LEADING_MARGIN:
            break
        valid = versions.valid(leading)
        if valid in versions.current:
            scores[valid] = max(scores[valid], leading.score + _LEAD)
            left_out.update(versions.replaced_by(valid))
    if decisions.asks_who(question) and (holder := versions.newest_appointment(since=best[0].source.date)):
        scores[holder] = max(scores.values()) + _LEAD
    return [replace(one, score=scores[one]) for one in found if one not in left_out]


class _Versions:
    """Relates the sentences that were found for one question to each other."""

    def __init__(self, found: Sequence[Sentence], question: str, today: str) -> None:
        self._question, self._asks_who = question, decisions.asks_who(question)
        sources = {one.source for one in found}
        spans = {source: decisions.upcoming_sentences(source.passage.text, source.date, today) for source in sources}
        upcoming = [one for one in found if one.span in spans[one.source] or one.source.date > today]
        self.current = [one for one in found if one not in upcoming and not one.rejection]
        self.premature = [] if decisions.asks_about_future(question, today) else upcoming
        """The decisions for the future, unless they were asked for."""

    def valid(self, sentence: Sentence) -> Sentence:
        """Goes back from a premature decision to the rule that it changes, and then forward through that rule's revisions."""
        if sentence in self.premature:
            earlier = [one for one in self.current if self._revises(sentence, one)]
            sentence = max(earlier, key=lambda one: one.score, default=sentence)
        while later := [one for one in self.current if self._revises(one, sentence)]:
            sentence = max(later, key=lambda one: one.score)
        return sentence

    def replaced_by(self, valid: Sentence) -> list[Sentence]:
        """Returns the earlier and the premature versions that a model does not need beside the valid one."""
        versions = [one for one in self.premature if self._revises(one, valid)]
        if not decisions.is_partial(valid.text):
            versions += [one for one in self.current if self._revises(valid, one)]
        return [one for one in versions if _says_as_much(valid, one)]

    def newest_appointment(self, since: str) -> Sentence | None:
        """Finds who has got the office that was asked for. An election does not resemble the sentences that mention the office."""
        holders = [
            one
            for one in self.current
            if one.coverage >= _MOST_KEYWORDS
            and one.source.date >= since
            and decisions.is_appointment(one.text)
            and not decisions.is_narrower(one.text, self._question)
        ]
        return max(holders, key=lambda one: (one.source.date, one.score), default=None)

    def _revises(self, new: Sentence, old: Sentence) -> bool:
        """Whether ``new`` may be a later decision on the matter of ``old``."""
        if not decisions.is_newer(new.source.date, old.source.date):
            return False
        if self._asks_who and decisions.fills_office(new.text, old.text):
            return True
        similarity = _similarity(new, old)
        if similarity < _least_similarity(new, old) or not self._same_kind(new, old):
            return False
        if similarity >= _RESTATED and old.source.date and new.keywords and old.keywords <= new.keywords:
            return not decisions.is_undecided(new.text)
        if decisions.is_appointment(old.text):
            return decisions.is_appointment(new.text)
        return decisions.is_change(new.text)

    def _same_kind(self, new: Sentence, old: Sentence) -> bool:
        """Whether two sentences give the same kind of fact about the same people. A row's currency may be in its caption."""
        if decisions.is_narrower(new.text, f"{old.text} {self._question}"):
            return False
        if decisions.asks_when_or_where(self._question):
            return not decisions.is_about_money(new.text)
        if _NUMBER.search(old.text) and not _NUMBER.search(new.text):
            return False
        return old.is_row or decisions.is_about_money(new.text) == decisions.is_about_money(old.text)


def _least_similarity(new: Sentence, old: Sentence) -> float:
    """The similarity that a revision needs: the less, the better it fits the question."""
    if new.coverage < _SOME_KEYWORDS:
        return _CLOSELY_RELATED if old.coverage < _SOME_KEYWORDS else _SAME_MATTER
    is_specific = new.coverage >= 1 and (_NUMBER.search(new.text) or decisions.is_appointment(new.text))
    return _LOOSELY_RELATED if is_specific else _RELATED


def _says_as_much(valid: Sentence, other: Sentence) -> bool:
    """Whether a version is as much about the question as another. A decision may concern another row, however similar it is."""
    if valid.keywords and other.keywords <= valid.keywords:
        return _similarity(valid, other) >= _RELATED
    return _similarity(valid, other) >= _SAME_MATTER and not other.is_row


def _similarity(one: Sentence, other: Sentence) -> float:
    """The centered cosine, or without vectors the Dice coefficient of the terms."""
    if one.vector is not None and other.vector is not None:
        return float(one.vector @ other.vector)
    first, second = one.analyzed.terms.keys(), other.analyzed.terms.keys()
    return 2 * len(first & second) / (len(first) + len(second) or 1)
