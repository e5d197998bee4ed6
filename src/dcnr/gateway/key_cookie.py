"""Keeps a copy of a personal key in an HttpOnly cookie, from which the page restores it after Safari has deleted its storage.

The cookie authenticates nothing. Only this route reads it, and only for pages of the gateway's own origin.
"""

from __future__ import annotations

import re

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.community.people.directory import KEY_PREFIX
from dcnr.errors import Refused
from dcnr.gateway.contributions import key_of

PATH = "/api/v1/cookie/key"
_LIFETIME_S = 400 * 24 * 3600
"""The most that browsers allow. Each visit renews it."""
_PERSONAL_KEY = re.compile(rf"{KEY_PREFIX}[\w-]+", re.ASCII)
_UNCACHED = {"Cache-Control": "no-store"}


async def respond(request: Request, *, was_plain: bool) -> Response:
    """PUT stores the request's personal key, POST returns the stored one, and DELETE deletes it. Browsers send ``Origin`` with all three.

    ``was_plain``: this port has served the page over plain HTTP, whose cookie is read and then deleted.
    """
    origin = request.headers.get("origin", "")
    if not (request.state.own_origin and origin.startswith(("http://", "https://"))):
        raise Refused(
            "only this gateway's own page may use its cookie. Behind a proxy, give it --public-url",
            reason_code="wrong_address",
        )
    # Behind a proxy, only the origin tells the scheme and the port. Cookies ignore ports, and a host may have several gateways.
    secure, port = origin.startswith("https://"), re.search(r":(\d{1,5})$", origin)
    name = f"{'__Secure-' if secure else ''}dcnr-key{port[1] if port else ''}"
    former = name.removeprefix("__Secure-") if was_plain else name
    if request.method == "POST":
        stored = request.cookies.get(name) or request.cookies.get(former, "")
        return JSONResponse({"key": stored if _PERSONAL_KEY.fullmatch(stored) else ""}, headers=_UNCACHED)
    key = key_of(request) if request.method == "PUT" else ""
    if request.method == "PUT" and not key:
        raise Refused("only a personal key is kept in a cookie", reason_code="not_a_person")
    response = JSONResponse({}, headers=_UNCACHED)
    # Without a path, a cookie is only sent to its route's folder, also under a proxy's prefix.
    response.set_cookie(
        name, key, _LIFETIME_S if key else 0, path=None, secure=secure, httponly=True, samesite="strict"
    )
    if former != name:
        response.set_cookie(former, "", 0, path=None, httponly=True, samesite="strict")
    return response
