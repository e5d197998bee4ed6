"""Recognizes a submission that repeats one which was rejected for private information, also after that one's text is deleted.

A log entry's field ``private`` has the *marks* of the submissions that it takes out: short hashes of their sentences, by id.
"""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.community.people.examples import RatedExample, question_sha256
from dcnr.community.people.log import Entry
from dcnr.community.people.submissions import Submissions
from dcnr.documents.content.passages import DocumentText
from dcnr.documents.language.sentences import sentences

_MARK_DIGITS = 6
"""Length of a mark. It is short because the log is never erased: one in 17 million sentences has the same mark."""
_LOGGED_MARKS = 32
"""Most marks that the log keeps of one submission. The lowest ones are a random sample."""
_TELLING_CHARACTERS = 12
"""Length from which a sentence tells texts apart, unlike "Yes." or "Thank you."."""


def _marks(content: RatedExample | DocumentText) -> set[str]:
    if isinstance(content, DocumentText):
        texts = [passage.text for passage in content.passages]
    else:
        texts = [*(turn["content"] for turn in content.prompt if turn["role"] == "user"), content.written]
    parts = [text[start:end] for text in texts for start, end in sentences(text)]
    telling = [part for part in parts if len(part) >= _TELLING_CHARACTERS] or [" ".join(parts)]
    return {question_sha256(part)[:_MARK_DIGITS] for part in telling}


def logged_marks(content: RatedExample | DocumentText) -> list[str]:
    return sorted(_marks(content))[:_LOGGED_MARKS]


def with_repeats(
    state: Submissions, entry: Entry | None, contents: Mapping[str, RatedExample | DocumentText], edited: str = ""
) -> Entry | None:
    """Makes an entry that adds a person's submissions take out those which repeat a private one: they edit or correct it, or have
    half of the marks of one of this person's. ``contents``: the submissions by id. ``edited``: the id of the one that they replace."""
    if entry is None or not entry.get("person"):
        return entry
    own = [marks for id, marks in state.private.items() if marks and state.by_id[id].author == entry["person"]]

    def repeats(content: RatedExample | DocumentText) -> bool:
        if edited in state.private or (isinstance(content, RatedExample) and content.corrects in state.private):
            return True
        present = _marks(content) if own else set()
        return any(2 * len(present.intersection(marks)) >= len(marks) for marks in own)

    added = [id for id, _ in entry["texts"]] if "texts" in entry else [entry["id"]]
    taken_out = {id: logged_marks(contents[id]) for id in added if repeats(contents[id])}
    return entry | {"private": taken_out} if taken_out else entry
