"""Finds what a mirror or a replaced store has and its successor lacks, and turns it into the entries of a delivery.

The entries have the kinds of :mod:`dcnr.protocol.session.standby`, and an order in which they can be applied.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from itertools import batched
from typing import Any

from dcnr.community.people import labels
from dcnr.community.people import log as people
from dcnr.community.people.directory import Directory
from dcnr.community.people.log import DAMAGED, Entry
from dcnr.community.people.set_aside import SetAside
from dcnr.community.people.submissions import Submissions, texts_of
from dcnr.community.people.votes import Votes
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import DELETED
from dcnr.protocol.session import release
from dcnr.protocol.session.standby import DECISION, DOCUMENT, ERASE, LABEL, REFUSE, SUBMIT
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout
from dcnr.runtime.store.replication.objects import read

Compare = Callable[[Mapping[str, str]], Awaitable[Collection[str]]]
"""Given hashes by key, returns the keys whose objects the successor lacks, or has with other bytes."""

COMPARED_KEYS = 250
"""Most keys in one comparison, which a bucket reads within a request's deadline."""
_RELEASE_LOG = "releases/log/"
_DECISIONS = ("review", "undo", "remove", "reopen", "details", "restore", "retire", "encoder")
"""Kinds of the entries in the submissions' log that wait for a governor."""


def is_compared(key: str) -> bool:
    """Whether two stores of a community can have different objects under a key, which is no session's."""
    if key.startswith(("sessions/", "community/intervals/", release.TRAINING_RECORDS)) or key.endswith(layout.LARGE):
        return False
    return key.startswith(layout.LASTING) and layout.hash_in(key) is None


async def differing(store: Store, hashes: Mapping[str, str]) -> list[str]:
    """Answers a :data:`Compare` from the successor's store."""
    keys = []
    for key, sha256 in hashes.items():
        data = await read(store, key)
        if data is None or sha256_of(data) != sha256:
            keys.append(key)
    return keys


async def lacking(own: Store, keys: Collection[str], compare: Compare) -> list[str]:
    """Returns those of ``keys`` that the successor lacks, ascending. After a log's first such entry, all later ones count too."""
    found: list[str] = []
    for batch in batched(sorted(keys), COMPARED_KEYS, strict=False):
        hashes = {key: sha256_of(await own.get(key)) for key in batch}
        different = set(await compare(hashes))
        for key in hashes:
            if key in different or (found and layout.before(key) == found[-1]):
                found.append(key)
    return found


async def entries_for(own: Store, lacked: Sequence[str]) -> list[Entry]:
    """Returns the entries that deliver the objects with the keys ``lacked``."""
    refusals, directory = await _directory(own, lacked)
    contents, reviews = await _submissions(own, lacked)
    added, promotions = await _releases(own, lacked)
    decisions = *await _offers(own, lacked), *added, *await _machines(own, lacked), *directory, *reviews
    decisions += *await _votes(own, lacked), *promotions, *await _datasets(own, lacked)
    return [*refusals, *contents, *await _labels(own, lacked, decisions), *map(as_decision, decisions)]


async def _labels(own: Store, lacked: Sequence[str], decisions: Sequence[Entry]) -> list[Entry]:
    """Returns the labels of the decisions, and those of uploads, of whose erasure the successor can only tell this store if it has them."""
    named = [*decisions, *(await _tail(own, lacked, Submissions.prefix())).values()]
    entries = []
    for label in dict.fromkeys(entry["label"] for entry in named if labels.owner_of(entry.get("label"))):
        if (data := await read(own, people.text_key(label))) is not None:
            entries.append({"do": LABEL, "id": label, "text": data.decode(errors="replace")})
    return entries


def as_decision(decision: Entry) -> Entry:
    return {"do": DECISION, "decision": decision}


async def _tail(own: Store, lacked: Sequence[str], prefix: str) -> dict[str, Entry]:
    """Returns the readable entries among ``lacked`` of the log with this prefix, by key. Each says where it comes from, so that equal
    decisions at different times stay apart."""
    entries: dict[str, Entry] = {}
    for key in lacked:
        if key.startswith(prefix):
            with suppress(*DAMAGED):
                log = prefix.removesuffix("/log/").rstrip("/").rpartition("/")[2]
                entries[key] = {"do": ""} | json.loads(await own.get(key)) | {"log": log, "origin": key}
    return entries


async def _directory(own: Store, lacked: Sequence[str]) -> tuple[list[Entry], list[Entry]]:
    """Returns the refusals of the keys that were removed or replaced, and the decisions about people."""
    tail, directory = await _tail(own, lacked, Directory.prefix()), Directory()
    refusals = []
    for key in await own.list(Directory.prefix()) if tail else ():
        valid = [person.key_sha256 for person in directory.people.values()] if key in tail else []
        directory.take(await own.get(key))
        for key_sha256 in sorted({*valid} - {person.key_sha256 for person in directory.people.values()}):
            refusals.append({"do": REFUSE, "key_sha256": key_sha256})
    for entry in (await _tail(own, lacked, SetAside.prefix())).values():
        refusals += [{"do": REFUSE, "key_sha256": key_sha256} for key_sha256 in entry.get("keys", ())]
    decisions: list[Entry] = []
    for entry in tail.values():
        if entry["do"] == "unconfirm":  # It applies at once, so the confirmation that it undoes must not come after it.
            undone = "add", entry.get("person")
            decisions = [earlier for earlier in decisions if (earlier["do"], earlier.get("person")) != undone]
        if entry["do"] != "gateway":
            decisions.append(entry)
    return refusals, decisions


async def _submissions(own: Store, lacked: Sequence[str]) -> tuple[list[Entry], list[Entry]]:
    """Returns the submissions, documents and withdrawals, and the decisions about submissions."""
    tail = await _tail(own, lacked, Submissions.prefix())
    tombstones = [key.removeprefix(people.TOMBSTONES) for key in lacked if key.startswith(people.TOMBSTONES)]
    if not tail and not tombstones:
        return [], []
    # A sweep withdraws texts that were never logged. Their authors may have submitted them to the successor since.
    logged: set[str] = set()
    for key in await own.list(Submissions.prefix()):
        logged.update(map(people.submission_of, texts_of(await own.get(key))))
    original: dict[str, str] = {}
    """The ids under which submissions were first delivered, by their ids in this store."""
    ancestors: dict[str, list[str]] = {}
    """The versions before each document, the nearest first. The successor may lack some, because their texts are deleted."""
    contents: list[Entry] = []
    decisions: list[Entry] = []
    erased: set[str] = set()

    def erase(ids: Sequence[str]) -> None:
        for id in ids:
            if id in logged and id not in erased:
                erased.add(id)
                contents.append({"do": ERASE, "id": original.get(id, id)})

    for key, entry in tail.items():
        with suppress(*DAMAGED):
            for queued, id in entry.get("queued", {}).items():
                original[id or queued] = queued
                logged.add(id or queued)
            if before := entry.get("succeeds") or next(iter(entry.get("replaces", ())), ""):
                ancestors[entry["id"]] = [original.get(before, before), *ancestors.get(before, ())]
            for text_key in texts_of(await own.get(key)):
                if (text := await read(own, text_key)) is not None:
                    id = people.submission_of(text_key)
                    contents.append(_content(entry, original.get(id, id), text, ancestors.get(id, [])))
            erased.update(entry.get("expired", ()))  # The successor counts the days of its own history.
            erase([*entry.get("ids", ()), *entry.get("replaces", ())])
            for id, marks in entry.get("private", {}).items():
                review = (
                    entry if entry["do"] == "review" else {name: entry[name] for name in ("log", "origin", "unix_s")}
                )
                decisions.append(review | {"do": "private", "id": original.get(id, id), "marks": marks})
            if entry["do"] == "delete":
                erase([entry["id"]])
            elif "private" not in entry and entry["do"] in _DECISIONS:
                ids = {name: original.get(entry[name], entry[name]) for name in ("id", "chosen") if name in entry}
                decisions.append(entry | ids)
    erase(tombstones)
    return contents, decisions


def _content(entry: Entry, id: str, text: bytes, ancestors: Sequence[str]) -> Entry:
    delivered = {"id": id, "person": entry["person"], "unix_s": entry["unix_s"]}
    if "document" not in entry:
        return delivered | {"do": SUBMIT, "example": json.loads(text)}
    details = {"date": entry.get("found_date", ""), "reader": entry.get("reader", 0), "by": entry.get("by", "")}
    details |= {"by_organizer": entry.get("by_organizer", ""), "replaces": ancestors}
    return delivered | details | {"do": DOCUMENT, "text": text.decode()}


async def _votes(own: Store, lacked: Sequence[str]) -> list[Entry]:
    """Returns the decisions about votes, each with its vote's candidate, because the successor may number votes otherwise."""
    tail, votes = await _tail(own, lacked, Votes.prefix()), Votes()
    for key in await own.list(Votes.prefix()) if tail else ():
        votes.take(await own.get(key))
        with suppress(*DAMAGED):
            tail[key]["candidate"] = votes.all[tail[key]["vote"] - 1].candidate
    return [entry for entry in tail.values() if entry["do"] != "training"]  # A request is made again instead.


async def _releases(own: Store, lacked: Sequence[str]) -> tuple[list[Entry], list[Entry]]:
    """Returns the additions of releases, each with its description and audits, and the promotions, rollbacks and deletions."""
    entries = (await _tail(own, lacked, _RELEASE_LOG)).values()
    audits: dict[Any, Entry] = {entry.get("weights"): entry for entry in entries if entry["do"] == "audited"}
    added = []
    for entry in entries:
        if entry["do"] != "add" or entry.get("pin"):
            continue
        if (description := await read(own, release.description_key(entry["release"]))) is not None:
            added.append(entry | {"description": description.decode(), "audited": audits.get(entry["release"])})
    return added, [entry for entry in entries if entry["do"] in ("promote", "rollback", "delete")]


async def _machines(own: Store, lacked: Sequence[str]) -> list[Entry]:
    decisions = []
    for log in ("invites", "members"):
        prefix = f"community/{log}/"
        for key in lacked:
            if key.startswith(prefix):
                text = (await own.get(key)).decode(errors="replace")
                decisions.append({"log": log, "name": key.removeprefix(prefix), "text": text})
    for prefix in ("community/excluded/", "community/certificates/"):
        decisions += (await _tail(own, lacked, prefix)).values()
    return decisions


async def _datasets(own: Store, lacked: Sequence[str]) -> list[Entry]:
    """Returns notices of the datasets that were added or deleted."""
    notices = []
    for key in lacked:
        if key.startswith("datasets/added/"):
            notices.append({"log": "datasets", "do": "add", "dataset": (await own.get(key)).decode(errors="replace")})
        elif key.startswith(DELETED):
            notices.append({"log": "datasets", "do": "delete", "dataset": key.removeprefix(DELETED)})
    return notices


async def _offers(own: Store, lacked: Sequence[str]) -> list[Entry]:
    """Returns the decisions that were set aside after an earlier takeover, and that the successor has never been offered."""
    decisions = []
    for entry in (await _tail(own, lacked, SetAside.prefix())).values():
        decisions += entry.get("decisions", ())
    return decisions
