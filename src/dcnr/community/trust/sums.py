"""Receipts of data-parallel training: a contributor's signed statement about its sum of gradients, and the evidence of a wrong sum.

Within a numeric class, a sum is determined by the weights and the microbatches. So another PNode can recompute it bit for bit.
In a mixed session, a PNode of another class recomputes it within a tolerance (:mod:`dcnr.community.trust.tolerance`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from functools import cached_property
from itertools import chain
from typing import Any

from dcnr.base.json_documents import parsing
from dcnr.community.trust.signatures import Verify, is_signed, may_have
from dcnr.community.trust.tolerance import loss_distance
from dcnr.errors import ProtocolError
from dcnr.ids import NetworkId, PeerId, SessionId, Sha256, VNodeId, is_sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.ranges import Ranges
from dcnr.protocol.session.log import signed_from_json, signed_to_json
from dcnr.protocol.session.record import Record

SUM = "sum"
"""Signature purpose (domain separator) of a :class:`SumReceipt`."""
GPU_CLASS = "gpu"
"""The numeric class in the receipt of a sum to which a GPU may have contributed. Its bits are never compared."""
_LARGEST = 1e300


@dataclass(frozen=True, slots=True, kw_only=True)
class SumReceipt:
    """A contributor's statement of the inputs and results of its sum of gradients in one step."""

    peer: PeerId
    session: SessionId
    step: int
    version: str
    """Version hash of the weights with which the gradients were computed."""
    numeric_class: str
    microbatches: Ranges
    """Numbers of the summed microbatches, ascending. The per-microbatch fields have the same order."""
    valid_targets: tuple[int, ...]
    """Number of valid targets in the whole step, for each loss VNode."""
    rows: tuple[tuple[Sha256, ...], ...]
    """Hash of the examples, by microbatch and dataset column."""
    losses: tuple[tuple[float, ...], ...]
    """Loss by microbatch and loss VNode."""
    squares: tuple[tuple[float, ...], ...]
    """For each microbatch, the sums of squares of the activations that the model measures."""
    digests: tuple[Sha256, ...]
    """Hash of the quantized gradients in each shard of the contributor's sum, independent of their encoding."""

    def to_bytes(self) -> bytes:
        return json_bytes(asdict(self))

    @staticmethod
    def from_bytes(data: bytes) -> SumReceipt:
        """Parses a receipt. Raises :class:`ProtocolError` if it is malformed or not in canonical form."""
        with parsing("receipt of a sum"):
            value = json.loads(data.decode())
            receipt = SumReceipt(
                peer=PeerId(str(value["peer"])),
                session=SessionId(str(value["session"])),
                step=int(value["step"]),
                version=str(value["version"]),
                numeric_class=str(value["numeric_class"]),
                microbatches=tuple((int(first), int(last)) for first, last in value["microbatches"]),
                valid_targets=tuple(map(int, value["valid_targets"])),
                rows=tuple(tuple(map(_sha256, columns)) for columns in value["rows"]),
                losses=tuple(tuple(map(float, costs)) for costs in value["losses"]),
                squares=tuple(tuple(map(float, each)) for each in value["squares"]),
                digests=tuple(map(_sha256, value["digests"])),
            )
            count = sum(last - first + 1 for first, last in receipt.microbatches)
            if not len(receipt.rows) == len(receipt.losses) == len(receipt.squares) == count:
                raise ValueError(f"it does not have the rows and the losses of {count} microbatches")
            if receipt.to_bytes() != data:
                raise ValueError("it is not in its canonical form")
            return receipt

    @staticmethod
    def open(signed: Signed, verify: Verify) -> SumReceipt:
        """Parses a signed receipt. Raises :class:`ProtocolError` unless the PNode that it names has signed it."""
        receipt = SumReceipt.from_bytes(signed.body)
        if not may_have(receipt.peer, signed.key) or not is_signed(signed, SUM, verify):
            raise ProtocolError(f"PNode {receipt.peer[:12]} has not signed this sum")
        return receipt

    @property
    def task(self) -> tuple[Any, ...]:
        """Identity of the computation, equal for all PNodes that were assigned the same sum."""
        return self.session, self.step, self.version, self.microbatches, self.valid_targets

    @property
    def result(self) -> tuple[Any, ...]:
        return self.digests, self.losses, self.squares

    def shares_bits(self, other: SumReceipt) -> bool:
        """Whether two honest PNodes with these receipts must have equal results."""
        return self.numeric_class == other.numeric_class != GPU_CLASS

    def mean_loss(self, microbatches: int) -> float:
        """Returns the largest of the model's losses, in absolute value, as a mean over the sum's examples. ``microbatches``: their number per step."""
        return max(abs(sum(each)) for each in zip(*self.losses, strict=True)) * microbatches / len(self.losses)

    def reported_distance(self, claimed: SumReceipt, microbatches: int) -> float:
        """Returns how far the losses and activation metrics of ``claimed`` are from these, as a multiple of the tolerance."""
        ours, theirs = (list(chain(*each.losses, *each.squares)) for each in (self, claimed))
        return loss_distance(ours, theirs, microbatches=microbatches)


def signable(squares: Iterable[float]) -> tuple[float, ...]:
    """Replaces infinity and NaN, which JSON lacks, with a large finite number."""
    return tuple(square if square < _LARGEST else _LARGEST for square in squares)


def _sha256(value: Any) -> Sha256:
    if not is_sha256(str(value)):
        raise ValueError(f"expected a sha256, found {str(value)[:100]!r}")
    return Sha256(str(value))


@dataclass(frozen=True, kw_only=True)
class WrongSum:
    """Evidence of a wrong sum of gradients. Anybody who has its objects can recompute the sum."""

    receipt: Signed
    """Signed receipt of the accused contributor."""
    auditors: tuple[Signed, ...]
    """Signed receipts of the auditors that got a different result."""
    record: bytes
    definition: bytes
    portable: bool
    """Whether the numeric class has the portable kernels."""
    weights: tuple[Sha256, ...] = ()
    """Hashes of the weight shards. Loading them shows whether they have the version that the PNode has signed."""
    frozen: tuple[tuple[VNodeId, Sha256], ...] = ()
    """Hash of the release's object of each frozen VNode, which the version covers too."""
    behind: int = 0
    """Number of updates that the weights in this evidence lack: 1 = that of the previous step, which ``--delay 1`` allows; else 0."""
    claimed: tuple[Sha256, ...] = ()
    """In a mixed session, the hashes of the shards of the accused sum, from which any numeric class can measure its distance."""
    objects: tuple[Sha256, ...] = ()
    """Hashes of the stored weights and examples, in their order in an evidence file; empty if they could not be stored."""

    def to_bytes(self) -> bytes:
        return json_bytes(
            {
                "sum": signed_to_json(self.receipt),
                "auditors": list(map(signed_to_json, self.auditors)),
                "record": self.record.decode(),
                "definition": self.definition.decode(),
                "portable": self.portable,
                "weights": list(self.weights),
                "behind": self.behind,
                "objects": list(self.objects),
            }
            | ({"frozen": dict(self.frozen)} if self.frozen else {})
            | ({"claimed": list(self.claimed)} if self.claimed else {})
        )

    @staticmethod
    def from_json(value: Any) -> WrongSum:
        """Parses the evidence. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("evidence"):
            return WrongSum(
                receipt=signed_from_json(value["sum"]),
                auditors=tuple(map(signed_from_json, value["auditors"])),
                record=str(value["record"]).encode(),
                definition=str(value["definition"]).encode(),
                portable=bool(value["portable"]),
                weights=tuple(Sha256(str(sha256)) for sha256 in value["weights"]),
                frozen=tuple((VNodeId(str(v)), Sha256(str(sha256))) for v, sha256 in value.get("frozen", {}).items()),
                claimed=tuple(Sha256(str(sha256)) for sha256 in value.get("claimed", ())),
                behind=int(bool(value["behind"])),
                objects=tuple(Sha256(str(sha256)) for sha256 in value["objects"]),
            )

    @cached_property
    def claim(self) -> SumReceipt:
        """Parsed receipt of the accused PNode."""
        return SumReceipt.from_bytes(self.receipt.body)

    @cached_property
    def others(self) -> tuple[SumReceipt, ...]:
        """Parsed receipts of the auditors."""
        return tuple(SumReceipt.from_bytes(receipt.body) for receipt in self.auditors)

    @property
    def inputs(self) -> tuple[Sha256, ...]:
        """Hashes of all objects needed to recompute the sum."""
        rows = (sha256 for columns in self.claim.rows for sha256 in columns)
        return tuple(sorted({*self.weights, *dict(self.frozen).values(), *rows, *self.claimed}))

    def given_otherwise(self) -> str:
        """Names an input in which the accused contributor and an auditor differ, so that it need not be at fault; '' = none."""
        return "other rows" if any(other.rows != self.claim.rows for other in self.others) else ""

    def check(self, verify: Verify) -> None:
        """Verifies the evidence. Raises :class:`ProtocolError` if a signature is wrong, or if a part does not belong to the same sum."""
        claimed = SumReceipt.open(self.receipt, verify)
        record = Record.from_bytes(self.record)
        for other in (SumReceipt.open(signed, verify) for signed in self.auditors):
            comparable = record.recipe.mixed or other.shares_bits(claimed)
            if other.task != claimed.task or other.peer == claimed.peer or not comparable:
                raise ProtocolError(f"the receipt of auditor {other.peer[:12]} belongs to something else")
            if other.result == claimed.result:
                raise ProtocolError(f"auditor {other.peer[:12]} does not contradict PNode {claimed.peer[:12]}")
        if record.id != claimed.session or NetworkId(sha256_of(self.definition)) != record.network:
            raise ProtocolError(f"the record or the model is not that of session {claimed.session[:12]}")
        if self.objects not in ((), self.inputs):
            raise ProtocolError("the objects are not the weights and the rows")
