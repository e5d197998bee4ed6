"""Admits requests by API key, host, origin, body size and concurrency, and cancels those whose client has disconnected."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.middleware.cors import CORSMiddleware
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from dcnr.base.limits import Limits
from dcnr.base.platform.accounts import is_own_connection
from dcnr.community.people.directory import KEY_PREFIX, UNKNOWN_KEY
from dcnr.errors import DCNRError, NoCapacity, NotAdmitted
from dcnr.gateway.admission import Admission, OpenRequest
from dcnr.gateway.errors import body, refusal
from dcnr.gateway.monitoring import HEALTH, Metrics
from dcnr.gateway.personal_keys import Caller, PersonalKeys
from dcnr.gateway.routes import Callers, Route, admitted_callers, check_caller
from dcnr.runtime.home.addresses import is_loopback

_DOCUMENT_UPLOAD = "/api/v1/documents/upload"
_UPLOADS_OPEN = 4
"""Number of uploaded documents that are in memory at once. One person gets half of them."""
_UPLOAD_S = 300.0
"""Time in which an uploaded document must arrive: 25 MiB at 0.7 Mbit/s."""
_JOIN = "/api/v1/join"
_JOIN_BYTES, _JOIN_S = 2048, 5.0
"""Limits of the only requests whose bodies are read without a key: a body's size, and the time in which it must arrive."""
_FORWARDING = (
    "forwarded",
    "x-forwarded",
    "x-original-",
    "via",
    "x-real-ip",
    "x-client-ip",
    "true-client-ip",
    "cf-connecting-ip",
)
"""Beginnings of the names of the headers that reverse proxies and tunnels add."""
_NO_KEY = (
    "expected an API key of this gateway: `Authorization: Bearer KEY`. Its owner finds one in the file that the gateway names at its "
    "start, and `dcnr people add` makes keys for others"
)
_FORWARDED = (
    "a proxy has forwarded this request, so it needs a key, but this server was started without keys. Start a gateway with "
    "--public-url URL or --api-key-file FILE, and metrics with --metrics-key-file FILE"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The gateway's access policy: API keys, host names and origins."""

    keys: tuple[str, ...] = ()
    """API keys, of which a request needs one; () = this account needs none, unless a proxy has forwarded its request."""
    later_keys: Callable[[], Awaitable[tuple[str, ...]]] | None = None
    """Returns the API keys of a gateway whose community decides whether it needs any. Raises :class:`DCNRError` while they are not known."""
    hosts: frozenset[str] | None = None
    """Allowed host names beside loopback ones; ``None`` = all. A set stops DNS rebinding and requests from other origins."""
    origins: frozenset[str] = frozenset()
    """Origins of other web pages that may call the API, as ``https://example.org``; ``*`` = all."""
    public_url: str = ""
    """The address at which others reach the gateway, without a trailing slash; '' = not given."""

    def needs_key(self, headers: Headers) -> bool:
        """Whether a request needs a key. A proxy connects from this machine, but its clients may be anywhere."""
        return bool(self.keys or self.later_keys) or is_forwarded(headers)

    def is_same_origin(self, headers: Headers) -> bool:
        """Whether a request comes from a page of this gateway, or from a program that is no browser."""
        if "sec-fetch-site" in headers:  # Browsers only send it over HTTPS and to loopback.
            return headers["sec-fetch-site"] in ("same-origin", "none")
        own = headers.get("host", "").lower(), urlsplit(self.public_url).netloc
        return "origin" not in headers or headers["origin"].lower().partition("://")[2] in filter(None, own)

    def allows_origin(self, origin: str) -> bool:
        """Whether browsers let pages of this origin read responses (CORS)."""
        return not self.origins.isdisjoint((origin, "*")) or (self.hosts is not None and self._is_here(origin))

    def refusal(self, headers: Headers, *, public: bool = False, personal: bool = False) -> Response | None:
        """The response that refuses a request with these headers, or ``None``. ``public``: it needs no key, but must not have a wrong one.
        ``personal``: it has a personal key, which the caller checks."""
        checked = self.needs_key(headers) and not personal and (not public or "authorization" in headers)
        if checked and not self.has_key(_bearer(headers)):
            return refusal(NotAdmitted(_NO_KEY if self.keys else _FORWARDED))
        host, origin = headers.get("host", ""), headers.get("origin")
        if self.hosts is None:
            return None
        if not self._is_here(f"//{host}"):
            message = f"Host {host!r} is not allowed. If it is this machine, start the gateway with --allow-host NAME"
            return JSONResponse(body(message, "permission_error", None, "host_not_allowed"), 403)
        return None if origin is None or self.allows_origin(origin) else _origin_refusal(origin)

    def has_key(self, given: str) -> bool:
        # Hashes have the same length, and every key is compared, so the timing reveals nothing.
        digest = hashlib.sha256(given.encode()).digest()
        equal = [hmac.compare_digest(digest, hashlib.sha256(key.encode()).digest()) for key in self.keys]
        return any(equal)

    def _is_here(self, url: str) -> bool:
        assert self.hosts is not None
        try:
            name = urlsplit(url).hostname or ""
            return name in self.hosts or is_loopback(name)
        except ValueError:
            return False


def is_forwarded(headers: Headers) -> bool:
    """Whether a reverse proxy or a tunnel has marked a request."""
    return any(name.startswith(_FORWARDING) for name in headers)


def _bearer(headers: Headers) -> str:
    """The request's API key; '' = it has none."""
    scheme, _, content = headers.get("authorization", "").partition(" ")
    return content.strip() if scheme.lower() == "bearer" else ""


def _caller_kind(access: Access, scope: Scope, headers: Headers, caller: Caller | None) -> Callers:
    """Classifies a request whose key, if it has one, is valid."""
    if caller is not None:
        return caller.kind
    if access.needs_key(headers):
        return Callers.OWNER if "authorization" in headers else Callers.VISITOR
    if access.hosts is None:  # A program has opened it to every machine without a key.
        return Callers.OWNER
    client, server = scope.get("client"), scope.get("server")
    return Callers.OWNER if client and server and is_own_connection(client, server) else Callers.OTHER_ACCOUNT


def _is_sibling(origin: str, access: Access, keys: PersonalKeys | None) -> bool:
    """Whether an origin is that of another gateway of the community. A gateway without API keys would give its pages the owner's rights."""
    return bool(access.keys) and keys is not None and origin in keys.siblings.values()


def _origin_refusal(origin: str) -> Response:
    message = (
        f"Origin {origin!r} is not allowed. If its pages may call the API, start the gateway with --allow-origin ORIGIN"
    )
    return JSONResponse(body(message, "permission_error", None, "host_not_allowed"), 403)


class CrossOrigin(CORSMiddleware):
    """CORS for the origins that :class:`Access` allows, and for the community's other gateways, which ``keys`` knows. Preflight requests
    have no API key, so this comes before :class:`RequestGuard`."""

    def __init__(self, app: ASGIApp, *, access: Access, keys: PersonalKeys | None = None) -> None:
        super().__init__(
            app,
            allow_methods=("GET", "POST"),
            allow_headers=("*",),
            allow_private_network=True,
            expose_headers=("Retry-After",),
        )
        self._access, self._keys = access, keys

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._keys is not None and scope["type"] == "http":
            headers = Headers(scope=scope)
            origin = headers.get("origin")
            if (
                origin
                and not self._access.is_same_origin(headers)
                and not _is_sibling(origin, self._access, self._keys)
            ):
                await self._keys.fresh_siblings()
        await super().__call__(scope, receive, send)

    def is_allowed_origin(self, origin: str) -> bool:
        return self._access.allows_origin(origin) or _is_sibling(origin, self._access, self._keys)

    def preflight_response(self, request_headers: Headers) -> Response:
        origin = request_headers["origin"]
        allowed = self.is_allowed_origin(origin)
        return super().preflight_response(request_headers) if allowed else _origin_refusal(origin)


class _Kind(Enum):
    """The kinds of requests. Each has its own limit of open ones, so visitors cannot crowd out members."""

    KEYED = auto()
    PERSONAL = auto()
    VISITOR = auto()
    UPLOAD = auto()
    JOIN = auto()


def _kind_of(path: str, *, keyed: bool, personal: bool) -> _Kind:
    if path == _JOIN:
        return _Kind.JOIN
    if not keyed:
        return _Kind.VISITOR
    if path == _DOCUMENT_UPLOAD:
        return _Kind.UPLOAD
    return _Kind.PERSONAL if personal else _Kind.KEYED


class RequestGuard:
    """Middleware that checks access and limits, reads a request's body, and runs the application until the client disconnects."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        access: Access,
        limits: Limits,
        metrics: Metrics,
        routes: Sequence[Route],
        keys: PersonalKeys | None = None,
    ) -> None:
        """``routes`` declare who may call them, and ``keys`` knows the personal keys.

        Endpoints find in ``request.state`` whether everything may be shown (``keyed``), the person (``caller``), ``caller_kind``, and ``same_origin``;
        also whether the request has a key of the gateway (``own_key``), and whether only this machine reaches that (``private``).
        ``same_origin`` includes the pages of the community's other gateways, and ``own_origin`` does not.
        ``open_request`` is the :class:`~dcnr.gateway.admission.OpenRequest` of a person, or ``None``.
        """
        self._routes, self._keys = routes, keys
        self._app, self._access, self._limits, self._metrics = app, access, limits, metrics
        self._limits_by_kind = {
            _Kind.KEYED: limits,
            _Kind.PERSONAL: replace(limits, http_requests=limits.http_people_requests),
            _Kind.VISITOR: replace(limits, http_requests=limits.http_visitor_requests),
            _Kind.UPLOAD: replace(
                limits,
                http_body_bytes=limits.document_upload_bytes,
                http_requests=_UPLOADS_OPEN,
                request_timeout_s=_UPLOAD_S,
            ),
            _Kind.JOIN: replace(
                limits, http_body_bytes=_JOIN_BYTES, http_requests=limits.http_join_requests, request_timeout_s=_JOIN_S
            ),
        }
        self._open: Counter[_Kind] = Counter()
        self._people = Admission(limits.http_people_requests)
        self._uploads: Counter[str] = Counter()
        """The number of each person's open uploads."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["path"] == HEALTH:
            await self._app(scope, receive, send)
            return
        admission = contextlib.ExitStack()
        response = _TrackedSend(send, self._limits.client_patience_s, admission.close)
        headers, admitted = Headers(scope=scope), admitted_callers(self._routes, scope)
        public = Callers.VISITOR in admitted
        try:
            access = await self._access_to(scope["path"], headers, public=public)
            refused, caller = await self._authorize(access, headers, admission, public=public)
            if refused is None:
                caller_kind = _caller_kind(access, scope, headers, caller)
                check_caller(caller_kind, admitted, scope["path"])
        except DCNRError as error:
            refused, caller = refusal(error), None
        is_stranger = refused is not None or (public and caller_kind in Callers.VISITOR | Callers.OTHER_ACCOUNT)
        kind = _kind_of(scope["path"], keyed=not is_stranger, personal=caller is not None)
        limits = self._limits_by_kind[kind]
        self._open[kind] += 1
        self._metrics.open.inc()
        try:
            refused = refused or self._over_limit(headers, limits, kind)
            if refused is None:
                own_key = access.has_key(_bearer(headers))
                own_origin = access.is_same_origin(headers)
                same_origin = own_origin or (self._is_of_sibling(headers) and not own_key)
                scope["state"] = {"keyed": caller_kind is Callers.OWNER, "caller": caller, "same_origin": same_origin}
                scope["state"] |= {"own_key": own_key, "private": access.hosts is not None and not access.public_url}
                scope["state"] |= {"own_origin": own_origin, "caller_kind": caller_kind}
                content = await self._admitted_body(scope, receive, kind, caller, admission)
                if content is None:
                    return
                if isinstance(content, bytes):
                    await self._run_app(scope, content, receive, response, None if public else caller)
                    return
                refused = content
            await refused(scope, receive, response)
        finally:
            admission.close()
            self._open[kind] -= 1
            self._metrics.open.dec()
            path = self._metrics.known(scope["path"])
            self._metrics.requests.labels(path=path, status=response.status or "gone").inc()

    def _is_of_sibling(self, headers: Headers) -> bool:
        return _is_sibling(headers.get("origin", ""), self._access, self._keys)

    async def _access_to(self, path: str, headers: Headers, *, public: bool) -> Access:
        """Returns the access policy with its keys. The dashboard's files do not wait for them, so that the page can say what is wrong."""
        is_file = public and not path.startswith("/api/") and "authorization" not in headers
        if self._access.later_keys is None or is_file:
            return self._access
        return replace(self._access, keys=await self._access.later_keys(), later_keys=None)

    async def _authorize(
        self, access: Access, headers: Headers, admission: contextlib.ExitStack, *, public: bool
    ) -> tuple[Response | None, Caller | None]:
        """Returns the request's refusal, or its person, for whom it stays open until ``admission`` closes. Raises :class:`DCNRError`."""
        key = _bearer(headers)
        keys = self._keys if key.startswith(KEY_PREFIX) and not access.has_key(key) else None
        if self._is_of_sibling(headers):
            access = replace(access, origins=frozenset({headers["origin"]}))
        refused = access.refusal(headers, public=public, personal=keys is not None)
        if refused is not None or keys is None:
            return refused, None
        if (caller := await keys.authenticate(key)) is None:
            raise NotAdmitted(UNKNOWN_KEY)
        admission.enter_context(keys.admitted(caller))
        return None, caller

    async def _admitted_body(
        self, scope: Scope, receive: Receive, kind: _Kind, caller: Caller | None, admission: contextlib.ExitStack
    ) -> bytes | Response | None:
        """Reads a request's body within its person's share. Returns it, a refusal, or ``None`` if the client has disconnected."""
        try:
            request = scope["state"]["open_request"] = self._admit(caller, kind, admission) if caller else None
            # Otherwise visitors could fill all slots with bodies that never arrive.
            return b"" if kind is _Kind.VISITOR else await self._read(receive, self._limits_by_kind[kind], request)
        except NoCapacity as error:
            return refusal(error)

    def _admit(self, caller: Caller, kind: _Kind, admission: contextlib.ExitStack) -> OpenRequest | None:
        """Holds a person's share of the open requests until ``admission`` closes. Raises :class:`NoCapacity`."""
        if kind is not _Kind.UPLOAD:
            return admission.enter_context(self._people.admitted(caller))
        if self._uploads[caller.person] >= _UPLOADS_OPEN // 2:
            raise NoCapacity(
                "a person's earlier uploads are still open: wait for one to end", reason_code="too_many_requests"
            )
        self._uploads[caller.person] += 1
        admission.callback(self._uploads.subtract, [caller.person])
        return None

    def _over_limit(self, headers: Headers, limits: Limits, kind: _Kind) -> Response | None:
        most = limits.http_requests
        if self._open[kind] > most:
            return refusal(NoCapacity(f"{most} requests are open already: try again later"))
        length = headers.get("content-length", "0")
        return self._too_large(limits) if length.isdecimal() and int(length) > limits.http_body_bytes else None

    def _too_large(self, limits: Limits) -> Response:
        message = f"the body has more than {limits.http_body_bytes:,} bytes"
        return JSONResponse(body(message, "invalid_request_error"), 413)

    async def _read(self, receive: Receive, limits: Limits, request: OpenRequest | None) -> bytes | Response | None:
        """Reads the request's body. Returns it, a refusal, or ``None`` if the client has disconnected. Raises :class:`NoCapacity` if a
        person's ``request`` has no room for it."""
        parts = bytearray()
        try:
            async with asyncio.timeout(limits.request_timeout_s):
                while True:
                    message = await receive()
                    if message["type"] == "http.disconnect":
                        return None
                    parts += message.get("body", b"")
                    if len(parts) > limits.http_body_bytes:
                        return self._too_large(limits)
                    if request is not None:
                        request.cover(body_bytes=len(parts))
                    if not message.get("more_body", False):
                        return bytes(parts)
        except TimeoutError:
            why = f"the body did not arrive within {limits.request_timeout_s:g} s"
            return JSONResponse(body(why, "invalid_request_error"), 408)

    async def _run_app(
        self, scope: Scope, content: bytes, receive: Receive, response: _TrackedSend, caller: Caller | None
    ) -> None:
        """Runs the application, and cancels it if the client disconnects, or if the key of ``caller`` is revoked."""
        bodies = [content]

        async def replay_body() -> Message:
            if not bodies:
                await asyncio.Event().wait()
            return {"type": "http.request", "body": bodies.pop()}

        work = asyncio.ensure_future(self._app(scope, replay_body, response))
        revoked = asyncio.create_task(self._keys.revoked(caller)) if caller and self._keys else None
        tasks = {work, asyncio.create_task(_disconnect(receive))} | ({revoked} if revoked else set())
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if response.complete:  # The server reports this as an end, too.
                await asyncio.wait({work})
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        with contextlib.suppress(_Stalled):
            if not work.cancelled():
                work.result()
            elif revoked and not revoked.cancelled() and not response.status:
                await refusal(revoked.result())(scope, receive, response)


async def _disconnect(receive: Receive) -> None:
    """Waits until the client has disconnected."""
    while (await receive())["type"] != "http.disconnect":
        pass


class _Stalled(Exception):
    """Raised when a connected client stops reading its response."""


class _TrackedSend:
    """An ASGI ``send`` that records the response's status and completion, with a deadline of ``patience_s`` for each message."""

    def __init__(self, send: Send, patience_s: float, on_complete: Callable[[], None]) -> None:
        """``on_complete`` is called when the response is sent, before the client can send its next request."""
        self._send, self._patience_s, self._on_complete = send, patience_s, on_complete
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
        if self.complete:
            self._on_complete()
