"""Receipts: a host signs the hashes of each step's inputs and results, and retains the received tensors for auditors."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from dcnr.community.trust.receipts import RECEIPT, STORED, DirectedEdge, StepReceipt, StoredStateClaim
from dcnr.ids import SessionId, Sha256, VNodeId, sha256_of
from dcnr.pnode.hosting.assignment import Assignment, Sign
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Retain, Send, TensorRef


@dataclass(slots=True, kw_only=True)
class _PendingReceipt:
    closed: int = 0
    """Number of (segment, microbatch) pairs whose last task has ended."""
    grad_scale: float = 1.0
    states: dict[VNodeId, Sha256] = field(default_factory=dict)
    received: dict[DirectedEdge, dict[int, Sha256]] = field(default_factory=dict)
    sent: dict[DirectedEdge, dict[int, Sha256]] = field(default_factory=dict)
    rows: dict[str, dict[int, Sha256]] = field(default_factory=dict)
    valid_targets: dict[VNodeId, int] = field(default_factory=dict)
    squares: dict[VNodeId, float] = field(default_factory=dict)
    losses: dict[VNodeId, dict[int, str]] = field(default_factory=dict)
    not_finite: set[VNodeId] = field(default_factory=set)


class Receipts:
    """Builds, signs and retransmits a host's receipts. It is inactive without ``sign``: no identities, or the owner wants no receipts."""

    def __init__(self, host: Assignment, sign: Sign | None) -> None:
        self._host = host
        self._sign = sign
        self._unsettled: list[m.Receipt] = []
        self._pending: defaultdict[int, _PendingReceipt] = defaultdict(_PendingReceipt)
        self._next_step = host.tickets.base_step + 1
        self._previous = Sha256("")
        self._record = sha256_of(host.tickets.record)
        self._updated = {v for v, state in host.states.items() if state.updates}
        self._given = {v: state.ref.sha256 for v, state in host.states.items()}
        """State hashes in the ticket. After the first step, only those of VNodes that are never updated."""
        self._constant: dict[VNodeId, Sha256] = {}

    @property
    def wanted(self) -> bool:
        return self._sign is not None

    def loaded(self, vnode: VNodeId, sha256: Sha256) -> None:
        """Records for the receipts the hash of a state that is never updated; for a frozen VNode, that of its release's object."""
        self._constant[vnode] = sha256

    def received(self, directed_edge: DirectedEdge, step: int, microbatch: int, tensor: TensorRef) -> None:
        if self._sign is None:
            return
        self._pending[step].received.setdefault(directed_edge, {})[microbatch] = Sha256(tensor.digest or "")
        if not self._host.temporary:
            self._host.out.append(Retain(session=self._host.session, step=step, tensor=tensor))

    def opened(self, message: m.OpenMicrobatch, columns: Mapping[str, TensorRef]) -> None:
        """Records the hashes of a microbatch's examples and the numbers of valid targets, for the step's receipt."""
        if self._sign is None:
            return
        pending = self._pending[message.step]
        pending.valid_targets |= {cost.vnode: cost.count for cost in message.valid_targets}
        for column, tensor in columns.items():
            pending.rows.setdefault(column, {})[message.microbatch] = Sha256(tensor.digest or "")

    def sent(self, directed_edge: DirectedEdge, step: int, microbatch: int, tensor: TensorRef) -> None:
        if self._sign is not None:
            self._pending[step].sent.setdefault(directed_edge, {})[microbatch] = Sha256(tensor.digest or "")

    def loss(self, step: int, microbatch: int, cost: VNodeId, loss: float) -> None:
        if self._sign is not None:
            self._pending[step].losses.setdefault(cost, {})[microbatch] = loss.hex()

    def closed(self, step: int) -> None:
        """Counts a microbatch of ``step`` that a segment has finished. The step's receipt is signed only when all are."""
        if self._sign is not None:
            self._pending[step].closed += 1

    def summarized(self, step: int, summaries: Sequence[tuple[VNodeId, float, bool]]) -> None:
        """Records each VNode's squared gradient norm, or that it is not finite, for the step's receipt."""
        if self._sign is not None:
            self._pending[step].squares |= {v: square for v, square, finite in summaries if finite}
            self._pending[step].not_finite |= {v for v, _, finite in summaries if not finite}

    def updated(
        self, step: int, grad_scale: float, hashes: Iterable[tuple[VNodeId, Sha256]], not_finite: Iterable[VNodeId]
    ) -> None:
        if self._sign is not None:
            pending = self._pending[step]
            pending.grad_scale = grad_scale
            pending.states.update(hashes)
            pending.not_finite.update(not_finite)
            self.sign_complete()

    def sign_complete(self) -> None:
        """Signs the receipt of each step that has become complete, and sends it to the session's owner."""
        host = self._host
        while self._sign is not None and (pending := self._pending.get(self._next_step)) is not None:
            if pending.closed < len(host.segments) * host.recipe.microbatches or pending.states.keys() != self._updated:
                break
            signed = self._sign(RECEIPT, self._claim(self._pending.pop(self._next_step)).to_bytes())
            receipt = m.Receipt(session=host.session, instance=host.instance, step=self._next_step, receipt=signed)
            self._unsettled.append(receipt)
            host.out.append(Send(peer=host.owner, message=receipt))
            self._given = {v: sha256 for v, sha256 in self._given.items() if v not in self._updated}
            self._previous = sha256_of(signed.body)
            self._next_step += 1

    def _claim(self, pending: _PendingReceipt) -> StepReceipt:
        """Builds the body of the next step's receipt."""
        host = self._host
        return StepReceipt(
            session=host.stored_in,
            peer=host.me,
            incarnation=host.incarnation,
            instance=host.instance,
            step=self._next_step,
            grad_scale=pending.grad_scale,
            states=pending.states,
            received=_ordered(pending.received),
            sent=_ordered(pending.sent),
            previous=self._previous,
            audit=SessionId("") if host.stored_in == host.session else host.session,
            numeric_class=host.numeric_class,
            record=self._record,
            given=self._given,
            rows=_ordered(pending.rows),
            valid_targets=pending.valid_targets,
            squares=pending.squares,
            constant=self._constant,
            losses=_ordered(pending.losses),
            not_finite=frozenset(pending.not_finite),
        )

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


def _ordered[Key, Value](values: Mapping[Key, Mapping[int, Value]]) -> dict[Key, tuple[Value, ...]]:
    """Turns each mapping by microbatch number into a tuple in microbatch order."""
    return {key: tuple(value for _, value in sorted(by_index.items())) for key, by_index in values.items()}
