"""The application that a web server runs: all endpoints behind one entrance."""

from __future__ import annotations

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.routing import Route

from dcnr.adapters.http import chats, completions, models, operation, page, tokens
from dcnr.adapters.http.asking import Gateway
from dcnr.adapters.http.entrance import Access, CrossOrigin, Entrance
from dcnr.adapters.http.ports import Network, Watched
from dcnr.adapters.http.refusals import refuse
from dcnr.config import LIMITS, Limits
from dcnr.errors import DCNRError


def application(network: Network, access: Access, limits: Limits = LIMITS, watched: Watched | None = None) -> Starlette:
    """With ``watched``, it also has the page."""
    routes = [*models.ROUTES, *chats.ROUTES, *completions.ROUTES, *tokens.ROUTES, *operation.ROUTES]
    if watched is not None:
        routes += [*page.routes(watched, "index.html", limits), *page.details(watched)]
    found, metrics = behind_entrance(routes, access, limits)
    found.add_middleware(CrossOrigin, access=access)
    found.state.gateway = Gateway(network=network, limits=limits, metrics=metrics)
    return found


def behind_entrance(routes: list[Route], access: Access, limits: Limits) -> tuple[Starlette, operation.Metrics]:
    metrics = operation.Metrics(frozenset(route.path for route in routes))
    public = frozenset(route.path for route in routes if route.name == page.PUBLIC)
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
