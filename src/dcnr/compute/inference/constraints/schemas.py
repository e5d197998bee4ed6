"""Prepares a JSON schema for llguidance, and refuses what llguidance would accept without enforcing it."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from dcnr.base.limits import Limits
from dcnr.errors import UsageError

Schema = dict[str, Any]
Path = tuple[str | int, ...]
"""The keys and indexes that lead from a schema to one of its subschemas."""

FORMATS = ("date-time", "date", "time", "duration", "email", "hostname", "ipv4", "ipv6", "uuid", "uri")
"""The formats of strings that llguidance enforces."""
_NESTED = frozenset(
    {"items", "prefixItems", "additionalItems", "additionalProperties", "propertyNames", "anyOf", "allOf", "oneOf"}
)
"""Keywords whose value is a subschema or a list of subschemas."""
_DEFINITIONS = ("$defs", "definitions")
_NAMED = frozenset({"properties", "patternProperties", *_DEFINITIONS})
"""Keywords whose value maps names to subschemas."""
_ALTERNATIVES = frozenset({"$ref", "anyOf", "oneOf", "enum", "const"})
_STRUCTURE = _NESTED | _ALTERNATIVES | {"properties", "required", "minProperties"}
"""Keywords that describe the members of a value. One of :data:`_ALTERNATIVES` is intersected with the others beside it."""
_COMBINING = frozenset(
    {
        "allOf",
        "patternProperties",
        "if",
        "dependencies",
        "dependentRequired",
        "dependentSchemas",
        "unevaluatedProperties",
    }
)
"""Keywords with which an object may have properties that another subschema does not list."""
_DROPPED = frozenset({"title", "description", "examples", "default", "$comment", "$schema", "$id", "x-guidance"})
"""Annotations, and llguidance's options, with which a schema could turn its own keywords off."""
_ALWAYS_TRUE = (
    ("propertyNames", {"type": "string"}),
    ("uniqueItems", False),
    *(("format", name) for name in ("path", "binary", "password", "int32", "int64", "float", "double")),
)
"""Keywords of Zod, pydantic and OpenAPI that llguidance would refuse, with values for which they assert nothing."""
_BOUNDS = {"minimum": -1, "exclusiveMinimum": -1, "maximum": 1, "exclusiveMaximum": 1}
"""The bounds of numbers, each with the sign of the side that it limits."""
_EXACT_INTEGER_MOST = 2**53
"""Largest integer up to which llguidance, which reads numbers as float64, keeps all digits."""
_BOUND_MOST = 2**63 - 1024
"""Largest float64 that is an int64, as which llguidance reads the bounds of integers."""
_CONTROL = re.compile(r"[\x00-\x07\x0b\x0e-\x1f\x7f]")
"""The characters that JSON can only write with ``\\u``. llguidance would leave them out."""
_PATTERN_PART = re.compile(r"\[\^(?:\\.|.)(?:\\.|[^\]\\])*+\]?|\\(?:[xuU]\{?[0-9a-fA-F]{1,8}|.)|.", re.DOTALL)
"""Splits a regular expression into negated classes, escapes and single characters."""
_CLASS_OR_ESCAPE = re.compile(r"\\.|(\[\^?)((?:\\.|[^\]\\])*+)", re.DOTALL)
_SET_OPERATOR = re.compile(r"\\.|([&~]|(?<=[^\\]-)-)", re.DOTALL)
"""Finds the characters of a class that llguidance would read as an operator of sets, if they are doubled."""
_INEXACT_PART = re.compile(
    rf"{_CONTROL.pattern}|^\\((?-i:[avP])|(x|u00|U0{{6}}|[xuU]\{{0*)(0[0-7bef]|1[0-9a-f]|7f))", re.IGNORECASE
)
"""Matches the parts of a pattern that llguidance does not enforce exactly: such characters, their escapes, and negated Unicode classes."""
_WHITESPACE = r"[ ]|\n[ \t]{0,20}"
"""The whitespace between two JSON tokens. It is bounded, because small models would otherwise fill a completion with it."""
_MAX_DEPTH = 20
"""Deepest nesting of subschemas in a JSON schema. OpenAI allows 10."""
_MAX_SUBSCHEMAS = 5000
"""Most subschemas in a JSON schema: as many as OpenAI allows properties."""


def transform(schema: Any, change: Callable[[Schema, Path], Schema], path: Path = ()) -> Any:
    """Returns a copy of a schema with ``change`` applied to each subschema: parents first, and definitions after their uses."""
    if not isinstance(schema, dict):
        return schema
    result = dict(change(schema, path))
    for key, value in sorted(result.items(), key=lambda item: item[0] in _DEFINITIONS):
        if key in _NAMED and isinstance(value, dict):
            result[key] = {name: transform(inner, change, (*path, key, name)) for name, inner in value.items()}
        elif key in _NESTED and isinstance(value, list):
            result[key] = [transform(inner, change, (*path, key, index)) for index, inner in enumerate(value)]
        elif key in _NESTED:
            result[key] = transform(value, change, (*path, key))
    return result


def refusal(field: str, path: Path, reason: str) -> UsageError:
    """The error for the subschema at ``path`` of the schema in the request's ``field``."""
    place = field + "".join(f"[{key}]" if isinstance(key, int) else f".{key[:80]}" for key in path)
    return UsageError(f"{place}: {reason}", argument=place)


def prepared(schema: Schema, field: str, limits: Limits) -> Schema:
    """Returns the schema without annotations. Raises :class:`UsageError` with the place, below ``field``, of what is beyond a limit."""
    depths: dict[Path, int] = {}
    references: dict[Path, str] = {}
    scopes: set[Path] = set()  # Subschemas with an $id, to which their references would be relative.

    def change(inner: Schema, path: Path) -> Schema:
        depths[path] = 1 + depths.get(path[:-1], depths.get(path[:-2], 0))
        if depths[path] > _MAX_DEPTH:
            raise refusal(field, path, f"the schema is nested more than {_MAX_DEPTH} levels deep")
        if len(depths) > _MAX_SUBSCHEMAS:
            raise refusal(field, path, f"the schema has more than {_MAX_SUBSCHEMAS:,} subschemas")
        if reason := _unenforced(inner):
            raise refusal(field, path, reason)
        if "$ref" in inner:
            references[path] = str(inner["$ref"])
        if path and not str(inner.get("$id", "#")).startswith("#"):
            scopes.add(path)
        kept = {key: value for key, value in inner.items() if key not in _DROPPED and (key, value) not in _ALWAYS_TRUE}
        for key, sign in _BOUNDS.items():  # Rounds limits such as those of int64 inwards.
            if isinstance(kept.get(key), int) and sign * kept[key] > _EXACT_INTEGER_MOST:
                most = min(sign * kept[key] - key.startswith("exclusive"), _BOUND_MOST)
                kept[key] = sign * int(float(most) if float(most) <= most else math.nextafter(most, 0))
        if isinstance(kept.get("pattern"), str):
            kept["pattern"] = _exact_pattern(kept["pattern"])
        if isinstance(keys := kept.get("patternProperties"), dict):
            kept["patternProperties"] = {_exact_pattern(pattern): value for pattern, value in keys.items()}
        return kept

    result: Schema = transform(transform(schema, with_null), change)
    subschemas = {("#", *map(str, path)) for path in depths}
    for path, reference in references.items():
        target = tuple(part.replace("~1", "/").replace("~0", "~") for part in unquote(reference).split("/"))
        if target not in subschemas or any(path[:length] in scopes for length in range(len(path) + 1)):
            reason = f"$ref must point from the root to a subschema, as #/$defs/NAME does, found {reference[:80]!r}"
            raise refusal(field, path, reason)
    try:
        size_bytes = len(json.dumps(result, allow_nan=False))
    except ValueError as error:
        raise refusal(field, (), "the schema has a number that is not finite") from error
    if size_bytes > limits.grammar_bytes:
        reason = (
            f"the schema has {size_bytes:,} bytes without its descriptions, expected at most {limits.grammar_bytes:,}"
        )
        raise refusal(field, (), reason)
    return result


def with_null(schema: Schema, _: Path) -> Schema:
    """A change for :func:`transform` that spells OpenAPI's ``nullable: true`` in JSON Schema, because llguidance would ignore it."""
    if schema.get("nullable") is not True:
        return schema
    result = {key: value for key, value in schema.items() if key != "nullable"}
    if "type" in result:
        result["type"] = [*(result["type"] if isinstance(result["type"], list) else [result["type"]]), "null"]
    if others := {key: result.pop(key) for key in schema if key in _ALTERNATIVES or key == "allOf"}:
        alternatives = others["anyOf"] if others.keys() == {"anyOf"} and isinstance(others["anyOf"], list) else [others]
        result["anyOf"] = [*alternatives, {"type": "null"}]
    return result


def _unenforced(schema: Schema) -> str:
    """Why llguidance would let through a value that violates this subschema's own keywords; '' = it would not."""
    required, least = schema.get("required"), schema.get("minProperties")
    required_count = len(set(map(str, required))) if isinstance(required, list) else 0
    if isinstance(least, int | float) and least > 1 + required_count:
        return (
            "minProperties is only supported up to one more than the required properties, because other keys may repeat"
        )
    if _is_inexact([schema.get("const"), schema.get("enum")]):
        return r"const and enum support neither integers beyond 2**53, nor control characters other than \n, \t and their like"
    keys = schema.get("patternProperties")
    for pattern in (schema.get("pattern", ""), *(keys if isinstance(keys, dict) else ())):
        if any(_INEXACT_PART.search(part) for part in _PATTERN_PART.findall(str(pattern)) if not part.startswith("[^")):
            return (
                r"patterns only support \P and control characters, other than \n, \t and their like, in a negated class"
            )
    for key, sign in _BOUNDS.items():
        if isinstance(schema.get(key), int | float) and -sign * schema[key] >= _EXACT_INTEGER_MOST:
            return f"{key} only allows numbers beyond 2**53, which are not supported"
    return ""


def _is_inexact(value: Any) -> bool:
    """Whether llguidance would write another value for this one."""
    if isinstance(value, dict | list):
        return any(map(_is_inexact, value.values() if isinstance(value, dict) else value))
    if isinstance(value, str):
        return _CONTROL.search(value) is not None
    return isinstance(value, int) and abs(value) > _EXACT_INTEGER_MOST


def _exact_pattern(pattern: str) -> str:
    """Adds NUL, which is never generated, to each negated character class. In a class with all control characters, llguidance allows
    an escaped quote or backslash even if the class excludes it. Also escapes ``&&``, ``~~`` and ``--`` in classes, which JSON Schema
    reads as characters."""

    def literal(found: re.Match[str]) -> str:
        members = _SET_OPERATOR.sub(lambda one: "\\" + one[0] if one[1] else one[0], found[2] or "")
        return found[1] + members if found[1] else found[0]

    def with_nul(part: str) -> str:
        if not part.startswith("[^"):
            return part
        escape = "\\" if part[2] in "-]" else ""  # These are literal only as the first member of a class.
        return r"[^\x00" + escape + part[2:]

    parts = _PATTERN_PART.findall(_CLASS_OR_ESCAPE.sub(literal, pattern))
    return "".join(map(with_nul, parts))


def closed(schema: Schema, *, arguments: bool = False) -> Schema:
    """Forbids unlisted properties in objects that list theirs and say nothing of others, because small models would invent them
    without end. A schema that intersects subschemas stays as it is: each of them may list only some properties.

    An object whose ``properties`` are empty is free-form, unless it is all the ``arguments`` of a tool: then that takes none.
    """
    intersections = []

    def change(inner: Schema, path: Path) -> Schema:
        alternatives = inner.keys() & _ALTERNATIVES
        if inner.keys() & _COMBINING or (alternatives and len(inner.keys() & _STRUCTURE) > 1):
            intersections.append(path)
        listed, required = inner.get("properties"), inner.get("required", [])
        if not (isinstance(listed, dict) and isinstance(required, list) and (listed or (arguments and not path))):
            return inner
        if set(map(str, required)) - listed.keys() or inner.keys() & {"minProperties", "propertyNames"}:
            return inner
        return {**inner, "additionalProperties": inner.get("additionalProperties", False)}

    result: Schema = transform(schema, change)
    return schema if intersections else result


def moved(schema: Schema, pointer: str) -> Schema:
    """Returns a :func:`prepared` schema for use within another one, at the JSON pointer ``pointer``."""
    result: Schema = transform(
        schema, lambda inner, _: inner | {"$ref": pointer + inner["$ref"][1:]} if "$ref" in inner else inner
    )
    return result


def json_rule(schema: Schema) -> str:
    """The right side of a Lark rule that matches the JSON values of a :func:`prepared` schema."""
    # With \u escapes, a key could be spelled so that its subschema does not apply.
    options = {"x-guidance": {"whitespace_pattern": _WHITESPACE, "json_allowed_escapes": 'nrbtf\\"'}}
    return "%json " + json.dumps(schema | options, separators=(",", ":"))
