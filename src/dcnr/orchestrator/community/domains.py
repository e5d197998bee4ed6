"""The newest reports of gateways about their HTTPS certificates, for ``dcnr status`` and the metrics."""

from __future__ import annotations

from dataclasses import replace

from dcnr.protocol.messages.domains import DOMAIN_REPORT_S, DomainState

_KEPT_S = 4 * DOMAIN_REPORT_S
"""Time after which the report of a gateway that has ended is forgotten."""
_DOMAINS_MOST, _TEXT_MOST = 32, 600
"""Bounds on the number of reports and the characters of their texts, because every status contains them."""


class Domains:
    """The reports by domain, each with the time of its arrival. A lost or late one is corrected by the next."""

    def __init__(self) -> None:
        self._reports: dict[str, tuple[float, DomainState]] = {}

    def report(self, state: DomainState, now: float) -> DomainState:
        state = replace(state, name=state.name[:_TEXT_MOST], problem=state.problem[:_TEXT_MOST])
        self._reports[state.name] = now, state
        if len(self._reports) > _DOMAINS_MOST:
            del self._reports[min(self._reports, key=lambda name: self._reports[name][0])]
        return state

    def states(self, now: float) -> tuple[DomainState, ...]:
        return tuple(state for heard_at, state in self._reports.values() if now - heard_at < _KEPT_S)
