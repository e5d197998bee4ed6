"""Deadlines and a bound for idle HTTP connections. uvicorn only has a deadline for silence after a response, which any byte cancels.

Also TLS and plain HTTP at one port, which the first byte of a connection tells apart.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from asyncio.sslproto import SSLProtocol
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Any

from starlette.responses import JSONResponse, Response
from uvicorn.protocols.http.h11_impl import H11Protocol

from dcnr.base.limits import Limits
from dcnr.errors import NoCapacity
from dcnr.gateway.errors import body, refusal

_TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection. No HTTP request begins with it."""


def bounded_protocol(limits: Limits, tls_at: Callable[[str], ssl.SSLContext | None] | None = None) -> type[H11Protocol]:
    """The HTTP protocol class for one server. It closes connections whose next request is late, and the oldest if too many are idle.
    Each gets a status first, because its request may be under way. ``tls_at`` returns the context for a client that begins TLS at a local address."""
    crowded = _last_response(refusal(NoCapacity("too many connections are open: try again later")))
    late_body = body(f"no request has arrived within {limits.http_headers_s:g} s", "invalid_request_error")
    late = _last_response(JSONResponse(late_body, HTTPStatus.REQUEST_TIMEOUT))
    idle: dict[BoundedProtocol, None] = {}

    class BoundedProtocol(H11Protocol):
        _timer: asyncio.TimerHandle | None = None
        _socket: socket.socket | None = None
        _has_received = False

        def __init__(self, *arguments: Any, **keywords: Any) -> None:
            super().__init__(*arguments, **keywords)
            # A connection needs a descriptor during its TLS handshake too, when only the task that accepts it can close it.
            self._accepting = asyncio.current_task()
            if self._accepting is not None:  # Windows has no such task, and no descriptor limit.
                self._accepting.add_done_callback(self._forget_failed_handshake)
                self._count_as_idle()

        def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
            super().connection_made(transport)
            self._socket = transport.get_extra_info("socket")
            self._await_request()

        def on_response_complete(self) -> None:
            super().on_response_complete()
            self._await_request()

        def data_received(self, data: bytes) -> None:
            is_first, self._has_received = not self._has_received, True
            if tls_at and is_first and data.startswith(_TLS_HANDSHAKE):
                self._start_tls(tls_at(self.transport.get_extra_info("sockname")[0]), data)
                return
            super().data_received(data)
            if self._busy:
                idle.pop(self, None)

        def connection_lost(self, exc: Exception | None) -> None:
            super().connection_lost(exc)
            idle.pop(self, None)
            if self._timer is not None:
                self._timer.cancel()

        def _start_tls(self, context: ssl.SSLContext | None, hello: bytes) -> None:
            """Puts TLS below this protocol, which then gets ``connection_made`` again. ``loop.start_tls`` would lose ``hello``."""
            if context is None:
                self.transport.close()
                return
            handshake = self.loop.create_future()
            handshake.add_done_callback(self._end_if_failed)
            tls = SSLProtocol(self.loop, self, context, handshake, server_side=True)
            self.transport.set_protocol(tls)
            tls.connection_made(self.transport)
            while hello:
                buffer = tls.get_buffer(len(hello))
                size = min(len(buffer), len(hello))
                buffer[:size], hello = hello[:size], hello[size:]
                tls.buffer_updated(size)

        def _end_if_failed(self, handshake: asyncio.Future[None]) -> None:
            """TLS only reports the end of a connection whose handshake has succeeded. A browser fails it before each warning."""
            if handshake.exception() or self.scheme != "https":
                self.connection_lost(ConnectionAbortedError())

        @property
        def _busy(self) -> bool:
            return self.cycle is not None and not self.cycle.response_complete and not self.transport.is_closing()

        def _await_request(self) -> None:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self.loop.call_later(limits.http_headers_s, self._expire)
            idle.pop(self, None)
            if not self._busy:
                self._count_as_idle()

        def _forget_failed_handshake(self, accepting: asyncio.Task[Any]) -> None:
            if self._socket is None:
                idle.pop(self, None)

        def _count_as_idle(self) -> None:
            idle[self] = None
            if len(idle) > limits.http_idle_connections:
                oldest = next(iter(idle))
                del idle[oldest]
                oldest.evict()

        def evict(self) -> None:
            if self._socket is not None:
                self._close_with(crowded)
                with suppress(OSError):  # TLS would wait for the client's `close_notify`.
                    self._socket.shutdown(socket.SHUT_RD)
            elif self._accepting is not None:
                self._accepting.cancel()

        def _expire(self) -> None:
            if self._busy:
                self._timer = self.loop.call_later(limits.http_headers_s, self._expire)
                return
            # Closing waits until the client has read the rest of a response, which it may never do.
            self._timer = self.loop.call_later(limits.client_patience_s, self.transport.abort)
            self._close_with(late)

        def _close_with(self, response: bytes) -> None:
            if not self.transport.is_closing():
                self.transport.write(response)
                self.transport.close()

    return BoundedProtocol


def _last_response(response: Response) -> bytes:
    """Encodes a response after which the server closes the connection."""
    status = HTTPStatus(response.status_code)
    headers = (b"%s: %s\r\n" % header for header in (*response.raw_headers, (b"connection", b"close")))
    return f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() + b"".join(headers) + b"\r\n" + response.body
