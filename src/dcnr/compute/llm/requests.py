"""Turns the arguments of ``generate`` and ``chat`` into completions. They pass the gateway's parsers, so both make equal prompts."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.messages import read_conversation
from dcnr.compute.completions.parameters import TEXT_MAX_TOKENS, read_completions
from dcnr.compute.completions.ports import LanguageModel
from dcnr.compute.completions.prompts import read_prompts
from dcnr.compute.completions.reasoning import reasoning_after
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.completions.structured import read_structure
from dcnr.compute.datasets.in_memory import is_column, is_table, rows_of
from dcnr.compute.inference.detokenizer import decoded
from dcnr.compute.llm.params import SamplingParams, request_body
from dcnr.errors import UsageError

Prompt = str | Sequence[int] | Mapping[str, Any]
"""A text, its token ids, or a dict with ``prompt`` or ``prompt_token_ids``."""
Conversation = Sequence[Mapping[str, Any]]
"""Messages as in OpenAI's API."""
_PROMPT_KEYS = ("prompt_token_ids", "prompt")
_MESSAGE_KEYS = {"role", "content", "call_id"}
"""The keys that tell a message from the row of a table of conversations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A validated prompt, with the parameters of its ``n`` completions."""

    text: str
    tokens: list[int]
    completions: Sequence[CompletionParams]


def prompt_bodies(prompts: Prompt | Iterable[Prompt]) -> list[dict[str, Any]]:
    """Returns the field ``prompt`` of each request, for one prompt, many, or a table. Raises :class:`UsageError`."""
    rows: list[Any] = [prompts] if _is_single(prompts) else rows_of(prompts, "prompts")
    if _are_token_ids(rows):
        rows = [rows]
    bodies = []
    for index, row in enumerate(rows):
        prompt = row
        if isinstance(row, Mapping):
            is_chat = "role" in row or list(row) == ["messages"]
            prompt = row.get("prompt") if is_chat else _cell(row, _PROMPT_KEYS, "prompts")
        if not isinstance(prompt, Iterable):
            raise UsageError(
                f"prompts: found {row!r:.60} at index {index}, expected a text or token ids. For messages, use chat()",
                argument="prompts",
            )
        bodies.append({"prompt": [prompt]})
    return bodies


def _is_single(prompts: object) -> bool:
    """Whether the argument of ``generate`` or ``chat`` is no table and no other collection."""
    if not isinstance(prompts, Mapping):
        return isinstance(prompts, str | bytes) or not (isinstance(prompts, Iterable) or is_table(prompts))
    if any(_are_token_ids(prompts.get(key)) for key in _PROMPT_KEYS):
        return True
    return not prompts or not all(is_column(value) or is_table(value) for value in prompts.values())


def _are_token_ids(values: Any) -> bool:
    """Whether a value is a list or an array that begins with a number."""
    first = next(iter(values), None) if is_column(values) else None
    return hasattr(first, "__int__") and not getattr(first, "ndim", 0) and not isinstance(first, str)


def _cell(row: Mapping[str, Any], names: Sequence[str], argument: str) -> Any:
    """Returns the value in the first of the columns ``names`` that a row has, or in its only column. Raises :class:`UsageError`."""
    for name in names:
        if name in row:
            return row[name]
    if len(row) != 1:
        raise UsageError(
            f"{argument}: found the columns {list(row)}, expected a single one, or one named {names[-1]!r}",
            argument=argument,
        )
    return next(iter(row.values()))


def conversations_in(messages: Conversation | Iterable[Conversation]) -> Sequence[Any]:
    """Returns a list of conversations, for one, many, or a table. Raises :class:`UsageError`."""
    if _is_single(messages):
        raise _no_conversation(messages)
    rows = rows_of(messages, "messages")
    if any(isinstance(row, Mapping) and row.keys() & _MESSAGE_KEYS for row in rows):
        return [rows]
    conversations = [_cell(row, ("messages",), "messages") if isinstance(row, Mapping) else row for row in rows]
    for conversation in conversations:
        if not is_column(conversation):
            raise _no_conversation(conversation)
    return conversations


def _no_conversation(found: object) -> UsageError:
    return UsageError(
        f'messages: found {found!r:.60}, expected a list such as [{{"role": "user", "content": "Hello"}}]',
        argument="messages",
    )


def request_fields(
    bodies: Sequence[Mapping[str, Any]], params: SamplingParams | Sequence[SamplingParams] | None
) -> list[Fields]:
    """Joins each prompt's fields with its sampling parameters. Raises :class:`UsageError`."""
    each: Sequence[Any] = params if isinstance(params, list | tuple) else [params or SamplingParams()] * len(bodies)
    if len(each) != len(bodies) or not all(isinstance(one, SamplingParams) for one in each):
        raise UsageError(
            f"sampling_params: expected a dcnr.SamplingParams, or a list of {len(bodies)}, one for each prompt",
            argument="sampling_params",
        )
    try:
        texts = [
            json.dumps({**body, **request_body(one)}, default=_plain) for body, one in zip(bodies, each, strict=True)
        ]
    except (TypeError, ValueError, RecursionError) as error:
        raise UsageError(f"prompts and their parameters must be JSON values: {error}") from error
    return [Fields.of(text.encode()) for text in texts]


def _plain(value: Any) -> Any:
    """Converts a mapping, or a number or array of NumPy or torch, to what ``json`` writes."""
    if isinstance(value, Mapping):
        return dict(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(f"found {value!r:.60}")


async def read_request(fields: Fields, model: LanguageModel, grammars: GrammarSandbox) -> Request:
    """Tokenizes and validates a request with a ``prompt`` or with ``messages``. Raises :class:`UsageError`."""
    response_format = fields.fields("response_format")
    if fields.get("messages") is None:
        name, chat, max_tokens = "prompt", None, TEXT_MAX_TOKENS
        (given,) = fields.get("prompt")
        (tokens,) = await read_prompts(fields, model, 1)
        structure = await read_structure(fields, response_format, model, LIMITS)
    else:
        name, given, max_tokens = "messages", None, LIMITS.default_max_tokens
        chat = await read_conversation(fields, model)
        tokens, reasoning = chat.tokens, reasoning_after(model, chat)
        structure = await read_structure(fields, response_format, model, LIMITS, reasoning, chat.thinking)
    logprobs = -1 if fields.get("logprobs") is None else fields.integer("logprobs", 0, 0, LIMITS.http_logprobs)
    completions = await read_completions(
        fields,
        model,
        [tokens],
        structure,
        grammars,
        LIMITS,
        name=name,
        max_tokens=max_tokens,
        chat=chat,
        logprobs=logprobs,
    )
    text = given if isinstance(given, str) else decoded(model.tokenizer, tokens)
    return Request(text=text, tokens=list(tokens), completions=completions)
