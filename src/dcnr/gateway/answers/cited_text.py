"""Adds citations to the text of an outcome, and fits quotes into a request's limits."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import Any

from dcnr.compute.completions.text_stream import TextChunk
from dcnr.documents.grounding.citations import Citer
from dcnr.gateway.answers.prompts import Conversation
from dcnr.gateway.answers.quotes.reply import Reply
from dcnr.model.requests import LENGTH, STOP


async def cited(completion: AsyncGenerator[TextChunk], citer: Citer) -> AsyncGenerator[TextChunk]:
    """Yields the model's ``completion`` with citations."""
    async with aclosing(completion) as chunks:
        async for chunk in chunks:
            yield replace(chunk, text=citer.push(chunk.text) + (citer.finish() if chunk.finish else ""))


def correction_citations(reply: Reply) -> list[dict[str, Any]]:
    """Returns the sources that a correction quotes, and those with its words. Its reviewed text stays as it is."""
    citer = Citer([source.quoting().excerpt for source in reply.sources], reply.language)
    citer.push(reply.text)
    citer.finish()
    return list({citation["number"]: citation for citation in [*citer.citations, *reply.citations]}.values())


def within_limits(whole: Reply, conversation: Conversation, stop: tuple[str, ...]) -> tuple[Reply, str]:
    """Cuts a reply's quotes to the request's ``max_tokens``, and before a sentence with a stop string. Also returns the finish reason.
    It blocks while it tokenizes."""

    def is_short(reply: Reply) -> bool:
        # The lines of sources do not count, because their links alone would use up a small limit.
        texts = [quote.markdown for quote in reply.quotes]
        return (
            sum(map(len, conversation.model.tokenizer.encode_prompts(texts, begins=False))) <= conversation.max_tokens
        )

    def has_no_stop(reply: Reply) -> bool:
        return not any(string in quote.markdown for quote in reply.quotes for string in stop)

    stopped = whole.fitted(has_no_stop)
    fitted = stopped.fitted(is_short)
    return fitted, STOP if fitted == stopped else LENGTH
