"""Reads files from web servers. Every request, also after a redirect, goes to an address that :mod:`.addresses` has allowed.

HTTP libraries and proxies would resolve the name again, so the socket is opened here and given to ``http.client``, without a proxy.
"""

from __future__ import annotations

import http.client
import re
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from pathlib import PurePosixPath
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from dcnr.base.limits import Limits
from dcnr.compute.datasets.remote.addresses import PORTS, Permission
from dcnr.compute.datasets.remote.remote_file import CHUNK_BYTES, UNKNOWN, RemoteFile
from dcnr.errors import CorruptObject, Refused, Unavailable, UsageError

_REDIRECTS = (301, 302, 303, 307, 308)
_REDIRECTS_MOST = 5
_RANGE = re.compile(r"bytes (?:(\d+)-(\d+)|\*)/(\d+)")
_CAUSES = {
    401: "the server requires a login",
    403: "the server does not allow it",
    404: "the server has no such file",
    410: "the server has no such file any more",
}
"""HTTP statuses that a retry would not change, each with its explanation."""
_PACKED = (".gz", ".zst", ".bz2", ".xz", ".br")
_PAGES = (".html", ".htm", ".xhtml")

Resolve = Callable[[str, int], list[str]]
"""Resolves (host, port) to IP addresses."""


class WebPage(Unavailable):
    """The server sent an HTML page instead of a file, as many do for folders."""


def resolved(host: str, port: int) -> list[str]:
    """Resolve a host name with the system's resolver. Raises ``OSError``."""
    entries = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(one[4][0]) for one in entries))


def shown(uri: str) -> str:
    """Returns a URI without its query, which may contain a secret."""
    return uri.partition("?")[0].partition("#")[0]


class Web:
    """Blocking, thread-safe reader of ``http`` and ``https`` URIs."""

    def __init__(self, permission: Permission, limits: Limits, resolve: Resolve = resolved) -> None:
        self._permission = permission
        self._limits = limits
        self._resolve = resolve

    def open(self, uri: str) -> RemoteFile:
        """Probe a file's size and range support. Raises :class:`UsageError` for an invalid URI, :class:`Refused`, :class:`Unavailable`."""
        where = shown(uri)
        with self._requested(uri, {"Range": "bytes=0-0"}) as response:
            size, ranges = UNKNOWN, False
            if content_range := _RANGE.fullmatch(response.headers.get("Content-Range", "")):
                size, ranges = int(content_range[3]), response.status == http.client.PARTIAL_CONTENT
            elif response.status != http.client.PARTIAL_CONTENT and response.length is not None:
                size = response.length  # The length of a partial response says nothing about the file.
            name = PurePosixPath(unquote(urlsplit(uri).path)).name or urlsplit(uri).netloc
            _check_kind(where, name, response)
        chunks, read = partial(self._chunks, uri, size), partial(self.read, uri, size)
        return RemoteFile(uri=where, name=name, size=size, ranges=ranges, chunks=chunks, read=read)

    def read(self, uri: str, size: int, start: int, length: int) -> bytes:
        """Read a byte range of a file that had ``size`` bytes. Raises the errors of :class:`RemoteFile`."""
        where = shown(uri)
        with self._requested(uri, {"Range": f"bytes={start}-{start + length - 1}"}) as response:
            content_range = _RANGE.fullmatch(response.headers.get("Content-Range", ""))
            if response.status != http.client.PARTIAL_CONTENT or content_range is None:
                raise Unavailable(f"{where}: the server does not send parts of files")
            if int(content_range[3]) != size:
                raise CorruptObject(f"{where}: the file has changed: it has {content_range[3]} bytes, expected {size}")
            if content_range[1] is None or int(content_range[1]) != start:
                raise Unavailable(f"{where}: the server sends another part of the file than was requested")
            data = b"".join(self._body(where, response, length))
        if len(data) != length:
            raise Unavailable(f"{where}: the response ended after {len(data)} of {length} bytes")
        return data

    def _chunks(self, uri: str, size: int) -> Iterator[bytes]:
        where = shown(uri)
        arrived = 0
        with self._requested(uri, {}) as response:
            if size != UNKNOWN and response.length not in (None, size):
                raise CorruptObject(f"{where}: the file has changed: it has {response.length} bytes, expected {size}")
            for chunk in self._body(where, response, size):
                arrived += len(chunk)
                yield chunk
        if size not in (UNKNOWN, arrived):
            raise Unavailable(f"{where}: the response ended after {arrived} of {size} bytes")

    def _body(self, where: str, response: http.client.HTTPResponse, size: int) -> Iterator[bytes]:
        """Yields at most ``size`` bytes of a response body. Raises :class:`Unavailable` if the server is too slow or silent."""
        end = time.monotonic() + self._limits.transfer_timeout_s
        arrived = 0
        try:
            while size == UNKNOWN or arrived < size:
                chunk = response.read1(CHUNK_BYTES if size == UNKNOWN else min(CHUNK_BYTES, size - arrived))
                if not chunk:
                    return
                arrived += len(chunk)
                if time.monotonic() > end + arrived / self._limits.upload_least_bytes_per_s:
                    raise Unavailable(f"{where}: the server sends too slowly: {arrived} bytes have arrived")
                yield chunk
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"{where}: {_cause(error)}, after {arrived} bytes") from error

    @contextmanager
    def _requested(self, uri: str, headers: Mapping[str, str]) -> Iterator[http.client.HTTPResponse]:
        """Send a GET request and follow redirects. The response is closed with the block."""
        where = shown(uri)
        for _ in range(_REDIRECTS_MOST + 1):
            parts = _parts(uri, where)
            with closing(self._connected(parts, where)) as connection:
                path = quote(parts.path or "/", safe="/%:@!$&'()*+,;=~") + (f"?{parts.query}" if parts.query else "")
                try:
                    connection.request("GET", path, headers={"Accept-Encoding": "identity", "Accept": "*/*", **headers})
                    response = connection.getresponse()
                except (OSError, ValueError, http.client.HTTPException) as error:
                    raise Unavailable(f"{where}: {_cause(error)}") from error
                with response:  # Closing the connection would not close it.
                    if response.status not in _REDIRECTS:
                        _check_status(where, response.status)
                        yield response
                        return
                    following = urljoin(uri, response.headers.get("Location", ""))
            if urlsplit(following).scheme == "http" and parts.scheme == "https":
                raise Refused(f"{where}: the server redirects from https to {shown(following)}, which is not encrypted")
            uri = following
        raise Unavailable(f"{where}: the server redirects more than {_REDIRECTS_MOST} times")

    def _connected(self, parts: SplitResult, where: str) -> http.client.HTTPConnection:
        """Open an HTTP(S) connection to a URI's host, after checking that all addresses to which it resolves are allowed (against SSRF)."""
        host = parts.hostname or ""
        port = parts.port or PORTS[parts.scheme]
        self._permission.check_host(where, host, port)
        try:
            addresses = self._resolve(host, port)
        except (OSError, UnicodeError) as error:
            raise Unavailable(f"{where}: the name {host} has no address: {_cause(error)}") from error
        for address in addresses:
            self._permission.check_address(where, host, port, address)
        secure = ssl.create_default_context() if parts.scheme == "https" else None
        connection = (
            http.client.HTTPSConnection(host, port, context=secure)
            if secure
            else http.client.HTTPConnection(host, port)
        )
        failure: OSError | None = None
        for address in addresses:
            try:
                sock = socket.create_connection((address, port), self._limits.store_request_timeout_s)
                if secure:
                    sock = secure.wrap_socket(sock, server_hostname=host)
            except OSError as error:
                failure = error
                continue
            # With a socket, http.client opens no connection of its own.
            connection.sock = sock
            connection.auto_open = 0
            return connection
        raise Unavailable(f"{where}: {_cause(failure)}") from failure


def _parts(uri: str, where: str) -> SplitResult:
    try:
        parts = urlsplit(uri)
        port = parts.port
    except ValueError as error:
        raise UsageError(f"{where}: not a valid URI: {error}") from error
    if parts.scheme not in PORTS or not parts.hostname or port == 0:
        raise UsageError(f"{where}: expected http://HOST/PATH or https://HOST/PATH")
    if parts.username is not None or parts.password is not None:
        raise UsageError(f"{parts.scheme}://{parts.hostname}: a URI with a name or password is not supported")
    return parts


def _check_status(where: str, status: int) -> None:
    if status == http.client.REQUESTED_RANGE_NOT_SATISFIABLE:
        raise CorruptObject(f"{where}: the file is empty or shorter than before")
    if status in _CAUSES:
        raise Refused(f"{where}: {_CAUSES[status]} ({status})")
    if status not in (http.client.OK, http.client.PARTIAL_CONTENT):
        raise Unavailable(f"{where}: the server answers {status}")


def _check_kind(where: str, name: str, response: http.client.HTTPResponse) -> None:
    """Refuse a compressed response or an HTML page in place of the file, which would be tokenized as text."""
    packed = response.headers.get("Content-Encoding", "identity").lower()
    if packed != "identity" and not name.lower().endswith(_PACKED):
        raise Unavailable(f"{where}: the server sends the file compressed ({packed}), although it was asked not to")
    kind = response.headers.get_content_type()
    if kind in ("text/html", "application/xhtml+xml") and not name.lower().endswith(_PAGES):
        raise WebPage(
            f"{where}: the server sends a web page, not a file: give the address of the file itself (often named 'raw' or "
            "'download')"
        )


def _cause(error: Exception | None) -> str:
    match error:
        case TimeoutError():
            return "no answer in time"
        case ssl.SSLCertVerificationError():
            return f"the server's certificate is not valid: {error.verify_message}"
        case http.client.IncompleteRead() | http.client.RemoteDisconnected() | ConnectionResetError():
            return "the server closed the connection"
        case OSError() if error.strerror:
            return error.strerror
        case _:
            return str(error) or type(error).__name__
