"""The web server at port 80, which answers the authority's challenges and the self-check, and redirects all else to HTTPS."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response

from dcnr.gateway.https.domain import HTTP_PORT, everywhere
from dcnr.gateway.https.self_check import PROBE_PATH, PROBE_PREFIX
from dcnr.gateway.routes import ANYONE, Route
from dcnr.gateway.web_server import listening, server_of


@asynccontextmanager
async def serving_challenges(name: str, challenges: Mapping[str, str]) -> AsyncIterator[None]:
    """Serves port 80 during the block. ``challenges``: the current responses, by path. Raises :class:`AddressInUse`."""
    probe = PROBE_PREFIX + secrets.token_hex(16)

    async def respond(request: Request) -> Response:
        path, query = request.scope["raw_path"].decode(), request.scope["query_string"].decode()
        if text := probe if path == PROBE_PATH else challenges.get(path):
            return PlainTextResponse(text)
        return RedirectResponse(f"https://{name}/{path.removeprefix('/')}" + (query and f"?{query}"), 308)

    # Only GET is redirected, so that a program that posts its key in the clear fails instead of working unnoticed.
    server = server_of(Starlette(routes=[Route("/{path:path}", respond, ANYONE)]))
    with listening(everywhere(HTTP_PORT)) as listener:
        serving = asyncio.create_task(server.serve(sockets=[listener]))
        try:
            yield
        finally:
            server.should_exit = True
            await serving
