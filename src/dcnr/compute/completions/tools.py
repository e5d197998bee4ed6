"""Parses a request's tools, its tool choice, and the calls in its history.

Chat templates only know functions. So a tool in a namespace is the function ``NAMESPACE.NAME``, and a custom tool, which takes a text, is
a function with the one argument ``input``.

Chat completions nest the details of a tool, a tool choice or a format under the name of its type, and the Responses API does not.
Both forms are read everywhere.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from dcnr.compute.completions.fields import Fields, parsed_json
from dcnr.compute.inference.chat.tools import NAME, template_call, template_tool

_BUILT_IN = ("apply_patch", "computer", "computer_use_preview", "local_shell", "shell", "tool_search")
"""The types of OpenAI's tools that a client executes. The server would have to execute those of other unsupported types."""
_NAME_CHARACTERS = 128
"""Length of the longest tool name that ``NAME`` matches."""
_MAX_TOOLS = 128
"""Most tools in one request to a gateway: as many as OpenAI allows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tool:
    """A function or a custom tool."""

    name: str
    namespace: str
    description: str
    parameters: dict[str, Any]
    field: str
    """The place of ``parameters`` in the request."""
    strict: bool
    custom: bool = False
    lark: bool = False
    """Whether a custom tool's input has a Lark grammar, which the model is shown, but which cannot be enforced."""

    def payload(self, arguments: str) -> dict[str, str]:
        """The member of a response's call that has what the model wrote, given as the text of a JSON object."""
        if not self.custom:
            return {"arguments": arguments}
        with suppress(ValueError):
            # An unconstrained model may choose another name for the only argument.
            values = parsed_json(arguments)
            text = values.get("input", next(iter(values.values()), ""))
            if isinstance(text, str):
                return {"input": text}
        return {"input": arguments}


def details_of(fields: Fields, kind: str) -> Fields:
    return fields if fields.get(kind) is None else fields.fields(kind)


def _qualified(namespace: str, name: str) -> str:
    return f"{namespace}.{name}" if namespace else name


def read_tools(fields: Fields) -> dict[str, Tool]:
    """Parses the list ``tools``. Returns them by the names under which the model knows them."""
    tools: dict[str, Tool] = {}
    for entry in fields.objects("tools", _MAX_TOOLS):
        if entry.get("type") == "tool_search" and entry.get("execution") != "client":
            continue  # The model is shown all tools, so there is nothing to search for.
        if entry.get("type") == "namespace":
            namespace, members = entry, entry.objects("tools", _MAX_TOOLS)
        else:
            namespace, members = Fields({}), [entry]
        for member in members:
            kind = _read_kind(member)
            details = details_of(member, kind)
            tool = _read_tool(details, namespace, custom=kind == "custom")
            name = _qualified(tool.namespace, tool.name)
            if not (tool.name and NAME.fullmatch(name)):
                raise details.wrong(
                    "name", f"1 to {_NAME_CHARACTERS} letters, digits or _ - . :, including those of a namespace"
                )
            if name in tools:
                raise details.refused("name", f"two tools are named {name!r}")
            tools[name] = tool
    if len(tools) > _MAX_TOOLS:
        raise fields.refused("tools", f"at most {_MAX_TOOLS} tools are possible, found {len(tools)}")
    return tools


def _read_kind(fields: Fields) -> str:
    if (kind := fields.text("type", "function")) in ("function", "custom"):
        return kind
    if kind in _BUILT_IN:
        why = "is built into OpenAI's models, and has no definition that another model could be shown"
    else:
        why = "is unknown, or a hosted tool, and this gateway executes nothing"
    raise fields.refused("type", f"{kind[:40]!r} {why}. Leave it out, or define it as a function or a custom tool")


def _read_tool(details: Fields, namespace: Fields, *, custom: bool) -> Tool:
    texts, syntax = [namespace.text("description"), details.text("description")], ""
    parameters = details.mapping("parameters", "a JSON schema")
    if custom:
        text = {"type": "string"}
        if details.fields("format").choice("type", ("text", "grammar")) == "grammar":
            grammar = details_of(details.fields("format"), "grammar")
            syntax, definition = grammar.choice("syntax", ("lark", "regex")), grammar.text("definition")
            if syntax == "regex":
                text["pattern"] = f"^(?:{definition})$"
            else:
                texts.append(f"The input must match this Lark grammar:\n{definition}")
        parameters = {"type": "object", "properties": {"input": text}, "required": ["input"]}
    return Tool(
        name=details.text("name"),
        namespace=namespace.text("name"),
        description="\n\n".join(filter(None, texts)),
        parameters=parameters,
        field=details.path("format" if custom else "parameters"),
        strict=syntax == "regex" or details.flag("strict"),
        custom=custom,
        lark=syntax == "lark",
    )


def template_tools(fields: Fields) -> list[dict[str, Any]]:
    """The tools that the model is shown. With ``tool_choice: "none"`` there are none, so that it does not try to call one."""
    tools = [template_tool(name, one.description, one.parameters) for name, one in read_tools(fields).items()]
    return [] if fields.get("tool_choice") == "none" else tools


def read_choice(fields: Fields, tools: dict[str, Tool]) -> tuple[str, dict[str, Tool]]:
    """Parses ``tool_choice``. Returns ``auto``, ``required`` or ``named``, and the tools that may be called."""
    given = fields.get("tool_choice") or "auto"
    if given in ("auto", "none") or (given == "required" and tools):
        return ("auto", {}) if given == "none" else (given, tools)
    if not tools:
        raise fields.refused("tool_choice", "it needs tools")
    if not isinstance(given, dict):
        raise fields.wrong("tool_choice", "auto, none, required or an object that names a function")
    choice = fields.fields("tool_choice")
    if choice.get("type") != "allowed_tools":
        return "named", _chosen(choice, tools)
    details = details_of(choice, "allowed_tools")
    mode, references = details.choice("mode", ("auto", "required")), details.objects("tools", _MAX_TOOLS)
    if not references and mode == "required":
        raise details.wrong("tools", "at least one tool")
    return mode, {name: tool for reference in references for name, tool in _chosen(reference, tools).items()}


def _chosen(reference: Fields, tools: dict[str, Tool]) -> dict[str, Tool]:
    """The tools that a part of ``tool_choice`` names: a namespace, or a tool with or without its namespace."""
    whole = reference.get("type") == "namespace"
    details = reference if whole else details_of(reference, _read_kind(reference))
    name = _qualified(details.text("namespace"), details.text("name"))
    if name in tools and not whole:
        return {name: tools[name]}
    if found := {key: tool for key, tool in tools.items() if name == (tool.namespace if whole else tool.name)}:
        return found
    raise details.refused("name", f"{name[:_NAME_CHARACTERS]!r} is not among the tools")


def read_call(call: Fields, id_name: str) -> dict[str, Any]:
    """Parses an earlier call for the chat template. A broken one is mended: clients send it again with every later request."""
    custom = call.get("type") in ("custom", "custom_tool_call")
    details = details_of(call, "custom" if custom else "function")
    name = _qualified(str(details.get("namespace") or ""), str(details.get("name") or "unknown"))
    given = {"input": details.get("input") or ""} if custom else details.get("arguments") or {}
    text = given if isinstance(given, str) else json.dumps(given)
    arguments = {"invalid_arguments": _encodable(text)}
    with suppress(ValueError):
        value = parsed_json(text)
        if isinstance(value, dict):
            arguments = json.loads(_encodable(json.dumps(value, ensure_ascii=False)))
    name = re.sub(f"(?s)(?!{NAME.pattern}).", "_", name[:_NAME_CHARACTERS])
    return template_call(_encodable(str(call.get(id_name) or "")), name, arguments)


def _encodable(text: str) -> str:
    """Replaces lone surrogates, which no tokenizer reads."""
    return text.encode(errors="replace").decode()
