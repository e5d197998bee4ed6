"""``--metrics``: the option with which an orchestrator or a PNode serves Prometheus metrics."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.gateway import open_keys, require_packages
from dcnr.cli.show.output import warn
from dcnr.errors import UsageError
from dcnr.runtime.home.addresses import PORT_MOST, is_local, parse_listen

if TYPE_CHECKING:
    from dcnr.gateway.metrics_endpoint import MetricsEndpoint

KEYS = "metrics-keys"
"""Name of the file in a home folder with the keys that scrapes need at an address that other machines reach."""
MetricsOption = Annotated[
    str | None,
    typer.Option(
        metavar="ADDR",
        help="Serve Prometheus metrics at HOST:PORT. If other machines reach it, scrapes need a key, which is printed.",
    ),
]
MetricsKeyFileOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help=f"Keys of which a scrape needs one, one per line. A missing file is created. Default: {KEYS} in the home folder, and no "
        "keys if only this machine reaches --metrics.",
    ),
]


def parse_metrics(text: str) -> str:
    """Parses ``--metrics``. Raises :class:`UsageError`, and :class:`Unavailable` if packages are missing."""
    address = parse_listen(text, "--metrics")
    require_packages("--metrics")
    return address


def open_metrics(text: str | None, home: Path, key_file: Path | None = None) -> MetricsEndpoint | None:
    """Opens the socket of ``--metrics``, which stays open until the process ends; ``None`` without the option. Raises as
    :func:`parse_metrics`, and :class:`~dcnr.errors.AddressInUse`."""
    if not text:
        if key_file is not None:
            raise UsageError("--metrics-key-file needs --metrics")
        return None
    listen = parse_metrics(text)
    from dcnr.gateway.metrics_endpoint import MetricsEndpoint
    from dcnr.gateway.web_server import address_of, listening

    with listening(listen) as listener:
        url = f"http://{address_of(listen, listener)}/metrics"
        keys = open_keys(url, key_file or _default_keys(listen, home))
        warn(f"metrics are at {url}{_https_note(listen)}")
        return MetricsEndpoint(listener=listener.dup(), keys=keys, home=None if is_local(listen) else home)


def metrics_of_children(text: str | None, home: Path, count: int) -> list[tuple[str, ...]]:
    """Returns the options with which ``count`` processes serve metrics at consecutive ports, with the same keys. Raises as
    :func:`parse_metrics`."""
    if not text:
        return []
    listen = parse_metrics(text)
    host, _, port = listen.rpartition(":")
    ports = range(int(port), int(port) + count)
    if not 0 < ports[0] <= ports[-1] <= PORT_MOST:
        raise UsageError(
            f"--metrics {text}: {count} processes need {count} consecutive ports: expected a first one from 1 to "
            f"{PORT_MOST - count + 1}"
        )
    key_file = _default_keys(listen, home)
    open_keys("the metrics", key_file)
    first = f"http://{host}:{ports[0]}/metrics"
    warn(f"metrics are at {first}, with one port for each process up to {ports[-1]}{_https_note(listen)}")
    shared = () if key_file is None else ("--metrics-key-file", str(key_file))
    return [("--metrics", f"{host}:{each}", *shared) for each in ports]


def _https_note(listen: str) -> str:
    return "" if is_local(listen) else " (in a community, other machines use https://)"


def _default_keys(listen: str, home: Path) -> Path | None:
    return None if is_local(listen) else home / KEYS
