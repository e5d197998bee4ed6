"""The sandbox that compiles grammars: refusals with their place, and limits of time and memory."""

import asyncio
import sys
from dataclasses import replace

import psutil
import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.compute.inference.constraints.schemas import prepared
from dcnr.errors import NoCapacity, UsageError
from tests.portable import UNDER_WINE

pytestmark = [pytest.mark.trial, pytest.mark.portable]

LIST = {"type": "array", "items": {"type": "string", "minLength": 9, "maxLength": 12}, "minItems": 8, "maxItems": 8}


def grammar_for(schema):
    return grammar_of(OutputFormat(schema=prepared(schema, "schema", LIMITS)), {})


def nested(depth):
    return {"type": "array", "items": nested(depth - 1)} if depth else {}


def exponential(count):
    """A small schema whose intersection has 2**count alternatives."""
    return {"allOf": [{"anyOf": [{"required": [f"a{n}"]}, {"required": [f"b{n}"]}]} for n in range(count)]}


def chain(count):
    definitions = {f"{n}": {"$ref": f"#/$defs/{n + 1}"} for n in range(count)}
    return {"$ref": "#/$defs/0", "$defs": definitions | {f"{count}": {}}}


FINE = {"oneOf": [{"type": "string"}, {"type": "null"}]}
REFUSED = {
    "keyword": (
        {"properties": {"a": FINE, "b": {"items": {"uniqueItems": True}}}},
        ".properties.b.items",
        "uniqueItems",
    ),
    "definition": ({"$defs": {"a": {}, "b": {"format": "x"}}, "items": {"$ref": "#/$defs/b"}}, ".$defs.b", "format: x"),
    "pattern": ({"anyOf": [FINE, {"pattern": "(?=a)"}]}, ".anyOf[1]", "look-around"),
    "reference": ({"items": {"$ref": "#/$defs/none"}}, ".items", "$ref must point"),
    "unchecked target": ({"components": {"a": {}}, "items": {"$ref": "#/components/a"}}, ".items", "$ref must point"),
    "control character": ({"const": ["a\x01"]}, "", "control characters"),
    "control character in a pattern": ({"pattern": r"a\x1F"}, "", "control characters"),
    "large bound": ({"minimum": 2**53 + 1}, "", "2**53"),
    "lenient": ({"x-guidance": {"lenient": True}, "not": {}}, "", "not"),
    "unsatisfiable": ({"type": "integer", "minimum": 3, "maximum": 2}, "", "Unsatisfiable"),
    "circular": ({"$ref": "#"}, "", "no text matches it"),
    "overlap": ({"items": {"oneOf": [{"type": "integer"}, {"type": "number"}]}}, ".items", "Use anyOf"),
    "repeated keys": ({"items": {"minProperties": 2}}, ".items", "minProperties"),
    "large integer": ({"items": {"enum": [2**53 + 1]}}, ".items", "2**53"),
    "deep": (nested(25), ".items" * 20, "20 levels"),
    "wide": ({"anyOf": [{}] * 6000}, ".anyOf[4999]", "5,000 subschemas"),
    "large": ({"const": "a" * 300_000}, "", "bytes"),
    "exponential": (exponential(40), "", ""),
    "recursive": (chain(4900), "", ""),
}


async def checked(sandbox, schema):
    await sandbox.check(grammar_for(schema), "format", {"schema": prepared(schema, "schema", LIMITS)})


@pytest.mark.parametrize("case", REFUSED)
async def test_a_schema_is_refused_with_the_place(case):
    if case == "recursive" and UNDER_WINE:
        pytest.skip("at a stack overflow, Wine ends only the thread")
    schema, place, reason = REFUSED[case]
    with pytest.raises(UsageError) as caught:
        await checked(GrammarSandbox(LIMITS, 1.0), schema)
    assert caught.value.argument == f"schema{place}" or (not reason and caught.value.argument.startswith("schema"))
    assert reason in str(caught.value)
    assert len(str(caught.value)) < 500


@pytest.mark.skipif(
    sys.platform == "win32", reason="without forks, the order depends on how long a process takes to start"
)
async def test_a_costly_schema_keeps_no_other_waiting():
    sandbox, others = GrammarSandbox(replace(LIMITS, request_timeout_s=600.0), 1.0), set(psutil.Process().children())
    slow = {f"schema {number}": exponential(8) for number in range(1000)}
    costly = [asyncio.create_task(sandbox.check(f"{number}", "format", slow)) for number in range(8)]
    await asyncio.sleep(0)
    await checked(sandbox, LIST)
    assert not any(task.done() and isinstance(task.exception(), UsageError) for task in costly)
    errors = await asyncio.gather(*costly, return_exceptions=True)
    assert sum(isinstance(error, NoCapacity) for error in errors) >= 4, "those beyond the queue are turned away"
    assert not set(psutil.Process().children()) - others
    with pytest.raises(UsageError, match=r"schema \d+: it is too complex.* 0.2 s"):
        await GrammarSandbox(LIMITS, 0.2).check("", "format", slow)
