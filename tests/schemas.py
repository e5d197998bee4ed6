"""Varied JSON schemas with every supported keyword, and the validation of answers with ``jsonschema``."""

import json
import random
from functools import cache

import jsonschema

_LEAVES = [
    {"type": "boolean"},
    {"type": "null"},
    {"type": "integer"},
    {"type": "number"},
    {"type": "string"},
    {"type": ["string", "null"], "maxLength": 6},
    {"type": "string", "minLength": 2, "maxLength": 12},
    {"type": "string", "pattern": r"^[A-Z]{2}-\d{3}$"},
    {"type": "string", "pattern": r"^\w{1,4}\s[äöü]$"},
    *({"type": "string", "format": name} for name in ("date", "date-time", "time", "uuid", "ipv4", "email")),
    {"type": "integer", "minimum": -20, "exclusiveMaximum": 700, "multipleOf": 7},
    {"type": "number", "exclusiveMinimum": 0, "maximum": 2.5},
    {"type": "number", "minimum": -1, "maximum": 4, "multipleOf": 0.25},
    {"enum": ["red", "grün", 'a "b"', "</think>", "<tool_call>", 3, None, [1, 2]]},
    {"const": {"kind": "line\nbreak", "size": 1.5}},
    {"oneOf": [{"type": "integer", "maximum": 0, "minimum": -9}, {"type": "boolean"}]},
    {"allOf": [{"type": "integer", "minimum": 3}, {"maximum": 40}]},
    {"$ref": "#/$defs/tree"},
]
_NAMES = ["name", "age", "title", "description", "größe", "a b", 'q"', "items", "type", "$ref", "default"]
_TREE = {
    "type": "object",
    "properties": {
        "leaf": {"type": "boolean"},
        "more": {"type": "array", "items": {"$ref": "#/$defs/tree"}, "maxItems": 1},
    },
    "required": ["leaf"],
    "additionalProperties": False,
}


def _schema(draw, depth):
    def inner():
        return _schema(draw, depth + 1)

    kind = draw.randrange(6 if depth == 0 else 16) if depth < 3 else 9
    if kind < 3:
        names = draw.sample(_NAMES, draw.randint(1, 3))
        required = [name for name in names if draw.random() < 0.8]
        closed = {"additionalProperties": False} if kind else {}
        return {"type": "object", "properties": {name: inner() for name in names}, "required": required, **closed}
    if kind == 3:
        least = draw.randrange(3)
        first = {"prefixItems": [inner()]} if draw.random() < 0.3 else {}
        return {"type": "array", **first, "items": inner(), "minItems": least, "maxItems": least + 1}
    if kind == 4:
        return {"anyOf": [inner(), inner()]}
    if kind == 5:
        keys = {"patternProperties": {"^x[0-9]$": inner()}, "additionalProperties": False}
        return {"type": "object", **keys, "minProperties": 1, "maxProperties": 2}
    return draw.choice(_LEAVES)


def varied(count):
    """``count`` different schemas, always the same."""
    draw, found = random.Random(0), {}
    while len(found) < count:
        schema = _schema(draw, 0) | {"$defs": {"tree": _TREE}}
        found[json.dumps(schema)] = schema
    return list(found.values())


@cache
def _validator(schema_text):
    """Cached, because checking a schema takes far longer than validating an answer."""
    schema = json.loads(schema_text)
    kind = jsonschema.validators.validator_for(schema)
    kind.check_schema(schema)
    return kind(schema, format_checker=jsonschema.Draft202012Validator.FORMAT_CHECKER)


def validate(text, schema):
    _validator(json.dumps(schema)).validate(json.loads(text))
