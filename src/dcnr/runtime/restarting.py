"""Restarts the processes of a local network that have ended."""

from __future__ import annotations

import signal
from collections.abc import Callable
from dataclasses import dataclass, field

from dcnr.runtime.supervisor import Child, LocalNetwork

_RESTART_PAUSE_S = 1.0
"""Pause before a dead process is restarted. It doubles each time the process ends immediately. After SIGTERM there is no
pause."""
_AT_ONCE_S = 10.0
"""A process that ends within this time after its start has ended immediately."""
_AT_ONCE_MOST = 5
"""After this many immediate ends in a row, a process is not restarted any more."""


@dataclass(slots=True)
class Restarts:
    """Decides when a child that has ended is restarted. It does not read a clock."""

    at_once: int = 0
    """Number of consecutive ends immediately after a start."""

    def pause_s(self, *, code: int, was_ready: bool, lived_s: float) -> float | None:
        """Pause before the restart; ``None`` = no restart. ``code`` is the exit code, or minus the number of a signal."""
        told_to_end = code in (0, -signal.SIGKILL)
        if was_ready and (told_to_end or lived_s > _AT_ONCE_S):
            self.at_once = 0
            return 0.0 if code == 0 else _RESTART_PAUSE_S
        self.at_once += 1
        if self.at_once >= _AT_ONCE_MOST:
            return None
        return _RESTART_PAUSE_S * 2.0 ** (self.at_once - 1)


@dataclass(slots=True)
class _Place:
    """A place in the network with its current process."""

    child: Child
    restarts: Restarts = field(default_factory=Restarts)
    due_at: float | None = None
    """When the process is restarted, if it has ended."""
    given_up: bool = False
    told_ready: bool = True


class Restarter:
    """Restarts a network's children when they end, and reports it. Call :meth:`look` often; it only waits if somebody has killed the
    server from which processes are forked (:mod:`~dcnr.runtime.forks`)."""

    def __init__(self, network: LocalNetwork, tell: Callable[[str], None]) -> None:
        self._network = network
        self._tell = tell
        self._places = [_Place(child) for child in network.children]

    def look(self, now: float) -> None:
        """Check all processes. ``now`` is on the monotonic clock."""
        for place in self._places:
            child = place.child
            if place.given_up:
                continue
            if child.running:
                if child.look() and not place.told_ready:
                    place.told_ready = True
                    self._network.record()
                    self._tell(f"{child.title} is running again (process {child.pid})")
            elif place.due_at is None:
                self._ended(place, now)
            elif now >= place.due_at:
                place.child = self._network.start_again(child)
                place.due_at, place.told_ready = None, False

    def _ended(self, place: _Place, now: float) -> None:
        child = place.child
        code = child.process.returncode
        how = f"{child.title} (process {child.pid}) ended with {signal.Signals(-code).name if code < 0 else code}"
        pause_s = place.restarts.pause_s(code=code, was_ready=child.look(), lived_s=now - child.started_at)
        if pause_s is None:
            place.given_up = True
            last = child.last_words().splitlines()[-1:]
            self._tell(
                f"{how}, {_AT_ONCE_MOST} times in a row immediately after its start. It is not restarted any more. "
                f"Its log {child.log} ends with: {last[0] if last else 'nothing'}"
            )
            return
        place.due_at = now + pause_s
        self._tell(f"{how}: restarting" + (f" in {pause_s:g} s" if pause_s else ""))
