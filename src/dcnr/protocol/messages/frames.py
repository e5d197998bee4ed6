"""Activations and gradients that travel between pipeline stages, and their acknowledgments."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum

from dcnr.ids import Incarnation, Instance, SessionId
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages.base import Message


class Direction(IntEnum):
    FORWARD = 0
    BACKWARD = 1


class FrameStatus(IntEnum):
    ACCEPTED = 0
    DUPLICATE = 1
    STALE = 2
    """The frame belongs to an older placement and was dropped."""
    NO_TICKET = 3
    """The receiver does not know the session or VNode. The frame is sent again later, because a ticket may be on its way."""
    REFUSED = 4
    """The frame has a wrong dtype, shape or edge."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorFrame(Message):
    """A tensor on an edge: activations in its direction, gradients in the opposite one. The key (session, both instances, edge, direction,
    step, microbatch) is delivered at least once and consumed once. The same key with another digest is a divergence."""

    session: SessionId
    edge: int
    """Index of the tensor's edge in the model; negative = a model output that goes to the orchestrator (``Tickets.results``)."""
    direction: Direction
    step: int
    microbatch: int
    source_instance: Instance
    target_instance: Instance
    target_incarnation: Incarnation
    tensor: TensorRef

    def ack(self, status: FrameStatus, reason: str = "") -> FrameAck:
        """Returns the acknowledgment of this frame, which repeats its key."""
        key = ("session", "edge", "direction", "step", "microbatch", "source_instance", "target_instance")
        return FrameAck(**{name: getattr(self, name) for name in key}, status=status, reason=reason)


@dataclass(frozen=True, slots=True, kw_only=True)
class FrameAck(Message):
    session: SessionId
    edge: int
    direction: Direction
    step: int
    microbatch: int
    source_instance: Instance
    target_instance: Instance
    status: FrameStatus
    reason: str = ""
