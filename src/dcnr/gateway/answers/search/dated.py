"""Finds the documents that a question names by their dates: "2025-07-03", "March 2025" or "the last meeting"."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import pairwise, product, takewhile
from sqlite3 import Connection

from dcnr.documents.language.dates import AMBIGUOUS_NAMES, YEAR, Date, find_dates, month_number
from dcnr.documents.language.folding import fold_for_search, fold_in_place
from dcnr.documents.language.question import Question, read_question
from dcnr.documents.language.terms import UNSPACED, terms, words
from dcnr.documents.language.words import any_of, load
from dcnr.gateway.answers.search.index import Source, opening

_KINDS, _RECENCY = load("document_date"), load("recency")
_MEETING = re.compile(any_of(f"{_KINDS['meeting']} {_KINDS['minutes']}"))
_ATTENDANCE, _INVITATION, _PERIODICAL = (
    re.compile(any_of(_KINDS[name])) for name in ("attendance", "invitation", "periodical")
)
_LATEST, _BEFORE_MONTH, _PERIOD = (re.compile(any_of(_RECENCY[name])) for name in ("latest", "before_month", "periods"))
_ANY_MEETING, _GENERAL_MEETING = (re.compile(any_of(_RECENCY[name])) for name in ("any_meeting", "general_meeting"))
_OCCASION, _DELIBERATION = (re.compile(any_of(_RECENCY[name])) for name in ("occasion", "deliberation"))
_DAY_CERTAINTY, _MONTH_CERTAINTY, _VAGUE_CERTAINTY = 1.0, 0.6, 0.25
"""How surely a question means the documents of a day, of a month with its year, and of a month or year alone. It may instead ask what
happens then."""
_NEWEST_DOCUMENTS = 100
"""Number of documents among which the last one of a kind is looked for."""
_HEAD_CHARACTERS = 120
"""Length of a document's beginning that can name its kind, if its name and title do not."""
_KIND_WORDS = 3
"""Most words that name a kind of document, as in "annual general meeting"."""
_KIND_SHARE = 0.7
"""A document is of a kind if it matches this share of what the best one does."""


def named_documents(db: Connection, question: Question, dates: Mapping[str, str]) -> dict[str, float]:
    """Returns the ids of the documents that a question may mean, the newest first, each with a certainty up to 1. ``dates``: by id."""
    wanted, kind = set(_dates_in(question.text)), _kind_of_latest(question)
    if not wanted and not kind:
        return {}
    newest = sorted(filter(dates.__getitem__, dates), key=dates.__getitem__, reverse=True)
    text = fold_in_place(question.text)
    about_meeting = bool(_MEETING.search(text) or _DELIBERATION.search(text))
    named = {}
    for id in newest:
        if periods := wanted & _periods_of(dates[id]):
            named[id] = max(_certainty(period, about_meeting) for period in periods)
    if kind and (latest := _latest_of_kind(db, kind, list(named) if wanted else newest)):
        return {latest: 1.0}
    return named


def _dates_in(text: str) -> list[Date]:
    if mentions := find_dates(text):
        return [date for mention in mentions for date in mention.readings]
    months = [
        Date(0, month_number(word))
        for before, word in pairwise(["", *words(fold_for_search(text))])
        if month_number(word) and (word not in AMBIGUOUS_NAMES or _BEFORE_MONTH.fullmatch(before))
    ]
    years = [Date(int(year)) for year in re.findall(rf"(?<!\d){YEAR}(?!\d)", text)]
    return [Date(year.year, month.month) for year in years for month in months] or years or months


def _periods_of(date: str) -> set[Date]:
    """Returns the dates that name a document's date: each of its parts may be left out."""
    choices = [(int(part), 0) for part in date.split("-")]
    return {Date(*parts) for parts in product(*choices)}


def _certainty(date: Date, about_meeting: bool) -> float:
    if date.day:
        return _DAY_CERTAINTY
    if date.month and (date.year or about_meeting):
        return _MONTH_CERTAINTY
    return _VAGUE_CERTAINTY


def _kind_of_latest(question: Question) -> str:
    """Returns the words that "last" or "most recent" describes: "committee meeting". They follow it, or precede it as in Spanish."""
    text = fold_in_place(question.text)
    if not (marker := _LATEST.search(text)):
        return ""
    after = words(fold_for_search(text[marker.end() :]))
    if UNSPACED.match(marker[0]):
        return "".join(after[:1])[: 2 * _KIND_WORDS]
    if after and _PERIOD.fullmatch(after[0]):
        return ""
    names_no_kind = not after or _OCCASION.fullmatch(after[0]) or _DELIBERATION.fullmatch(after[0])
    if names_no_kind and _DELIBERATION.search(text) and not _MEETING.search(text):
        return "meeting"
    if marker[0] == "previous" and not (_MEETING.search(text) or _PERIODICAL.search(text)):  # "The previous fee"
        return ""
    if kind := list(takewhile(question.words.__contains__, after[:_KIND_WORDS])):
        return " ".join(kind)
    if marker[0] == "last":  # "How long does a meeting last?"
        return ""
    before = [word for word in words(fold_for_search(text[: marker.start()])) if word in question.words]
    return " ".join(before[-_KIND_WORDS:])


def _latest_of_kind(db: Connection, kind: str, newest: list[str]) -> str | None:
    """Returns the first of the documents whose name, title or beginning has the words of ``kind``. Any minutes are those of a meeting."""
    is_meeting = bool(_MEETING.search(kind))
    heads = _heads(db, newest[:_NEWEST_DOCUMENTS], only_minutes=is_meeting)
    if is_meeting:
        kind = _ANY_MEETING.sub("", kind)
    shares = read_question(_GENERAL_MEETING.sub(" agm ", kind)).terms
    scores = {}
    for id, head in heads.items():
        present = set(terms(_GENERAL_MEETING.sub(r"\g<0> agm ", head)))
        scores[id] = sum(share for term, share in shares.items() if term in present)
    best = max(scores.values(), default=0)
    if not is_meeting and best < _KIND_SHARE:
        return None
    return next((id for id, score in scores.items() if score >= _KIND_SHARE * best), None)


def _heads(db: Connection, ids: list[str], *, only_minutes: bool) -> dict[str, str]:
    """Returns the folded name, title and beginning of each indexed document, by its id."""
    heads = {}
    for id in ids:
        if first := opening(db, id):
            label = fold_in_place(f"{first.name}\n{first.passage.title}\n{first.passage.heading}")
            head = f"{label}\n{fold_in_place(first.passage.text[:_HEAD_CHARACTERS])}"
            if not only_minutes or _is_minutes(label, head):
                heads[id] = head
    return heads


def is_of_meeting(source: Source) -> bool:
    """Whether a passage is of minutes or of an agenda, by its document's name and title, and its headings."""
    label = fold_in_place(f"{source.name}\n{source.passage.title}\n{source.passage.heading}")
    return bool(_MEETING.search(label) or _INVITATION.search(label))


def _is_minutes(label: str, head: str) -> bool:
    if _INVITATION.search(label) or _PERIODICAL.search(label):  # These only announce or mention a meeting.
        return False
    return bool(_MEETING.search(head) or _ATTENDANCE.search(head))
