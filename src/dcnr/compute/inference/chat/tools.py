"""Tool calling in chat templates: the call formats of model families, and the form in which templates read tools and calls."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from dcnr.compute.inference.chat.arguments import QUOTE, dumped, written_gemma, written_tags
from dcnr.ids import sha256_of

NAME = re.compile(r"[A-Za-z0-9_.:-]{1,128}")
"""The name of a tool. Templates write it without escaping."""
ARGUMENTS, CALL_ID = "[ARGS]", "[CALL_ID]"
"""Markers after a tool's name, in the format that writes the name outside of the JSON."""
SHORT_ID = re.compile("[A-Za-z0-9]{9}")


@dataclass(frozen=True, slots=True, kw_only=True)
class CallFormat:
    """How a model writes tool calls: ``begin``, ``opening``, the calls with ``separator`` between them, and ``closing``."""

    name: str
    begin: str = ""
    """The marker at which a response turns into calls; '' = a call is the whole response."""
    opening: str = ""
    arguments_key: str = "arguments"
    """A call is a JSON object with ``name`` and this key; '' = it is the name with the texts ``around_name``, and the arguments."""
    around_name: tuple[str, str] = ("", ARGUMENTS)
    notation: Literal["json", "tags", "gemma"] = "json"
    """How the arguments are written: see :mod:`~.arguments`."""
    separator: str = ""
    """'' = a message has only one call."""
    closing: str = ""
    space: str = ""
    """The whitespace that the model writes around ``begin``."""
    short_ids: bool = False
    """Whether the template demands call ids of nine letters or digits. The model may write them into its calls."""

    @property
    def markers(self) -> tuple[str, ...]:
        """The parts of calls that may be special tokens."""
        return self.begin, self.closing.strip(), *((QUOTE,) if self.notation == "gemma" else (ARGUMENTS, CALL_ID))

    def written(self, functions: Sequence[Mapping[str, Any]]) -> str:
        """The text of calls, each given by its ``name`` and its ``arguments``."""
        texts = (self._call(one["name"], one["arguments"]) for one in functions)
        return self.begin + self.space + self.opening + self.separator.join(texts) + self.closing

    def _call(self, name: str, arguments: Mapping[str, Any]) -> str:
        if self.arguments_key:
            return dumped({"name": name, self.arguments_key: arguments})
        write = {"json": dumped, "tags": written_tags, "gemma": written_gemma}[self.notation]
        return name.join(self.around_name) + write(arguments)


CALL_FORMATS = (
    CallFormat(
        name="Hermes (Qwen 2.5, Qwen 3)",
        begin="<tool_call>",
        separator="\n</tool_call>\n<tool_call>\n",
        closing="\n</tool_call>",
        space="\n",
    ),
    CallFormat(
        name="Qwen3.5",
        begin="<tool_call>",
        arguments_key="",
        around_name=("<function=", ">\n"),
        notation="tags",
        separator="\n</tool_call>\n<tool_call>\n",
        closing="\n</tool_call>",
        space="\n",
    ),
    CallFormat(
        name="Gemma 4",
        begin="<|tool_call>",
        arguments_key="",
        around_name=("call:", ""),
        notation="gemma",
        separator="<tool_call|><|tool_call>",
        closing="<tool_call|>",
    ),
    CallFormat(
        name="Mistral with [ARGS]",
        begin="[TOOL_CALLS]",
        arguments_key="",
        separator="[TOOL_CALLS]",
        short_ids=True,
    ),
    CallFormat(
        name="Mistral with a JSON list",
        begin="[TOOL_CALLS]",
        opening="[",
        separator=", ",
        closing="]",
        short_ids=True,
    ),
    CallFormat(name="Llama 3", arguments_key="parameters"),
)
"""The supported formats. :mod:`~.call_probe` finds that of a chat template."""
PLAIN_CALL = CallFormat(name="JSON")
"""The format of a forced call if the model has no supported one."""


def reads_tools(template: str) -> bool:
    """Whether a chat template reads the variable ``tools``, or SmolLM3's ``xml_tools``."""
    return re.search(r"\{%[^%]*\b(xml_)?tools\b", template) is not None


def shows_calls(template: str, calls: CallFormat | None) -> bool:
    """Whether the model can be shown earlier calls and their results, which other templates would drop silently. If a template only
    knows the role ``tool``, the calls are written into the content."""
    return "tool_calls" in template or (calls is not None and re.search("""["']tool["']""", template) is not None)


def template_tool(name: str, description: str, parameters: Mapping[str, Any]) -> dict[str, Any]:
    """An entry of a template's ``tools``. Serving and fine-tuning both use it, so that their prompts are equal."""
    function = {
        "name": name,
        "description": description,
        "parameters": parameters or {"type": "object", "properties": {}},
    }
    return {"type": "function", "function": function}


def template_call(id: str, name: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """An entry of a message's ``tool_calls``. Templates expect the arguments as an object, not as OpenAI's JSON text."""
    return {"id": id, "type": "function", "function": {"name": name, "arguments": arguments}}


def with_template_ids(messages: Sequence[Mapping[str, Any]], calls: CallFormat | None) -> Sequence[Mapping[str, Any]]:
    """Returns the messages with call ids that a template with this call format accepts."""
    if not (calls and calls.short_ids):
        return messages

    def shortened(entry: Mapping[str, Any], key: str) -> dict[str, Any]:
        if key not in entry or SHORT_ID.fullmatch(entry[key]):
            return dict(entry)
        return {**entry, key: sha256_of(entry[key].encode())[:9]}

    result = [shortened(message, "tool_call_id") for message in messages]
    for message in result:
        if "tool_calls" in message:
            message["tool_calls"] = [shortened(call, "id") for call in message["tool_calls"]]
    return result
