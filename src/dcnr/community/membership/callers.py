"""Who may call each RPC in a community. A server refuses to start with an RPC that is missing here.

This table only opens the door. Where the answer depends on an object or a person, its handler asks :func:`~dcnr.community.trust.readers.may_read` again.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.community.trust.charter import Charter
from dcnr.community.trust.readers import COMMUNITY_DATA, GUEST, PUBLIC_DATA, Privacy, Reader, may_read
from dcnr.errors import Refused, Unavailable
from dcnr.ids import PeerId

ORCHESTRATOR, PRODUCER, GOVERNOR, OPERATOR = "orchestrator", "producer", "governor", "operator"
MEMBER = "member"
"""The role of every admitted machine, also a guest's. All other roles of the charter include it."""
STANDBY = "standby"
REPLACED = "replaced"
"""The role of an orchestrator whose store a takeover has replaced. It is not admitted, and may only deliver what the successor lacks."""
READ_EVERYTHING = frozenset({ORCHESTRATOR, PRODUCER, GOVERNOR, STANDBY})
"""The roles whose holders read like a trusted PNode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The authenticated caller of an RPC. ``peer`` is empty for a command of the account that runs the server."""

    peer: PeerId
    key: bytes
    roles: frozenset[str]
    invite: str = ""
    """Id of the invite with which the caller's machine has joined."""
    has_joined: bool = False
    """Whether the caller has shown an admission, even a revoked one. It then is a machine, and not a person."""
    reader: Reader | None = GUEST
    """The caller's standing at the start of the call; ``None`` = the server does not know it yet."""

    def has_lost_rights(self, before: Caller) -> bool:
        """Whether the caller may now do or read less than ``before``."""
        reads_as_much = before.reader in (None, GUEST, self.reader) or (self.reader or GUEST).trusted
        return not (reads_as_much and before.roles <= self.roles)


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The callers of a group of RPCs."""

    roles: frozenset[str]
    """A caller needs one of these roles."""
    named: str
    """The callers, for the message of a refusal."""
    privacy: Privacy = PUBLIC_DATA
    """What a caller must be allowed to read."""


ANYBODY = Access(roles=frozenset(), named="anybody")
"""The access to RPCs by which a stranger learns who the server is, and joins. They are not authorized."""
ADMITTED = Access(roles=frozenset({MEMBER}), named="members of the community")
MEMBERS = Access(roles=frozenset({MEMBER}), named="members of the community", privacy=COMMUNITY_DATA)
PRODUCERS = Access(roles=frozenset({PRODUCER}), named="producers of the community")
_ADMINISTRATORS = Access(roles=frozenset({PRODUCER, GOVERNOR}), named="producers and governors of the community")
_GOVERNORS = Access(roles=frozenset({GOVERNOR}), named="governors")
BALLOTS = Access(roles=frozenset({PRODUCER, STANDBY}), named="producers of the community")
"""The access to ballots: a gateway that takes them knows whose answer is whose, and a standby can read every ballot anyway."""
_STANDBYS = Access(roles=frozenset({STANDBY}), named="standbys")
_BACKUPS = Access(roles=frozenset({STANDBY, GOVERNOR}), named="standbys and governors")
_DELIVERIES = Access(roles=frozenset({STANDBY, REPLACED}), named="standbys and replaced stores")
_KEPT_DOCUMENTS = Access(
    roles=frozenset({PRODUCER, GOVERNOR, STANDBY}), named="producers, governors and standbys, says the charter"
)
"""The access to :data:`_DOCUMENT_CALLS` under a charter with ``trusted_documents``."""
_DOCUMENT_CALLS = "ListDocuments", "ReadDocuments", "ListCorrections"

_CALLS: dict[Access, tuple[str, ...]] = {
    ANYBODY: ("Introduce", "Join"),
    ADMITTED: (
        *("Register", "Link", "Attach", "Accept", "Connect", "DialBack", "Identify"),
        *("GetObject", "GetRows", "SendObject", "ReadObject", "Locate"),
        *("GetStatus", "ListNodes", "ListCredit", "FollowEvents", "ListNetworks", "GetNetwork", "ListReleases"),
        *("QuerySessions", "ReadSession", "FollowSession", "GetDataset", "ListDatasets", "GetAudiences", "GetEvidence"),
        *("Generate", "Forward", "FollowReplicas", "Answer", "ReportAnswer", "CheckFit"),
        *("Certify", "ListCertificates"),  # A certificate has the signature of an operator, whoever brings it.
        "FetchGovernorKey",  # Only the one machine gets it that the server's user has named.
    ),
    MEMBERS: (
        *_DOCUMENT_CALLS,
        *("ListPersonalKeys", "GetTally", "GetProvenance", "ReadEncoderPiece", "JoinByLink"),
        # These have the key of the person for whom a gateway or a command acts.
        *(
            "GetProfile",
            "SetConsent",
            "OpenQuestions",
            "GetOwnData",
            "RequestErasure",
            "ListPeopleChanges",
            "AsOrganizer",
        ),
        *("SubmitExamples", "SubmitQuestion", "UploadDocument", "WithdrawExamples", "ListSubmissions"),
        *("ReviewSubmission", "UndoReview", "ListToCorrect"),
        *("LendMachine", "DecideMachine", "ListOwnMachines"),
    ),
    BALLOTS: ("PrepareBallot", "CastBallot"),
    PRODUCERS: (
        *("CreateNetwork", "PrepareRelease", "CreateRelease", "PromoteSession", "RollBackModel", "DeleteRelease"),
        *("CreateSession", "ControlSession", "ValidateSession", "RecordVerification", "RecallStates"),
        *("CreateDataset", "PublishDataset", "DeleteDataset", "CollectGarbage", "PlanCleanup", "CleanUp", "DrainNode"),
        *("ReportDomain", "AnnounceGateway", "TakeOver"),
        *("SetOrganizer", "ListErasable", "GetErasurePlan", "ErasePerson"),
        *("ListApproved", "RecordDataset", "SearchSubmissions", "ModerateSubmission"),
        *("FreezeCandidate", "OpenVote", "CloseVote"),
        *("GetTraining", "RequestTraining", "CancelTraining", "ReportTraining"),
        *("AddDocument", "SetDocumentDate", "KeepAddressing", "AddEncoderPiece", "SetEncoder"),
        *("ListHistory", "RestoreDocument", "RetireDocument"),
    ),
    _ADMINISTRATORS: (
        *("CreateInvite", "CreateCopyInvite", "RevokeInvite", "ListInvites", "BlockPeer"),
        *("PublishCharter", "PublishVoteCharter", "PublishAuditCharter"),
        *("ChangePerson", "ListPeople", "CreateJoinLink", "ListJoinLinks", "RevokeJoinLink"),
        *("ProposeMachine", "ListMachines"),
    ),
    _GOVERNORS: ("ListSetAside", "AcceptSetAside", "ReleaseGovernorKey"),
    _STANDBYS: ("ReportStandby", "FollowChanges", "DeliverQueue"),
    _BACKUPS: ("ListStore", "ReadStore", "InspectStandby"),
    _DELIVERIES: ("CompareStore", "DeliverSetAside"),
}
ACCESS = {call: access for access, calls in _CALLS.items() for call in calls}
"""The callers of each RPC, by its name."""
MACHINE_CALLS = frozenset(call for call, access in ACCESS.items() if MEMBER in access.roles)
"""The RPCs that need no role in the charter, so that a command makes them in the name of its machine's PNode."""

STARTING = "the orchestrator has just started and is still reading its store"
BECOME_A_MEMBERS = (
    "A member makes it hers with the command under Menu › Lend a computer on her page, and an operator trusts it with "
    "`dcnr trust issue`"
)
"""The remedies for a guest's machine that may not read something."""


def authorize(caller: Caller, call: str, charter: Charter) -> None:
    """Raises :class:`Refused` if the caller may not make this call, and :class:`Unavailable` if that is not known yet."""
    access = _KEPT_DOCUMENTS if charter.trusted_documents and call in _DOCUMENT_CALLS else ACCESS[call]
    if caller.roles.isdisjoint(access.roles):
        if call in ("Register", "Link") or (caller.has_joined and not caller.roles):
            raise Refused(
                "this machine is not a member of the community, or was excluded with the invite by which it joined, "
                "as when its owner is removed. With a new invite it can join: `dcnr leave` ends its PNode if one runs, "
                "then `dcnr join INVITE`",
                reason_code="excluded",
            )
        raise Refused(_lacks_role(caller, call, access))
    if may_read(caller.reader or GUEST, access.privacy):
        return
    if caller.reader is None:
        raise Unavailable(STARTING)
    raise Refused(
        f"this is for the machines of the community's members ({call}), and machine {caller.peer[:12]} is a guest's. {BECOME_A_MEMBERS}",
        reason_code="guest_machine",
    )


def _lacks_role(caller: Caller, call: str, access: Access) -> str:
    key = caller.key.hex()
    if access is _GOVERNORS:
        return f"only governors decide about this ({call}), and your key is not one: {key}"
    if access.roles.isdisjoint((PRODUCER, MEMBER)):
        return f"{call} is for {access.named}, and the charter does not name {key}"
    return (
        f"this is for {access.named} ({call}), and your key is not one of them: {key}. A producer can read "
        f"everything. A governor admits it with `dcnr charter propose --add-producer {key}`"
    )
