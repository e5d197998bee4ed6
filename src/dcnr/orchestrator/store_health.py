"""Detects a stalled store from the small reads and writes with which an orchestrator renews its lease and watches those of others.

Other calls say less: a checkpoint may take minutes on a healthy store.
"""

from __future__ import annotations

from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import Instant

READS, WRITES = "does not answer", "accepts no writes"
"""The two kinds of probes. Each value is the phrase that describes a store which completes no such probe."""
STALLED, RECOVERED = "store_stalled", "store_recovered"
"""Event kinds for the begin and end of a stall. They go to the followers of all sessions."""


class StoreHealth:
    """Emits one event when no read, or no write, has completed for ``store_patience_s``, and one when both are timely again."""

    def __init__(self, effects: Effects) -> None:
        self.stalled = ""
        """Description of the store's current stall; '' = the store is healthy."""
        self.is_disk_full = False
        """Whether only the reserve is left on the store's disk."""
        self.has_refused_write = False
        """Whether the store has refused a write for lack of space, and has accepted none since."""
        self._effects = effects
        self._pending: dict[str, tuple[Instant, str]] = {}
        """Start time and newest error of the probes since the last success, per kind of probe."""
        self._slow: set[str] = set()
        """Kinds of store probes (reads, writes) whose last success came late. A stall is not over while there is one."""
        self._since = effects.awake
        """When the stall began."""

    @property
    def is_full(self) -> bool:
        return self.is_disk_full or self.has_refused_write

    @property
    def in_doubt(self) -> bool:
        """Whether the store has stalled, or a probe is so late that it may have."""
        return bool(self.stalled) or self._is_late(READS, 0.5) or self._is_late(WRITES, 0.5)

    def tried(self, kind: str) -> None:
        """Records the start of a probe, and reports a stall if earlier probes are overdue."""
        self._pending.setdefault(kind, (self._effects.awake, ""))
        if self.stalled or not (overdue := self._overdue()):
            return
        # If both fail, the first write may have begun a round earlier.
        kind = READS if self._is_late(READS, 0.5) else overdue[0]
        self._since, error = self._pending[kind]
        self.stalled = f"the store {kind}" + (f" ({error})" if error else "")
        self._effects.emit(STALLED, None, {"reason": self.stalled})

    def answered(self, kind: str, error: str) -> None:
        """Records the end of a probe; ``error`` '' = it succeeded."""
        if error:
            self._pending[kind] = self._pending.get(kind, (self._effects.awake, ""))[0], error
            return
        if kind == WRITES:
            self.has_refused_write = False
        self._slow = self._slow | {kind} if self._is_late(kind, 1.0) else self._slow - {kind}
        self._pending.pop(kind, None)
        if self.stalled and not self._slow and not self._overdue():
            self.stalled = ""
            self._effects.emit(RECOVERED, None, {"took_s": round(self._effects.awake - self._since, 1)})

    def _overdue(self) -> list[str]:
        return [kind for kind in (READS, WRITES) if self._is_late(kind, 1.0)]

    def _is_late(self, kind: str, share: float) -> bool:
        """Whether no probe of a kind has succeeded for this fraction of ``store_patience_s``."""
        effects = self._effects
        return (
            kind in self._pending and effects.awake - self._pending[kind][0] >= share * effects.limits.store_patience_s
        )
