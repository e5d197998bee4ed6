"""The gauges of HTTPS certificates, which a gateway has for its own domain, and an orchestrator for all."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from prometheus_client import Metric
from prometheus_client.core import GaugeMetricFamily

from dcnr.protocol.messages import DomainState


class DomainGauges:
    """A Prometheus collector of what ``states`` returns at each scrape."""

    def __init__(self, states: Callable[[], Iterable[DomainState]]) -> None:
        self._states = states

    def collect(self) -> list[Metric]:
        expiry = GaugeMetricFamily(
            "dcnr_certificate_expiry_timestamp_seconds", "When a certificate expires.", labels=("domain",)
        )
        failing = GaugeMetricFamily(
            "dcnr_certificate_renewal_failing", "Whether the last renewal has failed.", labels=("domain",)
        )
        for name, state in {state.name: state for state in self._states()}.items():
            expiry.add_metric((name,), state.expires_unix_s)
            failing.add_metric((name,), bool(state.problem))
        return [expiry, failing]
