"""Receipts of pipeline-parallel training: a PNode's signed claim about each step that it has computed.

A claim names all inputs and outputs of the PNode in the step, mostly by hash: the examples and tensors received, the tensors sent, and
the states after the step. Receipts form a hash chain, so one signature covers all earlier steps. A tensor sent between two PNodes is in the
claims of both. So anybody who has these data can recompute the step without trusting a claim about the PNode's inputs.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass, field
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.ids import Incarnation, Instance, PeerId, SessionId, Sha256, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.model import Segment
from dcnr.protocol.messages.frames import Direction

RECEIPT = "receipt"
"""Signature purpose (domain separator) of a receipt."""

STORED = "stored state"
"""Signature purpose (domain separator) of a :class:`StoredStateClaim`."""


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
