"""Builds the gateway's ASGI application: all endpoints behind one :class:`RequestGuard`."""

from __future__ import annotations

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.routing import Route

from dcnr.config import LIMITS, Limits
from dcnr.errors import DCNRError
from dcnr.gateway import chat_completions, completions, dashboard, models, monitoring, tokenization
from dcnr.gateway.errors import refuse
from dcnr.gateway.generation import Gateway
from dcnr.gateway.middleware import Access, CrossOrigin, RequestGuard
from dcnr.gateway.ports import NetworkState, TextModels


def application(
    network: TextModels, access: Access, limits: Limits = LIMITS, watched: NetworkState | None = None
) -> Starlette:
    """Builds the gateway's application: the API and, with ``watched``, the dashboard."""
    routes = [*models.ROUTES, *chat_completions.ROUTES, *completions.ROUTES, *tokenization.ROUTES, *monitoring.ROUTES]
    if watched is not None:
        routes += [*dashboard.routes(watched, "index.html", limits), *dashboard.details(watched)]
    app, metrics = guarded_app(routes, access, limits)
    app.add_middleware(CrossOrigin, access=access)
    app.state.gateway = Gateway(network=network, limits=limits, metrics=metrics)
    return app


def guarded_app(routes: list[Route], access: Access, limits: Limits) -> tuple[Starlette, monitoring.Metrics]:
    metrics = monitoring.Metrics(frozenset(route.path for route in routes))
    public = frozenset(route.path for route in routes if route.name == dashboard.PUBLIC)
    app = Starlette(
        routes=routes,
        middleware=[
            Middleware(RequestGuard, access=access, limits=limits, metrics=metrics, public=public),
            # Starlette's own error middleware is outermost, where the response to a crash would get neither metrics nor CORS headers.
            Middleware(ServerErrorMiddleware, handler=refuse),
        ],
        exception_handlers={DCNRError: refuse, HTTPException: refuse, Exception: refuse},
    )
    return app, metrics
