"""``/v1/models``: the models that requests can name."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.gateway.generation import DOCUMENTS_SUFFIX, gateway_of
from dcnr.gateway.ports import Listed
from dcnr.gateway.routes import MODEL_USERS, Route


async def _list(request: Request) -> Response:
    gateway = gateway_of(request)
    models = sorted(await gateway.network.models(), key=lambda model: model.name != gateway.default_model)
    if gateway.people is not None:
        await gateway.people.library.refresh()
        if gateway.people.library.count:
            models += [replace(model, name=model.name + DOCUMENTS_SUFFIX) for model in models]
    return JSONResponse({"object": "list", "data": [_entry(model) for model in models]})


async def _retrieve(request: Request) -> Response:
    name = request.path_params["name"]
    network = gateway_of(request).network
    known = {model.name: model for model in await network.models()}
    name = name if name in known else name.removesuffix(DOCUMENTS_SUFFIX)
    if name not in known:
        model = await network.model(name)  # It may be the prefix of an id.
        known[name] = Listed(name=name, created_unix_s=0.0, context=model.context)
    return JSONResponse(_entry(known[name]) | {"id": request.path_params["name"]})


def _entry(model: Listed) -> dict[str, Any]:
    entry = {"id": model.name, "object": "model", "created": int(model.created_unix_s), "owned_by": "dcnr"}
    # Clients read the context length under the name that vLLM gives it, or under OpenRouter's.
    return entry | {"max_model_len": model.context, "context_length": model.context}


ROUTES = (Route("/v1/models", _list, MODEL_USERS), Route("/v1/models/{name:path}", _retrieve, MODEL_USERS))
