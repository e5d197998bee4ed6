"""Client requests about who owns which machine (:mod:`dcnr.community.people.machines`). Every request is idempotent."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class LendMachine(Message):
    """Makes the one machine that joins with ``join_key`` that of the person with the personal ``key``. The invite is created unless it
    exists. Her earlier such invite ends, if it is unused. Answered by :class:`~.community.InviteCreated`."""

    key: str
    join_key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DecideMachine(Message):
    """The person with the personal ``key`` accepts a machine that was proposed to her, or with ``own=False`` declines one or gives it up.
    Answered like :class:`ListOwnMachines`."""

    key: str
    machine: PeerId
    own: bool
    seen: str = ""
    """The machine's ``seen`` in the caller's list. The request is overtaken by a decision since then; '' = it never is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListOwnMachines(Message):
    """Asks for the machines of the person with the personal ``key``, and those that are proposed to her. Answered by a
    :class:`MachineList`."""

    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProposeMachine(Message):
    """Proposes a guest's machine to the person with this name. Answered like :class:`ListMachines`."""

    machine: PeerId
    name: str
    seen: str = ""
    """The machine's ``seen`` in the caller's list. The request is overtaken by a decision since then; '' = it never is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListMachines(Message):
    """Asks for all machines that are known, trusted, owned or proposed, with their people. Answered by a :class:`MachineList`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineInfo(Message):
    machine: PeerId
    name: str
    connected: bool
    trusted: bool
    owner: str = ""
    """Name of the person who owns the machine; '' = nobody does."""
    proposed_to: str = ""
    """Name of the person who has yet to accept the machine."""
    copy: str = ""
    """Id of the copy of the store that the machine keeps; '' = it keeps none."""
    seen: str = ""
    """The newest decision about the machine, for :class:`DecideMachine` and :class:`ProposeMachine`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineList(Message):
    machines: tuple[MachineInfo, ...]
    single_copy: bool = False
    outcome: str = ""
    """In the reply to an action, ``done``, ``already`` or ``overtaken`` (:mod:`dcnr.community.people.actions`)."""
    by: str = ""
    """Code of what has overtaken the action."""


MachineRequest = LendMachine | DecideMachine | ListOwnMachines | ProposeMachine | ListMachines
