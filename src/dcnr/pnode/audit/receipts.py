"""Receipts: a host signs the hashes of each step's inputs and results, and retains the received tensors for auditors."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dcnr.ids import SessionId, Sha256, VNodeId, sha256_of
from dcnr.machine import Retain, Send, TensorRef
from dcnr.pnode.hosting.assignment import Assignment, Sign
from dcnr.protocol import messages as m
from dcnr.trust.receipts import RECEIPT, STORED, Bookkeeper, DirectedEdge, StoredStateClaim


class Receipts:
    """Builds, signs and retransmits a host's receipts. It is inactive without ``sign``: no identities, or the owner wants no receipts."""

    def __init__(self, host: Assignment, sign: Sign | None) -> None:
        self._host = host
        self._sign = sign
        self._unsettled: list[m.Receipt] = []
        self._books = Bookkeeper(
            session=host.stored_in,
            peer=host.me,
            incarnation=host.incarnation,
            instance=host.instance,
            base_step=host.tickets.base_step,
            parts=len(host.segments) * host.recipe.microbatches,
            updated=frozenset(v for v, state in host.states.items() if state.updates),
            audit=SessionId("") if host.stored_in == host.session else host.session,
            numeric_class=host.numeric_class,
            record=sha256_of(host.tickets.record),
            given={v: state.ref.sha256 for v, state in host.states.items()},
        )

    @property
    def wanted(self) -> bool:
        return self._sign is not None

    def loaded(self, vnode: VNodeId, sha256: Sha256) -> None:
        """Records for the receipts the hash of a state that is never updated; for a frozen VNode, that of its release's object."""
        self._books.loaded(vnode, sha256)

    def received(self, directed_edge: DirectedEdge, step: int, microbatch: int, tensor: TensorRef) -> None:
        if self._sign is None:
            return
        self._books.received(directed_edge, step, microbatch, Sha256(tensor.digest or ""))
        if not self._host.temporary:
            self._host.out.append(Retain(session=self._host.session, step=step, tensor=tensor))

    def opened(self, message: m.OpenMicrobatch, columns: Mapping[str, TensorRef]) -> None:
        """Records the hashes of a microbatch's examples and the numbers of valid targets, for the step's receipt."""
        if self._sign is None:
            return
        self._books.opened(
            message.step,
            message.microbatch,
            {column: Sha256(tensor.digest or "") for column, tensor in columns.items()},
            {cost.vnode: cost.count for cost in message.valid_targets},
        )

    def sent(self, directed_edge: DirectedEdge, step: int, microbatch: int, tensor: TensorRef) -> None:
        if self._sign is not None:
            self._books.sent(directed_edge, step, microbatch, Sha256(tensor.digest or ""))

    def loss(self, step: int, microbatch: int, cost: VNodeId, loss: float) -> None:
        if self._sign is not None:
            self._books.loss(step, microbatch, cost, loss)

    def closed(self, step: int) -> None:
        """Counts a microbatch of ``step`` that a segment has finished. The step's receipt is signed only when all are."""
        if self._sign is not None:
            self._books.closed(step)

    def summarized(self, step: int, summaries: Iterable[tuple[VNodeId, float, bool]]) -> None:
        """Records each VNode's squared gradient norm, or that it is not finite, for the step's receipt."""
        if self._sign is not None:
            known = list(summaries)
            self._books.summarized(
                step, {v: square for v, square, finite in known if finite}, [v for v, _, finite in known if not finite]
            )

    def updated(
        self, step: int, grad_scale: float, hashes: Iterable[tuple[VNodeId, Sha256]], not_finite: Iterable[VNodeId]
    ) -> None:
        if self._sign is not None:
            self._books.updated(step, grad_scale, hashes, not_finite)
            self.sign_complete()

    def sign_complete(self) -> None:
        """Signs the receipt of each step that has become complete, and sends it to the session's owner."""
        if self._sign is None:
            return
        host = self._host
        for claim in self._books.complete():
            signed = self._sign(RECEIPT, claim.to_bytes())
            receipt = m.Receipt(session=host.session, instance=host.instance, step=claim.step, receipt=signed)
            self._unsettled.append(receipt)
            host.out.append(Send(peer=host.owner, message=receipt))

    def stored(self, step: int, vnode: VNodeId, sha256: Sha256) -> tuple[m.Signed, ...]:
        """Returns the signed statement that a state object is stored; nothing outside a community."""
        if self._sign is None:
            return ()
        host = self._host
        state = StoredStateClaim(session=host.session, instance=host.instance, step=step, vnode=vnode, sha256=sha256)
        return (self._sign(STORED, state.to_bytes()),)

    def settled(self, step: int) -> None:
        """Stops retransmitting the receipts up to ``step``, which the session's owner no longer needs for audits."""
        self._unsettled = [receipt for receipt in self._unsettled if receipt.step > step]

    def repeat(self) -> None:
        """Retransmits the receipts that the session's owner may still need, after a reconnection or a change of the owner."""
        self._host.out.extend(Send(peer=self._host.owner, message=receipt) for receipt in self._unsettled)

    def inherit(self, older: Receipts, base_step: int) -> None:
        """Takes over an older placement's receipts that the owner may still need, except those of steps that will be recomputed."""
        self._unsettled = [receipt for receipt in older._unsettled if receipt.step <= base_step]
