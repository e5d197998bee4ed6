"""Reads the tools and tool calls of a chat example, in OpenAI's, Hugging Face's or ShareGPT's form, into that of chat templates."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from dcnr.compute.datasets.chat.arguments import conformed, without_nulls
from dcnr.compute.datasets.chat.json_values import excerpt, with_numbers
from dcnr.compute.inference.chat.tools import NAME, template_call, template_tool
from dcnr.errors import InvalidData

TOOL_FIELDS = ("tools", "functions")
"""Names of a record's field with the tools, as :func:`~dcnr.compute.datasets.chat.fields.plain` spells them."""
CALL_FIELDS = ("toolcalls", "functioncall")
"""Names of a message's field with its calls."""


def parsed(value: object, place: str) -> Any:
    """Returns a JSON value that may be given as JSON text, with numbers. Raises :class:`InvalidData`."""
    try:
        result = json.loads(value) if isinstance(value, str) else with_numbers(value)
        json.dumps(result, ensure_ascii=False, allow_nan=False).encode()
    except (ValueError, TypeError, RecursionError) as error:
        raise InvalidData(f"{place}: found {excerpt(value)}, expected JSON: {error}") from error
    return result


def _functions(value: object, place: str, member: str) -> Iterator[tuple[dict[str, Any], dict[str, Any], Any]]:
    """Yields each entry of a list of tools or calls (or a single one), with its function, and that function's JSON object ``member``."""
    entries = parsed(value, place)
    for entry in entries if isinstance(entries, list) else [entries]:
        function = entry.get("function") or entry if isinstance(entry, dict) else None
        if not (
            isinstance(function, dict) and isinstance(function.get("name"), str) and NAME.fullmatch(function["name"])
        ):
            raise InvalidData(
                f"{place}: found {excerpt(entry)}, expected a function with a name of letters, digits or _ - . :"
            )
        if not isinstance(inner := parsed(function.get(member) or {}, place), dict):
            raise InvalidData(
                f"{place}: found {excerpt(inner)}, expected an object as the {member} of {function['name']}"
            )
        yield entry, function, inner


def read_tools(value: object, place: str) -> list[dict[str, Any]]:
    return [
        template_tool(function["name"], str(function.get("description") or ""), without_nulls(parameters))
        for _, function, parameters in _functions(value, place, "parameters")
    ]


def read_calls(value: object, place: str) -> list[dict[str, Any]]:
    return [
        template_call(str(entry.get("id") or ""), function["name"], arguments)
        for entry, function, arguments in _functions(value, place, "arguments")
    ]


def link_calls(messages: Sequence[dict[str, Any]], tools: Sequence[dict[str, Any]]) -> None:
    """Turns each answer that is a JSON list of calls of the ``tools``, as in xLAM, into calls. Gives an id to each call without one, and
    to each result without one that of the next call, as some templates demand. Conforms arguments to their schemas."""
    numbers, open_ids = count(1), list[str]()
    schemas = {tool["function"]["name"]: tool["function"]["parameters"] for tool in tools}
    for message in messages:
        if (
            schemas
            and message["role"] == "assistant"
            and message["content"].startswith("[")
            and "tool_calls" not in message
        ):
            with suppress(InvalidData):
                calls = read_calls(message["content"], "")
                if calls and all(call["function"]["name"] in schemas for call in calls):
                    message.update(content="", tool_calls=calls)
        if "tool_calls" in message:
            for call in message["tool_calls"]:
                call["id"] = call["id"] or f"call_{next(numbers)}"
                function = call["function"]
                schema = schemas.get(function["name"], {})
                try:
                    function["arguments"] = conformed(function["arguments"], schema, schema)
                except RecursionError as error:
                    raise InvalidData(f"the arguments of {function['name']} are nested too deeply") from error
            open_ids = [call["id"] for call in message["tool_calls"]]
        elif message["role"] == "tool" and not message["tool_call_id"] and open_ids:
            message["tool_call_id"] = open_ids.pop(0)
