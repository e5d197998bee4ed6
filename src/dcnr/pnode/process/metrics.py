"""The metrics of a PNode. They name no session, model or peer, so others cannot add series."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import GaugeMetricFamily as Gauge

from dcnr.gateway.metrics_endpoint import by_state
from dcnr.pnode.activity import Activity
from dcnr.runtime.home.home_space import HomeSpace
from dcnr.runtime.transport.grpc.link import BandwidthLimits

_STATES = ("working", "waiting", "paused", "distrusted", "quarantined", "disconnected")


@dataclass(frozen=True, slots=True, kw_only=True)
class PNodeMetrics:
    """Collects the metrics of one PNode. ``pace``: the rate limiters through which its traffic passes."""

    activity: Callable[[], Activity]
    pace: BandwidthLimits
    space: HomeSpace

    async def collect(self) -> Iterator[Metric]:
        return self._families(self.activity())

    def _families(self, activity: Activity) -> Iterator[Metric]:
        vnodes = sum(count for _, count in activity.hosted.values())
        replicas = [serving for serving in activity.servings if not serving.is_auditor]
        requests = sum(serving.open + serving.waiting for serving in replicas)
        restarts = 0 if activity.restart is None else activity.restart.number
        yield by_state("dcnr_pnode_state", "1 for the state that this PNode is in.", _STATES, [_state(activity)])
        yield Gauge("dcnr_pnode_orchestrators", "Connected orchestrators.", len(activity.orchestrators))
        yield Gauge("dcnr_pnode_vnodes", "Hosted VNodes.", vnodes)
        yield Gauge("dcnr_pnode_contributions", "Sessions for which it is a contributor.", len(activity.contributes))
        yield Gauge("dcnr_pnode_replicas", "Inference replicas.", len(replicas))
        yield Gauge(
            "dcnr_pnode_auditors", "Models that it audits from its disk.", len(activity.servings) - len(replicas)
        )
        yield Gauge("dcnr_pnode_requests_open", "Inference requests that run or wait.", requests)
        yield Gauge("dcnr_pnode_home_failing", "Whether its home is full or unwritable.", bool(activity.home_problem))
        yield Gauge("dcnr_pnode_disk_used_bytes", "Size of the files in its home.", self.space.used_bytes)
        yield Gauge("dcnr_pnode_disk_limit_bytes", "Its disk limit.", self.space.effective_limit_bytes)
        yield Counter("dcnr_pnode_worker_restarts", "Restarts of worker processes.", restarts)
        yield Counter("dcnr_pnode_sent_bytes", "Bytes sent to peers.", self.pace.up.total_bytes)
        yield Counter("dcnr_pnode_received_bytes", "Bytes received from peers.", self.pace.down.total_bytes)


def _state(activity: Activity) -> str:
    if activity.quarantine is not None:
        return "quarantined"
    if activity.distrust is not None:
        return "distrusted"
    if activity.linked and (activity.hosted or activity.contributes or activity.servings):
        return "working"
    if activity.paused or activity.drained:
        return "paused"
    return "waiting" if activity.linked else "disconnected"
