"""The metrics of an orchestrator: its counters, and gauges of its sessions, PNodes, store, mirror and standbys."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from dcnr.client.dashboard.machines import STATES, state_of
from dcnr.gateway.https.metrics import DomainGauges
from dcnr.gateway.metrics_endpoint import by_state
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.overview import Overview
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.process.event_counters import EventCounters
from dcnr.protocol.messages import DomainState, SingleCopy, StandbyState
from dcnr.runtime.driver.ports import EventSink, Store
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.mirror.mirror import Mirror

_DISK_PATIENCE_S = 1.0
"""Time for which a scrape waits for the size of the store's disk. A network file system may never answer."""
_SESSION_STATES = sorted({phase.reported for phase in Phase} - {Phase.DELETED})
_SESSION_GAUGES = {
    "step": ("dcnr_session_step", "Newest step that is done."),
    "steps": ("dcnr_session_target_step", "Step after which the session finishes."),
    "committed_step": ("dcnr_session_checkpoint_step", "Step of the newest checkpoint."),
    "loss": ("dcnr_session_loss", "Training loss of the newest step."),
    "validation_loss": ("dcnr_session_validation_loss", "Newest validation loss."),
}
"""Name and description of the gauge for each field of :class:`~dcnr.orchestrator.overview.SessionProgress`."""
_STANDBY_GAUGES = {
    "behind_s": ("dcnr_standby_lag_seconds", "Age of the newest complete state of a standby's mirror."),
    "age_s": ("dcnr_standby_copy_age_seconds", "Age of a standby's copy of what serving needs."),
    "waiting": ("dcnr_standby_queued", "Entries that a standby has yet to deliver to the store."),
}
"""Name and description of the gauge for each field of :class:`~dcnr.protocol.messages.standby.StandbyState`."""


class OrchestratorMetrics:
    """Collects the metrics of one orchestrator. Its events must go to :attr:`counters`, which passes them on to ``sink``."""

    def __init__(
        self,
        machine: OrchestratorMachine,
        sink: EventSink,
        store: Store,
        mirror: Mirror | None,
        standbys: Callable[[], Sequence[StandbyState]] | None = None,
        single_copy: Callable[[], SingleCopy | None] | None = None,
    ) -> None:
        self._machine, self._mirror, self._standbys, self._single_copy = machine, mirror, standbys, single_copy
        self.counters = EventCounters(sink)
        self._started_at = time.monotonic()
        self._folder = store.root if isinstance(store, FolderStore) else None
        self._disk_thread = ThreadPoolExecutor(1, "disk-usage")
        self._measuring: asyncio.Future[list[Metric]] | None = None

    async def collect(self) -> list[Metric]:
        disk, states = await self._disk(), []
        for info in self._machine.pnodes():
            states.append(state_of(info))
            await asyncio.sleep(0)  # Events do not wait until thousands of PNodes have been described.
        return [
            # Counters also have a series with their time of creation, which would only repeat the start of the process.
            *map(_without_creation, self.counters.registry.collect()),
            *_overview_gauges(self._machine.overview()),
            by_state("dcnr_pnodes", "PNodes that this orchestrator knows.", STATES, states),
            *disk,
            *self._replication(),
            *self._standby_gauges(),
            *self._single_copy_gauges(),
            *self._expiry_gauges(),
            *DomainGauges(self._domains).collect(),
        ]

    def _expiry_gauges(self) -> Iterator[Metric]:
        trust = GaugeMetricFamily(
            "dcnr_trust_expiry_timestamp_seconds", "When the trust in a PNode or invite expires.", labels=("subject",)
        )
        for subject, until_unix_s in self._machine.trust_expiries().items():
            trust.add_metric((subject,), until_unix_s)
        yield trust
        if (expires := self._machine.charter_expiry()) is not None:
            yield GaugeMetricFamily("dcnr_charter_expiry_timestamp_seconds", "When the charter expires.", expires)

    def _domains(self) -> Iterator[DomainState]:
        for standby in self._standbys() if self._standbys else ():
            yield from standby.domains
        yield from self._machine.domains()

    async def _disk(self) -> list[Metric]:
        """Measures the disk of a store in a folder, with one call at a time. Returns nothing while that does not answer."""
        if self._folder is None:
            return []
        if self._measuring is None or self._measuring.done():
            self._measuring = asyncio.wrap_future(self._disk_thread.submit(_disk_usage, self._folder))
        done, _ = await asyncio.wait({self._measuring}, timeout=_DISK_PATIENCE_S)
        return done.pop().result() if done else []

    def _replication(self) -> Iterator[Metric]:
        if self._mirror is None:
            return
        state = self._mirror.state()
        # A mirror that has not been complete since the start may lack everything that was written since.
        lag_s = state.behind_s if state.behind_s >= 0 else time.monotonic() - self._started_at
        yield GaugeMetricFamily("dcnr_mirror_lag_seconds", "Age of the newest complete state of the mirror.", lag_s)
        yield CounterMetricFamily("dcnr_mirror_copied_bytes", "Bytes copied to the mirror.", state.copied_bytes)

    def _single_copy_gauges(self) -> Iterator[Metric]:
        if self._single_copy is None:
            return
        state = self._single_copy() or SingleCopy(since_unix_s=0.0)
        since = GaugeMetricFamily(
            "dcnr_single_copy_since_timestamp_seconds",
            "Since when everything, or the newest changes, are on one machine only; 0 = they are not.",
            labels=("what",),
        )
        since.add_metric(("everything",), state.since_unix_s if state.everything else 0)
        since.add_metric(("changes",), state.since_unix_s if state.changes else 0)
        yield since
        yield GaugeMetricFamily("dcnr_single_copy_changes", "Acknowledged changes that no standby has.", state.changes)

    def _standby_gauges(self) -> Iterator[Metric]:
        if self._standbys is None:
            return
        states, uptime_s = self._standbys(), time.monotonic() - self._started_at
        yield GaugeMetricFamily("dcnr_standbys", "Standbys that the charter names.", len(states))
        for field, (name, description) in _STANDBY_GAUGES.items():
            family = GaugeMetricFamily(name, description, labels=("standby",))
            for state in states:  # As for the mirror, an unknown time is at least this process's uptime.
                value = getattr(state, field)
                family.add_metric((state.peer[:12],), value if value >= 0 else uptime_s)
            yield family


def _overview_gauges(overview: Overview) -> Iterator[Metric]:
    yield by_state("dcnr_sessions", "Sessions, without those of other orchestrators.", _SESSION_STATES, overview.states)
    for field, (name, description) in _SESSION_GAUGES.items():
        family = GaugeMetricFamily(name, description, labels=("session", "name"))
        for progress in overview.active:
            if (value := getattr(progress, field)) is not None:
                family.add_metric((progress.session, progress.name), value)
        yield family
    yield GaugeMetricFamily("dcnr_store_full", "Whether the store has no space for new data.", overview.store_full)
    yield GaugeMetricFamily("dcnr_store_stalled", "Whether reads or writes keep failing.", overview.store_stalled)
    yield GaugeMetricFamily("dcnr_models_unaudited", "Served models that nothing can audit.", overview.unaudited_models)


def _disk_usage(folder: Path) -> list[Metric]:
    try:
        usage = shutil.disk_usage(folder)
    except OSError:  # The store is away, which ``dcnr_store_stalled`` reports.
        return []
    return [
        GaugeMetricFamily("dcnr_store_disk_size_bytes", "Size of the store's file system.", usage.total),
        GaugeMetricFamily("dcnr_store_disk_free_bytes", "Free space on the store's file system.", usage.free),
    ]


def _without_creation(family: Metric) -> Metric:
    family.samples = [sample for sample in family.samples if not sample.name.endswith("_created")]
    return family
