"""Admits requests by API key, host, origin, body size and concurrency, and cancels those whose client has disconnected."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import ipaddress
from collections import Counter
from dataclasses import dataclass
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.middleware.cors import CORSMiddleware
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from dcnr.config import Limits
from dcnr.errors import NoCapacity
from dcnr.gateway.errors import body, refusal
from dcnr.gateway.monitoring import HEALTH, Metrics


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The gateway's access policy: API keys, host names and origins."""

    keys: tuple[str, ...] = ()
    """API keys, of which a request needs one; () = no request does."""
    hosts: frozenset[str] | None = None
    """Allowed host names beside loopback ones; ``None`` = all. A set stops DNS rebinding and requests from other origins."""
    origins: frozenset[str] = frozenset()
    """Origins of other web pages that may call the API, as ``https://example.org``; ``*`` = all."""

    def allows_origin(self, origin: str) -> bool:
        """Whether browsers let pages of this origin read responses (CORS)."""
        return not self.origins.isdisjoint((origin, "*")) or (self.hosts is not None and self._is_here(origin))

    def refusal(self, headers: Headers, *, public: bool = False) -> Response | None:
        """The response that refuses a request with these headers, or ``None``. ``public``: it needs no key, but must not have a wrong one."""
        checked = self.keys and (not public or "authorization" in headers)
        if checked and not self._has_key(headers.get("authorization", "")):
            message = "expected an API key of this gateway: `Authorization: Bearer KEY`"
            return JSONResponse(
                body(message, "authentication_error", None, "invalid_api_key"), 401, {"WWW-Authenticate": "Bearer"}
            )
        host, origin = headers.get("host", ""), headers.get("origin")
        if self.hosts is None:
            return None
        if not self._is_here(f"//{host}"):
            message = f"Host {host!r} is not allowed. If it is this machine, start the gateway with --allow-host NAME"
            return JSONResponse(body(message, "permission_error", None, "host_not_allowed"), 403)
        return None if origin is None or self.allows_origin(origin) else _origin_refusal(origin)

    def _has_key(self, authorization: str) -> bool:
        scheme, _, content = authorization.partition(" ")
        # Hashes have the same length, and every key is compared, so the timing reveals nothing.
        digest = hashlib.sha256(content.strip().encode()).digest()
        equal = [hmac.compare_digest(digest, hashlib.sha256(key.encode()).digest()) for key in self.keys]
        return scheme.lower() == "bearer" and any(equal)

    def _is_here(self, url: str) -> bool:
        assert self.hosts is not None
        try:
            name = urlsplit(url).hostname or ""
            return name in self.hosts or name == "localhost" or ipaddress.ip_address(name).is_loopback
        except ValueError:
            return False


def _origin_refusal(origin: str) -> Response:
    message = (
        f"Origin {origin!r} is not allowed. If its pages may call the API, start the gateway with --allow-origin ORIGIN"
    )
    return JSONResponse(body(message, "permission_error", None, "host_not_allowed"), 403)


class CrossOrigin(CORSMiddleware):
    """CORS for the origins that :class:`Access` allows. Preflight requests have no API key, so this comes before :class:`RequestGuard`."""

    def __init__(self, app: ASGIApp, *, access: Access) -> None:
        super().__init__(
            app,
            allow_methods=("GET", "POST"),
            allow_headers=("*",),
            allow_private_network=True,
            expose_headers=("Retry-After",),
        )
        self._access = access

    def is_allowed_origin(self, origin: str) -> bool:
        return self._access.allows_origin(origin)

    def preflight_response(self, request_headers: Headers) -> Response:
        origin = request_headers["origin"]
        allowed = self.is_allowed_origin(origin)
        return super().preflight_response(request_headers) if allowed else _origin_refusal(origin)


class RequestGuard:
    """Middleware that checks access and limits, reads a request's body, and runs the application until the client disconnects."""

    def __init__(
        self, app: ASGIApp, *, access: Access, limits: Limits, metrics: Metrics, public: frozenset[str]
    ) -> None:
        """``public``: paths that need no key. ``request.state.keyed`` tells them whether everything may be shown."""
        self._app, self._access, self._limits, self._metrics, self._public = app, access, limits, metrics, public
        self._open: Counter[bool] = Counter()
        """Number of open HTTP requests, by whether they are authorized. Each kind has its own limit, so visitors cannot crowd out members."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["path"] == HEALTH:
            await self._app(scope, receive, send)
            return
        response = _TrackedSend(send, self._limits.client_patience_s)
        headers = Headers(scope=scope)
        refused = self._access.refusal(headers, public=scope["path"] in self._public)
        keyed = refused is None and (not self._access.keys or "authorization" in headers)
        self._open[keyed] += 1
        self._metrics.open.inc()
        try:
            refused = refused or self._over_limit(headers, keyed)
            if refused is None:
                scope["state"] = {"keyed": keyed}
                # Otherwise visitors could fill all slots with bodies that never arrive.
                content = await self._read(receive) if keyed else b""
                if content is None:
                    return
                if isinstance(content, bytes):
                    await self._run_app(scope, content, receive, response)
                    return
                refused = content
            await refused(scope, receive, response)
        finally:
            self._open[keyed] -= 1
            self._metrics.open.dec()
            path = self._metrics.known(scope["path"])
            self._metrics.requests.labels(path=path, status=response.status or "gone").inc()

    def _over_limit(self, headers: Headers, keyed: bool) -> Response | None:
        most = self._limits.http_requests if keyed else self._limits.http_visitor_requests
        if self._open[keyed] > most:
            return refusal(NoCapacity(f"{most} requests are open already: try again later"))
        length = headers.get("content-length", "0")
        return self._too_large() if length.isdecimal() and int(length) > self._limits.http_body_bytes else None

    def _too_large(self) -> Response:
        message = f"the body has more than {self._limits.http_body_bytes:,} bytes"
        return JSONResponse(body(message, "invalid_request_error"), 413)

    async def _read(self, receive: Receive) -> bytes | Response | None:
        """Reads the request's body. Returns it, a refusal, or ``None`` if the client has disconnected."""
        parts = bytearray()
        try:
            async with asyncio.timeout(self._limits.request_timeout_s):
                while True:
                    message = await receive()
                    if message["type"] == "http.disconnect":
                        return None
                    parts += message.get("body", b"")
                    if len(parts) > self._limits.http_body_bytes:
                        return self._too_large()
                    if not message.get("more_body", False):
                        return bytes(parts)
        except TimeoutError:
            why = f"the body did not arrive within {self._limits.request_timeout_s:g} s"
            return JSONResponse(body(why, "invalid_request_error"), 408)

    async def _run_app(self, scope: Scope, content: bytes, receive: Receive, response: _TrackedSend) -> None:
        """Runs the application, and cancels it if the client disconnects."""
        bodies = [content]

        async def replay_body() -> Message:
            if not bodies:
                await asyncio.Event().wait()
            return {"type": "http.request", "body": bodies.pop()}

        work = asyncio.ensure_future(self._app(scope, replay_body, response))
        gone = asyncio.create_task(_disconnect(receive))
        try:
            await asyncio.wait({work, gone}, return_when=asyncio.FIRST_COMPLETED)
            if response.complete:  # The server reports this as an end, too.
                await asyncio.wait({work})
        finally:
            for task in (work, gone):
                task.cancel()
            await asyncio.wait({work, gone})
        if not work.cancelled():
            with contextlib.suppress(_Stalled):
                work.result()


async def _disconnect(receive: Receive) -> None:
    """Waits until the client has disconnected."""
    while (await receive())["type"] != "http.disconnect":
        pass


class _Stalled(Exception):
    """Raised when a connected client stops reading its response."""


class _TrackedSend:
    """An ASGI ``send`` that records the response's status and completion, with a deadline of ``patience_s`` for each message."""

    def __init__(self, send: Send, patience_s: float) -> None:
        self._send, self._patience_s = send, patience_s
        self.status = 0
        """The response's HTTP status; 0 = none was sent."""
        self.complete = False

    async def __call__(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self.status = message["status"]
        else:
            self.complete = not message.get("more_body", False)
        try:
            async with asyncio.timeout(self._patience_s):
                await self._send(message)
        except TimeoutError as error:
            raise _Stalled from error
