"""Restarts the processes of a local network that have ended."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from dcnr.base.platform import processes
from dcnr.runtime.local.supervisor import Child, LocalNetwork

_RESTART_PAUSE_S = 1.0
"""Backoff before a dead process is restarted. It doubles with each early exit. After SIGTERM there is none."""
_EARLY_EXIT_S = 10.0
"""A supervised process that exits within this many seconds of its start counts as crash-looping, unless it was told to end."""
_EARLY_EXITS_MOST = 5
"""After this many early exits in a row, a process is not restarted any more."""


@dataclass(slots=True)
class Restarts:
    """Decides when a child that has ended is restarted. It does not read a clock."""

    early_exits: int = 0
    """Number of consecutive exits right after a start."""

    def pause_s(self, *, code: int, was_ready: bool, lived_s: float) -> float | None:
        """Pause before the restart; ``None`` = no restart. ``code`` is the exit code, or minus the number of a signal."""
        told_to_end = code in (0, -processes.KILL)
        if was_ready and (told_to_end or lived_s > _EARLY_EXIT_S):
            self.early_exits = 0
            return 0.0 if code == 0 else _RESTART_PAUSE_S
        self.early_exits += 1
        if self.early_exits >= _EARLY_EXITS_MOST:
            return None
        return _RESTART_PAUSE_S * 2.0 ** (self.early_exits - 1)


@dataclass(slots=True)
class _Supervised:
    """One orchestrator, PNode or gateway of a local network across its restarts: its current process and its backoff."""

    child: Child
    restarts: Restarts = field(default_factory=Restarts)
    due_at: float | None = None
    """When the process is restarted, if it has ended."""
    given_up: bool = False
    ready_reported: bool = True


class Restarter:
    """Restarts the children of a local network when they end, and reports it. Call :meth:`poll` often; it only blocks if the fork server
    was killed (:mod:`~dcnr.runtime.local.forks`)."""

    def __init__(self, network: LocalNetwork, report: Callable[[str], None]) -> None:
        self._network = network
        self._report = report
        self._slots = [_Supervised(child) for child in network.children]

    def poll(self, now: float) -> None:
        """Check all processes. ``now`` is on the monotonic clock."""
        for slot in self._slots:
            child = slot.child
            if slot.given_up:
                continue
            if child.running:
                if child.poll_ready() and not slot.ready_reported:
                    slot.ready_reported = True
                    self._network.record()
                    self._report(f"{child.title} is running again (process {child.pid})")
            elif slot.due_at is None:
                self._ended(slot, now)
            elif now >= slot.due_at:
                slot.child = self._network.start_again(child)
                slot.due_at, slot.ready_reported = None, False

    def _ended(self, slot: _Supervised, now: float) -> None:
        child = slot.child
        code = child.process.returncode
        how = f"{child.title} (process {child.pid}) ended with {processes.exit_reason(code)}"
        pause_s = slot.restarts.pause_s(code=code, was_ready=child.poll_ready(), lived_s=now - child.started_at)
        if pause_s is None:
            slot.given_up = True
            last = child.log_tail().splitlines()[-1:]
            self._report(
                f"{how}, {_EARLY_EXITS_MOST} times in a row immediately after its start. It is not restarted any more. "
                f"Its log {child.log} ends with: {last[0] if last else 'nothing'}"
            )
            return
        slot.due_at = now + pause_s
        self._report(f"{how}: restarting" + (f" in {pause_s:g} s" if pause_s else ""))
