"""vLLM's ``/tokenize``, ``/detokenize`` and ``/tokenizer_info``, for programs such as lm-eval, and token helpers for other endpoints."""

from __future__ import annotations

import asyncio
from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.compute.completions.messages import read_conversation
from dcnr.compute.completions.ports import Tokenizer
from dcnr.compute.completions.prompts import read_tokens
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.gateway.generation import gateway_of, read_request
from dcnr.gateway.routes import MODEL_USERS, Route

_LEAST_LOGPROB = -9999.0
"""The logprob that is reported for impossible tokens."""


def token_text(tokenizer: Tokenizer, token: int) -> str:
    """A token as text. One with a part of a character has OpenAI's form ``bytes:\\xe2\\x82``, so different tokens look different."""
    data = tokenizer.raw((token,), begins=False)
    try:
        return data.decode()
    except UnicodeDecodeError:
        return "bytes:" + "".join(f"\\x{byte:02x}" for byte in data)


def finite(logprob: float) -> float:
    """Clamps a logprob, because JSON has no infinities."""
    return logprob if logprob > _LEAST_LOGPROB else _LEAST_LOGPROB


def logprob_entries(tokenizer: Tokenizer, chunk: TextChunk) -> list[dict[str, Any]]:
    """The logprobs of a chunk's tokens, as chat completions and the Responses API have them."""

    def entry(token: int, logprob: float) -> dict[str, Any]:
        data = tokenizer.raw((token,), begins=False)
        return {"token": token_text(tokenizer, token), "logprob": finite(logprob), "bytes": list(data)}

    return [
        entry(item.logprobs.token, item.logprobs.logprob)
        | {"top_logprobs": list(map(entry, item.logprobs.top_tokens, item.logprobs.top_logprobs))}
        for item in chunk.scored
    ]


async def _tokenize(request: Request) -> Response:
    fields, model = await read_request(request, chat=True)
    if fields.get("messages") is not None:
        tokens = (await read_conversation(fields, model, any_length=True)).tokens
    else:
        tokens = await model.tokenizer.tokenize(fields.text("prompt"), begins=fields.flag("add_special_tokens", True))
    names = None
    if fields.flag("return_token_strs"):
        names = await asyncio.to_thread(lambda: [token_text(model.tokenizer, token) for token in tokens])
    return JSONResponse({"count": len(tokens), "max_model_len": model.context, "tokens": tokens, "token_strs": names})


async def _detokenize(request: Request) -> Response:
    fields, model = await read_request(request)
    given = fields.get("tokens")
    if not isinstance(given, list):
        raise fields.wrong("tokens", "a list of tokens")
    text = model.tokenizer.raw(read_tokens(fields, "tokens", given, model)).decode(errors="replace")
    return JSONResponse({"prompt": text})


async def _tokenizer_info(request: Request) -> Response:
    gateway = gateway_of(request)
    model = await gateway.network.model(request.query_params.get("model", gateway.default_model))
    names = model.tokenizer.special
    return JSONResponse(
        {
            "tokenizer_class": "PreTrainedTokenizerFast",
            "bos_token": None if model.begin is None else names.get(model.begin),
            "eos_token": next((names[token] for token in model.ends if token in names), None),
            "pad_token": None,
            **model.named,
            "chat_template": model.chat_template or None,
            "model_max_length": model.context,
        }
    )


ROUTES = (
    Route("/tokenize", _tokenize, MODEL_USERS, methods=["POST"]),
    Route("/detokenize", _detokenize, MODEL_USERS, methods=["POST"]),
    Route("/tokenizer_info", _tokenizer_info, MODEL_USERS),
)
