"""``/v1/chat/completions``: the next message of a conversation."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from dcnr.gateway.generation import ChoiceFormat, gateway_of, read_generation, read_request, respond
from dcnr.gateway.messages import read_conversation
from dcnr.gateway.ports import Tokenizer
from dcnr.gateway.text_stream import TextChunk
from dcnr.gateway.tokenization import finite, token_text


async def _chat(request: Request) -> Response:
    gateway = gateway_of(request)
    fields, model = await read_request(request)
    if fields.flag("echo"):
        raise fields.refused("echo", "only /v1/completions supports it")
    prompt = await read_conversation(fields, model)
    top = fields.integer("top_logprobs", 0, 0, gateway.limits.http_logprobs)
    scored = fields.flag("logprobs")
    if top and not scored:
        raise fields.refused("top_logprobs", "it needs logprobs: true")
    generation = read_generation(
        fields, gateway.limits, model, [prompt.tokens], max_tokens=None, chat=prompt, logprobs=top if scored else -1
    )

    def choice(number: int, part: TextChunk, message: dict[str, Any]) -> dict[str, Any]:
        logprobs = {"content": _entries(model.tokenizer, part)} if scored else None
        return {"index": number, **message, "logprobs": logprobs, "finish_reason": part.finish or None}

    def whole(number: int, part: TextChunk) -> dict[str, Any]:
        return choice(number, part, {"message": {"role": "assistant", "content": part.text, "refusal": None}})

    def chunk(number: int, part: TextChunk, first: bool) -> dict[str, Any]:
        content = {"content": part.text} if part.text or first else {}
        return choice(number, part, {"delta": ({"role": "assistant"} if first else {}) | content})

    choice_format = ChoiceFormat(
        prefix="chatcmpl", kind="chat.completion", chunk_kind="chat.completion.chunk", choice=whole, chunk=chunk
    )
    return await respond(request, generation, choice_format)


def _entries(tokenizer: Tokenizer, part: TextChunk) -> list[dict[str, Any]]:
    def entry(token: int, logprob: float) -> dict[str, Any]:
        data = tokenizer.raw((token,), begins=False)
        return {"token": token_text(tokenizer, token), "logprob": finite(logprob), "bytes": list(data)}

    return [
        entry(item.logprobs.token, item.logprobs.logprob)
        | {"top_logprobs": list(map(entry, item.logprobs.top_tokens, item.logprobs.top_logprobs))}
        for item in part.scored
    ]


ROUTES = (Route("/v1/chat/completions", _chat, methods=["POST"]),)
