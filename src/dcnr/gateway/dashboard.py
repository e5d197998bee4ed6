"""Serves a dashboard's state as server-sent events, first in full and then as JSON merge patches (RFC 7386)."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing
from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from dcnr.base.limits import Limits
from dcnr.errors import NoCapacity
from dcnr.gateway.ports import LiveState, NetworkState
from dcnr.gateway.routes import ANYONE, Callers, Route


def routes(live: LiveState, limits: Limits, callers: Callers = ANYONE) -> list[Route]:
    """The routes of a dashboard's state."""
    viewers: Counter[bool] = Counter()

    async def state(request: Request) -> Response:
        async with aclosing(live.states(keyed=request.state.keyed)) as states:
            return JSONResponse(await anext(states, {}))

    async def patches(keyed: bool) -> AsyncIterator[str]:
        """Yields the state's patches. A viewer that reads slowly gets fewer of them, so nothing piles up."""
        known: Mapping[str, Any] = {}
        async with aclosing(live.states(keyed=keyed)) as states:
            async for new in states:
                yield f"data: {json.dumps(patch(known, new), separators=(',', ':'))}\n\n"
                known = new

    class ViewerStream(StreamingResponse):
        """Checks and takes a viewer's slot in one step, so the limit also holds for requests that arrive together."""

        async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
            keyed = scope["state"]["keyed"]
            if viewers[keyed] >= limits.dashboard_viewers:
                raise NoCapacity(f"{limits.dashboard_viewers} dashboards are open already: try again later")
            viewers[keyed] += 1
            try:
                await super().__call__(scope, receive, send)
            finally:
                viewers[keyed] -= 1

    async def events(request: Request) -> Response:
        headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        return ViewerStream(patches(request.state.keyed), media_type="text/event-stream", headers=headers)

    return [Route("/api/v1/state", state, callers), Route("/api/v1/events", events, callers)]


def details(watched: NetworkState) -> list[Route]:
    """The routes for the details that the dashboard fetches when a view is opened."""

    async def model(request: Request) -> Response:
        return JSONResponse(await watched.model(request.path_params["session"]))

    async def datasets(request: Request) -> Response:
        return JSONResponse(await watched.datasets())

    async def samples(request: Request) -> Response:
        return JSONResponse(await watched.samples(request.path_params["dataset"]))

    return [
        Route("/api/v1/sessions/{session}/model", model, Callers.OWNER),
        Route("/api/v1/datasets", datasets, Callers.OWNER),
        Route("/api/v1/datasets/{dataset}/samples", samples, Callers.OWNER),
    ]


def patch(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """The JSON merge patch from ``old`` to ``new``: mappings are merged, ``None`` deletes, and everything else replaces."""
    changes: dict[str, Any] = {key: None for key in old if key not in new}
    for key, value in new.items():
        before = old.get(key)
        if before is not value and before != value:
            changes[key] = patch(before, value) if isinstance(before, Mapping) and isinstance(value, Mapping) else value
    return changes
