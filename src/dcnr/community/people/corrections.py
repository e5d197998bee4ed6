"""Decides which submissions are corrections, which of them everybody gets as answers, and which are unanswered questions."""

from __future__ import annotations

from collections.abc import Iterator

from dcnr.community.people.directory import Directory
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.submission import APPROVED, OUTDATED, PENDING, UNANSWERED, Submission
from dcnr.community.people.submissions import Submissions
from dcnr.errors import InvalidData

QUESTION_CHARACTERS = 500
"""Length limit of an unanswered question, and of the question of a correction that is served."""
_CORRECTION, _PUBLIC = "correction", "public"
_FOR_TRAINING = "for_training"
"""The kind of a correction that has passages, and that is never served."""
_NO_ANSWER = "(This question is unanswered.)"
"""The bad answer with which an unanswered question is stored, which gives it the form of an example."""


def unanswered(question: str) -> RatedExample:
    """Returns the submission for an unanswered question. Raises :class:`InvalidData`."""
    question = " ".join(question.split())
    if not 0 < len(question) <= QUESTION_CHARACTERS:
        raise InvalidData(
            f"expected a question of 1 to {QUESTION_CHARACTERS} characters, found {len(question):,}",
            reason_code="question_too_long",
        )
    return RatedExample.from_json({"prompt": [{"role": "user", "content": question}], "rejected": _NO_ANSWER})


def has_short_question(example: RatedExample) -> bool:
    """Whether an example's prompt is one question that is short enough to get the community's answer."""
    return len(example.prompt) == 1 and len(example.prompt[0]["content"]) <= QUESTION_CHARACTERS


def kind_of(example: RatedExample) -> str:
    """Returns the example's value in :attr:`Submissions.kinds`; '' = it needs none."""
    is_short = has_short_question(example)
    corrects = (example.rejected or example.corrects) and example.written
    if is_short and example.rejected == _NO_ANSWER and not example.chosen:
        return UNANSWERED
    if is_short and example.public:
        return _CORRECTION if corrects else _PUBLIC
    return _FOR_TRAINING if corrects and example.passages else ""


def has_had_corrections(state: Submissions) -> bool:
    """Whether a correction was ever submitted to be served, even if it is withdrawn by now."""
    return _CORRECTION in state.kinds.values()


def standing(state: Submissions) -> list[Submission]:
    """Returns the corrections that a change of their passages sends to review, the oldest first."""
    found = (state.by_id[id] for id, kind in state.kinds.items() if kind in (_CORRECTION, _FOR_TRAINING))
    return [correction for correction in found if correction.status in (PENDING, APPROVED, OUTDATED)]


def in_force(state: Submissions, directory: Directory, *, needs_review: bool) -> Iterator[Submission]:
    """Yields the corrections that may be served, the newest first. ``needs_review``: only those that a person has approved, and not
    those that count as approved because review is off."""

    def is_shared(one: Submission) -> bool:
        is_public = state.kinds.get(one.id) in (_CORRECTION, _PUBLIC)
        return is_public and one.status in (PENDING, APPROVED) and directory.shares_corrections(one.author)

    for id, kind in reversed(state.kinds.items()):
        one = state.by_id[id]
        is_reviewed = one.status == APPROVED and (any(one.reviews.values()) or not needs_review)
        rated = state.by_id.get(one.corrects)
        # The correction of another person's bad answer has that person's question.
        has_consent = rated is None or rated.trains or rated.author == one.author or is_shared(rated)
        if kind == _CORRECTION and is_reviewed and is_shared(one) and has_consent:
            yield one
