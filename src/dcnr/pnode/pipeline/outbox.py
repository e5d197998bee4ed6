"""Reliable delivery of activations and gradients to other pipeline stages.

With ``--redundancy 2`` each receiver has a *twin*, which gets the same tensors. A twin holds its own tensors back until failover.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from dcnr.ids import Incarnation, PeerId
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Handle, Instant, Release, Send, TensorRef
from dcnr.protocol.messages import Direction, FrameStatus

FrameKey = tuple[int, Direction, int, int]
"""(edge, direction, step, microbatch): together with the host's instances, the key of a frame that is consumed once."""


@dataclass(slots=True, kw_only=True)
class _UnackedFrame:
    """A tensor frame that its receiver has not acknowledged."""

    peer: PeerId
    frame: m.TensorFrame
    again_at: Instant | None = None
    """Time at which to resend a tensor whose receiver had no ticket for the session (``NO_TICKET``), which may be on its way."""
    pause_s: float = 0.1


class Outbox:
    """Sends a host's tensor frames, and retransmits each on every new connection until it is acknowledged."""

    def __init__(self, host: Assignment) -> None:
        self._host = host
        self._microbatches = host.recipe.microbatches
        self._pending: dict[tuple[PeerId, FrameKey], _UnackedFrame] = {}
        self._targets: Counter[Handle] = Counter()
        """Per sent tensor, the number of receivers (a host and its twin) that have yet to acknowledge it. At 0 it is freed."""
        self._twins = {twin.peer: twin.twin for twin in host.tickets.twins}
        self._moved: dict[PeerId, PeerId] = {}
        """For each lost PNode, its twin (redundant host) that has taken over its stage and now gets its tensors."""
        self._held_back = host.tickets.held_back
        self._newest = 0
        """Index, across steps, of the newest microbatch whose outputs this PNode keeps unsent as a twin (a stage's standby host)."""

    def send(
        self, peer: PeerId, edge: int, direction: Direction, step: int, microbatch: int, tensor: TensorRef
    ) -> None:
        """Sends an activation or gradient to another PNode and its twin, and takes over the reference to the tensor."""
        peer = self.successor(peer)
        targets = (peer, self._twins[peer]) if peer in self._twins else (peer,)
        self._targets[tensor.handle] = len(targets)
        for target in targets:
            self._add(target, edge, direction, step, microbatch, tensor)
        if self._held_back:
            self._forget_old(step * self._microbatches + microbatch)

    def successor(self, peer: PeerId) -> PeerId:
        """Returns the PNode that now hosts the stage of ``peer``: ``peer`` itself, or the twin that replaced it."""
        while peer in self._moved:
            peer = self._moved[peer]
        return peer

    def _add(
        self, peer: PeerId, edge: int, direction: Direction, step: int, microbatch: int, tensor: TensorRef
    ) -> None:
        host = self._host
        neighbour = host.neighbours.get(peer)
        frame = m.TensorFrame(
            session=host.session,
            edge=edge,
            direction=direction,
            step=step,
            microbatch=microbatch,
            source_instance=host.instance,
            target_instance=host.instance,
            target_incarnation=neighbour.incarnation if neighbour else Incarnation(boot=0, nonce=""),
            tensor=tensor,
        )
        pending = _UnackedFrame(peer=peer, frame=frame)
        self._pending[peer, (edge, direction, step, microbatch)] = pending
        if not self._held_back:
            self._send(pending)

    def _forget_old(self, number: int) -> None:
        """Drops the outputs that a twin (standby host) keeps for failover, once their microbatches are done on all stages."""
        self._newest = max(self._newest, number)
        oldest = self._newest - self._host.tickets.window
        for key in [key for key, p in self._pending.items() if self._number(p.frame) <= oldest]:
            self._release(key)

    def _number(self, frame: m.TensorFrame) -> int:
        return frame.step * self._microbatches + frame.microbatch

    def replaced(self, lost: PeerId, by: PeerId) -> None:
        """Handles the loss of a host or twin. ``by`` is the twin that takes over and sends its held-back frames; '' = ``lost`` was a twin."""
        if by:
            self._moved[lost] = by
        self._twins = {peer: twin for peer, twin in self._twins.items() if lost not in (peer, twin)}
        for key in [key for key in self._pending if key[0] == lost]:
            self._release(key)
        if by == self._host.me:
            self._held_back = False
            for pending in self._pending.values():
                self._send(pending)

    def _send(self, pending: _UnackedFrame) -> None:
        pending.again_at = None
        self._host.out.append(Send(peer=pending.peer, message=pending.frame))

    def link_up(self, peer: PeerId) -> None:
        """Retransmits the frames that an earlier connection to ``peer`` may have lost."""
        for pending in self._pending.values():
            if pending.peer == peer and not self._held_back:
                self._send(pending)

    def waits_for(self) -> set[PeerId]:
        """Returns the peers that have yet to acknowledge a tensor from this stage, and to which a connection is therefore needed."""
        return set() if self._held_back else {pending.peer for pending in self._pending.values()}

    def answered(self, now: Instant, peer: PeerId, ack: m.FrameAck) -> None:
        host = self._host
        key = peer, (ack.edge, ack.direction, ack.step, ack.microbatch)
        pending = self._pending.get(key)
        if pending is None:
            return
        match ack.status:
            case FrameStatus.NO_TICKET if host.serving:
                # Nothing is opened before all hosts have tickets, so the receiver must have dropped its own.
                self._release(key)
                self._fail(ack, "ticket", f"{peer} has dropped its ticket")
            case FrameStatus.NO_TICKET:
                pending.again_at = Instant(now + pending.pause_s)
                pending.pause_s = min(2 * pending.pause_s, host.limits.redial_most_s)
            case FrameStatus.ACCEPTED | FrameStatus.DUPLICATE | FrameStatus.STALE | FrameStatus.REFUSED:
                self._release(key)
                if ack.status is FrameStatus.REFUSED:
                    self._fail(ack, "compute", f"{peer} refused: {ack.reason}")

    def _release(self, key: tuple[PeerId, FrameKey]) -> None:
        handle = self._pending.pop(key).frame.tensor.handle
        self._targets[handle] -= 1
        if not self._targets[handle]:
            del self._targets[handle]
            self._host.out.append(Release(handles=(handle,)))

    def _fail(self, ack: m.FrameAck, cause: str, reason: str) -> None:
        edge = self._host.model.definition.edges[max(ack.edge, 0)]
        self._host.fail(edge.source, ack.step, ack.microbatch, cause, reason)

    def send_again(self, now: Instant) -> Instant | None:
        """Retransmits the frames whose backoff after ``NO_TICKET`` has ended. Returns the time of the next retry."""
        for pending in self._pending.values():
            if pending.again_at is not None and pending.again_at <= now:
                self._send(pending)
        return min((frame.again_at for frame in self._pending.values() if frame.again_at is not None), default=None)

    def clear(self) -> list[Handle]:
        """Drops all frames. Returns their handles, which the caller releases."""
        handles = list(self._targets)
        self._pending, self._targets = {}, Counter()
        return handles
