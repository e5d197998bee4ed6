"""``/v1/chat/completions``: the next message of a conversation."""

from __future__ import annotations

import secrets
from collections import defaultdict
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from dcnr.compute.completions.text_stream import TextChunk
from dcnr.compute.completions.tools import Tool
from dcnr.compute.inference.chat.output import ToolCall
from dcnr.gateway.annotations import URL_CITATION, url_citations
from dcnr.gateway.chats import ChatFields
from dcnr.gateway.generation import gateway_of, read_request
from dcnr.gateway.responding import respond
from dcnr.gateway.routes import MODEL_USERS, Route
from dcnr.gateway.tokenization import logprob_entries
from dcnr.gateway.writing import ChoiceFormat, ChoiceWriter
from dcnr.model.requests import STOP


async def _chat(request: Request) -> Response:
    gateway = gateway_of(request)
    fields, model = await read_request(request, chat=True)
    top = fields.integer("top_logprobs", 0, 0, gateway.limits.http_logprobs)
    scored = fields.flag("logprobs")
    if top and not scored:
        raise fields.refused("top_logprobs", "it needs logprobs: true")
    chat = ChatFields(
        gateway=gateway,
        fields=fields,
        name="messages",
        response_format=fields.fields("response_format"),
        logprobs=top if scored else -1,
    )
    parsed = await chat.read(model)
    texts: dict[int, list[str]] = defaultdict(list)

    def choice(number: int, part: TextChunk, key: str, message: dict[str, Any]) -> dict[str, Any]:
        if part.reasoning:  # vLLM's name, and the older one that many clients read.
            message |= {"reasoning": part.reasoning, "reasoning_content": part.reasoning}
        if part.calls:  # They all come in the last chunk.
            message["tool_calls"] = [
                _call_entry(call, writer.generation.tools[call.name]) | ({"index": index} if key == "delta" else {})
                for index, call in enumerate(part.calls)
            ]
        texts[number].append(part.text)
        # Annotations all come in the last chunk, because the openai package cannot merge several lists of them.
        if part.finish and (citations := url_citations(gateway, writer.generation, "".join(texts[number]))):
            message["annotations"] = [{"type": URL_CITATION, URL_CITATION: citation} for citation in citations]
        logprobs = {"content": logprob_entries(model.tokenizer, part)} if scored else None
        finish = "tool_calls" if part.calls and part.finish == STOP else part.finish or None
        return {"index": number, key: message, "logprobs": logprobs, "finish_reason": finish}

    def whole(number: int, part: TextChunk) -> dict[str, Any]:
        content = part.text or (None if part.calls else "")
        return choice(number, part, "message", {"role": "assistant", "content": content, "refusal": None})

    def chunk(number: int, part: TextChunk, first: bool) -> dict[str, Any]:
        content = {"content": part.text} if part.text or first else {}
        return choice(number, part, "delta", ({"role": "assistant"} if first else {}) | content)

    choice_format = ChoiceFormat(
        prefix="chatcmpl", kind="chat.completion", chunk_kind="chat.completion.chunk", choice=whole, chunk=chunk
    )
    writer = ChoiceWriter(gateway, fields, choice_format)
    return await respond(parsed, writer)


def _call_entry(call: ToolCall, tool: Tool) -> dict[str, Any]:
    kind, details = "custom" if tool.custom else "function", {"name": call.name, **tool.payload(call.arguments)}
    return {"id": f"call_{secrets.token_hex(12)}", "type": kind, kind: details}


ROUTES = (Route("/v1/chat/completions", _chat, MODEL_USERS, methods=["POST"]),)
