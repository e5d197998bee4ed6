"""Serves the gateway's page as an installable web app: with its manifest, its service worker, and the page that opens while the gateway is off.

All addresses are relative, because a proxy may serve the gateway under a path.
"""

from __future__ import annotations

import json

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.gateway import key_cookie, plain_port
from dcnr.gateway.middleware import is_forwarded
from dcnr.gateway.personal_models import People
from dcnr.gateway.plain_port import OwnCertificate
from dcnr.gateway.routes import ANYONE, Route
from dcnr.gateway.siblings import without_homes
from dcnr.gateway.static_files import StaticFiles, file_response, file_route

_WORKER = "service-worker.js"
_MANIFEST = {
    "start_url": "./",
    "scope": "./",
    "display": "standalone",
    "background_color": "#ffffff",
    "theme_color": "#ffffff",
    "icons": [
        {"src": f"static/icon-{pixels}.png", "sizes": f"{pixels}x{pixels}", "type": "image/png", "purpose": purpose}
        for pixels in (192, 512)
        for purpose in ("any", "maskable")
    ],
}


def routes(files: StaticFiles, people: People | None, own: OwnCertificate | None = None) -> list[Route]:
    """``people`` knows the community's name and its other gateways, and follows changes by itself. ``own``: the HTTPS that the gateway
    provides itself."""
    library, offline = people.library if people else None, f"{files.folder}/offline.html"

    def has_own_certificate(request: Request) -> bool:
        """Whether the browser has seen the gateway's own certificate. The visitors of a proxy see the proxy's."""
        return own is not None and request.scope["scheme"] == "https" and not is_forwarded(request.headers)

    async def siblings(request: Request) -> dict[str, str]:
        known = await people.keys.fresh_siblings() if people else {}
        return known if has_own_certificate(request) else without_homes(known)

    async def cookie(request: Request) -> Response:
        return await key_cookie.respond(request, was_plain=has_own_certificate(request))

    async def page(request: Request) -> Response:
        """Names the gateways that the page may call, and lets it reach no other host."""
        attributes = " data-offline" if request.scope["path"].endswith(offline) else ""
        attributes += " data-own-certificate" if has_own_certificate(request) else ""
        headers = dict(files.headers)
        if gateways := await siblings(request):
            attributes += f' data-gateways="{" ".join(gateways)}"'
            headers["Content-Security-Policy"] += f"; connect-src 'self' {' '.join(gateways.values())}"
        return file_response(request, files.page.replace(b"<html", f"<html{attributes}".encode()), headers)

    async def worker(request: Request) -> Response:
        """The script changes with the gateways, so that browsers cache the page again."""
        assets = [f"{files.folder}/{name}" for name in files.assets]
        gateways = list(await siblings(request))
        cached = {"version": files.version, "page": offline, "assets": assets, "gateways": gateways}
        script = f"self.files = {json.dumps(cached)};\n".encode() + files.assets[_WORKER]
        return file_response(request, script, files.headers)

    async def manifest(request: Request) -> Response:
        if library and not library.community:
            await library.refresh()
        community = library.community if library else ""
        names = {"name": community or "DCNR", "dcnr_community": community}
        return JSONResponse(names | _MANIFEST, headers=files.headers, media_type="application/manifest+json")

    return [
        Route("/", page, ANYONE),
        Route("/manifest.webmanifest", manifest, ANYONE),
        Route(f"/{_WORKER}", worker, ANYONE),
        Route(f"/{offline}", page, ANYONE),
        Route(key_cookie.PATH, cookie, ANYONE, methods=["PUT", "POST", "DELETE"]),
        *([] if own is None else [_certificate_page(files)]),
    ]


def _certificate_page(files: StaticFiles) -> Route:
    """The page that explains the browser's warning. It may try whether the browser accepts the address with HTTPS."""
    policy = f"{files.headers['Content-Security-Policy']}; connect-src https:"
    headers = files.headers | {"Content-Security-Policy": policy}
    return file_route(plain_port.PAGE, files.read_page("certificate.html"), headers)
