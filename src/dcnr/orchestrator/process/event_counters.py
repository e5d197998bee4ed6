"""The counters of an orchestrator, which count its events."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from prometheus_client import CollectorRegistry, Counter

from dcnr.community.trust.ledger import RESULTS
from dcnr.runtime.driver.ports import EventSink

_RECOVERIES = ("rollback", "failover", "reassignment", "correction", "takeover")
_AUDITS = {"audited": "training", "answer_audited": "inference"}


class EventCounters:
    """An :class:`~dcnr.runtime.driver.ports.EventSink` that counts events, and passes them on to ``sink``.

    The counters belong to the process: they start at 0 and never fall. All their series exist from the start, because Prometheus sees no
    increase in the first sample of a series.
    """

    def __init__(self, sink: EventSink) -> None:
        self._sink = sink
        self.registry = CollectorRegistry()
        counter = partial(Counter, registry=self.registry)
        self._steps = counter(
            "dcnr_training_steps", "Training steps that were done, without those that a rollback repeats."
        )
        self._tokens = counter("dcnr_training_tokens", "Targets that entered the loss in those steps.")
        self._replayed = counter("dcnr_training_steps_rolled_back", "Done steps that rollbacks have discarded.")
        self._checkpoints = counter("dcnr_checkpoints", "Committed checkpoints.")
        self._checkpoint_bytes = counter("dcnr_checkpoint_bytes", "Size of the committed checkpoints.")
        self._recoveries = counter("dcnr_recoveries", "Recoveries of sessions that have begun.", ("kind",))
        self._recovery_s = counter("dcnr_recovery_seconds", "Time from the loss of hosts to the next new step.")
        self._audits = counter("dcnr_audits", "Audits that have ended.", ("kind", "result"))
        for kind in _RECOVERIES:
            self._recoveries.labels(kind)
        for kind in _AUDITS.values():
            for result in RESULTS:
                self._audits.labels(kind, result)
        self._adopted: tuple[str | None, int] = None, 0
        """Session and step of the newest adoption. It is followed at once by events of steps that the previous owner has counted."""

    def emit(self, kind: str, session: str | None, data: Mapping[str, Any]) -> None:
        self._sink.emit(kind, session, data)
        match kind:
            case "adopted":
                self._adopted = session, data["step"]
            case "step_done" if session != self._adopted[0] or data["step"] > self._adopted[1]:
                self._steps.inc()
                self._tokens.inc(data["tokens"])
            case "replaying":
                self._replayed.inc(data["last"] - data["first"] + 1)
            case "checkpoint_committed":
                self._checkpoints.inc()
                self._checkpoint_bytes.inc(max(data["size_bytes"], 0))  # PNodes report the sizes.
            case "recovery_phase":
                self._recoveries.labels("rollback").inc(data["phase"] == "detected")
                self._recovery_s.inc(max(data["ms"], 0) / 1000)
            case "updater_lost" | "twin_replaced":
                self._recoveries.labels("failover").inc()
            case "pnode_gone" if data["contributed"]:
                self._recoveries.labels("reassignment").inc()
            case "corrected":
                self._recoveries.labels("correction").inc()
            case "taking_over":
                self._recoveries.labels("takeover").inc()
            case _ if kind in _AUDITS:
                self._audits.labels(_AUDITS[kind], data["result"]).inc()
