"""Client requests about a person's data and its erasure. Every request is idempotent, and answered by a :class:`~.people.Document`."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import CallerKey, Message


@dataclass(frozen=True, slots=True, kw_only=True)
class GetOwnData(Message):
    """Asks for a page of what the store has about the person with the personal ``key``."""

    key: str
    after: int = 0
    """The ``after`` of the previous page; 0 = this is the first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestErasure(Message):
    """The person with the personal ``key`` asks the organizers for erasure, or takes that back."""

    key: str
    requested: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ListErasable(Message):
    """Asks for the present and the removed people who are not erased, with the stage of each one's erasure."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GetErasurePlan(Message):
    """Asks what the erasure of a person deletes, what must end first, and what remains."""

    name: str = ""
    person: str = ""
    """Id of the person; '' = whoever has or had the ``name``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasePerson(Message):
    """Removes a person, and deletes the name and the texts. Answered like :class:`GetErasurePlan`, with what it has deleted."""

    person: str
    confirmed: tuple[str, ...] = ()
    """Ids of the datasets and the approved documents that may be deleted. The request is refused if it would delete others."""
    by: CallerKey = ""
    seen: str = ""
    """The ``seen`` of the plan. The request is overtaken if that is not the plan any more; '' = only ``confirmed`` counts."""


ErasureRequest = GetOwnData | RequestErasure | ListErasable | GetErasurePlan | ErasePerson
