"""Serves the pages' files, also under a folder that is named after their version, so that a page never mixes modules of two versions."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response

from dcnr.gateway.routes import ANYONE, Route

STATIC = Path(__file__).with_name("static")
_TYPES = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".png": "image/png",
}
_HEADERS = {
    # Even if a text of a user were taken for markup, it could run nothing, and reach no other host.
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-cache",
}
_IMMUTABLE = {"Cache-Control": "max-age=31536000, immutable"}
_DIGEST_DIGITS = 16


class StaticFiles:
    """The HTML file ``index`` and all that it loads. They are read once, so an upgrade on disk takes effect with the next start."""

    def __init__(self, index: str) -> None:
        paths = (path for path in sorted(STATIC.rglob("*")) if path.suffix in _TYPES and path.suffix != ".html")
        self.assets = {path.relative_to(STATIC).as_posix(): path.read_bytes() for path in paths}
        self.version = _digest(b"".join(((STATIC / index).read_bytes(), *self.assets.values())))
        self.folder = f"static/{self.version}"
        self.page = self.read_page(index)
        self.headers = _HEADERS | {"DCNR-Pages-Version": self.version}

    def read_page(self, name: str) -> bytes:
        """Returns an HTML file that loads this version's assets."""
        return (STATIC / name).read_bytes().replace(b'="static/', f'="{self.folder}/'.encode())

    def routes(self) -> Iterator[Route]:
        yield file_route("/", self.page, self.headers)
        yield from self.asset_routes()

    def asset_routes(self) -> Iterator[Route]:
        for name, content in self.assets.items():
            yield file_route(f"/{self.folder}/{name}", content, self.headers | _IMMUTABLE)
            yield file_route(f"/static/{name}", content, self.headers)


def file_route(address: str, content: bytes, headers: Mapping[str, str]) -> Route:
    async def send(request: Request) -> Response:
        return file_response(request, content, headers)

    return Route(address, send, ANYONE)


def file_response(request: Request, content: bytes, headers: Mapping[str, str]) -> Response:
    """The response with a file, whose type follows from the request's path, or status 304 if the browser has it."""
    headers = {**headers, "ETag": f'"{_digest(content)}"'}
    if request.headers.get("if-none-match") == headers["ETag"]:
        return Response(status_code=304, headers=headers)
    return Response(content, media_type=_TYPES[Path(request.scope["path"]).suffix or ".html"], headers=headers)


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:_DIGEST_DIGITS]
