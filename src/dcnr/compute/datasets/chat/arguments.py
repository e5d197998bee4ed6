"""Writes the arguments of a tool call in chat data as the grammar of a strict tool demands them, whatever a file format did to them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

Schema = Mapping[str, Any]
_EXACT_MOST = 2**53
"""Largest number up to which a float64 holds every integer."""


def conformed(value: Any, schema: object, root: Schema) -> Any:
    """Returns a JSON value with its keys in the order of its ``schema``, which is part of ``root``.

    Arrow gives each object the keys of all others, with nulls, and each number the type of all others. So a null that the schema excludes
    is removed, one that it requires is restored, and 2.0 becomes 2.
    """
    if isinstance(value, float) and value.is_integer() and abs(value) <= _EXACT_MOST:
        return int(value)
    if not isinstance(value, list | dict):
        return value
    parts = list(_parts(schema, root, value, set()))
    if isinstance(value, list):
        items = next((part["items"] for part in parts if "items" in part), None)
        return [conformed(item, items, root) for item in value]
    listed = {key: inner for part in parts for key, inner in _member(part, "properties", dict).items()}
    required = [key for part in parts for key in _member(part, "required", list)]
    others = next((part["additionalProperties"] for part in parts if "additionalProperties" in part), not listed)
    result = {}
    for key in {**listed, **value}:
        inner = listed.get(key, others)
        if value.get(key) is not None:
            result[key] = conformed(value[key], inner, root)
        elif (key in value or key in required) and _allows_null(inner, root, written=key in value):
            result[key] = None
    return result


def _parts(schema: object, root: Schema, value: object, seen: set[int]) -> Iterator[Schema]:
    """Yields a schema and those that it refers to or combines. Of alternatives, an object gets the one that lists most of its keys."""
    if not isinstance(schema, dict) or id(schema) in seen:
        return
    seen.add(id(schema))
    yield schema
    reference = schema.get("$ref")
    if isinstance(reference, str):
        target: object = root
        for key in reference.split("/")[1:]:
            target = target.get(key) if isinstance(target, dict) else None
        yield from _parts(target, root, value, seen)
    for inner in _member(schema, "allOf", list):
        yield from _parts(inner, root, value, seen)
    alternatives = [
        list(_parts(inner, root, value, seen)) for key in ("anyOf", "oneOf") for inner in _member(schema, key, list)
    ]
    if isinstance(value, dict) and alternatives:
        alternatives = [max(alternatives, key=lambda parts: _fit(parts, value))]
    for parts in alternatives:
        yield from parts


def _fit(parts: list[Schema], value: Mapping[str, Any]) -> int:
    """The number of an object's members that these schemas list, without those whose constant differs."""
    listed = (item for part in parts for item in _member(part, "properties", dict).items())
    return sum(
        not isinstance(inner, dict) or inner.get("const", value[key]) == value[key]
        for key, inner in listed
        if value.get(key) is not None
    )


def _allows_null(schema: object, root: Schema, *, written: bool) -> bool:
    """Whether a schema names null as a value. For a null that is ``written`` in the data, it is enough not to name other values."""
    parts = list(_parts(schema, root, None, set()))
    types = [name for part in parts for name in _member(part, "type", list) or [part.get("type")] if name]
    values = [one for part in parts for one in _member(part, "enum", list)]
    named = "null" in types or None in values or any(part.get("nullable") for part in parts)
    return named or (written and schema is not False and not (types or values))


def _member(schema: Schema, key: str, kind: type) -> Any:
    """The value of a keyword, or an empty one if it is missing or of another type. Schemas in data are not validated."""
    return schema[key] if isinstance(schema.get(key), kind) else kind()


def without_nulls(schema: Any) -> Any:
    """Returns a tool's schema without the nulls of Arrow. Null is only a keyword's own value in ``default`` and ``const``."""
    if isinstance(schema, list):
        return list(map(without_nulls, schema))
    if not isinstance(schema, dict):
        return schema
    return {
        key: without_nulls(inner) for key, inner in schema.items() if inner is not None or key in ("default", "const")
    }
