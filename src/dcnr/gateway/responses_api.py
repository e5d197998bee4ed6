"""``/v1/responses``: OpenAI's Responses API without stored state. It is a chat completion in another JSON format."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from itertools import count
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.parameters import read_sampling
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.compute.completions.tools import Tool
from dcnr.errors import DCNRError
from dcnr.gateway.annotations import URL_CITATION, open_webui_event, url_citations
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.chats import ChatFields
from dcnr.gateway.errors import described
from dcnr.gateway.generation import Gateway, gateway_of, read_request
from dcnr.gateway.responding import respond
from dcnr.gateway.routes import MODEL_USERS, Route
from dcnr.gateway.tokenization import logprob_entries
from dcnr.gateway.unsupported import refuse_unsupported_in_responses
from dcnr.gateway.writing import ResponseWriter, event
from dcnr.model.requests import LENGTH

_ITEMS = {
    "reasoning": ("rs", "reasoning_text"),
    "message": ("msg", "output_text"),
    "function_call": ("fc", ""),
    "custom_tool_call": ("ctc", ""),
}
"""For each type of output item, the prefix of its id and the type of its content."""


async def _create(request: Request) -> Response:
    gateway = gateway_of(request)
    fields, model = await read_request(request, chat=True)
    refuse_unsupported_in_responses(fields)
    top = fields.integer("top_logprobs", 0, 0, gateway.limits.http_logprobs)
    included = fields.get("include")
    scored = top or (isinstance(included, list) and "message.output_text.logprobs" in included)
    response_format = fields.fields("text").fields("format")
    chat = ChatFields(
        gateway=gateway, fields=fields, name="input", response_format=response_format, logprobs=top if scored else -1
    )
    return await respond(await chat.read(model), _ItemWriter(gateway, fields, model))


class _ItemWriter(ResponseWriter):
    """Turns the chunks of one completion into output items, and into the events that build them."""

    def __init__(self, gateway: Gateway, fields: Fields, model: TextModel) -> None:
        super().__init__(gateway, fields, "resp_")
        sampling, _ = read_sampling(fields, model.generation)
        self._sequence = count()
        self._items: list[dict[str, Any]] = []
        self._begun = False
        self._response: dict[str, Any] = {
            "id": self.id,
            "object": "response",
            "created_at": int(time.time()),
            "status": "in_progress",
            "model": gateway.model_name(fields),
            "output": self._items,
            **dict.fromkeys(("error", "incomplete_details", "previous_response_id", "usage")),
            "instructions": fields.text("instructions") or None,
            "max_output_tokens": fields.get("max_output_tokens"),
            "metadata": fields.mapping("metadata", "an object of texts"),
            "parallel_tool_calls": fields.flag("parallel_tool_calls", True),
            "reasoning": fields.mapping("reasoning", "an object") or None,
            "store": False,
            "text": {"format": {"type": "text"}} | fields.mapping("text", "an object"),
            "tool_choice": fields.get("tool_choice") or "auto",
            "tools": fields.get("tools") or [],
            "top_p": sampling.top_p,
            "truncation": fields.text("truncation", "disabled"),
        }

    def whole(self, completions: list[TextChunk]) -> dict[str, Any]:
        self.chunk(0, completions[0])
        return self._response

    def chunk(self, number: int, chunk: TextChunk) -> bytes:
        return b"".join(self._events(chunk))

    def end(self, error: DCNRError | None) -> bytes:
        if error is None:
            return b""
        # Clients of the openai package only raise an exception for an event with the key "error".
        detail = described(error)[1]["error"]
        self._response |= {"status": "failed", "error": {"code": "server_error", "message": detail["message"]}}
        shown = {name: detail[name] for name in ("code", "message", "param")}
        return self._event("error", **shown, error=detail) + self._event("response.failed", response=self._response)

    def _events(self, chunk: TextChunk) -> Iterator[bytes]:
        if not self._begun:
            self._begun = True
            # Its default depends on the outcome.
            temperature = self.generation.completions[0].sampling.temperature
            self._response |= {"temperature": temperature, **self.generation.about_prompt}
            yield self._event(
                "response.created", response=self._response, **open_webui_event(self.gateway, self.generation)
            )
            yield self._event("response.in_progress", response=self._response)
        if chunk.reasoning:
            yield from self._add_text("reasoning", chunk.reasoning, [])
        if chunk.text or (chunk.finish and not chunk.calls and not self._is_open("message")):
            yield from self._add_text("message", chunk.text, logprob_entries(self.generation.model.tokenizer, chunk))
        elif self._is_open("message"):
            self._items[-1]["content"][0]["logprobs"] += logprob_entries(self.generation.model.tokenizer, chunk)
        for call in chunk.calls:
            yield from self._add_call(self.generation.tools[call.name], call.arguments)
        if chunk.finish:
            status = "incomplete" if chunk.finish == LENGTH else "completed"
            yield from self._close("completed" if chunk.calls else status)
            details = {"reason": "max_output_tokens"} if chunk.finish == LENGTH else None
            self._response |= {"status": status, "incomplete_details": details, "usage": self._usage()} | self.origin
            self._response |= self.citations(0)
            yield self._event(f"response.{status}", response=self._response)

    def _is_open(self, kind: str) -> bool:
        return bool(self._items) and (self._items[-1]["type"], self._items[-1]["status"]) == (kind, "in_progress")

    def _add_text(self, kind: str, text: str, logprobs: list[dict[str, Any]]) -> Iterator[bytes]:
        part_kind, is_message = _ITEMS[kind][1], kind == "message"
        if not self._is_open(kind):
            members: dict[str, Any] = {"role": "assistant"} if is_message else {"summary": []}
            yield from self._open(kind, content=[], **members)
            part = {"type": part_kind, "text": "", **({"annotations": [], "logprobs": []} if is_message else {})}
            self._items[-1]["content"].append(part)
            yield self._item_event("content_part.added", content_index=0, part=part)
        part = self._items[-1]["content"][0]
        part["text"] += text
        if is_message:
            part["logprobs"] += logprobs
        scores = {"logprobs": logprobs} if is_message else {}
        yield self._item_event(f"{part_kind}.delta", content_index=0, delta=text, **scores)

    def _add_call(self, tool: Tool, arguments: str) -> Iterator[bytes]:
        kind, [(key, text)] = "custom_tool_call" if tool.custom else "function_call", tool.payload(arguments).items()
        members = {"name": tool.name, **({"namespace": tool.namespace} if tool.namespace else {}), key: ""}
        yield from self._open(kind, call_id=f"call_{secrets.token_hex(12)}", **members)
        self._items[-1][key] = text
        yield self._item_event(f"{kind}_{key}.delta", delta=text)
        yield self._item_event(f"{kind}_{key}.done", name=tool.name, **{key: text})

    def _open(self, kind: str, **members: Any) -> Iterator[bytes]:
        yield from self._close("completed")
        item = {"id": f"{_ITEMS[kind][0]}_{secrets.token_hex(12)}", "type": kind, "status": "in_progress", **members}
        self._items.append(item)
        yield self._event("response.output_item.added", output_index=len(self._items) - 1, item=item)

    def _close(self, status: str) -> Iterator[bytes]:
        if self._items:
            item = self._items[-1]
            for part in item.get("content", ()):
                if "annotations" in part:
                    yield from self._annotate(part)
                done = {name: part[name] for name in ("text", "logprobs") if name in part}
                yield self._item_event(f"{part['type']}.done", content_index=0, **done)
                yield self._item_event("content_part.done", content_index=0, part=part)
            item["status"] = status
            yield self._event("response.output_item.done", output_index=len(self._items) - 1, item=item)

    def _annotate(self, part: dict[str, Any]) -> Iterator[bytes]:
        for index, citation in enumerate(url_citations(self.gateway, self.generation, part["text"])):
            annotation = {"type": URL_CITATION, **citation}
            part["annotations"].append(annotation)
            yield self._item_event(
                "output_text.annotation.added", content_index=0, annotation_index=index, annotation=annotation
            )

    def _item_event(self, kind: str, **members: Any) -> bytes:
        return self._event(
            f"response.{kind}", item_id=self._items[-1]["id"], output_index=len(self._items) - 1, **members
        )

    def _event(self, kind: str, **members: Any) -> bytes:
        return f"event: {kind}\n".encode() + event({"type": kind, "sequence_number": next(self._sequence), **members})

    def _usage(self) -> dict[str, Any]:
        usage = self.usage
        return {
            "input_tokens": usage["prompt_tokens"],
            "input_tokens_details": usage["prompt_tokens_details"] | {"cache_write_tokens": 0},
            "output_tokens": usage["completion_tokens"],
            "output_tokens_details": usage.get("completion_tokens_details", {"reasoning_tokens": 0}),
            "total_tokens": usage["total_tokens"],
        }


ROUTES = (Route("/v1/responses", _create, MODEL_USERS, methods=["POST"]),)
