"""Puts excerpts of the community's documents into a conversation, as many as the context has room for.

They go into the last user message, so all earlier turns are the same as in the next request, and stay in the prefix cache.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from dcnr.answers.library import Library
from dcnr.answers.ports import TextModel
from dcnr.answers.search.index import Source
from dcnr.completions.messages import ChatInput
from dcnr.completions.ports import Prompt
from dcnr.documents.grounding.prompt import Setting, with_excerpts, with_setting

DOCUMENTS_SUFFIX = "+documents"
"""The end of a model name that asks for passages, for programs that cannot add a field to their requests."""
SOURCES_TEMPERATURE = 0.3
"""Highest default temperature of an answer with passages. At 1, which many models have, small ones stray from them."""
_RESERVED_TOKENS = 1200
"""Tokens that a truncated conversation leaves free for excerpts: enough for those of a summary."""
_RESERVED_DIVISOR = 3
"""In a short context, only the context length divided by this is left free for passages."""


def current_date() -> str:
    return datetime.date.today().isoformat()


async def fitting_setting(model: TextModel, library: Library, today: str) -> Setting | None:
    """The community's setting, unless it would take more than half of the model's context."""
    setting = Setting(community=library.community, today=today, instructions=library.instructions)
    tokens = await model.tokenizer.tokenize(with_setting([], setting)[0]["content"], begins=False)
    return setting if len(tokens) <= model.context // 2 else None


def allowed_model(model: TextModel, library: Library, sources: Sequence[Source]) -> TextModel:
    """Returns the model, restricted to trusted PNodes if the charter keeps documents on those. Call it after the search for ``sources``,
    which refreshes the library's copy of that rule."""
    return model.on_trusted_pnodes() if library.trusted_only and (sources or library.count) else model


async def reserved_tokens(model: TextModel, sources: Sequence[Source], today: str) -> int:
    """The room that a truncated conversation leaves for passages. Unless the best one is unusually long, it does not depend on them, so the
    conversation's beginning stays the same."""
    [message] = with_excerpts([{"role": "user", "content": ""}], [sources[0].excerpt] if sources else [], today)
    best = await model.tokenizer.tokenize(message["content"], begins=False)
    return max(min(model.context // _RESERVED_DIVISOR, _RESERVED_TOKENS), len(best))


async def prompt_with_sources(
    model: TextModel, chat: ChatInput, sources: Sequence[Source], room: int, today: str
) -> tuple[Prompt, Sequence[Source]]:
    """Returns the prompt with as many of the first sources as fit into ``room`` tokens, and those sources. A single source may
    exceed ``room`` by half of the context that remains for the answer."""
    if any(message["role"] == "user" for message in chat.messages):
        for count in range(len(sources), 0, -1):
            messages = with_excerpts(chat.messages, [source.excerpt for source in sources[:count]], today)
            prompt = await replace(chat, messages=messages).prompt(model)
            if len(prompt.tokens) <= (room if count > 1 else (room + model.context) // 2):
                return prompt, sources[:count]
    return await chat.prompt(model), []


def passage_url(gateway_url: str, passage_id: str) -> str:
    """The URL that opens a passage in its document on the gateway's page."""
    return f"{gateway_url}/#/documents/{passage_id}"


def numbered(sources: Sequence[Source]) -> list[dict[str, Any]]:
    """The JSON of sources, with the numbers by which an answer cites them."""
    return [source.to_json() | {"number": number} for number, source in enumerate(sources, 1)]
