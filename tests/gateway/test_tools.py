"""Tools that are not strict, custom tools, namespaces, and broken calls in the history."""

import json

import pytest

from tests.gateway.scripted import Scripted, call
from tests.gateway.serving import asked, events, post
from tests.gateway.test_structured import CHAT, FLAT_TOOLS, HELLO, OSLO, RESPONSES
from tests.schemas import validate
from tests.tool_templates import HERMES, MISTRAL_LIST

NUMBER, TEXT = {"type": "integer"}, {"type": "string"}
UNENFORCEABLE = {
    "set": ({"type": "array", "items": NUMBER, "uniqueItems": True}, [1, 2], ["a"]),
    "lookahead": (TEXT | {"pattern": "^(?!-)[a-z-]+$", "maxLength": 3}, "a-b", "abcd"),
    "format": (TEXT | {"format": "color", "minLength": 2}, "red", "r"),
    "overlap": ({"oneOf": [NUMBER, {"type": "number"}]}, 1.5, "a"),
    "keys": ({"type": "object", "patternProperties": {"^(?!_)": NUMBER}, "additionalProperties": False}, {"a": 1}, 1),
    "count": ({"properties": {"a": NUMBER, "b": NUMBER}, "maxProperties": 1}, {"b": 1}, {"b": "b"}),
    "control": (TEXT | {"enum": ["\x01", "a"]}, "a", 1),
    "condition": (
        {"properties": {"a": NUMBER}, "if": {"required": ["a"]}, "then": {"required": ["b"]}},
        {"a": 1, "b": 2},
        {"a": "a"},
    ),
    "only the sandbox knows": (TEXT | {"pattern": r"^a\Z"}, "a", 1),
}
"""Schemas, each with a valid value, and with one that the rest of it excludes."""


async def allowed(tools, *answers, **more):
    """Which of the answers the grammar of a required call allows."""
    async with asked(Scripted(script=list(answers))) as session:
        body = {"messages": HELLO, "tools": tools, "tool_choice": "required"} | more
        replies = [await post(session, CHAT, **body) for _ in answers]
    assert all(status == 200 or "cannot be constrained" in found["error"]["message"] for status, found in replies)
    return [status == 200 for status, _ in replies]


@pytest.mark.trial
async def test_what_cannot_be_enforced_is_left_out_of_a_tool_that_is_not_strict():
    schemas, valid, invalid = ({name: row[column] for name, row in UNENFORCEABLE.items()} for column in range(3))
    parameters = {"type": "object", "properties": schemas, "required": list(schemas)}
    validate(json.dumps(valid), parameters)
    values = [valid, {}, *(valid | {name: value} for name, value in invalid.items())]
    found = await allowed([{"name": "f", "parameters": parameters}], *(call("f", json.dumps(one)) for one in values))
    assert found == [True] + [False] * (len(values) - 1)


@pytest.mark.trial
@pytest.mark.parametrize(
    "properties",
    [
        {name: TEXT | {"pattern": "("} for name in "abcde"},
        {"a": {"$ref": "#/nowhere"}, "b": {"type": "str", "required": True}},
        {"a": {"enum": ["a", "b" * 1000]}},
    ],
    ids=["many faults", "invalid", "large"],
)
async def test_a_tool_that_is_not_strict_is_never_refused_for_its_schema(properties):
    tools = [{"name": "f", "parameters": {"type": "dict", "properties": properties}}]
    async with asked(Scripted(script=[call("f", '{"a": "a"}')]), grammar_bytes=1000) as session:
        assert (await post(session, CHAT, messages=HELLO, tools=tools, tool_choice="required"))[0] == 200


@pytest.mark.trial
async def test_empty_properties_mean_no_arguments_but_any_members_below():
    empty = {"type": "object", "properties": {}}
    tools = [
        {"name": "loose", "parameters": empty},
        {"name": "strict", "parameters": empty, "strict": True},
        {"name": "none"},
        {"name": "free", "parameters": {"type": "object"}},
        {"name": "below", "parameters": {"properties": {"a": empty}}},
    ]
    assert await allowed(tools, *(call(one["name"], '{"a": {"b": 1}}') for one in tools)) == [False] * 3 + [True] * 2


def custom(syntax, definition):
    return {"type": "custom", "name": "run", "format": {"type": "grammar", "syntax": syntax, "definition": definition}}


LARK = custom("lark", 'start: "a" | "(" start ")"')
SKY = {"type": "namespace", "name": "sky", "description": "All about the sky.", "tools": [*FLAT_TOOLS, LARK]}


async def test_calls_of_a_namespace_and_of_custom_tools_come_back_as_the_model_wrote_them():
    answer = call("sky.weather", OSLO) + "\n" + call("sky.run", r'{"input": "(\"a\")\n"}')
    model = Scripted(script=[answer])
    async with asked(model) as session:
        _, found = await post(session, RESPONSES, input="Hi", tools=[SKY])
        function, text = found["output"]
        outputs = [{"type": f"{one['type']}_output", "call_id": "a", "output": "fine"} for one in found["output"]]
        await post(session, RESPONSES, input=[*HELLO, function, text, *outputs], tools=[SKY])
    assert (function["type"], function["namespace"], function["name"]) == ("function_call", "sky", "weather")
    assert (text["type"], text["name"], text["input"]) == ("custom_tool_call", "run", '("a")\n')
    assert "All about the sky." in model.prompts[0]
    assert json.dumps(LARK["format"]["definition"])[1:-1] in model.prompts[0]
    assert (answer in model.prompts[1], model.prompts[1].count("fine")) == (True, 2)


@pytest.mark.trial
async def test_a_custom_tool_in_chat_completions():
    grammar = {"type": "grammar", "grammar": {"syntax": "regex", "definition": "a|b+"}}
    tools = [{"type": "custom", "custom": {"name": "run", "format": grammar}}]
    model = Scripted(script=[call("run", '{"input": "bb"}')])
    async with asked(model) as session:
        *_, last, _ = await events(session, CHAT, messages=HELLO, tools=tools, tool_choice=tools[0])
        (made,) = json.loads(last[6:])["choices"][0]["delta"]["tool_calls"]
        await post(session, CHAT, messages=[*HELLO, {"role": "assistant", "tool_calls": [made]}])
    assert (made["type"], made["custom"]) == ("custom", {"name": "run", "input": "bb"})
    assert model.script[0] in model.prompts[1]
    assert await allowed(tools, call("run", '{"input": "ab"}'), "Hello", tool_choice="auto") == [False, True]


@pytest.mark.parametrize(
    "choice",
    [
        {"type": "function", "name": "sky.clock"},
        {"type": "function", "name": "clock"},
        {"type": "allowed_tools", "mode": "required", "tools": [{"type": "namespace", "name": "sky"}]},
    ],
)
async def test_a_choice_names_tools_in_a_namespace(choice):
    tools = [SKY | {"tools": FLAT_TOOLS[1:]}, {"name": "other"}]
    assert await allowed(tools, call("sky.clock", "{}"), call("other", "{}"), tool_choice=choice) == [True, False]


@pytest.mark.parametrize(
    ("tool", "field", "reason"),
    [
        (LARK, "tools[0].format", "Lark grammar cannot be enforced"),
        (custom("regex", "(?=a)"), "tools[0].format.properties.input", "look-around"),
        ({"type": "web_search"}, "tools[0].type", "hosted tool"),
        ({"type": "local_shell"}, "tools[0].type", "built into OpenAI's models"),
        (SKY | {"name": "a b"}, "tools[0].tools[0].name", "namespace"),
    ],
)
async def test_a_tool_that_cannot_work_is_refused_with_the_reason(tool, field, reason):
    async with asked(Scripted(script=[""])) as session:
        _, found = await post(session, RESPONSES, input="Hi", tools=[tool], tool_choice="required")
    assert (found["error"]["param"], reason in found["error"]["message"]) == (field, True)


BROKEN = [
    ({"name": "f", "arguments": '{"a": tw'}, r'"f", "arguments": {"invalid_arguments": "{\"a\": tw"}'),
    ({"name": "f", "arguments": "[1]"}, '{"invalid_arguments": "[1]"}'),
    ({"name": "f", "arguments": 5}, '{"invalid_arguments": "5"}'),
    ({"name": "f", "arguments": "[" * 70 + "]" * 70}, '{"invalid_arguments": "[[['),
    ({"name": "f", "arguments": r'{"a": "\ud83d"}'}, '{"a": "?"}'),
    ({"name": "f", "arguments": '{"a": "\ud83d'}, r'{\"a\": \"?"'),
    ({"name": 'get "it"\n', "arguments": ""}, '"get__it__", "arguments": {}'),
    ({"name": "f" * 200}, f'"{"f" * 128}"'),
    ({}, '"unknown"'),
]


@pytest.mark.parametrize("template", [HERMES, MISTRAL_LIST], ids=["Hermes", "Mistral"])
async def test_the_conversation_goes_on_after_a_broken_call(template):
    model = Scripted(script=["Sorry."], chat_template=template)
    async with asked(model) as session:
        for function, shown in BROKEN:
            messages = [
                {"role": "assistant", "tool_calls": [{"function": function}]},
                {"role": "tool", "content": "No."},
            ]
            items = [{"type": "function_call", **function}, {"type": "function_call_output", "output": "No."}]
            assert (await post(session, CHAT, messages=HELLO + messages))[0] == 200
            assert (await post(session, RESPONSES, input=HELLO + items))[0] == 200
            assert shown in model.prompts[-1] == model.prompts[-2]
