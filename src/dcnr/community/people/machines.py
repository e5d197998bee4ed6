"""Decisions about who owns a machine, which then reads what its owner may (:mod:`dcnr.community.trust.readers`).

A machine becomes a person's only by her own act: it joins with her single-use invite (a *lending*), or she accepts a proposal. An invite
that is tied to her proposes all its machines.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.directory import DECLINED, OWNED, PROPOSED, Directory, Ownership, Person
from dcnr.community.people.log import Entry
from dcnr.errors import NotAdmitted, Refused, UnknownName

MACHINES_MOST = 50
"""Most machines of one person. A school's room fits, and nobody can fill the roster without an organizer."""


def owner_of(directory: Directory, machine: str) -> str:
    """Returns the id of the confirmed person who owns a machine; '' = nobody does."""
    return _person_with(directory, machine, OWNED)


def proposed_to(directory: Directory, machine: str, invite: str) -> str:
    """Returns the id of the person who has yet to decide about a machine that has joined with ``invite``; '' = there is none."""
    if machine in directory.machines:
        return _person_with(directory, machine, PROPOSED)
    return next((person.id for person in directory.people.values() if invite in person.invites), "")


def revision(directory: Directory, machine: str) -> str:
    """Names the newest decision about a machine, for an action's ``seen``. It is never empty."""
    ownership = directory.machines.get(machine)
    return "undecided" if ownership is None else f"{ownership.state}/{ownership.person}"


def as_seen(directory: Directory, machine: str, seen: str, decide: Callable[[], Entry | None]) -> Decision:
    """Returns a decision about a machine, unless another one has come since the actor saw it. ``seen``: a :func:`revision`; '' = the
    present one."""
    if seen in ("", revision(directory, machine)):
        return decide()
    with suppress(Refused, UnknownName):  # The other decision explains the refusal.
        if decide() is None:
            return None
    return Overtaken(by="machine_decided")


def is_of_former_member(directory: Directory, machine: str, invites: Collection[str]) -> bool:
    """Whether the last person to whom a machine was tied is no member any more, even if she has never accepted it or has given it up: it
    may still be in her hands. ``invites``: those that the machine has used."""
    if (ownership := directory.machines.get(machine)) is not None:
        return _has_left(directory, ownership.person)
    return any(invite in person.invites for person in directory.removed.values() for invite in invites)


def former_members_have_machines(directory: Directory) -> bool:
    """Whether :func:`is_of_former_member` may hold for any machine."""
    has_invites = any(person.invites for person in directory.removed.values())
    return has_invites or any(_has_left(directory, ownership.person) for ownership in directory.machines.values())


def _has_left(directory: Directory, id: str) -> bool:
    """Whether a person who once was confirmed is removed, or unconfirmed again."""
    return id in directory.removed or (id in directory.people and directory.people[id].unconfirmed)


def _person_with(directory: Directory, machine: str, state: str) -> str:
    ownership = directory.machines.get(machine)
    if ownership is None or ownership.state != state:
        return ""
    person = directory.people.get(ownership.person)
    return "" if person is None or person.unconfirmed or person.is_locked_out else person.id


def lend(directory: Directory, person: Person, invite: str) -> Decision:
    """Makes the machine that joins with a single-use invite this person's."""
    if (known := directory.lendings.get(invite)) is not None:
        if known.person != person.id:
            raise Refused("this invite is another person's")
        return None if known.machine or is_open(directory, invite) else Overtaken(by="lending_ended")
    _check_room(directory, person)
    return {"do": "lend", "person": person.id, "invite": invite}


def is_open(directory: Directory, invite: str) -> bool:
    """Whether a lending still waits for its machine: it is unused, and the newest of a person who was not removed."""
    person = directory.people.get(directory.lendings[invite].person)
    return person is not None and person.open_lending == invite


def arrive(directory: Directory, machine: str, invite: str) -> Entry | None:
    """Gives the machine that joins with a lending to its person. Raises :class:`NotAdmitted` if the lending has ended."""
    lending = directory.lendings[invite]
    if lending.machine == machine:
        return None
    if not is_open(directory, invite):
        raise NotAdmitted("this command was used or replaced: get a new one under Menu › Lend a computer")
    return _entry(machine, Ownership(person=lending.person, state=OWNED)) | {"invite": invite}


def propose(directory: Directory, machine: str, name: str) -> Entry | None:
    """Asks a person whether a machine is hers."""
    person, owner = directory.find(name), owner_of(directory, machine)
    if person.id in (owner, _person_with(directory, machine, PROPOSED)):
        return None
    if owner:
        raise Refused(f"this machine belongs to {directory.people[owner].name}, who has to give it up first")
    if person.unconfirmed:
        raise Refused(f"{person.name} is not confirmed yet, and only a confirmed person can own a machine")
    return _entry(machine, Ownership(person=person.id, state=PROPOSED))


def decide(directory: Directory, person: Person, machine: str, invite: str, *, own: bool) -> Entry | None:
    """Accepts or declines a proposed machine that has joined with ``invite``, or gives up an own one."""
    wanted = Ownership(person=person.id, state=OWNED if own else DECLINED)
    if directory.machines.get(machine) == wanted:
        return None
    if person.id not in (owner_of(directory, machine), proposed_to(directory, machine, invite)):
        raise UnknownName("this machine is neither yours nor proposed to you", reason_code="not_your_machine")
    if own:
        _check_room(directory, person)
    return _entry(machine, wanted)


def redo(directory: Directory, person: Person, machine: str, state: str) -> Entry | None:
    """Applies a decision that a takeover has missed, unless the machine has become another person's since."""
    wanted = Ownership(person=person.id, state=state)
    if directory.machines.get(machine) == wanted or owner_of(directory, machine) not in ("", person.id):
        return None
    return _entry(machine, wanted)


def _entry(machine: str, ownership: Ownership) -> Entry:
    return {"do": "machine", "machine": machine, "person": ownership.person, "state": ownership.state}


def _check_room(directory: Directory, person: Person) -> None:
    if sum(owner_of(directory, machine) == person.id for machine in directory.machines) >= MACHINES_MOST:
        raise Refused(
            f"a person has at most {MACHINES_MOST} machines: give one up first", reason_code="too_many_machines"
        )
