"""Membership of a community: authentication, invites, blocking, charters, and the certificates that make PNodes trusted."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.base import Message, Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Introduce(Message):
    """Asks a server who it is. The first call on every new connection."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Introduced(Message):
    record: Signed
    """Its :class:`~dcnr.membership.identity.PeerRecord`."""
    charters: tuple[bytes, ...]
    """All charters of its community, the first one first."""
    admission: tuple[Signed, ...] = ()
    """Of a PNode: the statement of an orchestrator that it belongs to the community."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof(Message):
    """Shows a server who calls: metadata of every call. ``proof`` names the server's certificate and the community, so it is
    worthless elsewhere."""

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


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateInvite(Message):
    """Asks for a join key for so many machines, valid for so long."""

    uses: int
    valid_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteCreated(Message):
    invite: str
    """The id of the invite, by which it can be revoked."""
    join_key: str
    community: str
    addresses: tuple[str, ...]
    """Of the orchestrators."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RevokeInvite(Message):
    """Ends an invite. ``members``: those who joined by it are excluded, too."""

    invite: str
    members: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteRevoked(Message):
    invite: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ListInvites(Message):
    """Asks for all invites of the community, or for one with the machines that have joined by it."""

    invite: str = ""
    """The beginning of its id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteInfo(Message):
    invite: str
    until_unix_s: int
    uses: int
    """Number of machines that can join by it."""
    joined: int
    """Number of those that have."""
    revoked: bool
    machines: tuple[PeerId, ...] = ()
    """Those that have joined, the first one first. Only if one invite was asked for."""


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


@dataclass(frozen=True, slots=True, kw_only=True)
class CommunityNews(Message):
    """What an orchestrator tells every linked peer, and again after changes."""

    charters: tuple[bytes, ...]
    blocked: tuple[PeerId, ...]
    revoked: tuple[str, ...]
    """Invites whose members are excluded."""
    operator: str = ""
    """Key of the operator who certifies the PNode that gets this message; '' = it is untrusted."""
    operator_known: bool = False
    """Whether the orchestrator has read that from the store already."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishCharter(Message):
    """Asks an orchestrator to adopt a new charter."""

    charters: tuple[bytes, ...]
    """All of the community, the new one last."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CharterPublished(Message):
    version: int
    """The one that applies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Certify(Message):
    """Asks an orchestrator to keep a certificate, or a revocation. Repeating the request changes nothing."""

    certificate: Signed
    """An operator's :class:`~dcnr.trust.operators.OperatorCertificate`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Certified(Message):
    """It applies at this orchestrator, and within seconds at the others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCertificates(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateInfo(Message):
    """The newest certificate of an operator for a subject."""

    operator: str
    """Its key, 64 hexadecimal characters."""
    subject: str
    """Id of a PNode, or of an invite."""
    serial: int
    until_unix_s: int
    """0 = revoked."""
    valid: bool
    """By the orchestrator's clock and charter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateList(Message):
    unix_s: float
    """The orchestrator's clock, by which certificates end."""
    certificates: tuple[CertificateInfo, ...]
