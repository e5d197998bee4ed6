"""What all endpoints of the organizers' page share. The gateway's own roles never count there: the orchestrator checks the organizer's key."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from dcnr.completions.fields import Fields
from dcnr.gateway.contributions import Handler, key_of, people_of, route
from dcnr.people.organizers import not_an_organizer
from dcnr.protocol import messages as m


async def as_organizer(request: Request, message: m.Message) -> dict[str, Any]:
    """Sends a request with the caller's personal key, and returns its reply as JSON. Raises the orchestrator's refusal."""
    return await people_of(request).calls.document(m.AsOrganizer.of(key_of(request), message))


def require_organizer(request: Request) -> None:
    """Raises :class:`~dcnr.errors.Refused` unless the gateway's cache of the keys has the caller as an organizer. That only spares work."""
    if request.state.caller is None or not request.state.caller.organizer:
        raise not_an_organizer()


def organizer_route(path: str, handler: Handler, *, post: str = "") -> Route:
    """An endpoint below ``/api/v1/organize/``. It refuses others before its handler does any work; see :func:`~.contributions.route`."""

    async def checked(request: Request, fields: Fields) -> dict[str, Any] | Response:
        require_organizer(request)
        return await handler(request, fields)

    return route(f"organize/{path}", checked, post=post)
