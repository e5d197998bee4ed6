"""Parses the fields that shape a completion: response formats, tools and ``logit_bias``.

Chat completions nest the details of a tool, a tool choice or a format under the name of its type, and the Responses API does not.
Both forms are read everywhere.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.config import Limits
from dcnr.gateway.fields import Fields
from dcnr.gateway.ports import TextModel
from dcnr.inference.chat.output import OutputFormat
from dcnr.inference.chat.tools import (
    CALL_FORMATS,
    NAME,
    PLAIN_CALL,
    CallFormat,
    reads_tools,
    template_tool,
)
from dcnr.inference.constraints.grammar import grammar_of
from dcnr.inference.constraints.schemas import Schema, closed, prepared
from dcnr.protocol.inference import LOGIT_BIAS_MOST

_OBJECT: Schema = {"type": "object"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Structure:
    """The requested form of a completion."""

    output: OutputFormat = field(default_factory=OutputFormat)
    schemas: Mapping[str, Schema] = field(default_factory=dict)
    """The schemas to enforce, by their fields in the request."""
    grammar: str = ""
    """'' = sampling is not constrained."""


def _details(fields: Fields, kind: str) -> Fields:
    return fields if fields.get(kind) is None else fields.fields(kind)


def _functions(fields: Fields, limits: Limits) -> dict[str, Fields]:
    """The definitions in a list ``tools``, by their names."""
    functions = {}
    for tool in fields.objects("tools", limits.http_tools):
        if (kind := tool.text("type", "function")) != "function":
            raise tool.refused(
                "type", f"only function tools are supported, found {kind[:40]!r}: this gateway executes nothing"
            )
        function = _details(tool, kind)
        if (name := read_tool_name(function)) in functions:
            raise function.refused("name", f"two tools are named {name!r}")
        functions[name] = function
    return functions


def read_tool_name(fields: Fields) -> str:
    if not NAME.fullmatch(name := fields.text("name")):
        raise fields.wrong("name", "1 to 128 letters, digits or _ - . :")
    return name


def template_tools(fields: Fields, limits: Limits) -> list[dict[str, Any]]:
    """The tools that the model is shown. With ``tool_choice: "none"`` there are none, so that it does not try to call one."""
    tools = [
        template_tool(name, function.text("description"), function.mapping("parameters", "a JSON schema"))
        for name, function in _functions(fields, limits).items()
    ]
    return [] if fields.get("tool_choice") == "none" else tools


def _read_choice(fields: Fields, functions: dict[str, Fields], limits: Limits) -> tuple[str, dict[str, Fields]]:
    """Parses ``tool_choice``. Returns ``auto``, ``required`` or ``named``, and the tools that may be called."""
    given = fields.get("tool_choice") or "auto"
    if given in ("auto", "none") or (given == "required" and functions):
        return ("auto", {}) if given == "none" else (given, functions)
    if not functions:
        raise fields.refused("tool_choice", "it needs tools")
    if not isinstance(given, dict):
        raise fields.wrong("tool_choice", "auto, none, required or an object that names a function")
    choice = fields.fields("tool_choice")
    kind = choice.text("type", "function")
    details = _details(choice, kind)
    if kind == "function":
        mode, chosen = "named", {read_tool_name(details): details}
    elif kind == "allowed_tools":
        mode, chosen = details.choice("mode", ("auto", "required")), _functions(details, limits)
    else:
        raise choice.refused("type", f"only function tools are supported, found {kind[:40]!r}")
    for name, place in chosen.items():
        if name not in functions:
            raise place.refused("name", f"{name!r} is not among the tools")
    if not chosen and mode == "required":
        raise details.wrong("tools", "at least one tool")
    return mode, {name: functions[name] for name in chosen}


def _read_format(fields: Fields, limits: Limits) -> dict[str, Schema]:
    """Parses a response format. Returns its schema by the name of its field; nothing for plain text."""
    kind = fields.choice("type", ("text", "json_object", "json_schema"))
    if kind != "json_schema":
        return {} if kind == "text" else {fields.path("type"): _OBJECT}
    details = _details(fields, kind)
    if not isinstance(details.get("schema"), dict):
        raise details.wrong("schema", "a JSON schema as an object")
    return {
        details.path("schema"): prepared(details.mapping("schema", "a JSON schema"), details.path("schema"), limits)
    }


def _arguments_schema(function: Fields, limits: Limits) -> Schema:
    schema = function.mapping("parameters", "a JSON schema") or {"additionalProperties": False}
    if schema.get("type", "object") != "object":
        raise function.fields("parameters").wrong("type", '"object"')
    return prepared(_OBJECT | schema, function.path("parameters"), limits)


async def read_structure(
    fields: Fields, response_format: Fields, model: TextModel, limits: Limits, reasoning: tuple[str, str] | None = None
) -> Structure:
    """Parses a request's tools and its ``response_format``. Raises :class:`~dcnr.errors.UsageError`."""
    if not (fields.get("tools") or fields.get("tool_choice") or response_format.get("type")):
        return Structure(output=OutputFormat(reasoning=reasoning))
    output = OutputFormat(reasoning=reasoning, calls=await model.call_format())
    # Large schemas take a while.
    return await asyncio.to_thread(_read_structure, fields, response_format, model, limits, output)


def _read_structure(
    fields: Fields, response_format: Fields, model: TextModel, limits: Limits, native: OutputFormat
) -> Structure:
    """``native``: the model's own formats of reasoning and of calls."""
    schemas = _read_format(response_format, limits)
    content = next(iter(schemas.values()), None)
    output = OutputFormat(reasoning=native.reasoning, schema=content)
    offered = _functions(fields, limits)
    mode, functions = _read_choice(fields, offered, limits)
    if functions:
        tools, size_bytes = dict.fromkeys(functions, _OBJECT), 0
        for name, function in functions.items():
            if mode != "auto" or function.flag("strict"):
                tools[name] = schemas[function.path("parameters")] = _arguments_schema(function, limits)
                if (size_bytes := size_bytes + len(json.dumps(tools[name]))) > limits.grammar_bytes:
                    raise fields.refused(
                        "tools", f"their schemas have more than {limits.grammar_bytes:,} bytes without descriptions"
                    )
        output = replace(
            output,
            calls=_call_format(fields, model, native.calls, content, forced=mode != "auto"),
            tools=tools,
            call_required=mode != "auto",
            parallel_calls=mode != "named" and fields.flag("parallel_tool_calls", True),
        )
    constrained = schemas or 0 < len(functions) < len(offered)
    return Structure(
        output=output, schemas=schemas, grammar=grammar_of(output, model.tokenizer.special) if constrained else ""
    )


def _call_format(
    fields: Fields, model: TextModel, calls: CallFormat | None, content: Schema | None, *, forced: bool
) -> CallFormat:
    """The format of the model's calls. Refuses to let a model choose if its calls could not be told from its answers."""
    if forced:
        return calls or PLAIN_CALL
    if calls is None:
        known = ", ".join(one.name for one in CALL_FORMATS)
        why = (
            f"writes tool calls in none of these formats: {known}"
            if reads_tools(model.chat_template)
            else "has no tools"
        )
        raise fields.refused(
            "tool_choice",
            f'"auto" needs a model that can choose a tool, but this model\'s chat template {why}. Use "required", name a function, or '
            "choose another model",
        )
    if content is not None and not calls.begin and _may_resemble_call(closed(content)):
        raise fields.refused(
            "tool_choice",
            f'this model\'s tool calls are plain JSON, so "auto" needs a response format that lists its properties, without {calls.arguments_key!r}',
        )
    return calls


def _may_resemble_call(schema: Schema) -> bool:
    listed = schema.get("properties", {})
    is_closed = schema.get("additionalProperties") is False and "patternProperties" not in schema
    return not (is_closed and isinstance(listed, dict) and listed.keys().isdisjoint({"arguments", "parameters"}))


def read_logit_bias(fields: Fields, model: TextModel, limits: Limits) -> tuple[tuple[int, float], ...]:
    given, biases = fields.mapping("logit_bias", "an object of token ids and numbers"), fields.fields("logit_bias")
    if len(given) > limits.max_logit_bias:
        raise fields.refused("logit_bias", f"at most {limits.max_logit_bias} tokens are possible, found {len(given)}")
    for key in given:
        if not (key.isascii() and key.isdigit() and len(key) < 10 and int(key) < model.tokenizer.vocab):
            raise biases.refused(key[:40], f"expected a token id below {model.tokenizer.vocab}")
    return tuple(sorted({int(key): biases.number(key, 0, -LOGIT_BIAS_MOST, LOGIT_BIAS_MOST) for key in given}.items()))
