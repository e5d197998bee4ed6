"""The web server that answers ``GET /metrics`` for an orchestrator or a PNode."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

from prometheus_client import Metric, ProcessCollector, generate_latest
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from starlette.requests import Request
from starlette.responses import Response

from dcnr.base.limits import LIMITS
from dcnr.gateway.application import guarded_app
from dcnr.gateway.https.lan import LanHttps
from dcnr.gateway.middleware import Access
from dcnr.gateway.plain_port import file_route
from dcnr.gateway.routes import SCRAPERS, Route
from dcnr.gateway.web_server import server_of


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsEndpoint:
    """The socket of ``--metrics``. ``keys``: bearer tokens, of which a scrape needs one; () = it needs a loopback ``Host`` instead."""

    listener: socket.socket
    keys: tuple[str, ...] = field(repr=False)
    home: Path | None = None
    """The folder for the certificates with which it serves other machines in a community; ``None`` = only this machine reaches it."""

    def duplicate(self) -> MetricsEndpoint:
        """Returns this endpoint with a duplicate of its socket. Serving closes the socket at the end, so an endpoint serves only once."""
        return replace(self, listener=self.listener.dup())

    @asynccontextmanager
    async def serving(
        self, collect: Callable[[], Awaitable[Iterable[Metric]]], *, community: bool
    ) -> AsyncIterator[None]:
        """Serves the metrics that ``collect`` returns, and the standard ones of this process, during the block. In a ``community``,
        other machines need HTTPS."""
        process = ProcessCollector(registry=None)

        async def scrape(request: Request) -> Response:
            families = *await collect(), *process.collect()
            return Response(generate_latest(SimpleNamespace(collect=lambda: families)), media_type=CONTENT_TYPE_LATEST)

        access = Access(keys=self.keys, hosts=None if self.keys else frozenset())
        own = LanHttps(self.home, community=True) if community and self.home else None
        routes = [Route("/metrics", scrape, SCRAPERS), *([file_route(own)] if own else [])]
        server = server_of(guarded_app(routes, access, LIMITS)[0], own=own)
        serving = asyncio.create_task(server.serve(sockets=[self.listener]))
        try:
            yield
        finally:
            server.should_exit = True
            await serving

    async def serve(self, collect: Callable[[], Awaitable[Iterable[Metric]]], *, community: bool) -> None:
        """Serves as :meth:`serving` does, until the task is canceled."""
        async with self.serving(collect, community=community):
            await asyncio.Event().wait()


def by_state(name: str, description: str, known: Iterable[str], states: Iterable[str]) -> Metric:
    """A gauge that counts ``states``. It has a series for each of the ``known`` ones, also while their count is 0."""
    family = GaugeMetricFamily(name, description, labels=("state",))
    for state, count in (dict.fromkeys(known, 0) | Counter(states)).items():
        family.add_metric((state,), count)
    return family
