"""The options of an orchestrator's process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dcnr.gateway.metrics_endpoint import MetricsEndpoint


@dataclass(frozen=True, slots=True, kw_only=True)
class OrchestratorOptions:
    """``charters`` found a community; without them it is founded with the key of this person at an address that other machines reach, and
    there is none at a loopback address. ``commands``: the address for commands on this machine, by default 127.0.0.1 and the port of
    ``listen``. ``ready`` is called with it, unless this is a child of `dcnr up`. ``upnp``: ask the router to pass connections on.
    ``metrics``: where to serve Prometheus metrics. ``split_for_speed``: also split models that fit one PNode, if that is faster.

    ``store``: a folder, a ``file://`` or an ``s3://`` URL, ``None`` = ``home/store``. ``mirror``: the same for its copy, or ``none``;
    ``None`` = the one that the store keeps. ``data_from``: hosts with private addresses, and ``s3://`` buckets, from which the tables of
    datasets may be read.
    """

    listen: str
    home: Path
    store: str | None = None
    mirror: str | None = None
    insecure: bool = False
    data_from: Sequence[str] = ()
    charters: Sequence[bytes] = ()
    commands: str = ""
    upnp: bool = False
    split_for_speed: bool = True
    metrics: MetricsEndpoint | None = None
    ready: Callable[[str], None] = lambda address: None
