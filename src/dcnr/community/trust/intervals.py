"""Receipts of all hosts for an audit interval (the steps between two retained states), and their consistency checks."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from dcnr.base.json_documents import field_values
from dcnr.community.trust.receipts import RECEIPT, StepReceipt
from dcnr.community.trust.signatures import Verify, is_signed, may_have
from dcnr.errors import ProtocolError
from dcnr.ids import Incarnation, Instance, PeerId, SessionId, Sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.session.log import signed_to_json


@dataclass(frozen=True, slots=True, kw_only=True)
class IntervalReceipts:
    """Signed receipts of each host of a placement for the steps ``first`` to ``last``, in step order."""

    session: SessionId
    instance: Instance
    first: int
    last: int
    receipts: Mapping[PeerId, Sequence[Signed]]

    def to_bytes(self) -> bytes:
        """Returns the bytes that are stored before anybody knows which host will be audited."""
        receipts = {peer: list(map(signed_to_json, signed)) for peer, signed in self.receipts.items()}
        return json_bytes(field_values(self) | {"receipts": receipts})

    @property
    def id(self) -> Sha256:
        return sha256_of(self.to_bytes())

    def claims(self, peer: PeerId, incarnation: Incarnation, verify: Verify) -> list[StepReceipt]:
        """Verifies and parses a host's receipts; being a hash chain, they need only the last signature. Raises :class:`ProtocolError` if
        they do not belong to these steps, or do not form a chain."""
        if peer not in self.receipts:
            raise ProtocolError(f"PNode {peer} has not given its receipts")
        signed = self.receipts[peer]
        claims = [StepReceipt.from_bytes(receipt.body) for receipt in signed]
        if not signed or not may_have(peer, signed[-1].key) or not is_signed(signed[-1], RECEIPT, verify):
            raise ProtocolError(f"the receipt of PNode {peer} for step {self.last} has a wrong signature")
        for step, claim in enumerate(claims, self.first):
            identity = claim.session, claim.peer, claim.incarnation, claim.instance, claim.step, claim.audit
            if identity != (self.session, peer, incarnation, self.instance, step, ""):
                raise ProtocolError(f"PNode {peer} has given a receipt for something else in place of step {step}")
        for before, after in zip(signed, claims[1:], strict=False):
            if after.previous != sha256_of(before.body):
                raise ProtocolError(f"the receipt of PNode {peer} for step {after.step} does not follow the one before")
        return claims


def contradictions(
    claims: Mapping[PeerId, StepReceipt], silent: Collection[PeerId] = ()
) -> list[tuple[PeerId, PeerId, int]]:
    """Returns (sender, receiver, edge) wherever two PNodes have signed different hashes for the same tensor in a step. Connections check
    every hash, so one of them lies; only an audit can tell which. ``silent``: twins, which receive like their hosts but send nothing."""
    pairs = []
    for receiver, claim in claims.items():
        for directed_edge, received in claim.received.items():
            for sender, other in claims.items():
                if sender not in (receiver, *silent) and other.sent.get(directed_edge, received) != received:
                    pairs.append((sender, receiver, directed_edge[0]))
    return pairs


def first_difference(claimed: Sequence[StepReceipt], computed: Sequence[StepReceipt]) -> int:
    """Returns the first step in which an auditor's results (``computed``, which may end early) differ from a host's; 0 = none."""
    pairs = zip(claimed, computed, strict=False)
    return next((ours.step for ours, theirs in pairs if ours.result != theirs.result), 0)
