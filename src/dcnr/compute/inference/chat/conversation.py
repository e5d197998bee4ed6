"""Normalizes a conversation before a chat template reads it. Serving and fine-tuning both do so, so that their prompts are equal."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any

from dcnr.compute.inference.chat.output import REASONING_KEYS
from dcnr.compute.inference.chat.tools import CallFormat
from dcnr.model.recipe.chat import SETTING_DATE

_THINKING_PART = re.compile(r"""type["'\]]* == ["']thinking["']""")
"""Finds where a template, such as Mistral's, reads reasoning as a part of the content."""
_REASONING_OF_CALLS = re.compile(r"if thinking_text and [^%]*tool_calls")
"""Finds where Gemma 4's first templates write reasoning only beside calls. They also end the turn after any text."""


def joined_system_messages(messages: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Returns the messages with the leading system and developer messages as one system message, with blank lines between their texts.

    Most templates have room for one: they refuse a second, or drop one silently. Each ``content`` must be a string.
    """
    leading = list(takewhile(lambda message: message["role"] in ("system", "developer"), messages))
    content = "\n\n".join(message["content"] for message in leading if message["content"])
    joined = [{**leading[0], "role": "system", "content": content}] if leading else []
    return [*joined, *map(dict, messages[len(leading) :])]


def template_inputs(template: str, calls: CallFormat | None, variables: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a template's variables with tools, calls and reasoning where this template reads them. ``variables`` has the ``messages``,
    which are escaped already, because the calls may have special tokens."""
    messages = [part for message in variables["messages"] for part in _with_calls(dict(message), template, calls)]
    if REASONING_KEYS[0] not in template and _THINKING_PART.search(template):
        for message in messages[:-1]:  # The last message may have to be continued, which needs a string.
            if message["role"] == "assistant" and (reasoning := message.get(REASONING_KEYS[0])):
                message["content"] = [
                    {"type": "thinking", "thinking": reasoning},
                    {"type": "text", "text": message["content"]},
                ]
    tools = {"xml_tools": variables["tools"]} if variables.get("tools") and "xml_tools" in template else {}
    today = messages[0].pop(SETTING_DATE, "") if messages else ""
    setting = {"setting_date": today} if today else {}
    return {**tools, **variables, **setting, "messages": messages}


def _with_calls(message: dict[str, Any], template: str, calls: CallFormat | None) -> list[dict[str, Any]]:
    """The messages with which a template renders an answer's text and calls as the model has written them."""
    if calls is None or "tool_calls" not in message:
        return [message]
    if "tool_calls" not in template:
        functions = [call["function"] for call in message.pop("tool_calls")]
        if message["content"]:
            message["content"] += calls.space
        message["content"] += calls.written(functions)
    elif calls.notation == "gemma" and message["content"].strip():
        # Gemma 4's templates would put the text after the results, and end the model's turn before it can answer.
        if _REASONING_OF_CALLS.search(template):  # After the role `assistant`, they would not begin another turn.
            return [{"role": "model", "content": message["content"]}, message | {"content": ""}]
        return [message, {"role": "assistant", "content": "", "tool_calls": message.pop("tool_calls")}]
    return [message]
