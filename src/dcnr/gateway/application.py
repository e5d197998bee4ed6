"""Builds the gateway's ASGI application: all endpoints behind one :class:`RequestGuard`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.errors import ServerErrorMiddleware

from dcnr.base.limits import LIMITS, Limits
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.errors import DCNRError
from dcnr.gateway import (
    ballots,
    chat_completions,
    completions,
    contributions,
    dashboard,
    directory,
    documents,
    erasure,
    health,
    joining,
    lending,
    models,
    moderation,
    monitoring,
    plain_port,
    responses_api,
    search,
    tokenization,
    trainings,
    web_app,
)
from dcnr.gateway.errors import refuse
from dcnr.gateway.generation import Gateway
from dcnr.gateway.installers import Installers
from dcnr.gateway.middleware import Access, CrossOrigin, RequestGuard
from dcnr.gateway.personal_keys import PersonalKeys
from dcnr.gateway.personal_models import People
from dcnr.gateway.ports import NetworkState, TextModels
from dcnr.gateway.routes import Route
from dcnr.gateway.static_files import StaticFiles
from dcnr.protocol.session.release import CURRENT


def application(
    network: TextModels,
    access: Access,
    limits: Limits = LIMITS,
    watched: NetworkState | None = None,
    people: People | None = None,
    default_model: str = "",
    read_document: documents.ReadDocument | None = None,
    url: str = "",
    reader_version: int = 0,
    shared_models: Callable[[], frozenset[str]] = frozenset,
    own: plain_port.OwnCertificate | None = None,
) -> Starlette:
    """Builds the gateway's application: the API, with ``watched`` the dashboard, and with ``people`` their endpoints.

    ``default_model``: the model for requests that name none; '' = ``current``. ``url``: the address in links; '' = the public URL.
    ``reader_version``: the version of the readers that ``read_document`` uses. ``shared_models``: as in :class:`Gateway`.
    ``own``: the HTTPS that the gateway provides by itself.
    """
    routes = [
        *monitoring.ROUTES,
        *models.ROUTES,
        *chat_completions.ROUTES,
        *responses_api.ROUTES,
        *completions.ROUTES,
        *tokenization.ROUTES,
    ]
    if people is not None:
        routes += [*contributions.ROUTES, *ballots.routes(), *joining.routes(), *search.ROUTES]
        routes += [*trainings.ROUTES, *lending.routes(Installers(Path(sys.prefix)))]
        routes += [*directory.ROUTES, *erasure.ROUTES, *health.ROUTES, *moderation.ROUTES]
        routes += documents.routes(read_document, reader_version) if read_document else ()
    if watched is not None:
        files = StaticFiles("index.html")
        routes += [*dashboard.routes(watched, limits), *dashboard.details(watched)]
        routes += [*files.asset_routes(), *web_app.routes(files, people, own)]
    if own is not None:
        routes.append(plain_port.file_route(own))
    keys = people.keys if people else None
    app, metrics = guarded_app(routes, access, limits, keys)
    app.add_middleware(CrossOrigin, access=access, keys=keys)
    grammars = GrammarSandbox(limits, limits.grammar_cpu_s)
    app.state.gateway = Gateway(
        network=network,
        limits=limits,
        metrics=metrics,
        grammars=grammars,
        people=people,
        default_model=default_model or CURRENT,
        url=url or access.public_url,
        shared_models=shared_models,
    )
    return app


def guarded_app(
    routes: Sequence[Route], access: Access, limits: Limits, keys: PersonalKeys | None = None
) -> tuple[Starlette, monitoring.Metrics]:
    """Builds an application whose routes only their declared callers reach. ``keys`` knows the personal keys."""
    metrics = monitoring.Metrics(frozenset(route.path for route in routes))
    app = Starlette(
        routes=routes,
        middleware=[
            Middleware(RequestGuard, access=access, limits=limits, metrics=metrics, routes=routes, keys=keys),
            # Starlette's own error middleware is outermost, where the response to a crash would get neither metrics nor CORS headers.
            Middleware(ServerErrorMiddleware, handler=refuse),
        ],
        exception_handlers={DCNRError: refuse, HTTPException: refuse, Exception: refuse},
    )
    return app, metrics
