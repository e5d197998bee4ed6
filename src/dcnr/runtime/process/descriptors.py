"""Keeps a server's bounds on connections within its limit of file descriptors."""

from __future__ import annotations

from dataclasses import replace

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import machine


def within_descriptors(limits: Limits = LIMITS) -> Limits:
    """Returns ``limits`` with no more connections than this process can keep open. The defaults fit into 10,240 descriptors.

    A gateway's requests and the idle connections of its two ports get 11/16. The rest is for its index, child processes and links.
    """
    descriptors = machine.descriptor_limit()
    return replace(
        limits,
        http_requests=min(limits.http_requests, descriptors // 8),
        http_people_requests=min(limits.http_people_requests, descriptors // 8),
        http_visitor_requests=min(limits.http_visitor_requests, descriptors // 8),
        http_join_requests=min(limits.http_join_requests, descriptors // 16),
        http_idle_connections=min(limits.http_idle_connections, descriptors // 8),
        dashboard_viewers=min(limits.dashboard_viewers, descriptors // 16),
        relay_peers=min(limits.relay_peers, descriptors // 4),
    )
