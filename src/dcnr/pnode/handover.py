"""Graceful handover of a PNode's work when it shuts down, a producer of the community drains it, or the volunteer pauses it."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.base.limits import Limits
from dcnr.ids import SessionId
from dcnr.pnode.hosting.tickets import Hosts
from dcnr.pnode.links import LinkManager
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Emit, Exit, Instant, Send


class Handover:
    """Tracks shutdown, drain and pause, and their deadlines. ``announce`` tells the orchestrators of a change."""

    def __init__(
        self, hosts: Hosts, links: LinkManager, limits: Limits, out: list[Effect], announce: Callable[[], None]
    ) -> None:
        self._hosts = hosts
        self._links = links
        self._limits = limits
        self._out = out
        self._announce = announce
        self.ended = False
        """Whether the process has begun to exit."""
        self.reason = ""
        """Why the process will exit after the handover; '' = no shutdown was requested."""
        self._end_by: Instant | None = None
        self._unlinked_end_by: Instant | None = None
        """When a departing PNode without any orchestrator exits. One that has just restarted is reached before that."""
        self.drained = False
        self.paused = False
        self.rest = ""
        """The status sentence of the paused PNode."""
        self._paused_at: Instant | None = None
        self.stopped = False
        """Whether the paused PNode has dropped its remaining sessions."""
        self._staying: set[SessionId] = set()
        """Sessions that cannot move elsewhere, for which a leaving PNode does not wait."""

    @property
    def hands_over(self) -> bool:
        return self.drained or self.paused or bool(self.reason)

    @property
    def away(self) -> str:
        """Why this PNode accepts no new work, worded for other peers; '' = it accepts work."""
        if self.paused:
            return "its owner has paused this PNode"
        return "this PNode ends" if self.reason else "this PNode is drained" if self.drained else ""

    def drain(self, on: bool) -> None:
        self.drained = on
        self._announce()

    def pause(self, now: Instant, on: bool, rest: str) -> None:
        self.rest = rest
        if on == self.paused:
            return
        self.paused, self.stopped, self._staying = on, False, set()
        self._paused_at = now if on else None
        self._announce()

    def depart(self, now: Instant, reason: str) -> None:
        """Starts a graceful shutdown, which ends when all training sessions have moved away. A second request exits at once."""
        if self.reason:
            self.end(reason)
            return
        self.reason = reason
        self._staying = set()
        self._end_by = Instant(now + self._limits.leave_patience_s)
        if waits_for := self._waits_for():
            self._out.append(Emit(kind="departing", data={"reason": reason, "waits_for": sorted(waits_for)}))
        self._announce()

    def move_refused(self, session: SessionId) -> None:
        """Stops waiting for a session for which the owner has found no other PNode."""
        self._staying.add(session)

    def _waits_for(self) -> set[SessionId]:
        """Returns the sessions that must still move to other PNodes before this one shuts down or pauses."""
        return {host.session for host in self._hosts.values() if not host.temporary} - self._staying

    @property
    def _stop_by(self) -> Instant | None:
        """Deadline at which a paused PNode drops the sessions that have not moved elsewhere."""
        if self._paused_at is None:
            return None
        updates = any(host.tickets.contributed for host in self._hosts.values())
        return Instant(self._paused_at + (self._limits.pause_patience_s if updates else self._limits.leave_patience_s))

    def deadline(self) -> tuple[Instant | None, ...]:
        return self._end_by, self._unlinked_end_by, self._stop_by if self._hosts else None

    def time_passed(self, now: Instant) -> None:
        by = self._end_by
        if by is not None:
            if self._links.orchestrators():
                self._unlinked_end_by = None
            elif self._unlinked_end_by is None:
                self._unlinked_end_by = Instant(now + self._limits.dial_timeout_s)
            if min(by, self._unlinked_end_by or by) <= now or not self._waits_for():
                self.end(self.reason)
        by = self._stop_by
        if self.ended or by is None or not self._hosts or (by > now and self._waits_for()):
            return
        # The volunteer needs the machine, so drop the sessions that could not move, as a shutdown would.
        self.stopped = True
        for host in list(self._hosts.values()):
            self._hosts.drop(host)
        self._announce()

    def end(self, reason: str, code: int = 0) -> None:
        """End the process at once."""
        if self.ended:
            return
        self.ended = True
        for peer in dict.fromkeys(self._links.orchestrators()):
            self._out.append(Send(peer=peer, message=m.Leave(reason=reason)))
        self._out.append(Exit(code=code, reason=reason))
