"""Client requests about organizers, the people who administer a community with their personal keys. Every request is idempotent."""

from __future__ import annotations

from dataclasses import dataclass, fields
from functools import cache
from typing import get_args, get_type_hints

from dcnr.errors import NotInThisVersion
from dcnr.protocol.messages.base import CallerKey, Message
from dcnr.protocol.messages.documents import (
    AddDocument,
    KeepAddressing,
    ListHistory,
    ModerateSubmission,
    RestoreDocument,
    RetireDocument,
    SearchSubmissions,
    SetDocumentDate,
)
from dcnr.protocol.messages.erasure import ErasePerson, GetErasurePlan, ListErasable
from dcnr.protocol.messages.health import CleanUp, PlanCleanup
from dcnr.protocol.messages.machines import ListMachines, ProposeMachine
from dcnr.protocol.messages.people import (
    ChangePerson,
    CloseVote,
    CreateJoinLink,
    ListJoinLinks,
    ListPeople,
    RevokeJoinLink,
)
from dcnr.protocol.messages.releases import PromoteSession, RollBackModel
from dcnr.protocol.messages.trainings import CancelTraining, GetTraining, RequestTraining


@dataclass(frozen=True, slots=True, kw_only=True)
class SetOrganizer(Message):
    """A producer makes a person an organizer, or ends that. Answered by a :class:`~.people.PersonList` with that person."""

    name: str
    organizer: bool
    by: CallerKey = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListPeopleChanges(Message):
    """Asks for a page of who has confirmed, renewed and removed whom, the newest first. Answered by a :class:`~.people.Document`."""

    key: str
    before: int = 0
    """Only changes with a lower number; 0 = all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckOrganizer(Message):
    """Inside :class:`AsOrganizer`, only has the key checked, before a gateway shows what it may read with its own roles."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AsOrganizer(Message):
    """One request in the name of the organizer with the personal ``key``. Answered by a :class:`~.people.Document` with that request's reply.

    The other fields are the requests that organizers may make. The roles of the gateway that sends this do not count. It is a call of its own,
    so that an orchestrator cannot overlook the key, and act with those roles.
    """

    key: str
    get_training: GetTraining | None = None
    request_training: RequestTraining | None = None
    cancel_training: CancelTraining | None = None
    close_vote: CloseVote | None = None
    promote_session: PromoteSession | None = None
    roll_back_model: RollBackModel | None = None
    check_organizer: CheckOrganizer | None = None
    plan_cleanup: PlanCleanup | None = None
    clean_up: CleanUp | None = None
    list_people: ListPeople | None = None
    change_person: ChangePerson | None = None
    list_machines: ListMachines | None = None
    propose_machine: ProposeMachine | None = None
    list_erasable: ListErasable | None = None
    get_erasure_plan: GetErasurePlan | None = None
    erase_person: ErasePerson | None = None
    list_join_links: ListJoinLinks | None = None
    create_join_link: CreateJoinLink | None = None
    revoke_join_link: RevokeJoinLink | None = None
    add_document: AddDocument | None = None
    set_document_date: SetDocumentDate | None = None
    keep_addressing: KeepAddressing | None = None
    list_history: ListHistory | None = None
    restore_document: RestoreDocument | None = None
    retire_document: RetireDocument | None = None
    search_submissions: SearchSubmissions | None = None
    moderate_submission: ModerateSubmission | None = None

    @staticmethod
    def of(key: str, request: Message) -> AsOrganizer:
        return AsOrganizer(key=key, **{_field_names()[type(request)]: request})  # type: ignore[arg-type]

    @property
    def request(self) -> Message:
        """The request inside. Raises :class:`NotInThisVersion` if a later version has added its kind."""
        for name in _field_names().values():
            request: Message | None = getattr(self, name)
            if request is not None:
                return request
        raise NotInThisVersion("this orchestrator does not know the organizer's request: upgrade it")


@cache
def _field_names() -> dict[type, str]:
    """The field of :class:`AsOrganizer` for each class of request."""
    hints = get_type_hints(AsOrganizer)
    return {get_args(hints[field.name])[0]: field.name for field in fields(AsOrganizer) if field.name != "key"}


OrganizerRequest = SetOrganizer | ListPeopleChanges | AsOrganizer
