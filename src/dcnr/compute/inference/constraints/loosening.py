"""Leaves out of a JSON schema what cannot be enforced, for tools that are not strict. Every valid value stays valid."""

from __future__ import annotations

import re
from typing import Any

from dcnr.base.limits import Limits
from dcnr.compute.inference.constraints.schemas import FORMATS, Path, Schema, prepared, refusal, transform, with_null
from dcnr.errors import UsageError

_TYPES = ("null", "boolean", "integer", "number", "string", "array", "object")
_ENFORCED = frozenset(
    {"type", "enum", "const", "anyOf", "allOf", "$ref", "$defs", "definitions", "minLength", "maxLength", "pattern", "format"}
    | {"properties", "required", "additionalProperties", "patternProperties", "minProperties", "maxProperties"}
    | {"items", "prefixItems", "additionalItems", "minItems", "maxItems"}
    | {"minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"}
)  # fmt: skip
"""The keywords that llguidance implements, except ``oneOf``."""
_NOT_REGULAR = re.compile(r"\(\?<?[=!]|\\[bBk1-9]")
"""Finds lookarounds, word boundaries and backreferences, in a pattern without its escaped backslashes and parentheses."""
_REFUSALS_MOST = 16
"""Most subschemas that :func:`loosened` leaves out one by one. Each takes a pass over the whole schema."""


def loosened(schema: Schema, field: str, limits: Limits) -> Schema:
    """Like :func:`~.schemas.prepared` for the schema of an object, but leaves out what that or, usually, llguidance would refuse."""
    schema = transform(transform(schema, with_null), _enforceable)
    for _ in range(_REFUSALS_MOST):
        try:
            return prepared(schema, field, limits)
        except UsageError as error:
            schema = without(schema, field, error.argument)
    return {"type": "object"}


def without(schema: Schema, field: str, place: str) -> Schema:
    """Returns the schema of the request's ``field``, with only the type of the subschema that a refusal names as its ``place``."""

    def change(inner: Schema, path: Path) -> Schema:
        refused = refusal(field, path, "").argument == place
        return {key: value for key, value in inner.items() if key == "type"} if refused else inner

    result: Schema = transform(schema, change)
    return result


def _enforceable(schema: Schema, _: Path) -> Schema:
    kept = {key: value for key, value in schema.items() if key in _ENFORCED and _is_supported(key, value, schema)}
    if "oneOf" in schema:
        kept.setdefault("anyOf", schema["oneOf"])
    if "patternProperties" in schema.keys() - kept:  # It would apply to those properties, too.
        kept.pop("additionalProperties", None)
    return kept


def _is_supported(key: str, value: Any, schema: Schema) -> bool:
    match key:
        case "type":
            return all(name in _TYPES for name in (value if isinstance(value, list) else [value]))
        case "format":
            return value in FORMATS
        case "required":
            return isinstance(value, list)
        case "pattern" | "patternProperties":
            patterns = value if isinstance(value, dict) else [str(value)]
            return not any(_NOT_REGULAR.search(re.sub(r"\\[\\(]", "_", pattern)) for pattern in patterns)
        case "minProperties" | "maxProperties":
            given = schema.get("properties"), schema.get("required")
            listed, required = (one if isinstance(one, dict | list) else () for one in given)
            small = value in range(len(required) + 2)
            if any(name not in required for name in listed):
                return small and schema.get("additionalProperties") is False
            return small or key == "maxProperties"
    return True
