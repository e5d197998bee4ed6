"""Fits a conversation into a model's context by leaving out its oldest turns, for the gateway and ``dcnr chat``.

A turn is a user message with all that follows it, so roles still alternate and tool calls keep their results. Each new beginning of
the prompt costs a whole prefill. So the turns are divided into large steps that depend only on earlier turns, and whole steps are left
out: without any state, the following requests of a conversation begin at the same message and hit the prefix cache.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate, pairwise
from typing import Any

from dcnr.compute.completions.prompts import fewest_tokens
from dcnr.errors import UsageError
from dcnr.gateway.answers.ports import TextModel

_BLOCK_CHARACTERS = 16
"""A conversation's text is divided into blocks of this many characters per token of the context. Each block begins a new step of turns,
so only the last two blocks need to be tokenized."""
_ANSWER_DIVISOR = 4
"""At most the context length divided by this is kept free for the answer."""


def prompt_room(model: TextModel, max_tokens: int) -> int:
    """The most tokens of a prompt that leaves room for an answer: ``max_tokens``, or a quarter of the context if that is less."""
    return model.context - min(max_tokens, model.context // _ANSWER_DIVISOR)


async def truncated(
    model: TextModel, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any], room: int
) -> list[Mapping[str, Any]]:
    """Returns the system prompt and the newest turns that fit into ``room`` tokens. The last turn always stays.

    Raises :class:`UsageError` if that turn does not fit into the context.
    """
    head = [messages[0]] if messages and messages[0]["role"] == "system" else []
    starts = [len(head), *(at for at in range(len(head) + 1, len(messages)) if messages[at]["role"] == "user")]
    turns = [_text(messages[start:end]) for start, end in pairwise([*starts, len(messages)])]
    fixed = _text(head) + str(variables.get("tools", ""))
    if fewest_tokens(model, len(fixed) + len(turns[-1])) < model.context:
        for first in await asyncio.to_thread(_beginnings, model, fixed, turns, room):
            kept = [*head, *messages[starts[first] :]]
            prompt = await model.conversation(kept, variables)
            if len(prompt.tokens) <= (room if first < len(turns) - 1 else model.context - 1):
                return kept
    raise UsageError(
        f"the message is too long for this model, which reads at most {model.context:,} tokens (words or parts of words) at once, with "
        "its instructions. Shorten the message, or send it in parts",
        reason_code="message_too_long",
    )


def _text(messages: Sequence[Mapping[str, Any]]) -> str:
    """Approximates the text that a chat template writes for messages. It lacks their reasoning, which most templates drop."""
    parts = [f"{message['role']}\n{message['content']}\n" for message in messages]
    for message in messages:
        parts += [str(call["function"]) for call in message.get("tool_calls", ())]
    return "".join(parts)


def _beginnings(model: TextModel, fixed: str, turns: Sequence[str], room: int) -> list[int]:
    """The turns at which a prompt may begin, oldest first: the first of each step from which the rest may fit, and the last turn.

    A step has at most half of the room that the text ``fixed`` leaves, unless it is a single turn.
    """
    block, last = _BLOCK_CHARACTERS * model.context, len(turns) - 1
    blocks = [offset // block for offset in accumulate(map(len, turns), initial=0)]
    oldest = min(bisect_left(blocks, blocks[-1] - 1), last)
    fixed_tokens, *sizes = map(len, model.tokenizer.encode_prompts([fixed, *turns[oldest:]], begins=False))
    room, rest, step, beginnings = room - fixed_tokens, sum(sizes), 0, []
    for number, size in enumerate(sizes[:-1], oldest):
        if number == oldest or blocks[number] != blocks[number - 1] or step + size > room // 2:
            if rest <= room:
                beginnings.append(number)
            step = 0
        step, rest = step + size, rest - size
    return [*beginnings, last]
