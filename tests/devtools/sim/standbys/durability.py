"""The invariants about acknowledged writes. Methods raise :class:`Violation`."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass

from dcnr.community.people.directory import Directory, key_sha256, no_key
from dcnr.community.people.labels import text_of
from dcnr.community.people.log import PREFIX, LogState, text_key
from dcnr.community.people.submissions import Submissions, texts_of
from dcnr.devtools.sim.violation import Violation
from dcnr.protocol.session.standby import QUEUE
from tests.devtools.sim.standbys.site import Site

Objects = Mapping[str, bytes]
SUBMISSION, WITHDRAWAL, PERSON, REVOCATION = "submission", "withdrawal", "person", "revocation"
TEXT = re.compile(rb"answer \d+ of \w+")


@dataclass(frozen=True, slots=True, kw_only=True)
class Acknowledged:
    """A write whose reply has arrived. ``subject``: the text of a submission or document, a person's name, or the hash of a revoked key."""

    kind: str
    subject: str
    single_copy: bool
    disks: frozenset[str]
    """The sites of which one has it, if only one does."""


def replayed(state: LogState, objects: Objects):
    for key in sorted(key for key in objects if key.startswith(state.prefix())):
        state.take(objects[key])
    texts = {id: text_of(label, objects.get(text_key(label))) for id, label in state.unread.items()}
    state.reveal({id: text for id, text in texts.items() if text})
    return state


def texts_on(objects: Objects) -> set[str]:
    """Returns the texts that a disk has with their log entries, or in its queue."""
    found = [data for key, data in objects.items() if key.startswith(QUEUE)]
    for key, data in objects.items():
        if key.startswith(Submissions.prefix()):
            found += [objects.get(text, b"") for text in texts_of(data)]
    return {match[0].decode() for match in map(TEXT.search, found) if match}


def replaced_key(objects: Objects, name: str, new_key: str) -> str:
    """Returns the hash of the key that a person had before the removal, or before the renewal to ``new_key``; '' = none."""
    directory = Directory()
    for key in sorted(key for key in objects if key.startswith(Directory.prefix())):
        person, entry = directory.by_name(name), json.loads(objects[key])
        is_meant = entry["do"] == "remove" if not new_key else entry.get("key_sha256") == key_sha256(new_key)
        if person and entry.get("person") == person.id and is_meant:
            return "" if person.key_sha256 == no_key(person.id) else person.key_sha256
        directory.take(objects[key])
    return ""


class Durability:
    """Knows what was acknowledged, and the one disk that was lost or rolled back."""

    def __init__(self, sites: list[Site]) -> None:
        self._sites = sites
        self._writes: list[Acknowledged] = []
        self.optional: set[str] = set()
        """The texts whose withdrawal, and the people whose removal was requested."""
        self.lost = ""
        self.lost_objects: Objects = {}

    def lose(self, site: Site, kept: Objects) -> None:
        """Replaces a site's disk by an earlier state of it, or by nothing."""
        self.lost, self.lost_objects = site.name, dict(site.disk.objects)
        site.disk.objects.clear()
        site.disk.objects.update(kept)
        self._check_texts("TwoDisks", f"the loss of {site.name}")

    def _is_owed(self, write: Acknowledged) -> bool:
        if write.kind in (SUBMISSION, PERSON) and not self.optional.isdisjoint((write.subject, write.subject[-3:])):
            return False
        return not (write.single_copy and self.lost in write.disks)

    def acknowledged(self, write: Acknowledged) -> None:
        self._writes.append(write)
        if write.kind == SUBMISSION and not write.single_copy and self._is_owed(write):
            disks = [self.lost_objects, *(site.disk.objects for site in self._sites)]
            if sum(write.subject in texts_on(objects) for objects in disks) < 2:
                raise Violation("TwoDisks", f"{write.subject!r} is acknowledged, and only one disk has it")

    def deleted(self, site: Site, key: str) -> None:
        if key.startswith((PREFIX, QUEUE)):
            self._check_texts("LastCopy", f"the deletion of {key} at {site.name}")

    def _check_texts(self, invariant: str, event: str) -> None:
        existing = set().union(*(texts_on(site.disk.objects) for site in self._sites))
        for write in self._writes:
            if write.kind == SUBMISSION and self._is_owed(write) and write.subject not in existing:
                raise Violation(invariant, f"no disk has {write.subject!r} after {event}")

    def check(self, store: Site, kinds: tuple[str, ...]) -> None:
        """Checks the store that goes on, when all that the surviving disks have is delivered."""
        objects = store.disk.objects
        directory, live = replayed(Directory(), objects), texts_on(objects)
        valid = {person.key_sha256 for person in directory.people.values()}
        for write in self._writes:
            if write.kind not in kinds or not self._is_owed(write):
                continue
            if write.kind == SUBMISSION and write.subject not in live:
                raise Violation("NoneLost", f"{store.name} lacks the submission {write.subject!r}")
            if write.kind == PERSON and directory.by_name(write.subject) is None:
                raise Violation("NoneLost", f"{store.name} lacks the person {write.subject}")
            if write.kind == REVOCATION and write.subject in valid:
                raise Violation("KeyStops", f"{store.name} accepts the revoked key with the hash {write.subject}")
            if write.kind == WITHDRAWAL and write.subject in live:
                raise Violation("StaysWithdrawn", f"{store.name} has the withdrawn submission {write.subject!r}")

    def check_erased(self, sites: list[Site]) -> None:
        """Checks that no object on these sites has a text whose withdrawal was acknowledged."""
        withdrawn = [write.subject for write in self._writes if write.kind == WITHDRAWAL and self._is_owed(write)]
        for site in sites:
            for key, data in site.disk.objects.items():
                if (text := TEXT.search(data)) and text[0].decode() in withdrawn:
                    raise Violation("StaysWithdrawn", f"{site.name} keeps the withdrawn {text[0].decode()!r} in {key}")
