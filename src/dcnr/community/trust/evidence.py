"""Evidence of a wrong result in pipeline-parallel training, and the stored and file formats of all kinds of evidence.

Evidence consists of a signed description and of *objects*: the states before the step, and the examples and tensors that the PNode had
received. Their hashes are in receipts that the PNode itself has signed, so anybody can recompute the step without trusting a third party.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate, chain, pairwise
from typing import Any, Protocol

from dcnr.base.json_documents import field_values, parsing
from dcnr.community.trust.on_demand import OnDemand
from dcnr.community.trust.readers import COMMUNITY_DATA, TRUSTED_DATA, Privacy
from dcnr.community.trust.receipts import RECEIPT, STORED, StepReceipt, StoredStateClaim
from dcnr.community.trust.responses import WrongResponse
from dcnr.community.trust.signatures import Signer, Verify, is_signed, may_have, peer_of, sign
from dcnr.community.trust.sums import WrongSum
from dcnr.errors import CorruptObject, ProtocolError
from dcnr.ids import NetworkId, PeerId, Sha256, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.session.log import Extension, extended, signed_from_json, signed_to_json
from dcnr.protocol.session.record import Record

EVIDENCE = "evidence"
"""Signature purpose (domain separator) of the description of evidence."""
PREFIX = "community/evidence/"


def description_key(id: str) -> str:
    """Returns the store key of the signed description of the evidence ``id``."""
    return f"{PREFIX}{id}/{id}.json"


def exhibit_key(id: str, sha256: Sha256) -> str:
    """Returns the store key of an object (a state or an input tensor) of the evidence ``id``."""
    return f"{PREFIX}{id}/{sha256}.bin"


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """Evidence of a wrong pipeline-parallel step: the signed receipts, and the metadata needed to recompute the step."""

    receipt: Signed
    """The accused PNode's receipt for the wrong step."""
    before: tuple[Signed, ...]
    """The accused PNode's receipt for the previous step; empty if the step was the first after a placement."""
    later: tuple[Signed, ...]
    """The accused PNode's later receipts, up to one with a valid signature, which covers all earlier steps. Others may lack one."""
    auditors: tuple[Signed, ...]
    """Receipts of the auditors that computed the step with a different result."""
    record: bytes
    """The session's record, in the exact bytes that hash to the session's id."""
    extensions: tuple[Extension, ...]
    definition: bytes
    placement: Mapping[VNodeId, PeerId]
    threads: int
    """Thread count of the accused PNode's worker. Together with ``portable``, it determines the numeric class."""
    portable: bool
    draws: tuple[str, ...]
    """Lottery draws that selected the PNode or its auditors. Their commitments are in the store."""
    stored: tuple[Signed, ...] = ()
    """The accused PNode's signed claim to have stored a state other than the one it computed. It is proof without recomputation."""
    objects: tuple[Sha256, ...] = ()
    """Hashes of the stored input objects, in their order in an evidence file; empty if they could not be collected."""

    def to_bytes(self) -> bytes:
        values: dict[str, Any] = field_values(self) | {
            "receipt": signed_to_json(self.receipt),
            "record": self.record.decode(),
            "extensions": [extension.to_json() for extension in self.extensions],
            "definition": self.definition.decode(),
        }
        for name in ("before", "later", "auditors", "stored"):
            values[name] = list(map(signed_to_json, values[name]))
        return json_bytes(values)

    @staticmethod
    def from_bytes(data: bytes) -> Evidence:
        """Parses the description. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("evidence"):
            value = json.loads(data)
            return Evidence(
                receipt=signed_from_json(value["receipt"]),
                before=tuple(map(signed_from_json, value["before"])),
                later=tuple(map(signed_from_json, value["later"])),
                auditors=tuple(map(signed_from_json, value["auditors"])),
                record=str(value["record"]).encode(),
                extensions=tuple(map(Extension.from_json, value["extensions"])),
                definition=str(value["definition"]).encode(),
                placement={VNodeId(str(v)): PeerId(str(peer)) for v, peer in value["placement"].items()},
                threads=int(value["threads"]),
                portable=bool(value["portable"]),
                draws=tuple(map(str, value["draws"])),
                stored=tuple(map(signed_from_json, value["stored"])),
                objects=tuple(Sha256(str(sha256)) for sha256 in value["objects"]),
            )

    # --- what it says ---------------------------------------------------------------------------------------

    @cached_property
    def claim(self) -> StepReceipt:
        """Parsed receipt of the accused PNode: the hashes of its inputs and results in the wrong step."""
        return StepReceipt.from_bytes(self.receipt.body)

    @cached_property
    def others(self) -> tuple[StepReceipt, ...]:
        """Parsed receipts of the auditors that recomputed the wrong step."""
        return tuple(StepReceipt.from_bytes(receipt.body) for receipt in self.auditors)

    @cached_property
    def states(self) -> Mapping[VNodeId, Sha256]:
        """Hash of each VNode's state before the step. Empty hash = the state follows from the seed."""
        before = StepReceipt.from_bytes(self.before[0].body).states if self.before else {}
        return {**self.claim.given, **before}

    @property
    def entered(self) -> frozenset[Sha256]:
        """Hashes of the examples and tensors that the accused PNode has received in the wrong step."""
        return frozenset(chain(*self.claim.rows.values(), *self.claim.received.values()))

    @property
    def inputs(self) -> tuple[Sha256, ...]:
        """Hashes of all objects needed to recompute the step; empty if the states before it are unknown."""
        if self.claim.previous and not self.before:
            return ()
        return tuple(sorted({sha256 for sha256 in (*self.states.values(), *self.entered) if sha256}))

    def trained(self) -> Record:
        """The session's record as the accused PNode got it in its ticket: without a name, and with the steps added until then."""
        record = Record.from_bytes(self.record).unnamed()
        return replace(record, recipe=extended(record.recipe, self.extensions))

    def check(self, verify: Verify) -> None:
        """Verifies the evidence. Raises :class:`ProtocolError` if a signature is wrong, or if a part does not belong to the same step."""
        claim = self.claim
        name = f"PNode {claim.peer[:12]}"
        own = (*self.before, self.receipt, *self.later)
        for before, after in pairwise(own):
            following = StepReceipt.from_bytes(after.body)
            if following.previous != sha256_of(before.body):
                raise ProtocolError(f"the receipt of {name} for step {following.step} does not follow the one before")
        for receipt in (own[-1], *self.auditors):
            peer = StepReceipt.from_bytes(receipt.body).peer
            if not may_have(peer, receipt.key) or not is_signed(receipt, RECEIPT, verify):
                raise ProtocolError(f"PNode {peer[:12]} has not signed the receipt that the evidence contains")
        if claim.audit:
            raise ProtocolError(f"the receipt of {name} is that of an audit, not of a step that it has trained")
        for other in self.others:
            if (other.session, other.instance, other.step) != (claim.session, claim.instance, claim.step):
                raise ProtocolError(f"the receipt of auditor {other.peer[:12]} belongs to something else")
            if other.peer == claim.peer or other.result == claim.result:
                raise ProtocolError(f"auditor {other.peer[:12]} does not contradict {name}")
        for statement in self.stored:
            state = StoredStateClaim.from_bytes(statement.body)
            if statement.key != self.receipt.key or not is_signed(statement, STORED, verify):
                raise ProtocolError(f"{name} has not signed what it has stored")
            if (state.session, state.instance, state.step) != (claim.session, claim.instance, claim.step):
                raise ProtocolError(f"the state that {name} has stored belongs to something else")
            if claim.after.get(state.vnode, state.sha256) == state.sha256:
                raise ProtocolError(f"{name} has stored the state that it had computed")
        record = Record.from_bytes(self.record)
        if record.id != claim.session or sha256_of(self.trained().to_bytes()) != claim.record:
            raise ProtocolError(f"the recipe is not that of session {claim.session[:12]}")
        if NetworkId(sha256_of(self.definition)) != record.network:
            raise ProtocolError(f"the definition is not that of model {record.network[:12]}")
        if self.objects not in ((), self.inputs):
            raise ProtocolError("the objects are not those that have entered the step")

    def given_otherwise(self) -> str:
        """Names an input in which the accused PNode and an auditor differ, so that the PNode need not be at fault; '' = none."""
        claim = self.claim
        for other in self.others:
            if other.rows != claim.rows:
                return "other rows"
            if other.valid_targets != claim.valid_targets:
                return "another number of valid targets"
            if other.grad_scale != claim.grad_scale:
                return "another clipping factor"
        return ""


# --- as it is stored, and as a file --------------------------------------------------------------------------


AnyEvidence = Evidence | WrongResponse | WrongSum


def seal(evidence: AnyEvidence, signer: Signer) -> bytes:
    """Returns the signed description of the evidence as it is stored. Its sha256 is the id of the evidence."""
    return json_bytes(signed_to_json(sign(signer, EVIDENCE, evidence.to_bytes())))


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedEvidence:
    """Evidence whose signatures have been verified, with its id."""

    id: Sha256
    evidence: AnyEvidence
    collector: PeerId
    """The orchestrator that has signed the description."""


def open_sealed(data: bytes, verify: Verify) -> VerifiedEvidence:
    """Parses and verifies the output of :func:`seal`. Raises :class:`ProtocolError` if a bit was changed, or if it is no evidence."""
    try:
        signed = signed_from_json(json.loads(data))
        same = json_bytes(signed_to_json(signed)) == data
    except (ValueError, TypeError, RecursionError) as error:
        raise ProtocolError("expected a file that `dcnr trust check ID --save FILE` has written") from error
    if not same or not is_signed(signed, EVIDENCE, verify):
        raise ProtocolError("it was changed after an orchestrator had signed it")
    evidence = _read(signed.body)
    evidence.check(verify)
    return VerifiedEvidence(id=sha256_of(data), evidence=evidence, collector=peer_of(signed.key))


def described(sealed: bytes) -> AnyEvidence:
    """Parses the output of :func:`seal` from the own store, without verifying it. Raises :class:`ProtocolError` if it is malformed."""
    with parsing("evidence"):
        return _read(signed_from_json(json.loads(sealed)).body)


def privacy_of(sealed: bytes) -> Privacy:
    """Returns the privacy of stored evidence, which is that of all its objects too. Raises like :func:`described`."""
    evidence = described(sealed)
    return (evidence.privacy or TRUSTED_DATA) if isinstance(evidence, WrongResponse) else COMMUNITY_DATA


def _read(body: bytes) -> AnyEvidence:
    with parsing("evidence"):
        value = json.loads(body)
    if isinstance(value, dict) and "sum" in value:
        return WrongSum.from_json(value)
    return (
        WrongResponse.from_json(value) if isinstance(value, dict) and "answer" in value else Evidence.from_bytes(body)
    )


def to_file(sealed: bytes, objects: Iterable[bytes]) -> bytes:
    """Returns a self-contained evidence file: the signed description, the sizes of the objects, and the objects."""
    contents = list(objects)
    return b"".join((file_head(sealed, map(len, contents)), *contents))


def file_head(sealed: bytes, sizes: Iterable[int]) -> bytes:
    """Returns the part of an evidence file before its objects, which have these ``sizes``."""
    return b"".join((sealed, b"\n", json_bytes(list(sizes)), b"\n"))


class FileContent(Protocol):
    """The bytes of a file, which may be mapped."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> bytes: ...

    def find(self, wanted: bytes, start: int, /) -> int: ...


def from_file(data: FileContent, verify: Verify) -> tuple[VerifiedEvidence, Mapping[Sha256, bytes]]:
    """Reads an evidence file, which has either all objects that the description names or none. They stay in ``data`` until they are used.
    Raises :class:`ProtocolError` like :func:`open_sealed`, and :class:`CorruptObject` for a damaged object."""
    sealed, start = _line(data, 0)
    opened = open_sealed(sealed, verify)
    listed, start = _line(data, start)
    try:
        sizes = [int(size) for size in json.loads(listed)]
    except (ValueError, TypeError, RecursionError) as error:
        raise ProtocolError(f"the sizes of its objects cannot be read: {error}") from error
    names = opened.evidence.objects if sizes else ()
    well_formed = json_bytes(sizes) == listed and len(sizes) == len(names) and min(sizes, default=0) >= 0
    if not well_formed or sum(sizes) != len(data) - start:
        raise ProtocolError(
            f"its objects have {len(data) - start} bytes, expected {sum(sizes)}: the file is not complete"
        )
    spans = dict(zip(names, pairwise(accumulate(sizes, initial=start)), strict=True))
    objects = OnDemand(spans, lambda sha256: data[slice(*spans[sha256])])
    for sha256, content in objects.items():
        if sha256_of(content) != sha256:
            raise CorruptObject(f"its object {sha256[:12]} was changed: the hash of the bytes is wrong")
    return opened, objects


def _line(data: FileContent, start: int) -> tuple[bytes, int]:
    """Returns the line that begins at ``start``, and the start of the next one."""
    end = data.find(b"\n", start)
    return (bytes(data[start:]), len(data)) if end < 0 else (bytes(data[start:end]), end + 1)
