"""The record by which others know a peer, and the signatures of :mod:`dcnr.community.trust.signatures`."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.community.trust.signatures import PEER_CHARACTERS as PEER_CHARACTERS
from dcnr.community.trust.signatures import Signer as Signer
from dcnr.community.trust.signatures import Verify as Verify
from dcnr.community.trust.signatures import is_peer_id as is_peer_id
from dcnr.community.trust.signatures import is_signed as is_signed
from dcnr.community.trust.signatures import may_have as may_have
from dcnr.community.trust.signatures import peer_of as peer_of
from dcnr.community.trust.signatures import sign as sign
from dcnr.errors import ProtocolError
from dcnr.ids import Incarnation, PeerId, Sha256
from dcnr.ids import is_hexadecimal as is_hexadecimal
from dcnr.model.graph import json_bytes
from dcnr.protocol.messages.base import Signed

TLS_NAME = "dcnr"
"""The subject of all TLS certificates. Peers are recognised by their keys and the hashes of their certificates, not by names."""
RECORD_BYTES = 4096
"""Size limit of a peer's signed record of itself, in bytes: eight long addresses fit."""
RECORD = "record"
"""Domain separation tag for the signature of a :class:`PeerRecord`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerRecord:
    """A peer's signed description of itself: addresses, certificate and versions. The record with the higher :attr:`age_order` is newer."""

    peer: PeerId
    incarnation: Incarnation
    sequence: int
    """Sequence number of the record within one incarnation."""
    role: str
    addresses: tuple[str, ...]
    certificate: Sha256
    """sha256 of the peer's TLS certificate (DER)."""
    community: str
    version_min: int = 1
    version_max: int = 1
    """Part of the signed format, without an effect."""

    @property
    def age_order(self) -> tuple[int, int]:
        return self.incarnation.boot, self.sequence

    def to_bytes(self) -> bytes:
        value = field_values(self) | {"incarnation": [self.incarnation.boot, self.incarnation.nonce]}
        value["versions"] = [value.pop("version_min"), value.pop("version_max")]
        return json_bytes(value)


def read_record(signed: Signed, verify: Verify) -> PeerRecord:
    """Verify and parse a signed peer record. Raises :class:`ProtocolError` if it is too large, malformed, or not signed by its peer."""
    if len(signed.body) > RECORD_BYTES:
        raise ProtocolError(f"a peer record may have at most {RECORD_BYTES} bytes, found {len(signed.body)}")
    with parsing("peer record"):
        value = json.loads(signed.body)
        boot, nonce = value["incarnation"]
        least, most = value["versions"]
        record = PeerRecord(
            peer=PeerId(_text(value["peer"])),
            incarnation=Incarnation(boot=_count(boot), nonce=_text(nonce)),
            sequence=_count(value["sequence"]),
            role=_text(value["role"]),
            addresses=_texts(value["addresses"]),
            certificate=Sha256(_text(value["certificate"])),
            community=_text(value["community"]),
            version_min=_count(least),
            version_max=_count(most),
        )
    if not may_have(record.peer, signed.key):
        raise ProtocolError(f"the record of peer {record.peer} has the key of peer {peer_of(signed.key)}")
    if not is_signed(signed, RECORD, verify):
        raise ProtocolError(f"the signature of the record of peer {record.peer} is wrong")
    return record


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected a text, found {value!r}")
    return value


def _texts(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise TypeError(f"expected a list, found {value!r}")
    return tuple(map(_text, value))


def _count(value: Any) -> int:
    if type(value) is not int or not 0 <= value < 2**63:
        raise ValueError(f"expected an integer from 0 to 2^63, found {value!r}")
    return value
