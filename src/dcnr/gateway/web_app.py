"""Makes the gateway's page an installable web app: its manifest, its service worker, and the page that opens while the gateway is off.

All addresses are relative, because a proxy may serve the gateway under a path.
"""

from __future__ import annotations

import json

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from dcnr.gateway.static_files import PUBLIC, StaticFiles, file_route
from dcnr.retrieval.library import Library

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


def routes(files: StaticFiles, library: Library | None) -> list[Route]:
    """``library`` knows the community's name, and follows a renaming by itself."""

    async def manifest(request: Request) -> Response:
        if library and not library.community:
            await library.refresh()
        community = library.community if library else ""
        names = {"name": community or "DCNR", "dcnr_community": community}
        return JSONResponse(names | _MANIFEST, headers=files.headers, media_type="application/manifest+json")

    offline = f"{files.folder}/offline.html"
    cached = {"version": files.version, "page": offline, "assets": [f"{files.folder}/{name}" for name in files.assets]}
    worker = f"self.files = {json.dumps(cached)};\n".encode() + files.assets[_WORKER]
    return [
        Route("/manifest.webmanifest", manifest, name=PUBLIC),
        file_route(f"/{_WORKER}", worker, files.headers),
        file_route(f"/{offline}", files.page.replace(b"<html", b"<html data-offline"), files.headers),
    ]
