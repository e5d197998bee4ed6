"""Puts passages of the community's documents into a conversation, as many as the context has room for.

They go into the last user message, so all earlier turns are the same as in the next request, and stay in the prefix cache.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from dcnr.completions.messages import ChatInput
from dcnr.completions.ports import Prompt
from dcnr.gateway.ports import TextModel
from dcnr.people.documents import Passage, message_with_passages, with_passages
from dcnr.retrieval.index import Source
from dcnr.retrieval.library import Library

DOCUMENTS_SUFFIX = "+documents"
"""The end of a model name that asks for passages, for programs that cannot add a field to their requests."""
PASSAGES_MOST = 3
SOURCES_TEMPERATURE = 0.3
"""Highest default temperature of an answer with passages. At 1, which many models have, small ones stray from them."""
_RESERVED_TOKENS = 1200
"""Tokens that a truncated conversation leaves free for passages: enough for :data:`PASSAGES_MOST` of them."""
_RESERVED_DIVISOR = 3
"""In a short context, only the context length divided by this is left free for passages."""


def allowed_model(model: TextModel, library: Library, sources: Sequence[Source]) -> TextModel:
    """Returns the model, restricted to trusted PNodes if the charter keeps documents on those. Call it after the search for ``sources``,
    which refreshes the library's copy of that rule."""
    return model.on_trusted_pnodes() if library.trusted_only and (sources or library.count) else model


async def reserved_tokens(model: TextModel, sources: Sequence[Source]) -> int:
    """The room that a truncated conversation leaves for passages. Unless the best one is unusually long, it does not depend on them, so the
    conversation's beginning stays the same."""
    best = await model.tokenizer.tokenize(with_passages("", _passages(sources[:1])), begins=False)
    return max(min(model.context // _RESERVED_DIVISOR, _RESERVED_TOKENS), len(best))


async def prompt_with_sources(
    model: TextModel, chat: ChatInput, sources: Sequence[Source], room: int
) -> tuple[Prompt, Sequence[Source]]:
    """Returns the prompt with as many of the first sources as fit into ``room`` tokens, and those sources. A single source may
    exceed ``room`` by half of the context that remains for the answer."""
    questions = [at for at, message in enumerate(chat.messages) if message["role"] == "user"]
    if questions:
        at = questions[-1]
        messages, question = list(chat.messages), chat.messages[at]
        for count in range(len(sources), 0, -1):
            messages[at] = message_with_passages(question, _passages(sources[:count]))
            prompt = await replace(chat, messages=messages).prompt(model)
            if len(prompt.tokens) <= (room if count > 1 else (room + model.context) // 2):
                return prompt, sources[:count]
    return await chat.prompt(model), []


def numbered(sources: Sequence[Source]) -> list[dict[str, Any]]:
    """The JSON of sources, with the numbers by which an answer cites them."""
    return [source.to_json() | {"number": number} for number, source in enumerate(sources, 1)]


def _passages(sources: Sequence[Source]) -> dict[int, Passage]:
    return {number: source.passage for number, source in enumerate(sources, 1)}
