"""The web server of a gateway, and of a volunteer's dashboard."""

from __future__ import annotations

import asyncio
import asyncio.sslproto
import contextlib
import logging
import os
import socket
import ssl
from collections.abc import Generator, Iterator
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import machine
from dcnr.community.membership.reachability import join_address
from dcnr.errors import AddressInUse, Unavailable, UsageError
from dcnr.runtime.home.addresses import host_of, is_loopback
from dcnr.runtime.process.descriptors import within_descriptors

if TYPE_CHECKING:
    import uvicorn
    from starlette.applications import Starlette

    from dcnr.gateway.plain_port import OwnCertificate

logger = logging.getLogger(__name__)

_VIRTUAL = ip_network("172.16.0.0/12")
"""The range from which Docker and WSL take the addresses of their adapters."""
_HTTP_PORT = 80
_BACKLOG = 2048
"""Connections that may wait in the kernel, where they need no descriptor. It is uvicorn's default."""
_ACCEPT_BATCHES = 8
"""Least number of event loop iterations in which new connections replace all idle ones. Reading a request, or evicting, takes about four."""
_TLS_BUFFER_BYTES = 16 << 10
"""Size of the receive buffer that asyncio allocates for each TLS connection: one record. Its default of 256 KiB would quadruple the memory
of an open request."""


@contextlib.contextmanager
def listening(address: str) -> Iterator[socket.socket]:
    """Opens a listening socket. Raises :class:`AddressInUse`, and :class:`Unavailable` if this machine does not have the address."""
    host, port = host_of(address), int(address.rpartition(":")[2])
    try:
        family, kind, _, _, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
        # Only if the protocol is named does asyncio turn off Nagle's algorithm, which delays a response's body by 40 ms.
        listener = socket.socket(family, kind, socket.IPPROTO_TCP)
    except OSError as error:
        raise Unavailable(f"cannot listen at {address}: {error}") from error
    with listener:
        machine.allow_rebinding(listener)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # On Windows, connections only inherit it.
        if host == "::" and socket.has_dualstack_ipv6():
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        try:
            listener.bind(place)
            listener.listen()
        except OSError as error:
            raise AddressInUse(f"cannot listen at {address}: {error.strerror}") from error
        yield listener


def reachable_url(scheme: str, address: str) -> str:
    """The URL at which others probably reach a listener. A wildcard host is replaced by this machine's address in its local network."""
    import psutil

    host, port = host_of(address), int(address.rpartition(":")[2])
    if host in ("0.0.0.0", "::"):
        entries = (entry for interface in psutil.net_if_addrs().values() for entry in interface)
        own = (entry.address for entry in entries if entry.family == socket.AF_INET)
        # Windows gives each unconnected adapter a link-local address.
        beyond = sorted(
            (one for one in own if not is_loopback(one)),
            key=lambda one: (one.startswith("169.254."), ip_address(one) in _VIRTUAL),
        )
        host = beyond[0] if beyond else "127.0.0.1"
    return f"{scheme}://{join_address(host, port)}"


def with_https(url: str, address: str) -> str:
    """Returns a URL with HTTPS in place of HTTP, if it has the port of the listener at ``address``. Another port may be a proxy's."""
    parts, port = urlsplit(url), int(address.rpartition(":")[2])
    if parts.scheme != "http" or (parts.port or _HTTP_PORT) != port:
        return url
    return parts._replace(scheme="https", netloc=join_address(parts.hostname or "", port)).geturl()


def plain_url(url: str) -> str:
    """Returns the URL at which a gateway with its own certificate explains the browser's warning."""
    return urlsplit(url)._replace(scheme="http").geturl()


def address_of(listen: str, listener: socket.socket) -> str:
    """The listener's address, with the port that the system has chosen."""
    return join_address(host_of(listen), listener.getsockname()[1])


def tls_context(certificate: Path, key: Path | None) -> ssl.SSLContext:
    """Loads a certificate chain and its private key, by default from the same PEM file. Raises :class:`UsageError`.

    Each handshake uses the newest files that fit together, so a renewal may replace them in any order.
    """
    tried: list[bytes | None] = []
    context = newest = _load_certificate(certificate, key)

    def contents() -> list[bytes | None]:
        return [path.read_bytes() if os.access(path, os.R_OK) else None for path in (certificate, key or certificate)]

    def on_handshake(connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, first: ssl.SSLContext) -> None:
        nonlocal tried, newest
        try:
            found = contents()
            if found != tried:
                tried = found
                newest = _load_certificate(certificate, key)
                logger.info("serving the certificate in %s", certificate)
        except (UsageError, OSError) as error:
            logger.warning("still serving the previous certificate: %s", error)
        connection.context = newest

    context.sni_callback = on_handshake  # OpenSSL also calls it for a client that names no server.
    return context


def _load_certificate(certificate: Path, key: Path | None) -> ssl.SSLContext:
    def no_password() -> str:
        raise UsageError(f"{key or certificate}: the private key is encrypted, expected one without a passphrase")

    for path in (certificate, key):
        if path is not None and not path.is_file():
            raise UsageError(f"file not found: {path}")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, no_password)
    except ssl.SSLError as error:
        where = "that file, or in --tls-key FILE" if key is None else key
        raise UsageError(f"expected a PEM certificate in {certificate}, and its private key in {where}") from error
    return context


def server_of(
    app: Starlette, limits: Limits = LIMITS, tls: ssl.SSLContext | None = None, own: OwnCertificate | None = None
) -> uvicorn.Server:
    """The web server for an application. It leaves signals to the caller. With ``tls``, it only takes HTTPS. With ``own``, it takes
    both protocols at one port, and leads other machines to HTTPS."""
    import uvicorn

    from dcnr.gateway.connections import bounded_protocol
    from dcnr.gateway.plain_port import PlainPort

    limits = within_descriptors(limits)
    asyncio.sslproto.SSLProtocol.max_size = _TLS_BUFFER_BYTES

    class Server(uvicorn.Server):
        async def startup(self, sockets: list[socket.socket] | None = None) -> None:
            machine.keep_accepting(asyncio.get_running_loop())
            await super().startup(sockets)
            for listener in sockets or ():
                listener.listen(_BACKLOG)

        @contextlib.contextmanager
        def capture_signals(self) -> Generator[None]:
            """Leaves signals alone. uvicorn would raise them again at the end, and the process would not shut down in order."""
            yield

    server = Server(
        uvicorn.Config(
            app if own is None else PlainPort(app, own),
            http=bounded_protocol(limits, None if own is None else own.context_at),
            # asyncio accepts a whole backlog at once, before any bound applies. `startup` lengthens the kernel's queue again.
            backlog=max(1, limits.http_idle_connections // _ACCEPT_BATCHES) if os.name == "posix" else _BACKLOG,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            server_header=False,
            timeout_graceful_shutdown=int(limits.http_leave_s),
        )
    )
    server.config.load()
    server.config.ssl = tls
    return server
