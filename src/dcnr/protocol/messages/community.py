"""Membership of a community: authentication, invites, blocking, charters, and the certificates that make PNodes trusted."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId, SessionId
from dcnr.protocol.messages.base import Message, Privacy, Reader, Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Introduce(Message):
    """Asks a server who it is. The first call on every new connection."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Introduced(Message):
    record: Signed
    """The server's signed :class:`~dcnr.community.membership.identity.PeerRecord`."""
    charters: tuple[bytes, ...]
    """All charters of the server's community, oldest first."""
    admission: tuple[Signed, ...] = ()
    """An orchestrator's signed statement that the server belongs to the community, if the server is a PNode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof(Message):
    """Authenticates the caller, as metadata of every call. It names the server's certificate and the community, against replay."""

    proof: Signed
    admission: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Join(Message):
    """Asks an orchestrator for an admission. ``join_key`` is that of an invite; empty = the community is open. ``peer`` and
    ``key`` are filled in by the server, from the caller's proof."""

    join_key: str
    peer: PeerId = PeerId("")
    key: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class Joined(Message):
    admission: Signed
    copy_secret: str = ""
    """The secret of a :class:`CreateCopyInvite`, for the one machine that has used that invite."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateInvite(Message):
    """Asks for an invite whose join key admits ``uses`` machines within ``valid_s`` seconds."""

    uses: int
    valid_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateCopyInvite(Message):
    """Stores an invite for one machine, which gets ``secret`` when it joins. From that and ``join_key`` it derives the key of the standby
    ``standby``, whose role only the charter grants. Idempotent."""

    valid_s: float
    join_key: str
    secret: str
    standby: PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteCreated(Message):
    invite: str
    """The id of the invite, by which it can be revoked."""
    join_key: str
    community: str
    addresses: tuple[str, ...]
    """Addresses of the community's orchestrators."""
    single_copy: bool = False
    outcome: str = ""
    """In the reply to an action, ``done``, ``already`` or ``overtaken`` (:mod:`dcnr.community.people.actions`)."""
    by: str = ""
    """Code of what has overtaken the action."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RevokeInvite(Message):
    """Revokes an invite. With ``members``, the machines that joined by it are excluded too."""

    invite: str
    members: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteRevoked(Message):
    invite: str
    single_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ListInvites(Message):
    """Asks for all invites of the community, or for one with the machines that have joined by it."""

    invite: str = ""
    """Prefix of the invite's id; '' = all invites."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteInfo(Message):
    invite: str
    until_unix_s: int
    uses: int
    """Maximum number of machines that can join by the invite."""
    joined: int
    """Number of machines that have joined by the invite."""
    revoked: bool
    machines: tuple[PeerId, ...] = ()
    """The machines that have joined, oldest first. Only filled if a single invite was asked for."""
    standby: PeerId = PeerId("")
    """The id of the copy that the invite's machine keeps; '' = it is no :class:`CreateCopyInvite`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteList(Message):
    unix_s: float
    """Time of the orchestrator, which judges whether an invite is valid."""
    invites: tuple[InviteInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockPeer(Message):
    """Excludes a peer, or admits it again (``undo``)."""

    peer: PeerId
    undo: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerBlocked(Message):
    peer: PeerId
    undo: bool
    single_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineStanding(Message):
    """The standing of the machine with the id ``subject``, or of the machines of that invite that are not listed themselves."""

    subject: str
    reader: Reader


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionPrivacy(Message):
    session: SessionId
    privacy: Privacy


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadRights(Message):
    """What a PNode needs to know to decide who may read its objects."""

    machines: tuple[MachineStanding, ...]
    """The machines and invites that have an owner or a certificate. All others are guests'."""
    sessions: tuple[SessionPrivacy, ...]
    """The sender's unfinished sessions whose privacy is not that of the community's documents."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommunityNews(Message):
    """The community's charters and exclusions, which an orchestrator sends to every linked peer, and again after changes."""

    charters: tuple[bytes, ...]
    blocked: tuple[PeerId, ...]
    revoked: tuple[str, ...]
    """Invites whose members are excluded."""
    operator: str = ""
    """Key of the operator who certifies the PNode that gets this message; '' = it is untrusted."""
    operator_known: bool = False
    """Whether the orchestrator knows yet if the PNode is trusted: ``operator`` is valid only after it has read the certificates."""
    trusted_until_unix_s: int = 0
    """When the trust in the PNode expires or has expired; 0 = it has no certificate."""
    person: str = ""
    """Id of the confirmed person who owns the PNode; '' = nobody does. It is valid together with ``operator``."""
    rights: ReadRights | None = None
    """Who may read at PNodes; ``None`` = the orchestrator does not know it yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishCharter(Message):
    """Asks an orchestrator to adopt a new charter."""

    charters: tuple[bytes, ...]
    """All charters of the community, the new one last."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishVoteCharter(Message):
    """:class:`PublishCharter`, as clients of version 0.6 call it for a charter that demands a vote."""

    charters: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishAuditCharter(Message):
    """:class:`PublishCharter`, as clients of version 0.6 call it in some communities."""

    charters: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CharterPublished(Message):
    version: int
    """Version of the charter that is now in force."""
    single_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Certify(Message):
    """Asks an orchestrator to store the certificate that makes PNodes trusted, or its revocation. Idempotent."""

    certificate: Signed
    """An operator's :class:`~dcnr.community.trust.operators.OperatorCertificate`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Certified(Message):
    """Confirms a certificate: it is in force at this orchestrator, and within seconds at the others."""

    single_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCertificates(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateInfo(Message):
    """The newest certificate of an operator for a subject."""

    operator: str
    """The operator's public key, 64 hexadecimal characters."""
    subject: str
    """Id of a PNode, or of an invite."""
    serial: int
    until_unix_s: int
    """Expiry time of the certificate; 0 = revoked."""
    valid: bool
    """Whether the certificate is valid by the orchestrator's clock and charter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateList(Message):
    unix_s: float
    """The orchestrator's clock, by which certificates end."""
    certificates: tuple[CertificateInfo, ...]
