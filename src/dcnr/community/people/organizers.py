"""Decisions about organizers, and about who may change the directory of people.

An *organizer* is a person who administers the community with a personal key. Only a producer appoints, renews or removes one.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.community.people.actions import Decision
from dcnr.community.people.directory import Directory, Person
from dcnr.community.people.log import Entry
from dcnr.errors import Refused


@dataclass(frozen=True, slots=True, kw_only=True)
class Actor:
    """Whoever makes an administrative request: an organizer, or else the holder of a key of the charter."""

    organizer: str = ""
    """Id of the person; '' = it is no organizer's request."""
    key: str = ""
    """The caller's public key; '' = an organizer, a command on the orchestrator's machine, or a network without a community."""
    is_producer: bool = False


def not_an_organizer() -> Refused:
    return Refused(
        "this needs the personal key of an organizer, and a producer appoints one with `dcnr people organizer NAME`",
        reason_code="not_an_organizer",
    )


def check_organizer(person: Person | None) -> None:
    """Raises :class:`Refused` unless this person is an organizer."""
    if person is None or not person.organizer:
        raise not_an_organizer()


def may_change(actor: Actor, person: Person) -> bool:
    return actor.is_producer or not person.organizer


def check_change(directory: Directory, actor: Actor, person: Person | None = None) -> None:
    """Raises :class:`Refused` if the actor is no organizer any more, or may not renew or remove this person."""
    if actor.organizer:
        check_organizer(directory.people.get(actor.organizer))
    if person is not None and not may_change(actor, person):
        raise Refused(
            f"{person.name} is an organizer, whom only a producer renews or removes", reason_code="is_an_organizer"
        )


def attributed(directory: Directory, entry: Decision, actor: Actor, unix_s: float) -> Decision:
    """Returns an entry of the directory's log with who has decided it, and when. Raises what :func:`check_change` does."""
    if not isinstance(entry, dict):
        return entry
    check_change(directory, actor, directory.people.get(entry.get("person", "")))
    return entry | {"by": actor.key, "by_organizer": actor.organizer, "changed_unix_s": unix_s}


def appoint(directory: Directory, name: str, *, organizer: bool) -> Entry | None:
    """Makes a confirmed person an organizer, or with ``organizer=False`` an ordinary member again."""
    person = directory.find(name)
    if person.organizer == organizer:
        return None
    if person.unconfirmed:
        raise Refused(
            f"somebody has joined by a link as {person.name!r}: ask whether it is this person, and run `dcnr people confirm` first"
        )
    return {"do": "organizer", "person": person.id, "organizer": organizer}
