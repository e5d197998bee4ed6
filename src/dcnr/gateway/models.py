"""``/v1/models``: what can be asked."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from dcnr.gateway.generation import gateway_of
from dcnr.gateway.ports import Listed


async def _list(request: Request) -> Response:
    found = await gateway_of(request).network.models()
    return JSONResponse({"object": "list", "data": [_entry(one) for one in found]})


async def _one(request: Request) -> Response:
    name = request.path_params["name"]
    network = gateway_of(request).network
    known = {one.name: one for one in await network.models()}
    if name not in known:
        await network.model(name)  # It may be the beginning of an id.
    return JSONResponse(_entry(known.get(name, Listed(name=name, created_unix_s=0.0))))


def _entry(one: Listed) -> dict[str, Any]:
    return {"id": one.name, "object": "model", "created": int(one.created_unix_s), "owned_by": "dcnr"}


ROUTES = (Route("/v1/models", _list), Route("/v1/models/{name:path}", _one))
