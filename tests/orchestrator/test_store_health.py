"""When an orchestrator calls its store stalled, and when recovered."""

from __future__ import annotations

from types import SimpleNamespace

from dcnr.base.limits import Limits
from dcnr.orchestrator.store_health import READS, RECOVERED, STALLED, WRITES, StoreHealth


def test_a_store_that_stays_slow_is_reported_once() -> None:
    """Lease renewals are written one at a time, so a write of 7 s answers all probes of these seconds."""
    told = []
    effects = SimpleNamespace(limits=Limits(), awake=0, emit=lambda kind, *_: told.append((effects.awake, kind)))
    health = StoreHealth(effects)
    for effects.awake in range(60):
        health.tried(READS)
        health.answered(READS, "")
        health.tried(WRITES)
        if effects.awake % 7 == 6 or effects.awake > 48:
            health.answered(WRITES, "")
    assert told == [(5, STALLED), (49, RECOVERED)]
