"""What a server with its own certificate tells other machines over plain HTTP: a page for browsers, and an error for programs."""

from __future__ import annotations

import ssl
from ipaddress import ip_address
from typing import Protocol

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from dcnr.errors import DCNRError, NotFound
from dcnr.gateway.errors import body, refusal
from dcnr.gateway.monitoring import HEALTH
from dcnr.gateway.routes import ANYONE, Route

PAGE, FILE = "/certificate", "/certificate.crt"
"""The paths of the page that explains the browser's warning, and of the certificate that clients can trust."""
_PROFILE = "/api/v1/me"


class OwnCertificate(Protocol):
    """The HTTPS that a server provides by itself."""

    async def is_required(self) -> bool: ...

    def context_at(self, address: str) -> ssl.SSLContext | None: ...

    def root(self, name: str, address: str) -> str: ...


class PlainPort:
    """Middleware that keeps requests in clear text from the application, except those from this machine and for public files."""

    def __init__(self, app: ASGIApp, own: OwnCertificate) -> None:
        self._app, self._own = app, own

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        respond = self._app
        try:
            if _is_exposed(scope) and await self._own.is_required():
                request = Request(scope)
                # The visitor of a proxy on another machine is not at this port, so the page could not lead on.
                if request.method == "GET" and scope["path"] == "/" and "x-forwarded-for" not in request.headers:
                    scope = {**scope, "path": PAGE}
                else:
                    respond = self._refusal(request)
        except DCNRError as error:
            respond = refusal(error)
        await respond(scope, receive, send)

    def _refusal(self, request: Request) -> Response:
        """Returns the error for an API call without TLS. It is no redirect, so that a program which sends its key in clear text fails instead of working unnoticed."""
        plain = request.url.replace(query="")
        url = plain.replace(scheme="https", port=plain.port or 80)
        message = (
            f"this server only takes HTTPS: use {url}. It has a certificate of its own: save {plain.replace(path=FILE)} as a file, and "
            "name that in the variable SSL_CERT_FILE. If this request had a key, others in the network could read it"
        )
        content = body(message, "permission_error", None, "https_required")
        content["error"] |= {"url": str(url), "certificate": _root_for(request, self._own)}
        # A page that was opened before the server had HTTPS cannot be made to reload. This status makes it hide its chat.
        return JSONResponse(content, 401 if request.scope["path"] == _PROFILE else 403)


def _is_exposed(scope: Scope) -> bool:
    """Whether a request has crossed the network in clear text, and is for more than a public file."""
    if scope["scheme"] == "https" or _is_from_loopback(scope):
        return False
    is_public = scope["path"] in (HEALTH, PAGE, FILE) or scope["path"].startswith("/static/")
    return not (is_public and scope["method"] in ("GET", "HEAD"))


def _is_from_loopback(scope: Scope) -> bool:
    return scope["client"] is not None and ip_address(scope["client"][0]).is_loopback


def _root_for(request: Request, own: OwnCertificate) -> str:
    return own.root(request.url.hostname or "", request.scope["server"][0])


def file_route(own: OwnCertificate) -> Route:
    async def send(request: Request) -> Response:
        if not await own.is_required():
            raise NotFound("only the server of a community has a certificate of its own")
        # With this type, phones offer to install it.
        return Response(_root_for(request, own), media_type="application/x-x509-ca-cert")

    return Route(FILE, send, ANYONE)
