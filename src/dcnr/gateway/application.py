"""The application that a web server runs: all endpoints behind one entrance."""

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
from dcnr.gateway.middleware import Access, CrossOrigin, Entrance
from dcnr.gateway.ports import Network, Watched


def application(network: Network, access: Access, limits: Limits = LIMITS, watched: Watched | None = None) -> Starlette:
    """With ``watched``, it also has the page."""
    routes = [*models.ROUTES, *chat_completions.ROUTES, *completions.ROUTES, *tokenization.ROUTES, *monitoring.ROUTES]
    if watched is not None:
        routes += [*dashboard.routes(watched, "index.html", limits), *dashboard.details(watched)]
    found, metrics = behind_entrance(routes, access, limits)
    found.add_middleware(CrossOrigin, access=access)
    found.state.gateway = Gateway(network=network, limits=limits, metrics=metrics)
    return found


def behind_entrance(routes: list[Route], access: Access, limits: Limits) -> tuple[Starlette, monitoring.Metrics]:
    metrics = monitoring.Metrics(frozenset(route.path for route in routes))
    public = frozenset(route.path for route in routes if route.name == dashboard.PUBLIC)
    found = Starlette(
        routes=routes,
        middleware=[
            Middleware(Entrance, access=access, limits=limits, metrics=metrics, public=public),
            # Starlette's own one is outermost, where the response to a crash would get neither metrics nor CORS headers.
            Middleware(ServerErrorMiddleware, handler=refuse),
        ],
        exception_handlers={DCNRError: refuse, HTTPException: refuse, Exception: refuse},
    )
    return found, metrics
