"""The receipts of an interval: the steps between two kept states, as each host of the placement accounts for them."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from dcnr.errors import ProtocolError
from dcnr.ids import Incarnation, Instance, PeerId, SessionId, Sha256
from dcnr.model.graph import json_bytes
from dcnr.protocol.base import Signed
from dcnr.session.log import signed_to_json
from dcnr.trust.receipts import RECEIPT, Account
from dcnr.trust.signatures import Verify, is_signed, may_have


@dataclass(frozen=True, slots=True, kw_only=True)
class IntervalReceipts:
    """What the hosts of a placement have signed of the steps ``first`` to ``last``: ``receipts`` of each host, in the order of the steps."""

    session: SessionId
    instance: Instance
    first: int
    last: int
    receipts: Mapping[PeerId, Sequence[Signed]]

    def to_bytes(self) -> bytes:
        """As it is stored, before anybody knows what will be audited."""
        return json_bytes(
            {
                "session": self.session,
                "instance": self.instance,
                "first": self.first,
                "last": self.last,
                "receipts": {
                    peer: [signed_to_json(signed) for signed in receipts] for peer, receipts in self.receipts.items()
                },
            }
        )

    @property
    def id(self) -> Sha256:
        return Sha256(hashlib.sha256(self.to_bytes()).hexdigest())

    def accounts(self, peer: PeerId, incarnation: Incarnation, verify: Verify) -> list[Account]:
        """What a host has signed. Raises :class:`ProtocolError` if its receipts do not belong to these steps, or not to each other.

        Each account names the one before, so only the last signature has to be checked."""
        if peer not in self.receipts:
            raise ProtocolError(f"PNode {peer} has not given its receipts")
        signed = self.receipts[peer]
        accounts = [Account.from_bytes(receipt.body) for receipt in signed]
        if not signed or not may_have(peer, signed[-1].key) or not is_signed(signed[-1], RECEIPT, verify):
            raise ProtocolError(f"the receipt of PNode {peer} for step {self.last} has a wrong signature")
        for step, account in enumerate(accounts, self.first):
            whose = account.session, account.peer, account.incarnation, account.instance, account.step, account.audit
            if whose != (self.session, peer, incarnation, self.instance, step, ""):
                raise ProtocolError(f"PNode {peer} has given a receipt for something else in place of step {step}")
        for before, after in zip(signed, accounts[1:], strict=False):
            if after.previous != hashlib.sha256(before.body).hexdigest():
                raise ProtocolError(f"the receipt of PNode {peer} for step {after.step} does not follow the one before")
        return accounts


def contradictions(
    accounts: Mapping[PeerId, Account], silent: Collection[PeerId] = ()
) -> list[tuple[PeerId, PeerId, int]]:
    """Pairs of PNodes, sender and receiver, with the edge, that have signed different hashes for what one has sent to the other in a
    step. ``silent``: twins, which receive the same as their hosts but send nothing.

    Links check every hash, so one of the two lies. Which one, only an audit can tell."""
    found = []
    for receiver, account in accounts.items():
        for way, received in account.received.items():
            for sender, other in accounts.items():
                if sender not in (receiver, *silent) and way in other.sent and other.sent[way] != received:
                    found.append((sender, receiver, way[0]))
    return found


def first_difference(claimed: Sequence[Account], computed: Sequence[Account]) -> int:
    """The first step whose results differ; 0 = none does. ``computed`` may end earlier."""
    for ours, theirs in zip(claimed, computed, strict=False):
        if ours.result != theirs.result:
            return ours.step
    return 0
