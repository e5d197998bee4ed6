"""The state of the HTTPS certificates that gateways renew themselves."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import Message

DOMAIN_REPORT_S = 30.0
"""Interval at which a gateway repeats its report, which orchestrators only keep in memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DomainState(Message):
    """The certificate of a gateway's ``--domain``."""

    name: str
    expires_unix_s: float
    problem: str = ""
    """Why the last renewal has failed; '' = it has not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportDomain(Message):
    """A gateway's report, which replaces the previous one for its domain. Answered by the :class:`DomainState` that is kept."""

    state: DomainState
