"""The handshake by which a new owner takes over the hosts of a running session.

A change of owner loses no results: hosts keep every report that a new owner may need, resend them, and then send what the reports do not
contain.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from dcnr.ids import Incarnation, Instance, PeerId
from dcnr.orchestrator.community.access import SessionAccess
from dcnr.orchestrator.session_log import SessionLog
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked, Flows


@dataclass(slots=True, kw_only=True)
class Adoption:
    """The answers of a session's hosts to a takeover. Hosts that are still ``waiting`` at ``until`` count as lost."""

    waiting: set[PeerId]
    until: Instant
    answers: dict[PeerId, m.Adopted] = field(default_factory=dict)
    reports: list[tuple[PeerId, m.Message]] = field(default_factory=list)
    """The progress reports that hosts have sent to the new owner during a takeover, for replay: in order of arrival, each at least once."""

    def snapshot_at(self, storing: Collection[PeerId]) -> int:
        """The step of the snapshot that all hosts with states to store (``storing``) plan or have stored; 0 = there is none."""
        planned = {self.answers[peer].snapshot_at for peer in storing}
        return planned.pop() if len(planned) == 1 else 0


@dataclass(frozen=True, slots=True, kw_only=True)
class HostProgress:
    """The training progress that all hosts of a session have reached, as a new owner reconstructs it."""

    done_step: int
    """The newest step that the new owner of a session takes as done. The hosts have resent their reports of all later ones."""
    last_opened: tuple[int, int] | None
    """The newest (step, microbatch) that the previous owner had started in the pipeline, after all earlier ones; ``None`` = none is open."""
    losses: Mapping[int, float]
    """The training loss of each step after the newest checkpoint, up to ``done_step``."""
    scales: Mapping[int, float]


class Takeover:
    """Asks the hosts of a session to accept its new owner. After a start of this orchestrator, hosts get some time to reconnect."""

    def __init__(
        self, log: SessionLog, access: SessionAccess, hosts: Mapping[PeerId, Incarnation], snapshot_token: str = ""
    ) -> None:
        self._effects = effects = log.effects
        patience_s = max(effects.limits.red_after_s, effects.started_at + effects.limits.recover_wait_s - effects.now)
        self.adoption = Adoption(waiting=set(hosts), until=Instant(effects.now + patience_s))
        self._log, self._id, self._hosts, self._snapshot_token = log, log.id, hosts, snapshot_token
        self._access = access
        self._one_is_enough = log.state.two_updaters
        self._then: Callable[[bool], None] = lambda accepted: None

    async def accepted(self, flows: Flows) -> bool:
        """Send ``Adopt``, with retries in ``flows``, and return whether all hosts have accepted; of two updaters, one is enough. The result
        is false as soon as a host is gone or has not answered in time."""

        def ask(then: Callable[[bool], None]) -> None:
            self._then = then
            flows.start(self._ask())
            self._notice_loss()

        return await Asked[bool](ask)

    async def _ask(self) -> None:
        """Resend ``Adopt`` to the hosts that have not answered, until the deadline."""
        while waiting := sorted(self.adoption.waiting):
            if self._effects.now >= self.adoption.until:
                self._effects.emit("not_adopted", self._id, {"peers": waiting})
                self._end(self._one_is_enough and bool(self.adoption.answers))
                return
            for peer in waiting:
                self._send(peer)
            await self._effects.pause(self._effects.limits.resend_after_s)

    def _end(self, accepted: bool) -> None:
        then, self._then = self._then, lambda accepted: None
        self.adoption.waiting.clear()
        then(accepted)

    def tolerate_loss(self, peer: PeerId) -> bool:
        """Handle a lost PNode. Returns whether it is one of two updaters, so that the takeover goes on with the other one."""
        if not self._one_is_enough or peer not in self._hosts:
            return False
        self.adoption.waiting.discard(peer)
        self.adoption.answers.pop(peer, None)
        if not self.adoption.waiting:
            self._end(bool(self.adoption.answers))
        return True

    def _send(self, peer: PeerId) -> None:
        node = self._effects.nodes.usable(peer)
        if node is not None and node.descriptor.incarnation == self._hosts[peer] and self._access.admits(peer):
            message = m.Adopt(
                session=self._id,
                epoch=self._log.state.epoch,
                owner=self._effects.author.peer,
                acquire=self._log.acquired,
                token=self._effects.token(f"objects/{self._id}/read"),
                authority=self._log.state.authority,
                batched=not self._log.state.twins,
                shelf_token=self._snapshot_token,
            )
            self._effects.send(peer, message)

    def _notice_loss(self) -> None:
        """Fail the takeover early if a host is lost or may not read the session, and all others are back, because a rollback is then certain."""
        nodes = [self._effects.nodes.get(peer) for peer in self._hosts]
        here = all(node is not None and (node.usable or node.gone) for node in nodes)
        lost = [
            peer
            for peer, incarnation in self._hosts.items()
            if self._effects.nodes.is_lost(peer, incarnation) or self._access.bars(peer)
        ]
        if here and not all(map(self.tolerate_loss, lost)):
            self._end(False)

    def link_up(self, peer: PeerId) -> None:
        if peer in self.adoption.waiting:
            self._send(peer)
            self._notice_loss()

    def answered(self, peer: PeerId, message: m.Adopted) -> None:
        adoption = self.adoption
        if message.epoch != self._log.state.epoch or peer not in adoption.waiting:
            return
        if self._effects.nodes[peer].descriptor.incarnation != self._hosts[peer]:
            return
        adoption.waiting.discard(peer)
        adoption.answers[peer] = message
        if not adoption.waiting:
            self._end(True)

    def report(self, peer: PeerId, message: m.Message) -> None:
        """Keep a host's report for replay. Read failures from before the host accepted are dropped: it retries with the new owner."""
        unread = isinstance(message, m.TaskFailed) and message.cause in ("data", "state")
        if not (unread and peer in self.adoption.waiting):
            self.adoption.reports.append((peer, message))


def untouched(adoption: Adoption, instance: Instance, base_step: int) -> bool:
    """Whether no host has begun to compute in placement ``instance``, so that a new owner may still send the missing tickets. If one has
    reports or a planned snapshot, the hosts without a ticket must have been released."""
    here = [a for a in adoption.answers.values() if a.instance == instance]
    begun = any(a.open_microbatches or a.snapshot_at or any(v != base_step for _, v in a.versions) for a in here)
    return not begun and not adoption.reports
