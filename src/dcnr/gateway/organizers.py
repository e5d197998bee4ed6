"""What all endpoints of the organizers' page share. The gateway's own roles never count there: the orchestrator checks the organizer's key."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request

from dcnr.gateway.contributions import Handler, key_of, people_of, route
from dcnr.gateway.routes import Callers, Route
from dcnr.protocol import messages as m


async def as_organizer(request: Request, message: m.Message) -> dict[str, Any]:
    """Sends a request with the caller's personal key, and returns its reply as JSON. Raises the orchestrator's refusal."""
    return await people_of(request).calls.document(m.AsOrganizer.of(key_of(request), message))


def organizer_route(path: str, handler: Handler, *, post: str = "") -> Route:
    """An endpoint below ``/api/v1/organize/``, which only organizers reach; see :func:`~.contributions.route`."""
    return route(f"organize/{path}", handler, Callers.ORGANIZER, post=post)
