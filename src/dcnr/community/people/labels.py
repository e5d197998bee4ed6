"""Labels: the short personal texts of log entries, which are stored as objects of their own, because a log is never rewritten.

They are the names of people and of uploaded files, and the reasons of reviews and moderation. The entry has the id of the object in its field
``label``, and a placeholder for the text. A random salt in the object keeps the id from confirming a guess.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress

from dcnr.community.people.log import DAMAGED, DOCUMENT, LABEL, Entry
from dcnr.ids import sha256_of

_ID = re.compile(rf"{LABEL}([0-9a-zA-Z]{{1,32}})-[0-9a-f]{{64}}")
_PRODUCER = "producer"
"""The owner of the labels that no person has written."""
_PLACEHOLDER_DIGITS = 8


def placeholder(id: str) -> str:
    """Returns what stands for the name of the person or the document with this id."""
    kind = "document" if id.startswith(DOCUMENT) else "person"
    return f"{kind} {id.removeprefix(DOCUMENT)[:_PLACEHOLDER_DIGITS]}"


def author_of(entry: Entry) -> str:
    """Returns the id of the person whose text an entry has; '' = it is a producer's."""
    return str(entry.get("person") or entry.get("by_organizer") or "")


def _has_name(entry: Entry) -> bool:
    """Whether an entry adds or confirms a person."""
    return entry.get("do") in ("add", "join") and "person" in entry


def text_in(entry: Entry) -> str:
    """Returns the personal text that an entry has in place of a placeholder; '' = none."""
    if _has_name(entry):
        return "" if entry["name"] == placeholder(entry["person"]) else str(entry["name"])
    if "document" in entry and entry.get("person"):
        return "" if entry["document"]["name"] == placeholder(entry["id"]) else str(entry["document"]["name"])
    return str(entry.get("reason", ""))


def unlabeled(data: bytes) -> list[str]:
    """Returns the ids of the people and the submissions whose personal texts a logged entry has itself, without a label."""
    if b'"name"' not in data and b'"reason"' not in data:
        return []
    with suppress(*DAMAGED):
        entry = json.loads(data)
        decisions = [decision for decision in entry.get("decisions", [entry]) if text_in(decision)]
        return [str(id) for decision in decisions for id in (author_of(decision), decision.get("id")) if id]
    return []


def with_text(entry: Entry, text: str) -> Entry:
    """Returns an entry with this personal text; '' = with the placeholder."""
    if _has_name(entry):
        return entry | {"name": text or placeholder(entry["person"])}
    if "document" in entry:
        return entry | {"document": entry["document"] | {"name": text or placeholder(entry["id"])}}
    return entry | {"reason": text}


def concealed(entry: Entry, salt: str) -> tuple[Entry, bytes]:
    """Returns an entry that has a personal text as it is logged, and the content of its label."""
    data = json.dumps({"text": text_in(entry), "salt": salt}, ensure_ascii=False).encode(errors="replace")
    label = f"{LABEL}{author_of(entry) or _PRODUCER}-{sha256_of(data)}"
    return with_text(entry, "") | {"label": label}, data


def owner_of(label: object) -> str:
    """Returns the id of a label's person; '' = it is not the id of a label."""
    match = _ID.fullmatch(str(label))
    return match[1] if match else ""


def text_of(label: str, data: bytes | None) -> str:
    """Returns the text in a label's object; '' = that is missing or damaged."""
    return str(json.loads(data)["text"]) if data and label.endswith(sha256_of(data)) else ""
