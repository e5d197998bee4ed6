"""Which PNodes are trusted: the certificates of operators, in the store that all orchestrators share.

::

    community/certificates/<n>               a certificate or revocation, with its signature

Every orchestrator reads all of them and the owners of machines, and keeps the standing of its PNodes and callers current. The rules are in
:mod:`dcnr.community.trust.operators`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import is_peer_id, is_signed
from dcnr.community.membership.roster import Node
from dcnr.community.trust.expiry import charter_warning, trust_warning
from dcnr.community.trust.operators import (
    CERTIFICATE,
    Certificates,
    OperatorCertificate,
    check_operator,
    read_certificate,
)
from dcnr.community.trust.readers import Privacy, Reader, documents_privacy
from dcnr.errors import DCNRError, ProtocolError, Refused, Unavailable, UnknownName, UsageError
from dcnr.ids import PeerId, SessionId
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.community.admissions import Admissions, invite_key, is_invite_id
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.pace import Poll
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.protocol import messages as m


def certificate_key(number: int) -> str:
    return f"community/certificates/{number:020d}"


def parse_certificate(value: Mapping[str, str]) -> m.Signed:
    """Converts the JSON of a stored certificate, without checking its signature."""
    key, signature = bytes.fromhex(value["key"]), bytes.fromhex(value["signature"])
    return m.Signed(body=value["certificate"].encode(), key=key, signature=signature)


class Owners(Protocol):
    """The people who own machines, as far as their directory has been read."""

    async def read(self) -> None: ...

    @property
    def position(self) -> int:
        """A number that grows with each change of the directory."""

    def owner_of(self, peer: PeerId) -> str: ...

    def owned(self) -> set[tuple[str, str]]:
        """The id of each member's machine, with that of its owner."""


class Operators:
    """Stores the certificates of operators, and derives from them and from ``owners`` the standing of each machine."""

    def __init__(
        self,
        effects: Effects,
        community: Community,
        admissions: Admissions,
        owners: Owners,
        on_standing_changed: list[Callable[[PeerId], None]],
        on_demotion: Callable[[], None],
        session_privacies: Callable[[], Mapping[SessionId, Privacy]],
    ) -> None:
        self._owners, self._owners_position = owners, 0
        self._owned: set[tuple[str, str]] = set()
        self._effects = effects
        self._community = community
        self._admissions = admissions
        self._certificates = Certificates()
        self.on_standing_changed = on_standing_changed
        """Called for a PNode whose trust or owner has changed, or has become known."""
        self.on_judged: Callable[[], None] = lambda: None
        """Called whenever the standing of any machine may have changed, also of one that is not connected."""
        self._on_demotion = on_demotion
        """Called when a machine may have lost its trust, a role or its owner, even one that is not connected."""
        self._session_privacies = session_privacies
        """Returns the privacy of the unfinished sessions, as far as it is known."""
        self._shared_log = SharedLog(effects, certificate_key, self._take)
        self._poll = Poll(effects.pace)
        self.complete = False
        """Whether all certificates that were in the store at this orchestrator's start have been read."""
        self._judged_unix_s = self._next_end_unix_s = 0.0
        """Unix times between which the PNodes' computed trust holds (the clock may be set back). The end is 0 after a new certificate."""

    def begin(self) -> None:
        """Reads new certificates from the store, now and every few seconds."""
        self._effects.flows.start(self._read())

    async def _read(self) -> None:
        if self._poll.is_due():
            await self._shared_log.read()
            await self._owners.read()
        if not self.complete:
            self.complete, self._community.standing = True, self._standing
            for peer in self._effects.nodes:
                self.registered(peer)
        if not self._judged_unix_s <= self._effects.unix_s() < self._next_end_unix_s:
            self.judge()
        self._effects.after(self._effects.limits.community_interval_s, self.begin)

    def follow_owners(self) -> None:
        """Applies the directory's changes since the last call, so that a removal takes effect before it is acknowledged."""
        if self.complete and self._owners_position != self._owners.position:
            self._owners_position = self._owners.position
            owned_before, self._owned = self._owned, self._owners.owned()
            self.judge(may_demote=not owned_before <= self._owned)

    def _standing(self, peer: PeerId, invite: str) -> Reader:
        operator = self._certificates.operator_of(
            peer, invite, self._community.charter.operators, self._effects.unix_s()
        )
        return Reader(trusted=bool(operator), person=self._owners.owner_of(peer))

    def _take(self, data: bytes) -> None:
        """Applies the next certificate in the store. A damaged or forged one is skipped."""
        try:
            signed = parse_certificate(json.loads(data))
            certificate = self._verified(signed)
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError, DCNRError):
            return
        if self._certificates.add(signed.key.hex(), certificate):
            self._next_end_unix_s = 0.0

    def _verified(self, signed: m.Signed) -> OperatorCertificate:
        """Parses a certificate and checks its community and signature. Raises :class:`ProtocolError` and :class:`Refused`."""
        certificate = read_certificate(signed.body)
        if certificate.community != self._community.id:
            raise Refused(f"the certificate is of another community, {certificate.community[:12]}")
        if not is_signed(signed, CERTIFICATE, self._community.verify):
            raise ProtocolError("the signature of the certificate is wrong")
        return certificate

    # --- PNodes ---------------------------------------------------------------------------------------------

    def registered(self, peer: PeerId) -> None:
        """Find out by which invite a PNode has joined, and whether it is trusted."""
        node = self._effects.nodes[peer]
        if self.complete and not node.operator_known:
            self._effects.flows.start(self._recognise(peer, node))

    def recognise_again(self) -> None:
        """Looks up the PNodes without a known invite again: one may register at a standby before the mirror has its admission."""
        for peer, node in self._effects.nodes.items():
            if node.operator_known and not node.invite:
                self._effects.flows.start(self._recognise(peer, node))

    async def _recognise(self, peer: PeerId, node: Node) -> None:
        key, invite = await self._admissions.member(peer)
        if self._effects.nodes.get(peer) is node:
            node.invite = invite if key else ""
            self._judge((peer,))

    async def certifies(self, peer: PeerId) -> bool:
        """Whether a member is trusted, even if it is not connected."""
        await self._shared_log.read()
        key, invite = await self._admissions.member(peer)
        return bool(key) and self._standing(peer, invite).trusted

    def judge(self, *, may_demote: bool = True) -> None:
        """Recomputes the standing of machines: after a certificate or revocation, when one expires, for a new owner or charter."""
        self._community.changes += 1
        self._judged_unix_s = self._effects.unix_s()
        self._next_end_unix_s = self._certificates.next_end_unix_s(self._judged_unix_s)
        self._judge([peer for peer, node in self._effects.nodes.items() if node.operator_known])
        if may_demote:
            self._on_demotion()
        self.on_judged()

    def _judge(self, peers: Iterable[PeerId]) -> None:
        operators, now_unix_s = frozenset(self._community.charter.operators), self._effects.unix_s()
        news, changed = [], []
        for peer in peers:
            node = self._effects.nodes[peer]
            operator = self._certificates.operator_of(peer, node.invite, operators, now_unix_s)
            last = self._certificates.last_to_expire(peer, node.invite, operators)
            until_unix_s = last.until_unix_s if last else 0
            person = self._owners.owner_of(peer)
            if not node.operator_known or (operator, person) != (node.operator, node.person):
                changed.append(peer)
            elif until_unix_s == node.trusted_until_unix_s:
                continue
            if node.operator_known and operator != node.operator:
                self._effects.emit("trust_changed", None, {"peer": peer, "operator": operator})
            node.operator, node.operator_known, node.trusted_until_unix_s = operator, True, until_unix_s
            node.person = person
            news.append(peer)
        self._announce(self._standings(), news)
        for peer in changed:
            for callback in self.on_standing_changed:
                callback(peer)

    def announce_sessions(self) -> None:
        """Tells all PNodes the privacy of the sessions, if it has changed."""
        if (rights := self._admissions.rights) is not None:
            self._announce(rights.machines)

    def _announce(self, machines: tuple[m.MachineStanding, ...], peers: Iterable[PeerId] = ()) -> None:
        """Sends the community's news to ``peers``, and to all PNodes if it has changed who may read their objects."""
        sessions = (
            m.SessionPrivacy(session=session, privacy=privacy)
            for session, privacy in self._session_privacies().items()
            if privacy != documents_privacy(self._community.charter)
        )
        rights = m.ReadRights(machines=machines, sessions=tuple(sessions))
        if self.complete and rights != self._admissions.rights:
            self._admissions.rights, peers = rights, self._effects.nodes
        self._admissions.tell(peers)

    def _standings(self) -> tuple[m.MachineStanding, ...]:
        """The standing of the machines and invites that have an owner or a certificate."""
        subjects = {certificate.subject for _, certificate in self._certificates}
        subjects.update(peer for peer, _ in self._owners.owned())
        machines = []
        for subject in map(PeerId, sorted(subjects)):
            node = self._effects.nodes.get(subject)
            reader = self._standing(subject, "" if node is None else node.invite)
            machines.append(m.MachineStanding(subject=subject, reader=reader))
        return tuple(machines)

    def in_use(self) -> dict[OperatorCertificate, list[PeerId]]:
        """Groups the known PNodes that are not excluded by the certificate with which the trust in them ends."""
        groups: dict[OperatorCertificate, list[PeerId]] = {}
        for peer, node in self._effects.nodes.items():
            if not node.trusted_until_unix_s or self._community.has_excluded(peer, node.invite):
                continue
            if last := self._certificates.last_to_expire(peer, node.invite, self._community.charter.operators):
                groups.setdefault(last, []).append(peer)
        return groups

    def expiry_warnings(self) -> tuple[str, ...]:
        """The warnings that are due about the charter and the certificates in use."""
        now_unix_s = self._effects.unix_s()
        warnings = [charter_warning(self._community.charter.expires, now_unix_s)]
        for certificate, peers in self.in_use().items():
            machines = f"PNode {peers[0]}" if len(peers) == 1 else f"{len(peers)} PNodes"
            warnings.append(trust_warning(machines, certificate.subject, certificate.until_unix_s, now_unix_s))
        return tuple(filter(None, warnings))

    # --- requests -------------------------------------------------------------------------------------------

    async def certify(self, message: m.Certify) -> m.Certified:
        signed = message.certificate
        operator = signed.key.hex()
        check_operator(operator, self._community.charter.operators)
        certificate = self._verified(signed)
        subject, until_unix_s = certificate.subject, certificate.until_unix_s
        if 0 < until_unix_s <= self._effects.unix_s():
            raise UsageError(
                f"the certificate has ended already: at {until_unix_s}, and it is {self._effects.unix_s():.0f}"
            )
        if not (is_peer_id(subject) or is_invite_id(subject)):
            raise UsageError(f"expected the id of a PNode or of an invite, found {subject!r}")
        if is_invite_id(subject):
            known = await self._effects.read(invite_key(subject)) is not None
        else:
            known = (await self._admissions.member(PeerId(subject)))[0] != ""
        if not known and subject not in self._effects.nodes:
            raise UnknownName(
                f"no machine has joined with the id {subject!r}, and there is no such invite: `dcnr nodes` and `dcnr invite list` show the ids"
            )
        parts = {"certificate": signed.body.decode(), "key": operator, "signature": signed.signature.hex()}
        while (newest := self._certificates.newest(operator, subject)) != certificate:
            if newest is not None and newest.serial >= certificate.serial:
                raise Refused(
                    f"you have made another decision about {subject} at the same moment: see `dcnr trust list`, and try again"
                )
            await self._shared_log.append(json_bytes(parts))  # Other orchestrators write, too.
        self.judge()
        return m.Certified()

    def list(self) -> m.CertificateList:
        if not self.complete:
            raise Unavailable("the orchestrator has just started and is still reading its store")
        operators, now_unix_s = frozenset(self._community.charter.operators), self._effects.unix_s()
        infos = tuple(
            m.CertificateInfo(
                operator=operator,
                subject=certificate.subject,
                serial=certificate.serial,
                until_unix_s=certificate.until_unix_s,
                valid=operator in operators and certificate.until_unix_s > now_unix_s,
            )
            for operator, certificate in self._certificates
        )
        return m.CertificateList(unix_s=now_unix_s, certificates=infos)
