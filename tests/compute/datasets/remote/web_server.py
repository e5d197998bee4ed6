"""A web server on this machine, whose files and faults a test chooses."""

from __future__ import annotations

import re
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


@dataclass(slots=True)
class WebServer:
    """Change its fields at any time."""

    port: int
    files: dict[str, bytes] = field(default_factory=dict)
    statuses: dict[str, int] = field(default_factory=dict)
    """Paths that are answered with a status only."""
    redirects: dict[str, str] = field(default_factory=dict)
    headers: dict[str, dict[str, str]] = field(default_factory=dict)
    cut: dict[str, int] = field(default_factory=dict)
    """Paths whose answers end after so many bytes, although more were announced."""
    silent: set[str] = field(default_factory=set)
    """Paths that are never answered."""
    ignoring: threading.Event = field(default_factory=threading.Event)
    """Set when one of these was requested."""
    ranges: bool = True
    hidden_size: bool = False
    """Whether the answer with a part does not tell the size of the file."""
    requests: list[tuple[str, str]] = field(default_factory=list)
    """Path and requested range of each request."""
    closing: threading.Event = field(default_factory=threading.Event)

    @property
    def host(self) -> str:
        return f"127.0.0.1:{self.port}"

    def url(self, path: str) -> str:
        return f"http://{self.host}{path}"


@contextmanager
def web_server(certificate: Path | None = None, **files: bytes) -> Iterator[WebServer]:
    """Serves ``files`` by their names; ``_`` stands for a dot. With a certificate and its key, by https."""

    class Handler(BaseHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            pass

        def do_GET(self) -> None:
            path, wanted = self.path.partition("?")[0], self.headers.get("Range", "")
            web.requests.append((self.path, wanted))
            if path in web.silent:
                web.ignoring.set()
                web.closing.wait()
                return
            if path in web.redirects:
                self.send_response(302)
                self.send_header("Location", web.redirects[path])
                self.send_header("Content-Length", "0")
                self.end_headers()
                return
            status = web.statuses.get(path, 200 if path in web.files else 404)
            body = web.files.get(path, b"") if status == 200 else b"an error page"
            total = len(body)
            found = re.fullmatch(r"bytes=(\d+)-(\d+)", wanted)
            part = ""
            if found and status == 200 and web.ranges:
                start, end = int(found[1]), min(int(found[2]), total - 1)
                size = "*" if web.hidden_size else total
                status, part, body = (206, f"bytes {start}-{end}/{size}", body[start : end + 1])
                if start >= total:
                    status, part, body = (416, f"bytes */{total}", b"")
            self.send_response(status)
            for name, value in {"Content-Length": str(len(body)), **web.headers.get(path, {})}.items():
                self.send_header(name, value)
            if part:
                self.send_header("Content-Range", part)
            self.end_headers()
            with suppress(OSError):  # The client may have read what it needs.
                self.wfile.write(body[: web.cut.get(path, len(body))])

    class Server(ThreadingHTTPServer):
        daemon_threads = True

    server = Server(("127.0.0.1", 0), Handler)
    if certificate is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    web = WebServer(server.server_port)
    web.files = {f"/{name.replace('_', '.')}": content for name, content in files.items()}
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield web
    finally:
        web.closing.set()
        server.shutdown()
        thread.join()
        server.server_close()
