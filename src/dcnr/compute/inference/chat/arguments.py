"""Reads and writes the arguments of tool calls that are not JSON: the tags of Qwen3.5, and the notation of Gemma 4.

Both readers also take JSON, for a value or for all arguments. A grammar demands that where only llguidance's JSON compiler can enforce
a schema. All schemas here may be invalid, because those of unconstrained tools are never checked.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

Schema = dict[str, Any]

SCANNER = json.JSONDecoder(parse_int=float, parse_constant=int)
"""Finds the end of a JSON value. It takes numbers of any size, and raises ``ValueError`` for NaN and Infinity."""
STRING = re.compile(r'"(?:\\.|[^"\\])*+"')
QUOTE = '<|"|>'
"""Gemma's marker before and after a string, within which nothing is escaped."""
GEMMA_KEY = re.compile(r'[^ \t\r\n"<>{}\[\],:][^\n"<>{}\[\],:]*')
TAG_KEY = re.compile(r"[^>\n]+")
PARAMETER_END, FUNCTION_END = "</parameter>", "</function>"

_PARAMETER = re.compile(rf"\s*<parameter=({TAG_KEY.pattern})>\n?")
_FUNCTION_END, _SPACE = re.compile(rf"\s*{FUNCTION_END}"), re.compile(r"\s*")
_WORD = r"[\w.+-]++(?=\s*[,\]}])"
"""A number or a constant, if it is a whole value. Otherwise ``1 2`` would be read as 12, and a run of words in quadratic time."""
_GEMMA_TOKEN = re.compile(
    rf"[ \t\r\n]*(?:{re.escape(QUOTE)}(?s:(.*?)){re.escape(QUOTE)}|({GEMMA_KEY.pattern})(?=:)|({STRING.pattern}|[{{}}\[\],:]|{_WORD}))"
)
"""Matches a string, a key, or a token of JSON."""
_PYTHON_WORDS = {"True": "true", "False": "false", "None": "null"}
"""Some templates print these values as Python does, and so do their models."""
_ANNOTATIONS = frozenset({"title", "description", "default", "examples", "nullable", "$defs", "definitions", "$schema"})
_COMBINING = frozenset({"$ref", "anyOf", "oneOf", "allOf", "enum", "const"})
_TYPE_NAMES = {str: "string", bool: "boolean", int: "number", float: "number", list: "array", dict: "object"}
_CONSTANTS: Mapping[str, list[Any]] = {"boolean": [True, False], "null": [None]}
_PLAIN: Mapping[str, Mapping[str, Any]] = {
    "string": {"type": str, "minLength": int, "maxLength": int},
    "array": {"type": str, "items": dict, "minItems": int, "maxItems": int},
    "object": {"type": str, "properties": dict, "required": list, "additionalProperties": dict | bool},
}
"""For each type, the keywords that a grammar can enforce in these notations, with the classes of their values."""


def alternatives(schema: object, root: Schema) -> list[Schema]:
    """Splits a part of ``root`` into schemas of which a value matches any: constants, single types, and what cannot be split."""
    found: list[Schema] = []
    pending = [schema]
    seen = {id(False)}  # The schema `false` matches nothing, so it is skipped.
    while pending:
        one = pending.pop()
        if id(one) in seen:
            continue
        seen.add(id(one))
        given = one if isinstance(one, dict) else {}
        own = {key: value for key, value in given.items() if key not in _ANNOTATIONS}
        named = own.get("type", [])
        types = named if isinstance(named, list) else [named]
        if given.get("nullable") is True:
            found += _constants([None])
        match own:
            case {"$ref": str(reference), **others} if not others:
                pending.append(_resolved(reference, root))
            case {"anyOf": list(members), **others} | {"oneOf": list(members), **others} if not others:
                pending += members
            case _ if own.keys() - {"type"} == {"const"}:
                found += _constants([own["const"]], types)
            case {"enum": list(values), **others} if others.keys() <= {"type"}:
                found += _constants(values, types)
            case _ if "type" not in own or own.keys() & _COMBINING:
                found.append(own)
            case _:
                for name in map(str, types):
                    found += _constants(_CONSTANTS[name]) if name in _CONSTANTS else [own | {"type": name}]
    return found


def _resolved(reference: str, root: Schema) -> object:
    target: Any = root
    with suppress(LookupError, TypeError, ValueError):
        for key in unquote(reference).split("/")[1:]:
            target = target[int(key) if isinstance(target, list) else key.replace("~1", "/").replace("~0", "~")]
        return target
    return True


def _constants(values: Iterable[Any], types: Sequence[object] = ()) -> list[Schema]:
    """A schema for each of the values that has one of the ``types``; none = any type."""
    typed = [(_TYPE_NAMES.get(type(value), "null"), value) for value in values]
    return [
        {"type": name, "const": value}
        for name, value in typed
        if not types or name in types or ("integer" in types and name == "number" and value % 1 == 0)
    ]


def is_plain(schema: Schema, kind: str) -> bool:
    """Whether one of the :func:`alternatives` is a string, array or object (``kind``) that a grammar need not leave to JSON."""
    if schema.get("minLength", 0) not in ((0,) if "maxLength" in schema else (0, 1)):
        return False  # Keeping the end marker out of a text with such bounds exceeds the limits of llguidance.
    return schema.get("type") == kind and all(isinstance(one, _PLAIN[kind].get(key, ())) for key, one in schema.items())


def is_text(choices: Iterable[Schema]) -> bool:
    """Whether a parameter with these :func:`alternatives` is written as it is between its tags. Otherwise it is JSON, even a string."""
    return all(
        (one["const"] is None or (isinstance(one["const"], str) and PARAMETER_END not in one["const"]))
        if one.keys() == {"type", "const"}
        else not one or is_plain(one, "string")
        for one in choices
    )


def read_tags(text: str, at: int, schema: Schema) -> tuple[str, int]:
    """Reads parameter tags and the end tag of their function. Returns the arguments as JSON, and their end. Only the tool's ``schema``
    tells the number 7 from the string "7". Raises ``ValueError``."""
    members, start = {}, _after_space(text, at)
    described = next(iter(alternatives(schema, schema)), {})
    listed = described["properties"] if isinstance(described.get("properties"), dict) else {}
    while parameter := _PARAMETER.match(text, at):
        choices = alternatives(listed.get(parameter[1], described.get("additionalProperties") or True), schema)
        at = parameter.end()
        with suppress(ValueError):  # A JSON string may contain the end tag.
            at = at if is_text(choices) else SCANNER.raw_decode(text, _after_space(text, at))[1]
        end = text.index(PARAMETER_END, at)
        members[parameter[1]] = _typed(text[parameter.end() : end].removesuffix("\n"), choices)
        at = end + len(PARAMETER_END)
    arguments = "{" + ", ".join(f"{dumped(key)}: {value}" for key, value in members.items()) + "}"
    if text.startswith("{", start):
        at = SCANNER.raw_decode(text, start)[1]
        arguments = text[start:at]
    if not (closed := _FUNCTION_END.match(text, at)):
        raise ValueError("expected the end of the function")
    return arguments, closed.end()


def _typed(text: str, choices: list[Schema]) -> str:
    """The JSON of a parameter's text: the value that it spells, unless the schema rather takes it for a string."""
    source = _PYTHON_WORDS.get(text.strip(), text.strip())
    try:
        kind = _TYPE_NAMES.get(type(SCANNER.decode(source)), "null")
    except ValueError:
        return dumped(text)
    kinds = {one["type"].replace("integer", "number") if isinstance(one.get("type"), str) else kind for one in choices}
    spelled = not is_text(choices) if kind == "string" else kind in kinds or "string" not in kinds
    return source if spelled else dumped(text)


def written_tags(arguments: Mapping[str, Any]) -> str:
    texts = {key: value if isinstance(value, str) else dumped(value) for key, value in arguments.items()}
    return "".join(f"<parameter={key}>\n{text}\n{PARAMETER_END}\n" for key, text in texts.items()) + FUNCTION_END


def read_gemma(text: str, at: int) -> tuple[str, int]:
    """Reads a value in Gemma's notation. Returns it as JSON, and its end. Raises ``ValueError``."""
    pieces, depth = list[str](), 0
    while (depth or not pieces) and (token := _GEMMA_TOKEN.match(text, at)):
        string, key, word = token.groups()
        if not word:
            pieces.append(dumped(key or string))
        elif word in (",", ":"):
            pieces.append(f"{word} ")
        else:
            pieces.append(_PYTHON_WORDS.get(word, word))
        if word in ("{", "["):
            depth += 1
        elif word in ("}", "]"):
            depth -= 1
        at = token.end()
    source = "".join(pieces)
    SCANNER.decode(source)  # Raises unless it is valid JSON.
    return source, at


def written_gemma(value: Any) -> str:
    """A JSON value in Gemma's notation. Keys are sorted, as by its templates."""
    if isinstance(value, Mapping):
        members = (f"{gemma_key(key)}:{written_gemma(value[key])}" for key in sorted(value, key=str.lower))
        return "{" + ",".join(members) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(written_gemma, value)) + "]"
    return QUOTE + value + QUOTE if isinstance(value, str) and QUOTE not in value else dumped(value)


def gemma_key(key: str) -> str:
    return key if GEMMA_KEY.fullmatch(key) else dumped(key)


def _after_space(text: str, at: int) -> int:
    space = _SPACE.match(text, at)
    return space.end() if space else at


def dumped(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)
