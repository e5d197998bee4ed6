"""Receipts of pipeline-parallel training: a PNode's signed claim about each step that it has computed.

A claim names all inputs and outputs of the PNode in the step, mostly by hash: the examples and tensors received, the tensors sent, and
the states after the step. Accounts form a hash chain, so one signature covers all earlier steps. A tensor sent between two PNodes is in the
claims of both. So anybody who has these data can recompute the step without trusting a claim about the PNode's inputs.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass, field
from functools import partial
from typing import Any, TypeVar

from dcnr.ids import Incarnation, Instance, PeerId, SessionId, Sha256, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.network import Segment
from dcnr.protocol.frames import Direction
from dcnr.session.documents import field_values, parsing

RECEIPT = "receipt"
"""Signature purpose (domain separator) of a receipt."""

STORED = "stored state"
"""Signature purpose (domain separator) of a :class:`StoredStateClaim`."""

Key = TypeVar("Key")
Value = TypeVar("Value")
DirectedEdge = tuple[int, Direction]
"""Edge of the model with a direction: forward for activations, backward for gradients."""


def directed_edges(peer: PeerId, segments: tuple[Segment, ...]) -> tuple[set[DirectedEdge], set[DirectedEdge]]:
    """Returns the directed edges along which a host receives from other PNodes in a microbatch, and those along which it sends."""
    enters = {edge: segment.host for segment in segments for edge in segment.in_edges}
    leaves = {edge: segment.host for segment in segments for edge in segment.out_edges}
    received: set[DirectedEdge] = set()
    sent: set[DirectedEdge] = set()
    for segment in segments:
        if segment.host == peer:
            received |= {(edge, Direction.FORWARD) for edge in segment.in_edges if leaves[edge] != peer}
            received |= {(edge, Direction.BACKWARD) for edge in segment.grads_in if enters[edge] != peer}
            sent |= {(edge, Direction.FORWARD) for edge in segment.out_edges if enters[edge] != peer}
            sent |= {(edge, Direction.BACKWARD) for edge in segment.grads_out if leaves[edge] != peer}
    return received, sent


@dataclass(frozen=True, slots=True, kw_only=True)
class StepReceipt:
    """Inputs and results of one step on one host: the body of a receipt. ``received`` and ``sent`` have a hash per microbatch."""

    session: SessionId
    peer: PeerId
    incarnation: Incarnation
    instance: Instance
    step: int
    grad_scale: float
    """Gradient clipping factor that the session's owner has sent."""
    states: Mapping[VNodeId, Sha256]
    """Hash of the state object of each VNode that the step has updated."""
    received: Mapping[DirectedEdge, tuple[Sha256, ...]]
    sent: Mapping[DirectedEdge, tuple[Sha256, ...]]
    previous: Sha256 = Sha256("")
    """Hash of the host's receipt for the step before, which chains them; empty for the first one after a placement."""
    audit: SessionId = SessionId("")
    """Id of the audit that recomputed the step; empty for the original training step."""
    numeric_class: str = ""
    """Numeric class of the PNode. Only machines of one class compute the same bits."""
    record: Sha256 = Sha256("")
    """Hash of the session's record in the ticket, which includes the recipe."""
    given: Mapping[VNodeId, Sha256] = field(default_factory=dict)
    """Hashes of the starting states from the host's ticket that this step has read: all in the first step after a placement, later only
    those that are never updated. Empty hash = the state follows from the seed."""
    rows: Mapping[str, tuple[Sha256, ...]] = field(default_factory=dict)
    """Hash of each microbatch's examples, by dataset column."""
    valid_targets: Mapping[VNodeId, int] = field(default_factory=dict)
    """Number of valid targets in the whole step for each loss VNode, as sent by the owner."""
    squares: Mapping[VNodeId, float] = field(default_factory=dict)
    """Squared gradient norm of each VNode, if the owner clips by the global norm. Non-finite values are left out."""
    constant: Mapping[VNodeId, Sha256] = field(default_factory=dict)
    """Hash of the state object of each VNode that is never updated."""
    losses: Mapping[VNodeId, tuple[str, ...]] = field(default_factory=dict)
    """Loss of each microbatch for each loss VNode, in ``float.hex`` format."""
    not_finite: frozenset[VNodeId] = frozenset()
    """VNodes whose gradients or new weights are not finite."""

    def to_bytes(self) -> bytes:
        edges = {"received": _listed(self.received), "sent": _listed(self.sent)}
        others = {"incarnation": astuple(self.incarnation), "not_finite": sorted(self.not_finite)}
        return json_bytes(field_values(self) | edges | others)

    @property
    def id(self) -> Sha256:
        return sha256_of(self.to_bytes())

    @property
    def after(self) -> Mapping[VNodeId, Sha256]:
        """Hash of the state object of each VNode after the step, as it would be stored."""
        return {**self.constant, **self.states}

    @property
    def result(self) -> tuple[object, ...]:
        """Outputs of the step, which must be equal in any two computations on the same inputs."""
        return self.after, self.sent, self.squares, self.losses, self.not_finite

    @staticmethod
    def from_bytes(data: bytes) -> StepReceipt:
        """Parses the body of a receipt. Raises :class:`ProtocolError` if it is malformed or cannot be serialized again."""
        with parsing("receipt"):
            value = json.loads(data.decode())
            boot, nonce = value["incarnation"]
            claim = StepReceipt(
                session=SessionId(str(value["session"])),
                peer=PeerId(str(value["peer"])),
                incarnation=Incarnation(boot=int(boot), nonce=str(nonce)),
                instance=Instance(int(value["instance"])),
                step=int(value["step"]),
                grad_scale=float(value["grad_scale"]),
                states={VNodeId(str(v)): Sha256(str(sha256)) for v, sha256 in value["states"].items()},
                received=_mapped(value["received"]),
                sent=_mapped(value["sent"]),
                previous=Sha256(str(value["previous"])),
                audit=SessionId(str(value["audit"])),
                numeric_class=str(value["numeric_class"]),
                record=Sha256(str(value["record"])),
                given={VNodeId(str(v)): Sha256(str(sha256)) for v, sha256 in value["given"].items()},
                rows={str(column): tuple(Sha256(str(h)) for h in hashes) for column, hashes in value["rows"].items()},
                valid_targets={VNodeId(str(v)): int(count) for v, count in value["valid_targets"].items()},
                squares={VNodeId(str(v)): float(square) for v, square in value["squares"].items()},
                constant={VNodeId(str(v)): Sha256(str(sha256)) for v, sha256 in value["constant"].items()},
                losses={
                    VNodeId(str(v)): tuple(float.fromhex(loss).hex() for loss in losses)
                    for v, losses in value["losses"].items()
                },
                not_finite=frozenset(VNodeId(str(v)) for v in value["not_finite"]),
            )
            claim.to_bytes()  # JSON may have numbers and characters that nobody could store.
            return claim


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredStateClaim:
    """A host's signed claim that it has stored this state of a VNode. Its receipt for the step must name the same hash."""

    session: SessionId
    instance: Instance
    step: int
    vnode: VNodeId
    sha256: Sha256

    def to_bytes(self) -> bytes:
        return json_bytes([self.session, self.instance, self.step, self.vnode, self.sha256])

    @staticmethod
    def from_bytes(data: bytes) -> StoredStateClaim:
        """Parses a claim. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("statement about a stored state"):
            session, instance, step, vnode, sha256 = json.loads(data)
            return StoredStateClaim(
                session=SessionId(str(session)),
                instance=Instance(int(instance)),
                step=int(step),
                vnode=VNodeId(str(vnode)),
                sha256=Sha256(str(sha256)),
            )


def _listed(directed_edges: Mapping[DirectedEdge, Sequence[Sha256]]) -> list[Any]:
    return [
        [edge, direction.value, list(directed_edges[edge, direction])] for edge, direction in sorted(directed_edges)
    ]


def _mapped(value: Iterable[Any]) -> dict[DirectedEdge, tuple[Sha256, ...]]:
    return {
        (int(edge), Direction(direction)): tuple(Sha256(str(sha256)) for sha256 in sha256s)
        for edge, direction, sha256s in value
    }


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


class Bookkeeper:
    """Records a host's inputs and results, and builds the body of each step's receipt once the step is complete on that host."""

    def __init__(
        self,
        *,
        session: SessionId,
        peer: PeerId,
        incarnation: Incarnation,
        instance: Instance,
        base_step: int,
        parts: int,
        updated: frozenset[VNodeId],
        audit: SessionId,
        numeric_class: str,
        record: Sha256,
        given: Mapping[VNodeId, Sha256],
    ) -> None:
        """Starts recording after ``base_step``. ``parts``: segments times microbatches of a step. ``updated``: VNodes that every step
        updates. ``audit``: empty unless recomputing for an audit. ``given``: state hashes in the ticket."""
        self._claim = partial(StepReceipt, session=session, peer=peer, incarnation=incarnation, instance=instance)
        self._audit = audit
        self._numeric_class = numeric_class
        self._record = record
        self._given = given
        self._constant: dict[VNodeId, Sha256] = {}
        self._parts = parts
        self._updated = updated
        self._next = base_step + 1
        self._previous = Sha256("")
        self._steps: dict[int, _PendingReceipt] = {}

    def loaded(self, vnode: VNodeId, sha256: Sha256) -> None:
        """Records the state hash of a VNode that is never updated."""
        self._constant[vnode] = sha256

    def received(self, directed_edge: DirectedEdge, step: int, microbatch: int, sha256: Sha256) -> None:
        self._of(step).received.setdefault(directed_edge, {})[microbatch] = sha256

    def sent(self, directed_edge: DirectedEdge, step: int, microbatch: int, sha256: Sha256) -> None:
        self._of(step).sent.setdefault(directed_edge, {})[microbatch] = sha256

    def opened(
        self, step: int, microbatch: int, rows: Mapping[str, Sha256], valid_targets: Mapping[VNodeId, int]
    ) -> None:
        pending = self._of(step)
        pending.valid_targets.update(valid_targets)
        for column, sha256 in rows.items():
            pending.rows.setdefault(column, {})[microbatch] = sha256

    def closed(self, step: int) -> None:
        """Records that a segment has finished its last task for a microbatch."""
        self._of(step).closed += 1

    def loss(self, step: int, microbatch: int, cost: VNodeId, loss: float) -> None:
        self._of(step).losses.setdefault(cost, {})[microbatch] = loss.hex()

    def summarized(self, step: int, squares: Mapping[VNodeId, float], not_finite: Iterable[VNodeId]) -> None:
        pending = self._of(step)
        pending.squares.update(squares)
        pending.not_finite.update(not_finite)

    def updated(
        self, step: int, grad_scale: float, states: Iterable[tuple[VNodeId, Sha256]], not_finite: Iterable[VNodeId] = ()
    ) -> None:
        pending = self._of(step)
        pending.grad_scale = grad_scale
        pending.states.update(states)
        pending.not_finite.update(not_finite)

    def complete(self) -> list[StepReceipt]:
        """Returns the receipt bodies of the steps that the host has completed since the last call, in order."""
        made = []
        while (step := self._steps.get(self._next)) is not None:
            if step.closed < self._parts or step.states.keys() != self._updated:
                break
            claim = self._claim(
                step=self._next,
                grad_scale=step.grad_scale,
                states=step.states,
                received=_ordered(step.received),
                sent=_ordered(step.sent),
                previous=self._previous,
                audit=self._audit,
                numeric_class=self._numeric_class,
                record=self._record,
                given=self._given,
                rows=_ordered(step.rows),
                valid_targets=step.valid_targets,
                squares=step.squares,
                constant=self._constant,
                losses=_ordered(step.losses),
                not_finite=frozenset(step.not_finite),
            )
            made.append(claim)
            self._given = {v: sha256 for v, sha256 in self._given.items() if v not in self._updated}
            self._previous = claim.id
            del self._steps[self._next]
            self._next += 1
        return made

    def _of(self, step: int) -> _PendingReceipt:
        return self._steps.setdefault(step, _PendingReceipt())


def _ordered(values: Mapping[Key, Mapping[int, Value]]) -> dict[Key, tuple[Value, ...]]:
    """Turns each mapping by microbatch number into a tuple in microbatch order."""
    return {key: tuple(value for _, value in sorted(by_index.items())) for key, by_index in values.items()}
