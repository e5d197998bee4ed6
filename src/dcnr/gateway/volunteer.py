"""The dashboard of a volunteer's PNode. Only the account that runs the PNode reaches it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Protocol

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.base.limits import LIMITS
from dcnr.errors import Refused, UsageError
from dcnr.gateway import dashboard
from dcnr.gateway.application import guarded_app
from dcnr.gateway.middleware import Access
from dcnr.gateway.ports import LiveState
from dcnr.gateway.routes import Callers, Route
from dcnr.gateway.static_files import StaticFiles


class VolunteerPNode(LiveState, Protocol):
    """The PNode that a volunteer's dashboard shows and controls. Both methods return the outcome of the action, and may
    raise :class:`~dcnr.errors.DCNRError`."""

    async def pause(self, on: bool) -> dict[str, Any]: ...

    async def limit(self, changes: Mapping[str, Any], threads: int | None, seen: Mapping[str, Any]) -> dict[str, Any]:
        """``seen`` has the values that the page showed for the changed limits."""


def application(machine: VolunteerPNode) -> Starlette:
    async def change(request: Request) -> Response:
        # Pages of other servers on this machine can send forms here, but no JSON.
        if request.headers.get("content-type", "").partition(";")[0] != "application/json":
            raise Refused("expected Content-Type: application/json")
        try:
            settings = json.loads(await request.body())
        except (ValueError, RecursionError):
            settings = None
        match settings:
            case {"paused": bool(on)}:
                outcome = await machine.pause(on)
            case {"memory_bytes": int(memory_bytes), "threads": int(threads)}:
                outcome = await machine.limit({"memory": str(memory_bytes)}, int(threads), {})
            case {"limits": dict(limits)} if isinstance(threads := settings.get("threads"), int | None):
                seen = settings.get("seen")
                outcome = await machine.limit(limits, threads, seen if isinstance(seen, dict) else {})
            case _:
                raise UsageError('expected {"paused": true or false}, or {"limits": {"cpu": "50%", ...}, "threads": N}')
        return JSONResponse(outcome)

    routes = [
        *StaticFiles("volunteer.html").routes(),
        *dashboard.routes(machine, LIMITS, Callers.OWNER),
        Route("/api/v1/settings", change, Callers.OWNER, methods=["POST"]),
    ]
    return guarded_app(routes, Access(hosts=frozenset()), LIMITS)[0]
