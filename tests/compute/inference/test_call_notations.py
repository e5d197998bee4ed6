"""Arguments in Qwen3.5's tags and in Gemma 4's notation: how they are read, and what their grammars allow."""

import json
import random
from functools import cache
from itertools import accumulate

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.chat.output import OutputFormat, Parsed, ToolCall
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.compute.inference.constraints.matcher import compile_error
from dcnr.compute.inference.constraints.schemas import closed, prepared
from tests.compute.inference.test_chat_output import END, TOKENS, allowed, encoded, matcher_of, parsed
from tests.family_templates import GEMMA4, QWEN3_5
from tests.schemas import validate, varied
from tests.tool_templates import call_format

TAGS, GEMMA = call_format(QWEN3_5), call_format(GEMMA4)
BOTH = pytest.mark.parametrize("calls", [TAGS, GEMMA], ids=lambda one: one.name)
TEXT, NUMBER = {"type": "string"}, {"type": "integer"}


def tool(schema, calls, **more):
    root = {"type": "object", "properties": {"a": schema}, "required": ["a"], "$defs": {"n": NUMBER}}
    return OutputFormat(calls=calls, tools={"f": root}, **more)


def tagged(text):
    return f"<tool_call>\n<function=f>\n<parameter=a>\n{text}\n</parameter>\n</function>\n</tool_call>"


def accepts(output, text, special):
    matcher, previous = matcher_of(output, special), 0
    for token in (*encoded(text), END):
        if token not in allowed(matcher.next_mask(previous)):
            return False
        previous = token
    return True


@pytest.mark.parametrize(
    ("schema", "text", "value"),
    [
        (TEXT, "007", "007"),
        (TEXT, "7", "7"),
        (TEXT, ' "quoted"\n\n  {\n', ' "quoted"\n\n  {\n'),
        (TEXT, '"7"', '"7"'),
        (TEXT, "", ""),
        (TEXT, "None", "None"),
        ({"enum": ["1", "true"]}, "true", "true"),
        ({"$ref": "#/$defs/n", "description": "Days."}, "7", 7),
        (NUMBER, "seven", "seven"),
        ({"type": "float"}, "1.5", 1.5),
        ({"type": "boolean"}, "True", True),
        ({"anyOf": [TEXT, {"type": "null"}]}, "None", None),
        (TEXT | {"nullable": True}, "7", "7"),
        ({"type": ["string", "integer"]}, "7", 7),
        ({"type": "array"}, '["</parameter>"]', ["</parameter>"]),
        (TEXT | {"format": "date"}, "2026-03-01", "2026-03-01"),
        (TEXT | {"format": "date"}, '"2026-03-01"', "2026-03-01"),
        ({}, '{"b": 1}', {"b": 1}),
        ({}, "NaN", "NaN"),
        ({"$ref": "#/properties/a", "anyOf": 5, "type": [[]]}, "7", 7),
        ({"$ref": "#/properties/a"}, "7", 7),
    ],
)
def test_the_schema_gives_the_type_of_a_parameter(schema, text, value):
    [call] = parsed(tool(schema, TAGS), tagged(text)).calls
    assert call == ToolCall("f", json.dumps({"a": value}))


@pytest.mark.parametrize(
    ("text", "arguments"),
    [
        ("{}", "{}"),
        ('{a:<|"|>b:{"c",\n<tool_call|><|"|>,d e:[1.50,true,None,{f:<|"|><|"|>}]}', r'{"a": "b:{\"c\",\n<tool_call|>", "d e": [1.50, true, null, {"f": ""}]}'),
        ('{ <|"|>a<|"|>: -1e3, "b" : "ü" }', '{"a": -1e3, "b": "ü"}'),
        *((broken, None) for broken in ("{a:b}", "{a:1 2}", "{a:[tr ue]}", '{a:<|"|>b}', "{a:NaN}", "{a:1", "[1]", "{a:" + "[" * 9999 + "]" * 9999 + "}")),
    ],
    ids=lambda value: str(value)[:20],
)  # fmt: skip
def test_gemmas_arguments_become_json_and_a_broken_call_is_content(text, arguments):
    whole = f"<|tool_call>call:f{text}<tool_call|>"
    expected = Parsed(calls=(ToolCall("f", arguments),)) if arguments else Parsed(content=whole)
    assert parsed(tool({}, GEMMA), whole) == expected


@BOTH
def test_a_call_that_is_cut_off_is_content(calls):
    text = calls.written([{"name": "f", "arguments": {"a": "b"}}]).removesuffix(calls.closing)
    for end in range(len(text)):
        assert parsed(tool(TEXT, calls), [text[:end]]) == Parsed(content=text[:end])


PLACE = {"type": "object", "properties": {"zip": NUMBER, "City": TEXT}, "required": ["City"]}


@BOTH
@pytest.mark.parametrize("special", [False, True])
@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        (TEXT, ["", 'a\n"b" \\ <', "\n"], []),
        (TEXT | {"maxLength": 3}, ["", "公\nü"], ["abcd"]),
        (TEXT | {"maxLength": 5000}, ["a < b\n" * 9], []),
        (TEXT | {"minLength": 1}, ["<", "\n", "<b></b>"], [""]),
        ({"enum": ["a", "ab", None]}, ["a", "ab", None], ["b", 1]),
        ({"type": ["string", "null"]}, [None, "nullable"], []),
        ({"$ref": "#/$defs/n"}, [-12], [1.5, "a"]),
        ({"type": "boolean"}, [True, False], [1]),
        ({"type": "array", "items": TEXT, "minItems": 1, "maxItems": 2}, [["a"], ["a", ""]], [[], [1], ["a"] * 3]),
        ({"type": "array", "items": TEXT, "maxItems": 1}, [[], ["a"]], [["a"] * 2]),
        (PLACE, [{"City": "Oslo"}, {"zip": 1, "City": "a"}], [{"zip": 1}, {"City": "a", "more": 1}]),
        ({"type": "object", "additionalProperties": NUMBER}, [{}, {"b": 1, "c d": 2}], [{"b": "c"}]),
        ({}, ["a", 1.5, {"b": [None, "c"]}], []),
    ],
)
def test_a_grammar_allows_valid_arguments_in_the_models_own_notation(schema, valid, invalid, special, calls):
    output = tool(closed(schema), calls, call_required=True)
    texts = [calls.written([{"name": "f", "arguments": {"a": value}}]) for value in (*valid, *invalid)]
    assert [accepts(output, text, special) for text in texts] == [True] * len(valid) + [False] * len(invalid)
    assert not accepts(output, calls.written([{"name": "f", "arguments": {}}]), special)


@BOTH
def test_a_value_that_the_notation_cannot_constrain_is_json(calls):
    output = tool(TEXT | {"minLength": 20, "maxLength": 5000}, calls, call_required=True)
    values = [json.dumps(text) for text in ("</parameter>" * 2, "short")]
    long, short = (tagged(one) if calls == TAGS else f"<|tool_call>call:f{{a:{one}}}<tool_call|>" for one in values)
    assert (accepts(output, long, True), accepts(output, short, True)) == (True, False)
    assert parsed(output, long).calls == (ToolCall("f", f'{{"a": {values[0]}}}'),)


@BOTH
def test_references_cannot_make_a_grammar_of_any_size(calls):
    listed = {f"p{n}": {"allOf": [{"$ref": "#/$defs/n"}], "minimum": n} for n in range(1000)}
    output = OutputFormat(calls=calls, tools={"f": {"type": "object", "properties": listed, "$defs": {"n": NUMBER}}})
    grammar = grammar_of(output, {})
    assert LIMITS.grammar_bytes < len(grammar) < 2 * LIMITS.grammar_bytes
    assert compile_error(grammar)


@BOTH
@pytest.mark.parametrize("special", [False, True])
@pytest.mark.parametrize("count", [8, pytest.param(300, marks=pytest.mark.trial(long=True))])
def test_whatever_a_grammar_allows_validates(count, special, calls):
    draw = random.Random(0)
    weights = {
        **dict.fromkeys(b'"]}', 30),
        **dict.fromkeys(b",:@.>\n", 5),
        **dict.fromkeys(range(256, END), 30),
        END: 99,
    }
    cumulated = cache(lambda mask: list(accumulate(weights.get(token, 0.2) for token in allowed(mask))))
    for given in varied(count):
        inner = {key: value for key, value in given.items() if key != "$defs"}
        root = (inner if inner.get("type") == "object" else tool(inner, calls).tools["f"]) | {"$defs": given["$defs"]}
        schema = closed(prepared(root, "tools", LIMITS), arguments=True)
        output = OutputFormat(calls=calls, tools={"f": schema}, call_required=True, parallel_calls=False)
        for _ in range(3):
            matcher, tokens = matcher_of(output, special), [0]
            while tokens[-1] != END:
                mask = matcher.next_mask(tokens[-1])
                tokens += draw.choices(allowed(mask), cum_weights=cumulated(mask))
            text = b"".join(TOKENS[token] for token in tokens[1:-1]).decode()
            found = parsed(output, [text])
            assert (len(found.calls), found.content) == (1, ""), (text, schema)
            validate(found.calls[0].arguments, root)
