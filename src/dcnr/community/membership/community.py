"""Authentication and authorization in a community.

Everybody has a key. The charter names those of orchestrators, producers, governors and operators. Others belong to the community by an
*admission*, the signed statement of an orchestrator. Who was excluded is known from the orchestrators (``CommunityNews``).
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from dcnr.base.json_documents import parsing
from dcnr.community.membership.callers import (
    GOVERNOR,
    MEMBER,
    OPERATOR,
    ORCHESTRATOR,
    PRODUCER,
    READ_EVERYTHING,
    REPLACED,
    STANDBY,
    Caller,
    authorize,
)
from dcnr.community.membership.identity import (
    PeerRecord,
    Signer,
    Verify,
    is_signed,
    may_have,
    peer_of,
    read_record,
    sign,
)
from dcnr.community.membership.peer_reads import PeerReads
from dcnr.community.trust.charter import Charter, Charters
from dcnr.community.trust.readers import GUEST, TRUSTED, Reader
from dcnr.community.trust.takeover import replaced_at
from dcnr.errors import ProtocolError, Refused
from dcnr.ids import PeerId, Sha256
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m

ADMISSION = "admission"
PROOF = "proof"
LOCAL = frozenset({PRODUCER, GOVERNOR, MEMBER, STANDBY})
"""The roles of a command that runs on the orchestrator's own machine."""

NO_COMMUNITY = "this network has no community: start its orchestrator with --listen and an address that others reach, or with --charter, and without --insecure"
"""Error text of an orchestrator without a community for a call that needs one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Admission:
    """The statement that a peer belongs to the community. ``invite`` = '' if the community is open."""

    community: str
    peer: PeerId
    key: str
    invite: str

    def to_bytes(self) -> bytes:
        return json_bytes({"community": self.community, "peer": self.peer, "key": self.key, "invite": self.invite})

    @staticmethod
    def from_bytes(data: bytes) -> Admission:
        """Parse an admission. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("admission"):
            value = json.loads(data)
            texts = {name: value[name] for name in ("community", "peer", "key", "invite")}
        if not all(isinstance(text, str) for text in texts.values()):
            raise ProtocolError("malformed admission: its parts are texts")
        return Admission(**texts)


class Community:
    """A process's knowledge of its community: charters (at least the first) and exclusions. It authenticates and authorizes peers."""

    def __init__(self, charters: Charters, verify: Verify) -> None:
        self.charters = charters
        self.verify = verify
        self.blocked: frozenset[PeerId] = frozenset()
        self.revoked: frozenset[str] = frozenset()
        """Ids of the community's invites that were revoked so that everybody who joined by them is excluded."""
        self.closed: frozenset[str] = frozenset()
        """Invites by which nobody can join any more."""
        self.decisions = 0
        """Number of entries of the store's log of exclusions and revoked invites that this orchestrator has applied: its read position."""
        self.changes = 0
        """Counter that grows whenever the community's charter, exclusions or the standing of machines change, so that readers refresh what they derived."""
        self.operator: str | None = None
        """On a PNode: the key of the operator who certifies it; '' = it is untrusted, ``None`` = that is not known yet."""
        self.person = ""
        """On a PNode: the id of the confirmed person who owns it; '' = nobody does. It is known together with ``operator``."""
        self.standing: Callable[[PeerId, str], Reader] | None = None
        """On an orchestrator that has read its store: finds the standing of a machine from its id and its invite."""
        self.trusted_until_unix_s = 0
        """On a PNode: when the trust in it expires or has expired; 0 = it has no certificate, or that is not known."""
        self.peer_reads = PeerReads()
        """On a PNode: who may read its objects."""

    @property
    def id(self) -> str:
        return self.charters.community

    @property
    def charter(self) -> Charter:
        return self.charters.current

    @property
    def orchestrators(self) -> frozenset[str]:
        """The keys of the community's orchestrators; none as long as no charter is known."""
        return frozenset(self.charter.orchestrators) if self.charters.versions else frozenset()

    @property
    def standbys(self) -> dict[PeerId, str]:
        """The keys of the community's standbys, by peer id."""
        keys = self.charter.standbys if self.charters.versions else ()
        return {peer_of(bytes.fromhex(key)): key for key in keys}

    # --- who others are -------------------------------------------------------------------------------------

    def record(self, signed: m.Signed) -> PeerRecord:
        """Verify and parse a peer record. Raises :class:`ProtocolError` if it is invalid, or of another community."""
        record = read_record(signed, self.verify)
        if record.community != self.id:
            raise ProtocolError(f"{record.role} {record.peer} belongs to another community, {record.community[:12]}")
        return record

    def roles(self, peer: PeerId, key: bytes, admissions: Iterable[m.Signed]) -> frozenset[str]:
        """Returns the roles of a peer in this community; empty = a non-member, or one that was excluded."""
        if peer in self.blocked or not may_have(peer, key):
            return frozenset()
        charter, name = self.charter, key.hex()
        roles = {ORCHESTRATOR} if name in charter.orchestrators else set[str]()
        if peer == peer_of(key):  # Otherwise a person could take the random id of a PNode of the first release.
            people = (PRODUCER, charter.producers), (GOVERNOR, charter.keys), (OPERATOR, charter.operators)
            roles |= {role for role, keys in (*people, (STANDBY, charter.standbys)) if name in keys}
        if roles or self._invite_in(admissions, peer, name) is not None:
            roles.add(MEMBER)
        if replaced_at(self.charters, name) and peer_of(key) not in self.blocked:  # It may call under another id.
            roles.add(REPLACED)
        return frozenset(roles)

    def _invite_in(self, admissions: Iterable[m.Signed], peer: PeerId, key: str) -> str | None:
        """Returns the invite of a peer's valid admission; ``None`` = it has none."""
        for signed in admissions:
            if signed.key.hex() in self.charter.orchestrators and is_signed(signed, ADMISSION, self.verify):
                admission = Admission.from_bytes(signed.body)
                actual = admission.community, admission.peer, admission.key
                if actual == (self.id, peer, key) and admission.invite not in self.revoked:
                    return admission.invite
        return None

    def reader(self, peer: PeerId, invite: str) -> Reader | None:
        """Returns the standing of a machine that has joined with ``invite``; ``None`` = this process does not know it."""
        if self.has_excluded(peer, invite):
            return GUEST
        return None if self.standing is None else self.standing(peer, invite)

    def server(self, introduced: m.Introduced, certificate: Sha256) -> PeerRecord:
        """Authenticate the server with this certificate. Raises :class:`Refused` for a non-member, and :class:`ProtocolError`."""
        record = read_record(introduced.record, self.verify)
        if record.certificate != certificate:
            raise Refused(
                f"another program answers in place of {record.role} {record.peer}: its certificate is different"
            )
        if record.community != self.id:
            raise Refused(f"{record.role} {record.peer} belongs to another community, {record.community[:12]}")
        if self.charters.offer(introduced.charters):
            self.changes += 1
        self.check_member(record, introduced)
        return record

    def check_member(self, record: PeerRecord, introduced: m.Introduced) -> None:
        """Raises :class:`Refused` if the peer that has introduced itself with this record is not in the community."""
        roles = self.roles(record.peer, introduced.record.key, introduced.admission)
        if roles.isdisjoint((ORCHESTRATOR, STANDBY) if record.role == "orchestrator" else (MEMBER,)):
            raise Refused(
                f"{record.role} {record.peer} is not in the charter of community {self.id[:12]}, or was excluded from it"
            )

    def caller(self, proof: m.Proof, certificate: Sha256) -> Caller:
        """Authenticate a caller of the server with this certificate. Raises :class:`ProtocolError`; :class:`Refused` if it is excluded."""
        signed = proof.proof
        if not is_signed(signed, PROOF, self.verify):
            raise ProtocolError("the signature of the caller is wrong")
        with parsing("proof"):
            value = json.loads(signed.body)
            server, community, peer = value["server"], value["community"], value["peer"]
        if server != certificate or community != self.id:
            raise ProtocolError("the caller's proof was made for another server or community")
        if not isinstance(peer, str) or not may_have(PeerId(peer), signed.key):
            raise ProtocolError("the caller has the id of another peer")
        if peer in self.blocked:
            raise Refused(
                f"peer {peer} was excluded from community {self.id[:12]}: its producers and governors can admit it again",
                reason_code="excluded",
            )
        roles = self.roles(PeerId(peer), signed.key, proof.admission)
        invite = self._invite_in(proof.admission, PeerId(peer), signed.key.hex())
        if roles & READ_EVERYTHING:
            reader: Reader | None = TRUSTED
        else:
            reader = GUEST if invite is None else self.reader(PeerId(peer), invite)
        return Caller(
            peer=PeerId(peer),
            key=signed.key,
            roles=roles,
            invite=invite or "",
            has_joined=bool(proof.admission),
            reader=reader,
        )

    # --- who may do what ------------------------------------------------------------------------------------

    def check_call(self, caller: Caller, call: str) -> None:
        """Raises :class:`Refused` if the caller may not make this call."""
        authorize(caller, call, self.charter)

    def check_peer_read(self, caller: Caller, key: str, token: str) -> None:
        """On a PNode: raises :class:`Refused` if the caller may not read the object with this key now, whatever its token allows."""
        if caller.roles.isdisjoint(READ_EVERYTHING):
            self.peer_reads.check(self.charter, caller.peer, caller.invite, key, token)

    def refuses(self, network: str, dataset: str) -> str:
        """Returns why the charter does not allow this model with this dataset (empty = none); '' = it does."""
        charter = self.charter
        if charter.networks is not None and network not in charter.networks:
            return f"the charter of community {self.id[:12]} does not name model {network[:12]}"
        if dataset and charter.datasets is not None and dataset not in charter.datasets:
            return f"the charter of community {self.id[:12]} does not name dataset {dataset[:12]}"
        return ""

    def commands(self, authority: Iterable[m.Signed], session: str, epoch: int) -> str:
        """Returns the key of the orchestrator that signed a session's ``Acquire`` entry for ``epoch``; '' = none in the charter did."""
        for signed in authority:
            if signed.key.hex() in self.charter.orchestrators and is_signed(signed, ENTRY, self.verify):
                try:
                    value = json.loads(signed.body)
                    actual = value["session"], value["index"], value["kind"]
                except (ValueError, TypeError, KeyError, RecursionError):
                    continue
                if actual == (session, epoch, "Acquire"):
                    return signed.key.hex()
        return ""

    def has_excluded(self, peer: PeerId, invite: str) -> bool:
        """Whether a peer is excluded, itself or by the revocation of the ``invite`` with which it has joined."""
        return peer in self.blocked or invite in self.revoked

    def decide(self, data: bytes) -> dict[str, Any]:
        """Apply the next stored decision about an exclusion or an invite, and return it. A damaged one is skipped: {}."""
        self.decisions += 1
        try:
            value: dict[str, Any] = json.loads(data)
            peer, invite, undo = str(value["peer"]), str(value["invite"]), bool(value["undo"])
        except (ValueError, TypeError, KeyError, RecursionError):
            return {}
        if invite:
            self.closed |= {invite}
            if peer == "*":
                self.revoked |= {invite}
        elif undo:
            self.blocked -= {PeerId(peer)}
        else:
            self.blocked |= {PeerId(peer)}
        self.changes += 1
        return value

    def hear(self, news: m.CommunityNews) -> None:
        """Apply an orchestrator's update of charters and exclusions. Raises :class:`ProtocolError` or :class:`Refused` for a wrong charter."""
        if news.operator_known:
            self.operator, self.trusted_until_unix_s = news.operator, news.trusted_until_unix_s
            self.person = news.person
        blocked, revoked = frozenset(news.blocked), frozenset(news.revoked)
        if (blocked, revoked) != (self.blocked, self.revoked):
            self.blocked, self.revoked = blocked, revoked
            self.changes += 1
        if self.charters.offer(news.charters):
            self.changes += 1


COMMUNITY = "community.json"
"""File in a PNode's home with the id, orchestrator addresses and charters of its community."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedCommunity:
    community: str
    addresses: tuple[str, ...]
    """Addresses of the community's orchestrators."""
    charters: tuple[bytes, ...]


def remembered(community: Community, addresses: Iterable[str]) -> bytes:
    envelopes = [envelope.decode() for envelope in community.charters.envelopes]
    return json_bytes({"community": community.id, "addresses": list(addresses), "charters": envelopes})


def recall(data: bytes) -> SavedCommunity:
    """Parse the community file of a home. Raises :class:`ProtocolError` if it is damaged."""
    try:
        value = json.loads(data)
        return SavedCommunity(
            community=str(value["community"]),
            addresses=tuple(map(str, value["addresses"])),
            charters=tuple(str(envelope).encode() for envelope in value["charters"]),
        )
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise ProtocolError(f"{COMMUNITY} is damaged ({error}): delete it and join again with an invite") from error


ENTRY = "log entry"
"""Domain separation tag for the signature of a log entry."""


def admit(signer: Signer, community: str, peer: PeerId, key: bytes, invite: str) -> m.Signed:
    admission = Admission(community=community, peer=peer, key=key.hex(), invite=invite)
    return sign(signer, ADMISSION, admission.to_bytes())


def prove(signer: Signer, community: str, peer: PeerId, certificate: Sha256) -> m.Signed:
    """Sign the proof by which ``peer`` authenticates itself to the server with this certificate."""
    return sign(signer, PROOF, json_bytes({"server": certificate, "community": community, "peer": peer}))
