"""Parses the messages of a chat request, and turns them into a prompt."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dcnr.gateway.errors import check_length
from dcnr.gateway.fields import Fields
from dcnr.gateway.ports import Prompt, TextModel

_ROLES = {"system": "system", "developer": "system", "user": "user", "assistant": "assistant"}
"""Maps the roles of the API to those of chat templates."""
_REASONING_EFFORTS = ("none", "minimal", "low", "medium", "high", "xhigh", "max")
_TOKEN_CHARACTERS_LEAST = 32
"""Least length that is assumed for a vocabulary's longest token, because normalizers and chat templates can shorten a text."""


def fewest_tokens(model: TextModel, characters: int) -> int:
    """A lower bound for the tokens of a text, with which hopeless prompts are refused before they are tokenized."""
    return characters // max(model.tokenizer.longest, _TOKEN_CHARACTERS_LEAST)


async def read_conversation(fields: Fields, model: TextModel, *, any_length: bool = False) -> Prompt:
    """The prompt of a chat request. ``any_length``: it need not fit into the context. Raises :class:`~dcnr.errors.UsageError`."""
    given = fields.get("messages")
    if not isinstance(given, list) or not given:
        raise fields.wrong("messages", "a list with at least one message")
    if not any_length:
        check_length("messages", len(given), model.context)
    messages = [_read_message(Fields(one, f"messages[{number}].")) for number, one in enumerate(given)]
    if not any_length:
        check_length("messages", fewest_tokens(model, sum(len(one["content"]) for one in messages)), model.context)
    variables = _read_variables(fields, model.chat_template)
    prompt = await model.conversation(messages, variables)
    # Without a template, the prompt has these tokens already.
    prefix = model.tokenizer.prefix if fields.flag("add_special_tokens") and model.chat_template else ()
    return replace(prompt, tokens=prefix + prompt.tokens, continued=bool(variables["continue_final_message"]))


def _read_variables(fields: Fields, template: str) -> dict[str, Any]:
    """Parses the chat template's variables other than the messages."""
    own = fields.mapping("chat_template_kwargs", "an object with what the model's chat template reads")
    continued = own.get("continue_final_message", fields.flag("continue_final_message"))
    variables: dict[str, Any] = {
        "continue_final_message": continued,
        "add_generation_prompt": fields.flag("add_generation_prompt", not continued),
    }
    if effort := fields.text("reasoning_effort"):
        if effort not in _REASONING_EFFORTS:
            raise fields.wrong("reasoning_effort", f"one of {', '.join(_REASONING_EFFORTS)}")
        switches = {"reasoning_effort": effort, "enable_thinking": effort != "none"}
        if not any(name in template for name in switches) and (effort != "none" or "think" in template):
            raise fields.refused(
                "reasoning_effort", "this model's chat template has no switch for reasoning. Leave it out"
            )
        variables |= switches
    variables |= own
    if continued and variables["add_generation_prompt"]:
        raise fields.refused("continue_final_message", "it cannot be combined with add_generation_prompt: true")
    return variables


def _read_message(fields: Fields) -> dict[str, str]:
    role = fields.text("role")
    if role in ("tool", "function") or fields.get("tool_calls") or fields.get("function_call"):
        raise fields.refused("role", "this gateway does not support tools")
    if role not in _ROLES:
        raise fields.wrong("role", f"one of {', '.join(_ROLES)}")
    if fields.get("audio"):
        raise fields.refused("audio", "this gateway only reads text")
    reasoning = fields.text("reasoning_content") or fields.text("reasoning")
    optional = {"name": fields.text("name"), **dict.fromkeys(("reasoning_content", "thinking"), reasoning)}
    given = {name: text for name, text in optional.items() if text}
    return {"role": _ROLES[role], "content": _read_content(fields), **given}


def _read_content(fields: Fields) -> str:
    """Parses a message's ``content``: a string, or a list of text parts."""
    parts: Any = fields.get("content")
    if not isinstance(parts, list):
        return fields.text("content")
    texts = []
    for number, one in enumerate(parts):
        part = Fields(one, f"content[{number}].")
        if (kind := part.text("type", "text")) != "text":
            raise part.refused("type", f"this gateway only reads text, found {kind!r}")
        texts.append(part.text("text"))
    return "\n".join(texts)
