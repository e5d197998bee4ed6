"""Reads the messages of a conversation."""

from __future__ import annotations

from typing import Any

from dcnr.adapters.http.fields import Fields
from dcnr.adapters.http.ports import Model, Prompt

_ROLES = {"system": "system", "developer": "system", "user": "user", "assistant": "assistant"}
"""As clients name them, and as chat templates do."""


async def read_conversation(fields: Fields, model: Model) -> Prompt:
    """Raises :class:`~dcnr.errors.UsageError`."""
    given = fields.get("messages")
    if not isinstance(given, list) or not given:
        raise fields.wrong("messages", "a list with at least one message")
    messages = [_read_message(Fields(one, f"messages[{number}].")) for number, one in enumerate(given)]
    variables = fields.mapping("chat_template_kwargs", "an object with what the model's chat template reads")
    generation = {"add_generation_prompt": fields.flag("add_generation_prompt", True)}
    return await model.conversation(messages, generation | variables)


def _read_message(fields: Fields) -> dict[str, str]:
    role = fields.text("role")
    if role in ("tool", "function") or fields.get("tool_calls") or fields.get("function_call"):
        raise fields.refused("role", "this gateway does not support tools")
    if role not in _ROLES:
        raise fields.wrong("role", f"one of {', '.join(_ROLES)}")
    return {"role": _ROLES[role], "content": _read_content(fields)}


def _read_content(fields: Fields) -> str:
    """A text, or a list of parts that are texts."""
    parts: Any = fields.get("content")
    if not isinstance(parts, list):
        return fields.text("content")
    found = []
    for number, one in enumerate(parts):
        part = Fields(one, f"content[{number}].")
        if (kind := part.text("type", "text")) != "text":
            raise part.refused("type", f"this gateway only reads text, found {kind!r}")
        found.append(part.text("text"))
    return "\n".join(found)
