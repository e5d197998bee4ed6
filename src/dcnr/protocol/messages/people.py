"""Client requests about people, their submissions and their votes (:mod:`dcnr.community.people`). Every request is idempotent.

A request with a ``key`` acts as the person who has that key; '' = the owner of a network without a community.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import CallerKey, CallerReader, Message, Privacy

FOLLOWED_MOST = 50
"""Most ``ids`` of a :class:`ListSubmissions`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Document(Message):
    """A reply that is only displayed, as a JSON object."""

    json: bytes
    single_copy: bool = False
    """Whether the request has changed something that no standby has confirmed. The other replies to decisions have this field too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePerson(Message):
    """Changes the directory of people. Answered by a :class:`PersonList` with that person."""

    action: str
    """``add``, ``renew`` (the key), ``tie`` (an invite), ``confirm``, ``unconfirm``, ``remove``, or ``purge``, which also withdraws all submissions."""
    name: str
    key_sha256: str = ""
    invite: str = ""
    person: str = ""
    """Id of the person that the caller means, because a removed person's name may have passed to another; '' = whoever has the name."""
    by: CallerKey = ""
    seen: int = 0
    """The ``seen`` of that ``person`` in the caller's list. The request is overtaken if she has changed since; 0 = it never is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListPeople(Message):
    """Asks for all people."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListPersonalKeys(Message):
    """Asks for all people without their names, as a gateway needs them. An untrusted machine is only told of its owner."""

    reader: CallerReader = None
    position: int = 0
    """The ``position`` of the list that the gateway has. If the directory has not changed since, the reply has only that field."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AnnounceGateway(Message):
    """Stores the address for personal links. Answered by an empty :class:`PersonList`."""

    url: str
    public: bool
    """Whether the address was given as ``--public-url``, and so takes precedence."""
    server: str = ""
    """Peer id of the orchestrator on the gateway's machine; '' = there is none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PersonInfo(Message):
    person: str
    name: str
    key_sha256: str
    added_unix_s: float
    named: bool
    """Whether the person agrees to be named in the provenance of releases."""
    machines: int
    """Number of the person's machines that are connected or have worked."""
    flops: float
    """The validated work of these machines."""
    link: str = ""
    """Id of the join link that the person has used; '' = a producer has added the person."""
    unconfirmed: bool = False
    """Whether the person has joined by a link, and reads nothing of the community's yet."""
    organizer: bool = False
    questions: Privacy | None = None
    """The privacy of the person's questions; ``None`` = only trusted machines and her own may read them."""
    seen: int = 0
    """The person's revision, for :class:`ChangePerson`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PersonList(Message):
    people: tuple[PersonInfo, ...]
    url: str
    """The address for personal links; '' = no gateway has announced one."""
    voting: bool = False
    """Whether a vote is open."""
    standby_urls: tuple[str, ...] = ()
    """Addresses of the standbys' gateways."""
    preempts: bool = False
    """Always true. Only peers of 0.6.0 read it."""
    links: tuple[str, ...] = ()
    """Ids of all join links, so that a gateway can refuse other secrets by itself."""
    server_urls: tuple[str, ...] = ()
    """In a community with several orchestrators, the public addresses of the gateways on their machines, whether they run or not."""
    position: int = 0
    """In the reply to :class:`ListPersonalKeys`, the number of the directory's newest log entry."""
    single_copy: bool = False
    outcome: str = ""
    """In the reply to an action, ``done``, ``already`` or ``overtaken`` (:mod:`dcnr.community.people.actions`)."""
    by: str = ""
    """Code of what has overtaken the action."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateJoinLink(Message):
    """Lets ``uses`` people join with a secret. Answered by a :class:`JoinLinkList` with the new link."""

    secret_sha256: str
    uses: int
    valid_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ListJoinLinks(Message):
    """Asks for all join links."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RevokeJoinLink(Message):
    """Ends a join link. Answered by a :class:`JoinLinkList` with that link."""

    link: str
    """The link's id, or its beginning."""
    people: bool
    """Whether everybody who has used the link is removed, and their submissions are deleted unless they are approved."""
    unconfirmed: bool = False
    """Whether that is done with those of them who are unconfirmed."""
    by: CallerKey = ""
    seen: int = 0
    """The link's ``seen`` in the caller's list. A removal is overtaken if the link's people have changed since; 0 = it never is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinLinkInfo(Message):
    link: str
    uses: int
    joined: int
    """Number of people who have used the link, including removed ones."""
    until_unix_s: float
    revoked: bool
    seen: int = 0
    """The revision of the link's people, for :class:`RevokeJoinLink`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinLinkList(Message):
    links: tuple[JoinLinkInfo, ...]
    url: str
    """The address for links; '' = no gateway has announced one."""
    unix_s: float
    """The orchestrator's time, by which links expire."""
    single_copy: bool = False
    outcome: str = ""
    """In the reply to an action, ``done``, ``already`` or ``overtaken`` (:mod:`dcnr.community.people.actions`)."""
    by: str = ""
    """Code of what has overtaken the action."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinByLink(Message):
    """Adds an unconfirmed person, unless this key has joined already. Answered by a :class:`Document` with the person's ``name``."""

    secret: str
    key: str
    """The new personal key."""
    name: str
    check_only: bool = False
    """Whether it is only checked that the link admits somebody. The reply's ``name`` is then '' unless the key has joined."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GetProfile(Message):
    """Asks for a person's name and consent, and the community's rules. Answered by a :class:`Document`."""

    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SetConsent(Message):
    """Says whether the provenance of releases may name the person. Answered like :class:`GetProfile`."""

    key: str
    named: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenQuestions(Message):
    """Says whether the machines of all members may read the person's questions. Answered like :class:`GetProfile`."""

    key: str
    opened: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SubmitExamples(Message):
    key: str
    examples: tuple[bytes, ...]
    """Each a serialized :class:`~dcnr.community.people.examples.RatedExample`."""
    edited: str = ""
    """Id of the submission whose edited version this is. It passes on a rejection for private information."""
    ids_only: bool = False
    """Whether nothing is stored, and the reply only has the ids that the examples would get."""
    seen: tuple[str, ...] = ()
    """The ids from such a reply. If one has been withdrawn since, the request is overtaken."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WithdrawExamples(Message):
    """Deletes the texts of the person's own submissions."""

    key: str
    submissions: tuple[str, ...]
    everything: bool = False
    seen: int = 0
    """The log position at which the submissions were shown; 0 = the withdrawal applies to their present state."""
    canceled: bool = False
    """Whether the person has canceled the submissions, which therefore need not have arrived."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListSubmissions(Message):
    """Asks for a page of the person's own submissions, the newest first."""

    key: str
    before: int = 0
    """Only submissions with a lower number; 0 = all."""
    documents: bool = False
    """Whether the caller can show documents. Otherwise the reply only has examples."""
    ids: tuple[str, ...] = ()
    """Asks instead for the status of these submissions, as far as the person has submitted or reviewed them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReviewSubmission(Message):
    """Reviews a submission, and asks for the next one to review whose number is above ``after``."""

    key: str
    submission: str = ""
    """Id of the reviewed submission; '' = none."""
    approve: bool = False
    after: int = 0
    reason: str = ""
    """Why the submission is rejected, for its author."""
    documents: bool = False
    """Whether the caller can show documents. Otherwise the next submission is an example."""
    seen_at: int = 0
    """The log position at which the submission was shown. If it must be reviewed anew since, it is shown again instead."""
    private: bool = False
    """Whether the rejection is for private information. Then it also counts after an approval, until the submission is reopened."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListApproved(Message):
    """Asks for a page of the approved submissions whose numbers are above ``after``."""

    after: int = 0
    position: int = 0
    """The ``position`` of the first page; 0 = this is the first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovedExample(Message):
    submission: str
    number: int
    split: str
    """``train`` or ``validation`` if it is in a frozen dataset, else ''."""
    text: bytes
    unix_s: float = 0.0
    """When it was submitted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovedList(Message):
    examples: tuple[ApprovedExample, ...]
    """Empty after the last page."""
    position: int
    """Number of the newest log entry whose approvals count."""
    version: int
    """The number that a dataset of these examples gets."""
    pending: int
    """Number of submissions that wait for review."""
    held_out_questions: tuple[str, ...]
    """Hashes of the questions that earlier versions hold out; only in the first page."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordDataset(Message):
    """Records that a dataset was frozen from an :class:`ApprovedList`."""

    dataset: str
    version: int
    position: int
    held_out: tuple[str, ...]
    """Ids of the submissions that are held out for the first time."""
    questions: tuple[str, ...] = ()
    """Hashes of the questions that are held out for the first time."""
    documents: tuple[str, ...] = ()
    """Ids of the documents whose passages the dataset holds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FreezeCandidate(Message):
    """Creates an unpromoted release from a checkpoint, if a vote with ``quota`` ballots per person can be opened. Answered by a stream of
    :class:`~dcnr.protocol.messages.releases.ReleaseProgress`."""

    session: str
    step: int
    release: str
    """Name of the release."""
    quota: int


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenVote(Message):
    """Opens a vote between a release and the current one. Answered like :class:`GetTally`."""

    candidate: str
    """The release; '' = it is only checked that a vote could be opened, and the answer is empty."""
    quota: int
    training: int = 0
    """Number of the training request for which the vote is opened, unless that has ended; 0 = none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CloseVote(Message):
    """Ends the open vote without a winner. Answered like :class:`GetTally`."""

    vote: int = 0
    """Number of the vote, so that a repetition closes no later one; 0 = whichever is open."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GetTally(Message):
    """Asks for a vote's tally. Answered by a :class:`Document`."""

    vote: int = 0
    """Number of the vote; 0 = the newest."""
    key: str = ""
    """If it identifies a person, the reply also has that person's ballots."""
    ballots: bool = False
    """Whether the reply has all ballots."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareBallot(Message):
    """Asks whether the person may cast a ballot in the open vote, and between which releases."""

    key: str
    question: str
    """Hash of the person's own question; '' = draw a held-out one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BallotPrepared(Message):
    vote: int
    candidate: str
    current: str
    question: str
    """Hash of the question."""
    prompt: bytes
    """The messages of a held-out question as JSON; empty for the person's own."""
    passages: tuple[str, ...] = ()
    """Ids of the passages of a held-out question."""
    context: bytes = b""
    """The ``excerpts`` and ``setting`` of a held-out question, as in its example's JSON; empty for the person's own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CastBallot(Message):
    """Casts a ballot; the fields are those of :class:`~dcnr.community.people.votes.Ballot`. Answered like :class:`GetTally`."""

    key: str
    vote: int
    receipt: str
    question: str
    pick: str
    candidate: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GetProvenance(Message):
    """Asks what a release was made of, and by whom. Answered by a :class:`Document`."""

    release: str
    """Name or id of the release; '' = a list of the releases in place of one's provenance."""
    promoted_only: bool = False
    """Whether releases that never were current count as unknown."""


JoinLinkRequest = CreateJoinLink | ListJoinLinks | RevokeJoinLink | JoinByLink
