"""Of several decisions on one matter, puts the one first that is valid today, and leaves out those that it surely replaces."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import replace

from dcnr.people.decisions import (
    asks_about_future,
    asks_about_past,
    asks_when_or_where,
    asks_who,
    is_about_money,
    is_appointment,
    is_change,
    upcoming_sentences,
)
from dcnr.retrieval.sentence_scores import Sentence

_LEADING, _LEADING_MARGIN = 3, 0.3
"""Other versions are looked for of this many best sentences, if they are this near to the best score."""
_RELATED, _SAME_MATTER, _RESTATED = 0.3, 0.42, 0.8
"""Similarities of two sentences at which a change may concern the other, at which it does, and at which no wording of a change is needed."""
_LOOSELY_RELATED = 0.2
"""Similarity at which a change may concern a sentence if its keywords also fit the question."""
_COVERAGE = 0.9
"""A sentence is as much about the question as another if it has this share of the other's keywords."""
_SOME_KEYWORDS, _MOST_KEYWORDS = 0.4, 2.0
"""Coverage of a question that a change needs, and that an appointment needs to be to the office that was asked for."""
_LEAD = 0.05
"""Score by which the valid version leads the others."""
_AMOUNT = re.compile(r"(?<=[^\d.§]{2})\d")
"""A number other than that of a paragraph."""


def valid_sentences(found: Sequence[Sentence], question: str, today: str) -> list[Sentence]:
    """Returns the sentences in their order, without replaced and premature ones. A question about the past gets all as they are."""
    if not found or asks_about_past(question, today):
        return list(found)
    upcoming = set() if asks_about_future(question, today) else _upcoming(found, today)
    best = sorted(found, key=lambda one: -one.score)[:_LEADING]
    scores, invalid = {one: one.score for one in found}, set[Sentence]()
    # A new price says nothing about the place or the time that the old sentence may also give.
    versions = [one for one in found if not is_about_money(one.text)] if asks_when_or_where(question) else found
    for leading in best:
        if leading.score < best[0].score - _LEADING_MARGIN:
            break
        valid = _valid_version(leading, versions, upcoming)
        scores[valid] = max(scores[valid], leading.score + _LEAD)
        if valid in versions and valid not in upcoming:
            rivals = (one for one in found if _revises(valid, one) or (one in upcoming and _revises(one, valid)))
            invalid.update(one for one in rivals if _can_replace(valid, one))
    if asks_who(question):  # An election does not resemble the sentences that mention the office.
        holders = [one for one in found if one.coverage >= _MOST_KEYWORDS and is_appointment(one.text)]
        if holders := [one for one in holders if one not in upcoming and one.source.date >= best[0].source.date]:
            scores[max(holders, key=lambda one: (one.source.date, one.score))] = max(scores.values()) + _LEAD
    return [replace(one, score=scores[one]) for one in found if one not in invalid]


def _upcoming(found: Sequence[Sentence], today: str) -> set[Sentence]:
    spans = {
        source: upcoming_sentences(source.passage.text, source.date, today) for source in {one.source for one in found}
    }
    return {one for one in found if one.span in spans[one.source] or one.source.date > today}


def _valid_version(sentence: Sentence, found: Sequence[Sentence], upcoming: Collection[Sentence]) -> Sentence:
    """Goes back from a decision for the future to the rule that it changes, and then forward through that rule's revisions."""
    current = [one for one in found if one not in upcoming]
    if sentence in upcoming:
        earlier = [one for one in current if _revises(sentence, one)]
        sentence = max(earlier, key=lambda one: one.score, default=sentence)
    while later := [one for one in current if _revises(one, sentence)]:
        sentence = max(later, key=lambda one: one.score)
    return sentence


def _revises(new: Sentence, old: Sentence) -> bool:
    """Whether ``new`` may be a later decision on the matter of ``old``. A document without a date only gives way to an explicit change."""
    if new.source.date[: len(old.source.date) or None] <= old.source.date:
        return False
    similarity = _similarity(new, old)
    if similarity >= _RESTATED and old.source.date and new.coverage >= _SOME_KEYWORDS and _covers(new, old):
        return True
    if _AMOUNT.search(old.text) and not _AMOUNT.search(new.text):
        return False
    if is_about_money(new.text) and not is_about_money(old.text) and not old.is_row:
        return False
    if new.coverage < _SOME_KEYWORDS or similarity < (_LOOSELY_RELATED if new.coverage >= 1 else _RELATED):
        return False
    return is_appointment(new.text) if is_appointment(old.text) else is_change(new.text)


def _can_replace(valid: Sentence, other: Sentence) -> bool:
    """Whether a model needs only the valid one of two versions. A decision may concern another row of a table, however similar it is."""
    similarity = _similarity(valid, other)
    return (similarity >= _RELATED and _covers(valid, other)) or (similarity >= _SAME_MATTER and not other.is_row)


def _covers(one: Sentence, other: Sentence) -> bool:
    return one.coverage >= _COVERAGE * other.coverage


def _similarity(one: Sentence, other: Sentence) -> float:
    """The centered cosine, or without vectors the Dice coefficient of the terms."""
    if one.vector is not None and other.vector is not None:
        return float(one.vector @ other.vector)
    first, second = one.analyzed.terms.keys(), other.analyzed.terms.keys()
    return 2 * len(first & second) / (len(first) + len(second) or 1)
