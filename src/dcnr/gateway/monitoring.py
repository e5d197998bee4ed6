"""``/healthz`` and ``/metrics``: the gateway's liveness probe and Prometheus metrics."""

from __future__ import annotations

from functools import partial

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.gateway.routes import ANYONE, SCRAPERS, Route

HEALTH = "/healthz"


class Metrics:
    """The Prometheus metrics of one gateway. ``paths``: those of all its endpoints."""

    def __init__(self, paths: frozenset[str]) -> None:
        self._paths = paths
        self.registry = CollectorRegistry()
        counter = partial(Counter, registry=self.registry)
        self.requests = counter("dcnr_http_requests", "Requests that were answered or refused.", ("path", "status"))
        self.open = Gauge("dcnr_http_requests_open", "Requests that are being answered.", registry=self.registry)
        self.prompt_tokens = counter("dcnr_prompt_tokens", "Tokens of prompts.")
        self.cached_tokens = counter("dcnr_prompt_tokens_cached", "Prompt tokens found in the prefix cache.")
        self.completion_tokens = counter("dcnr_answer_tokens", "Tokens of completions.")
        self.drafted_tokens = counter("dcnr_draft_tokens", "Tokens that speculative decoding has drafted.")
        self.accepted_tokens = counter("dcnr_draft_tokens_accepted", "Drafted tokens that were kept.")
        self.first_token_s = Histogram(
            "dcnr_first_token_seconds",
            "Time from a request to its first token.",
            buckets=(0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60),
            registry=self.registry,
        )

    def known(self, path: str) -> str:
        """The label for a path: ``other`` unless it is an endpoint's, because clients could invent any number of paths."""
        return path if path in self._paths else "other"


async def _health(request: Request) -> Response:
    """Reports that the gateway runs. It does not ask an orchestrator, because replicas keep serving without one."""
    return JSONResponse({"status": "ok"})


async def _metrics(request: Request) -> Response:
    metrics: Metrics = request.app.state.gateway.metrics
    return Response(generate_latest(metrics.registry), media_type=CONTENT_TYPE_LATEST)


ROUTES = (Route(HEALTH, _health, ANYONE), Route("/metrics", _metrics, SCRAPERS))
