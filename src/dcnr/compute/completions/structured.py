"""Parses the fields that shape a completion, and builds its grammar: response formats, tools and ``logit_bias``."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from dcnr.base.limits import Limits
from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.ports import LanguageModel
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.completions.tools import Tool, details_of, read_choice, read_tools
from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.chat.tools import CALL_FORMATS, PLAIN_CALL, CallFormat, reads_tools
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.compute.inference.constraints.loosening import loosened, without
from dcnr.compute.inference.constraints.schemas import Schema, closed, prepared, refusal
from dcnr.errors import UsageError
from dcnr.model.requests import LOGIT_BIAS_MOST

_OBJECT: Schema = {"type": "object"}
_LOOSENINGS_MOST = 3
"""Most subschemas of tools that are left out one by one because the sandbox refuses them. Each takes a process."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Structure:
    """The requested form of a completion."""

    output: OutputFormat = field(default_factory=OutputFormat)
    schemas: Mapping[str, Schema] = field(default_factory=dict)
    """The schemas to enforce, by their fields in the request."""
    grammar: str = ""
    """'' = sampling is not constrained."""
    tools: Mapping[str, Tool] = field(default_factory=dict)
    """The tools that may be called, by the names that the model writes."""


def _read_format(fields: Fields, limits: Limits) -> dict[str, Schema]:
    """Parses a response format. Returns its schema by the name of its field; nothing for plain text."""
    kind = fields.choice("type", ("text", "json_object", "json_schema"))
    if kind != "json_schema":
        return {} if kind == "text" else {fields.path("type"): _OBJECT}
    details = details_of(fields, kind)
    if not isinstance(details.get("schema"), dict):
        raise details.wrong("schema", "a JSON schema as an object")
    place = details.path("schema")
    return {place: prepared(details.mapping("schema", "a JSON schema"), place, limits)}


def _arguments_schema(tool: Tool, limits: Limits) -> Schema:
    if tool.lark:
        reason = "a Lark grammar cannot be enforced, because the model writes the input as a JSON string"
        raise refusal(
            tool.field, (), f'{reason}. Use a regex, or tool_choice "auto", which only shows the grammar to the model'
        )
    given = tool.parameters or {"properties": {}}
    if tool.strict and given.get("type", "object") != "object":
        raise refusal(tool.field, ("type",), 'expected "object", because arguments are a JSON object')
    schema = {key: value for key, value in given.items() if key != "nullable"} | _OBJECT
    if tool.strict:
        return prepared(schema, tool.field, limits)
    # Keywords that are left out may name further properties, so it is closed before.
    return loosened(closed(schema, arguments=True), tool.field, limits)


async def read_structure(
    fields: Fields,
    response_format: Fields,
    model: LanguageModel,
    limits: Limits,
    reasoning: tuple[str, str] | None = None,
    thinking: bool = True,
) -> Structure:
    """Parses a request's tools and its ``response_format``. Without ``thinking``, a forced format excludes reasoning, which some prompts
    leave to the model. Raises :class:`~dcnr.errors.UsageError`."""
    if not (fields.get("tools") or fields.get("tool_choice") or response_format.get("type")):
        return Structure(output=OutputFormat(reasoning=reasoning))
    output = OutputFormat(reasoning=reasoning, calls=await model.call_format())
    # Large schemas take a while.
    return await asyncio.to_thread(_read_structure, fields, response_format, model, limits, output, thinking)


def _read_structure(
    fields: Fields, response_format: Fields, model: LanguageModel, limits: Limits, native: OutputFormat, thinking: bool
) -> Structure:
    """``native``: the model's own formats of reasoning and of calls."""
    schemas = _read_format(response_format, limits)
    content = next(iter(schemas.values()), None)
    output = OutputFormat(reasoning=native.reasoning, schema=content)
    offered = read_tools(fields)
    mode, chosen = read_choice(fields, offered)
    if chosen:
        tools, strict_bytes = dict.fromkeys(chosen, _OBJECT), 0
        for name, tool in chosen.items():
            if mode != "auto" or tool.strict:
                schema = schemas[tool.field] = _arguments_schema(tool, limits)
                tools[name] = closed(schema, arguments=True) if tool.strict else schema
                if tool.strict:
                    strict_bytes += len(json.dumps(schema))
                if strict_bytes > limits.grammar_bytes:
                    raise fields.refused(
                        "tools", f"their schemas have more than {limits.grammar_bytes:,} bytes without descriptions"
                    )
        output = replace(
            output,
            calls=_call_format(fields, model, native.calls, content, forced=mode != "auto"),
            tools=tools,
            declared={name: tool.parameters for name, tool in chosen.items() if tools[name] == _OBJECT},
            call_required=mode != "auto",
            parallel_calls=mode != "named" and fields.flag("parallel_tool_calls", True),
        )
    is_forced = output.call_required or output.schema is not None
    if is_forced and not thinking and output.reasoning and output.reasoning[0]:
        output = replace(output, reasoning=None)
    grammar = grammar_of(output, model.tokenizer.special) if schemas or 0 < len(chosen) < len(offered) else ""
    return Structure(output=output, schemas=schemas, grammar=grammar, tools=chosen)


async def compiled(
    structure: Structure, field: str, model: LanguageModel, sandbox: GrammarSandbox, limits: Limits
) -> Structure:
    """Checks a structure's grammar, and leaves out of tools that are not strict what it refuses. Raises the errors of
    :meth:`GrammarSandbox.check`, to which ``field`` is passed."""
    loose = {
        name: one.field for name, one in structure.tools.items() if one.field in structure.schemas and not one.strict
    }
    for attempts_left in range(_LOOSENINGS_MOST, -1, -1) if loose else ():
        try:
            await sandbox.check(structure.grammar, field, structure.schemas)
            return structure
        except UsageError as error:
            place = error.argument
            if place != field and not place.startswith(tuple(loose.values())):
                raise
        if place == field or not attempts_left:
            structure = _with_schemas(structure, model, dict.fromkeys(loose, _OBJECT))
            break
        name, own = next(item for item in loose.items() if place.startswith(item[1]))
        schema = await asyncio.to_thread(without, structure.schemas[own], own, place)
        structure = _with_schemas(structure, model, {name: await asyncio.to_thread(loosened, schema, own, limits)})
    await sandbox.check(structure.grammar, field, structure.schemas)
    return structure


def _with_schemas(structure: Structure, model: LanguageModel, arguments: Mapping[str, Schema]) -> Structure:
    """Returns a structure in which some tools, given by their names, have other schemas."""
    declared = {name: structure.tools[name].parameters for name, schema in arguments.items() if schema == _OBJECT}
    output = structure.output
    output = replace(output, tools={**output.tools, **arguments}, declared={**output.declared, **declared})
    schemas = {**structure.schemas, **{structure.tools[name].field: schema for name, schema in arguments.items()}}
    return replace(structure, output=output, schemas=schemas, grammar=grammar_of(output, model.tokenizer.special))


def _call_format(
    fields: Fields, model: LanguageModel, calls: CallFormat | None, content: Schema | None, *, forced: bool
) -> CallFormat:
    """The format of the model's calls. Refuses to let a model choose if its calls could not be told from its answers."""
    if forced:
        return calls or PLAIN_CALL
    if calls is None:
        known = ", ".join(one.name for one in CALL_FORMATS)
        unknown_format = f"writes tool calls in none of these formats: {known}"
        why = unknown_format if reads_tools(model.chat_template) else "has no tools"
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


def read_logit_bias(fields: Fields, model: LanguageModel, limits: Limits) -> tuple[tuple[int, float], ...]:
    given, biases = fields.mapping("logit_bias", "an object of token ids and numbers"), fields.fields("logit_bias")
    if len(given) > limits.max_logit_bias:
        raise fields.refused("logit_bias", f"at most {limits.max_logit_bias} tokens are possible, found {len(given)}")
    for key in given:
        if not (key.isascii() and key.isdigit() and len(key) < 10 and int(key) < model.tokenizer.vocab):
            raise biases.refused(key[:40], f"expected a token id below {model.tokenizer.vocab}")
    return tuple(sorted({int(key): biases.number(key, 0, -LOGIT_BIAS_MOST, LOGIT_BIAS_MOST) for key in given}.items()))
