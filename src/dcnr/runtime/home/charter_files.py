"""Signed charters as DSSE envelopes (Dead Simple Signing Envelope), and the charter file that people exchange. An envelope has one
canonical form and any other bytes are refused, so that nobody can pad or alter a known charter."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass

from securesystemslib.dsse import Envelope
from securesystemslib.signer import Signature

from dcnr.community.membership.identity import Signer
from dcnr.community.trust.charter import CHAIN_BYTES, KEYS_MOST, Charters, OpenedEnvelope, Version, id_of
from dcnr.errors import ProtocolError, Refused
from dcnr.ids import is_sha256
from dcnr.model.graph import json_bytes
from dcnr.runtime.driver.keys import verify

PAYLOAD_TYPE = "application/vnd.dcnr.charter+json"


def open_envelope(data: bytes) -> OpenedEnvelope:
    """Verify the signatures of an envelope, and return its payload and the keys that have signed. Raises :class:`ProtocolError`."""
    envelope = _read(data)
    signed = envelope.pae()
    for key, signature in envelope.signatures.items():
        if not verify(bytes.fromhex(key), bytes.fromhex(signature.signature), signed):
            raise ProtocolError(f"the signature of {key} does not fit this charter: one of the two was changed")
    return envelope.payload, frozenset(envelope.signatures)


def seal(payload: bytes, *signers: Signer) -> bytes:
    """Sign a charter's ``payload`` with these keys, and return the bytes of its DSSE envelope."""
    return _signed(Envelope(payload, PAYLOAD_TYPE, {}), *signers)


def add_signature(data: bytes, signer: Signer) -> bytes:
    """Returns the envelope with this signer's signature added. Raises :class:`ProtocolError`."""
    return _signed(_read(data), signer)


@dataclass(frozen=True, slots=True, kw_only=True)
class Draft:
    """The content of a charter file: the charter versions of a community, and perhaps a proposal that still needs signatures."""

    charters: Charters
    proposal: Version | None

    @property
    def newest(self) -> Version:
        return self.proposal or self.charters.newest

    @property
    def envelopes(self) -> tuple[bytes, ...]:
        return self.charters.envelopes if self.proposal is None else (*self.charters.envelopes, self.proposal.envelope)


def read_draft(*copies: Sequence[bytes]) -> Draft:
    """Verify the versions in copies of a charter file, and merge the signatures that different people have added to their copies. Raises
    :class:`ProtocolError`, and :class:`Refused` if a version without enough signatures is not the last one."""
    by_payload: dict[bytes, Envelope] = {}
    for envelopes in copies:
        for envelope in map(_read, envelopes):
            by_payload.setdefault(envelope.payload, envelope).signatures.update(envelope.signatures)
    charters = Charters(id_of(next(iter(by_payload))), open_envelope)
    proposal: Version | None = None
    for data in map(_to_bytes, by_payload.values()):
        if proposal is not None:
            raise Refused(f"{proposal} needs {proposal.lacks}, and another version comes after it")
        version = charters.examine(data)
        if version.missing:
            proposal = version
        else:
            charters.offer([data])
    return Draft(charters=charters, proposal=proposal)


def to_file(envelopes: Sequence[bytes]) -> bytes:
    """Serialize signed charter versions to a charter file: a JSON list of envelopes, one a line, the first version first."""
    return b"[\n" + b",\n".join(envelopes) + b"\n]\n"


def from_file(data: bytes) -> tuple[bytes, ...]:
    """Parse a charter file into its signed versions, without verifying them. Raises :class:`ProtocolError` if it is something else."""
    if len(data) > 2 * CHAIN_BYTES:
        raise ProtocolError(f"a charter file has at most {2 * CHAIN_BYTES:,} bytes, found {len(data):,}")
    try:
        value = json.loads(data)
        if not isinstance(value, list) or not value:
            raise ValueError("expected a list of signed charters")
        return tuple(map(json_bytes, value))
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"this is not a charter file, as `dcnr charter new` writes it: {error}") from error


def _signed(envelope: Envelope, *signers: Signer) -> bytes:
    for signer in signers:
        envelope.signatures[signer.key.hex()] = Signature(signer.key.hex(), signer.sign(envelope.pae()).hex())
    return _to_bytes(envelope)


def _read(data: bytes) -> Envelope:
    try:
        value = json.loads(data)
        if value["payloadType"] != PAYLOAD_TYPE:
            raise ValueError(f"found the type {str(value['payloadType'])[:80]!r}, expected {PAYLOAD_TYPE!r}")
        # A version may have the signatures of its own governors and of those before.
        if len(value["signatures"]) > 2 * KEYS_MOST:
            raise ValueError(f"found {len(value['signatures'])} signatures, expected at most {2 * KEYS_MOST}")
        envelope = Envelope.from_dict(value)
        for key, signature in envelope.signatures.items():
            if not is_sha256(key) or signature.unrecognized_fields:
                raise ValueError(f"a signature has the wrong form: {str(key)[:80]!r}")
        if _to_bytes(envelope) != data:
            raise ValueError("it is written differently from what was signed")
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise ProtocolError(f"malformed signed charter: {error}") from error
    return envelope


def _to_bytes(envelope: Envelope) -> bytes:
    envelope.signatures = dict(sorted(envelope.signatures.items()))
    return json_bytes(envelope.to_dict())
