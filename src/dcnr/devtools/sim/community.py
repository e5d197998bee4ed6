"""Turns the simulated processes into a community: orchestrators sign epochs, PNodes obey no others, and all discover each other by gossip.
Signatures are hashes, which is fast and suffices where nobody forges them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from dcnr.community.membership.callers import ORCHESTRATOR
from dcnr.community.membership.community import Community
from dcnr.community.membership.discovery import REMEMBERED
from dcnr.community.membership.gossip import Presence
from dcnr.community.membership.identity import RECORD, PeerRecord, sign
from dcnr.community.people.directory import OWNED, Directory, Person, key_sha256
from dcnr.community.trust.charter import Charter, Charters, id_of
from dcnr.community.trust.ledger import LedgerEntry, SettledWork
from dcnr.community.trust.operators import CERTIFICATE, NUMBER_MOST, OperatorCertificate
from dcnr.community.trust.verdict import PASSED
from dcnr.devtools.sim.process import StartArguments
from dcnr.ids import Instance, PeerId, SessionId, Sha256
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.community.admissions import member_key
from dcnr.orchestrator.community.ledger import entry_key, seal
from dcnr.orchestrator.community.operators import certificate_key

_GOVERNOR = "a" * 64


class Signer:
    def __init__(self, key: bytes) -> None:
        self.key = key

    def sign(self, data: bytes) -> bytes:
        return _signature(self.key, data)


ORCHESTRATORS = Signer(b"o" * 32)
"""Signing key that all orchestrators share."""
OPERATORS = tuple(Signer(bytes([number]) * 32) for number in range(8))
"""Signing keys of the operators."""


def _signature(key: bytes, data: bytes) -> bytes:
    return hashlib.blake2b(key + data, digest_size=16).digest()


def verify(key: bytes, signature: bytes, data: bytes) -> bool:
    return _signature(key, data) == signature


CHARTER = Charter(
    name="simulated",
    keys=(_GOVERNOR,),
    orchestrators=(ORCHESTRATORS.key.hex(),),
    operators=tuple(operator.key.hex() for operator in OPERATORS),
    open=True,
).to_bytes()


def certificates(peers: Iterable[PeerId], first: int = 1) -> dict[str, bytes]:
    """Return store objects with a certificate for each of these PNodes, numbered from ``first``. The operators take turns."""
    objects = {}
    for number, peer in enumerate(peers, start=first):
        operator = OPERATORS[(number - 1) % len(OPERATORS)]
        certificate = OperatorCertificate(community=id_of(CHARTER), subject=peer, serial=1, until_unix_s=NUMBER_MOST)
        signed = sign(operator, CERTIFICATE, certificate.to_bytes())
        parts = {"certificate": signed.body.decode(), "key": signed.key.hex(), "signature": signed.signature.hex()}
        objects[certificate_key(number)] = json_bytes(parts)
    return objects


def passed_audits(peers: Iterable[PeerId], count: int) -> dict[str, bytes]:
    """Return store objects with a ledger in which each of these PNodes has passed ``count`` audits."""
    works = tuple(
        SettledWork(
            peer=peer, session=SessionId("earlier"), instance=Instance(1), first=step, last=step, flops=1, result=PASSED
        )
        for peer in peers
        for step in range(1, count + 1)
    )
    entry = LedgerEntry(community=id_of(CHARTER), number=1, unix_s=0, works=works, ledger=None)
    return {entry_key(1): seal(entry, ORCHESTRATORS)}


def members(peers: Iterable[PeerId]) -> dict[str, bytes]:
    """Return store objects with the keys of these PNodes, as if they had joined."""
    return {member_key(peer): f"{signer_of(peer).key.hex()} ".encode() for peer in peers}


def owners(people: Mapping[PeerId, str]) -> dict[str, bytes]:
    """Return store objects with a directory in which each of these PNodes belongs to a person. Her id, name and key are the given text."""
    entries = [Person(id=id, name=id, key_sha256=key_sha256(id)).to_entry() for id in dict.fromkeys(people.values())]
    entries += [{"do": "machine", "machine": peer, "person": id, "state": OWNED} for peer, id in people.items()]
    return {Directory.key(number): json_bytes(entry) for number, entry in enumerate(entries, start=1)}


def member(start: StartArguments) -> dict[str, Any]:
    """Return the constructor arguments that make a PNode a member of the community."""
    return identity(start, "pnode", signer_of(start.peer), knowing((CHARTER,)), {})


def signer_of(name: str) -> Signer:
    return Signer(hashlib.blake2b(name.encode(), digest_size=32).digest())


def orchestrator(start: StartArguments) -> dict[str, Any]:
    return {**identity(start, ORCHESTRATOR, ORCHESTRATORS, knowing((CHARTER,)), {}), "signer": ORCHESTRATORS}


def knowing(envelopes: Sequence[bytes]) -> Community:
    """Return the community of a process that knows these charters, all of which count as signed by the governor."""
    charters = Charters(id_of(envelopes[0]), lambda payload: (payload, frozenset({_GOVERNOR})))
    charters.offer(envelopes)
    return Community(charters, verify)


def identity(
    start: StartArguments, role: str, signer: Signer, known: Community, home: dict[str, bytes]
) -> dict[str, Any]:
    record = PeerRecord(
        peer=start.peer,
        incarnation=start.incarnation,
        sequence=1,
        role=role,
        addresses=(start.address,),
        certificate=Sha256(""),
        community=known.id,
    )
    presence = Presence(record=sign(signer, RECORD, record.to_bytes()), signer=signer, remembered=home.get(REMEMBERED))
    return {"community": known, "presence": presence}
