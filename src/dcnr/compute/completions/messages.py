"""Parses the messages of a chat request, or the input items of the Responses API, and turns them into a prompt."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.ports import LanguageModel, Prompt
from dcnr.compute.completions.prompts import check_length, fewest_tokens
from dcnr.compute.completions.tools import read_call, template_tools
from dcnr.compute.inference.chat.conversation import joined_system_messages
from dcnr.compute.inference.chat.output import REASONING_KEYS, has_thinking_switch
from dcnr.compute.inference.chat.tools import reads_tools, shows_calls

Message = dict[str, Any]
"""A message as chat templates read it."""

_ROLES = {"system": "system", "developer": "system", "user": "user", "assistant": "assistant", "tool": "tool"}
"""Maps the roles of the API to those of chat templates."""
_TEXT_PARTS = ("text", "input_text", "output_text", "reasoning_text")
_CALLS = ("function_call", "custom_tool_call")
_REASONING_EFFORTS = ("none", "minimal", "low", "medium", "high", "xhigh", "max")


@dataclass(frozen=True, slots=True)
class ChatInput:
    """A parsed conversation, with the further variables of the chat template and the tokens that go before its text."""

    messages: Sequence[Mapping[str, Any]]
    variables: Mapping[str, Any]
    prefix: tuple[int, ...]

    async def prompt(self, model: LanguageModel) -> Prompt:
        prompt = await model.conversation(self.messages, self.variables)
        continued = bool(self.variables["continue_final_message"])
        thinking = self.variables.get("enable_thinking") is not False or not has_thinking_switch(model.chat_template)
        return replace(prompt, tokens=self.prefix + prompt.tokens, continued=continued, thinking=thinking)


async def read_conversation(fields: Fields, model: LanguageModel, *, any_length: bool = False) -> Prompt:
    """The prompt of a request's ``messages`` as they are."""
    return await (await read_chat_input(fields, model, any_length=any_length)).prompt(model)


async def read_chat_input(
    fields: Fields, model: LanguageModel, name: str = "messages", *, any_length: bool = False
) -> ChatInput:
    """Parses the conversation in a request's field ``name``: ``messages`` or ``input``. ``any_length``: it need not fit into the context.
    Raises :class:`~dcnr.errors.UsageError`."""
    given = fields.get(name)
    if name == "input" and isinstance(given, str):
        messages: list[Message] = [{"role": "user", "content": fields.text(name)}]
    elif not isinstance(given, list) or not given:
        raise fields.wrong(name, "a text or a list of items" if name == "input" else "a list with at least one message")
    else:
        if not any_length:
            check_length(name, len(given), model.context)
        messages, with_calls = [], shows_calls(model.chat_template, await model.call_format())
        for item in fields.objects(name, len(given)):
            _add_item(messages, item, with_calls=with_calls)
    if name == "input":  # Reasoning that was cut off has no message.
        messages = [one for one in messages if one["content"] or "tool_calls" in one or REASONING_KEYS[0] not in one]
    if name == "input" and (instructions := fields.text("instructions")):
        messages.insert(0, {"role": "system", "content": instructions})
    variables = _read_variables(fields, model.chat_template)
    if (tools := template_tools(fields)) and reads_tools(model.chat_template):
        variables["tools"] = tools
    if not any_length:
        texts = (one["content"] + str(one.get("tool_calls", "")) for one in messages)
        characters = sum(map(len, texts)) + len(str(variables.get("tools", "")))
        check_length(name, fewest_tokens(model, characters), model.context)
    # Without a template, the prompt has these tokens already.
    prefix = model.tokenizer.prefix if fields.flag("add_special_tokens") and model.chat_template else ()
    return ChatInput(joined_system_messages(messages), variables, prefix)


def _read_variables(fields: Fields, template: str) -> dict[str, Any]:
    """Parses the chat template's variables other than the messages and the tools."""
    own = fields.mapping("chat_template_kwargs", "an object with what the model's chat template reads")
    continued = own.get("continue_final_message", fields.flag("continue_final_message"))
    variables: dict[str, Any] = {
        "continue_final_message": continued,
        "add_generation_prompt": fields.flag("add_generation_prompt", not continued),
    }
    nested = isinstance(fields.get("reasoning"), dict) and not fields.get("reasoning_effort")
    owner, name = (fields.fields("reasoning"), "effort") if nested else (fields, "reasoning_effort")
    if owner.text(name):
        effort = owner.choice(name, _REASONING_EFFORTS)
        switches = {"reasoning_effort": _nearest_effort(effort, template), "enable_thinking": effort != "none"}
        if not any(switch in template for switch in switches) and (effort != "none" or "think" in template):
            raise owner.refused(name, "this model's chat template has no switch for reasoning. Leave it out")
        variables |= switches
    variables |= own
    if continued and variables["add_generation_prompt"]:
        raise fields.refused("continue_final_message", "it cannot be combined with add_generation_prompt: true")
    return variables


def _nearest_effort(effort: str, template: str) -> str:
    """Rounds an effort up, or else down, to one that a template accepts. That of Qwen3.8 refuses ``high``, which clients often send."""
    check = re.search(r"reasoning_effort not in [(\[]([^)\]]*)", template)
    accepted = re.findall(r"\w+", check[1]) if check and effort != "none" else []
    rank = _REASONING_EFFORTS.index(effort)
    nearest_first = (*_REASONING_EFFORTS[rank:], *_REASONING_EFFORTS[rank:0:-1])
    return next((candidate for candidate in nearest_first if candidate in accepted), effort)


def _add_item(messages: list[Message], item: Fields, *, with_calls: bool) -> None:
    """Appends a message or an item. The Responses API has separate items for the reasoning, the text and the calls of one message."""
    kind = item.text("type", "message")
    last = messages[-1] if messages and messages[-1]["role"] == "assistant" else {}
    if kind == "reasoning":
        reasoning = dict.fromkeys(REASONING_KEYS, _read_text(item, "content"))
        messages.append({"role": "assistant", "content": "", **reasoning})
        return
    if kind in _CALLS:
        message, field = {"role": "assistant", "content": "", "tool_calls": [read_call(item, "call_id")]}, "type"
    elif kind.removesuffix("_output") in _CALLS:
        message = {"role": "tool", "content": _read_text(item, "output"), "tool_call_id": item.text("call_id")}
        field = "type"
    elif kind == "message":
        message = _read_message(item)
        field = "role" if message["role"] == "tool" else "tool_calls"
    else:
        supported = "message, reasoning, and function_call and custom_tool_call with their outputs"
        raise item.refused(
            "type", f"found {kind[:40]!r}, but this gateway stores and executes nothing: it supports {supported}"
        )
    if (message["role"] == "tool" or "tool_calls" in message) and not with_calls:
        raise item.refused(
            field, "this model's chat template has no tools, so it cannot show the model calls or their results"
        )
    if last and kind in _CALLS:
        last.setdefault("tool_calls", []).extend(message["tool_calls"])
    elif message["role"] == "assistant" and REASONING_KEYS[0] in last and not (last["content"] or "tool_calls" in last):
        last |= message
    else:
        messages.append(message)


def _read_message(fields: Fields) -> Message:
    role = fields.text("role")
    if role == "function" or fields.get("function_call"):
        raise fields.refused("role", "functions are not supported: use tools, tool_calls and the role tool")
    if role not in _ROLES:
        raise fields.wrong("role", f"one of {', '.join(_ROLES)}")
    if fields.get("audio"):
        raise fields.refused("audio", "this gateway only reads text")
    optional = {
        "name": fields.text("name"),
        **dict.fromkeys(REASONING_KEYS, fields.text("reasoning_content") or fields.text("reasoning")),
        "tool_calls": [read_call(call, "id") for call in fields.objects("tool_calls")],
    }
    message = {"role": _ROLES[role], "content": _read_text(fields, "content")}
    if role == "tool":
        message["tool_call_id"] = fields.text("tool_call_id")
    return message | {name: value for name, value in optional.items() if value}


def _read_text(fields: Fields, name: str) -> str:
    """Parses a field that is a string, or a list of text parts."""
    if not isinstance(fields.get(name), list):
        return fields.text(name)
    parts = fields.objects(name)
    for part in parts:
        if (kind := part.text("type", "text")) not in _TEXT_PARTS:
            raise part.refused("type", f"this gateway only reads text, found {kind[:40]!r}")
    return "\n".join(part.text("text") for part in parts)
