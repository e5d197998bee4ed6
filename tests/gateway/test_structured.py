"""Response formats, tools and reasoning in chat completions and in the Responses API."""

import json

import pytest

from dcnr.errors import Unavailable
from tests import small_qwen3
from tests.gateway.scripted import Scripted, call
from tests.gateway.serving import asked, events, post
from tests.tool_templates import LLAMA, MISTRAL_LIST, TOOLS, WEATHER

CHAT, RESPONSES = "/v1/chat/completions", "/v1/responses"
HELLO = [{"role": "user", "content": "Hi"}]
OSLO = '{"city": "Oslo", "days": 2}'
TWO_CALLS = f"<think>\nHm.\n</think>\n\nOne moment.\n{call('weather', OSLO)}\n{call('clock', '{}')}"
FLAT_TOOLS = [{"type": "function", **tool["function"]} for tool in TOOLS]
FORMAT = {"type": "json_schema", "json_schema": {"name": "weather", "schema": WEATHER}}
DRAFT_7 = {
    "$schema": "http://json-schema.org/draft-07/schema#",
    "$ref": "#/definitions/A",
    "definitions": {"A": {"properties": {"a": {"type": "null"}}}},
}


def functions(message):
    return [(one["function"]["name"], one["function"]["arguments"]) for one in message.get("tool_calls", ())]


async def test_reasoning_content_and_calls_are_apart_whole_and_streamed():
    model = Scripted(script=[TWO_CALLS])
    async with asked(model) as session:
        _, whole = await post(session, CHAT, messages=HELLO, tools=TOOLS)
        *streamed, _ = await events(session, CHAT, messages=HELLO, tools=TOOLS)
        _, single = await post(
            session, CHAT, messages=HELLO, tools=TOOLS, parallel_tool_calls=False, include_reasoning=False
        )
        _, cut = await post(session, CHAT, messages=HELLO, tools=TOOLS, max_tokens=60)
        _, none = await post(session, CHAT, messages=HELLO, tools=TOOLS, tool_choice="none")
    (choice,) = whole["choices"]
    message, expected = choice["message"], [("weather", OSLO), ("clock", "{}")]
    assert (message["reasoning"], message["reasoning_content"], message["content"]) == ("Hm.", "Hm.", "One moment.")
    assert (functions(message), choice["finish_reason"]) == (expected, "tool_calls")
    assert len({one["id"] for one in message["tool_calls"]}) == 2
    assert whole["usage"]["completion_tokens_details"] == {"reasoning_tokens": len(">\nHm.\n</think>")}
    choices = [json.loads(event[6:])["choices"][0] for event in streamed]
    for name in ("reasoning", "content"):
        assert "".join(one["delta"].get(name, "") for one in choices) == message[name]
    assert (functions(choices[-1]["delta"]), choices[-1]["finish_reason"]) == (expected, "tool_calls")
    assert [one["index"] for one in choices[-1]["delta"]["tool_calls"]] == [0, 1]
    assert functions(single["choices"][0]["message"]) == expected[:1]
    assert "reasoning" not in single["choices"][0]["message"]
    assert (functions(cut["choices"][0]["message"]), cut["choices"][0]["finish_reason"]) == ([], "length")
    assert "<tool_call>" in none["choices"][0]["message"]["content"]
    assert ["A forecast." in prompt for prompt in model.prompts] == [True] * 4 + [False]
    assert model.constraints == [None] * 5


@pytest.mark.trial
@pytest.mark.parametrize(
    ("more", "valid", "invalid"),
    [
        ({"response_format": {"type": "json_object"}}, '<think>Hm</think>\n{"a": []}', "[]"),
        ({"response_format": FORMAT}, OSLO, OSLO.replace("2", "0")),
        ({"response_format": FORMAT, "reasoning_effort": "none"}, OSLO, f"<think></think>{OSLO}"),
        ({"response_format": FORMAT, "tools": TOOLS}, call("clock", "{}"), "Hello"),
        ({"tools": TOOLS, "tool_choice": "required"}, f"{call('weather', OSLO)}\n{call('clock', '{}')}", "Hello"),
        ({"tools": TOOLS, "tool_choice": "required"}, call("clock", "{}"), call("weather", "{}")),
        (
            {"tools": TOOLS, "tool_choice": "required", "parallel_tool_calls": False},
            call("clock", "{}"),
            f"{call('clock', '{}')}\n{call('clock', '{}')}",
        ),
        ({"tools": TOOLS, "tool_choice": TOOLS[0]}, call("weather", OSLO), call("clock", "{}")),
        (
            {
                "tools": TOOLS,
                "tool_choice": {"type": "allowed_tools", "allowed_tools": {"mode": "required", "tools": TOOLS[1:]}},
            },
            call("clock", "{}"),
            call("weather", OSLO),
        ),
        (
            {"tools": TOOLS, "tool_choice": {"type": "allowed_tools", "mode": "auto", "tools": TOOLS[1:]}},
            "Hello",
            call("weather", OSLO),
        ),
        (
            {"tools": [{"name": "f", "parameters": DRAFT_7}], "tool_choice": "required"},
            call("f", '{"a": null}'),
            call("f", '{"a": 1}'),
        ),
        ({"tools": [FLAT_TOOLS[0] | {"strict": True}]}, "Hello", f"So: {call('weather', '{}')}"),
    ],
)
async def test_the_request_carries_a_grammar_that_only_allows_valid_answers(more, valid, invalid):
    async with asked(Scripted(script=[valid, invalid])) as session:
        assert (await post(session, CHAT, messages=HELLO, **more))[0] == 200
        status, found = await post(session, CHAT, messages=HELLO, **more)
    assert (status, "cannot be constrained" in found["error"]["message"]) == (400, True)


async def test_completions_take_a_response_format_and_a_logit_bias():
    model = Scripted(script=[OSLO])
    async with asked(model) as session:
        body = {"response_format": FORMAT, "logit_bias": {"257": -100, "5": 0.5}, "max_tokens": 99}
        _, found = await post(session, "/v1/completions", prompt="a", **body)
    assert found["choices"][0]["text"] == OSLO
    assert (model.constraints[0].logit_bias, "Oslo" in model.constraints[0].grammar) == (
        ((5, 0.5), (257, -100.0)),
        True,
    )


async def test_a_model_without_tools_can_only_be_forced_to_call_one():
    model = Scripted(script=[f'{{"name": "weather", "arguments": {OSLO}}}'], chat_template=small_qwen3.TEMPLATE)
    async with asked(model) as session:
        status, refused = await post(session, CHAT, messages=HELLO, tools=TOOLS)
        _, found = await post(session, CHAT, messages=HELLO, tools=TOOLS, tool_choice="required")
    assert (status, refused["error"]["param"]) == (400, "tool_choice")
    assert "chat template has no tools" in refused["error"]["message"]
    message = found["choices"][0]["message"]
    assert (message["content"], functions(message)) == (None, [("weather", OSLO)])


async def test_plain_json_calls_need_a_response_format_that_cannot_resemble_them():
    async with asked(Scripted(script=[OSLO], chat_template=LLAMA)) as session:
        for response_format, status in ((FORMAT, 200), ({"type": "json_object"}, 400)):
            assert (await post(session, CHAT, messages=HELLO, tools=TOOLS, response_format=response_format))[
                0
            ] == status


async def test_both_apis_make_the_same_prompt_of_calls_and_results():
    made = {"id": "call_abc", "type": "function", "function": {"name": "weather", "arguments": OSLO}}
    messages = [
        {"role": "system", "content": "Be brief."},
        *HELLO,
        {"role": "assistant", "content": "Wait.", "reasoning": "Hm.", "tool_calls": [made, made]},
        {"role": "tool", "tool_call_id": "call_abc", "content": "rain"},
    ]
    items = [
        {"role": "user", "content": [{"type": "input_text", "text": "Hi"}]},
        {"type": "reasoning", "summary": [], "content": [{"type": "reasoning_text", "text": "Hm."}]},
        {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Wait."}]},
        *[{"type": "function_call", "call_id": "call_abc", **made["function"]}] * 2,
        {"type": "function_call_output", "call_id": "call_abc", "output": "rain"},
        {"type": "reasoning", "summary": []},
    ]
    for model in (Scripted(script=["Rain."], chat_template=MISTRAL_LIST), Scripted(script=["Rain."])):
        async with asked(model) as session:
            assert (await post(session, CHAT, messages=messages, tools=TOOLS))[0] == 200
            assert (await post(session, RESPONSES, input=items, instructions="Be brief.", tools=FLAT_TOOLS))[0] == 200
            assert (await post(session, "/tokenize", messages=messages, tools=TOOLS))[0] == 200
        assert len(set(model.prompts)) == 1
    assert f"Hm.\n</think>\n\nWait.\n{call('weather', OSLO)}\n{call('weather', OSLO)}<|im_end|>" in model.prompts[0]


async def test_leading_system_messages_reach_the_template_as_one():
    model = Scripted(script=[""], chat_template="{% for m in messages %}[{{ m.role }}]{{ m.content }}{% endfor %}")
    first, *rest = messages = [
        {"role": role, "content": content}
        for role, content in (("system", "A"), ("developer", "B"), ("system", ""), ("user", "C"), ("developer", "D"))
    ]
    async with asked(model) as session:
        await post(session, CHAT, messages=messages)
        await post(session, "/tokenize", messages=messages)
        await post(session, RESPONSES, instructions=first["content"], input=rest)
    assert model.prompts == ["[system]A\n\nB[user]C[system]D"] * 3


async def test_a_stream_is_kept_alive_while_a_call_is_collected():
    async with asked(Scripted(script=[call("clock", "{}")]), http_silence_s=1e-9) as session:
        assert ": waiting" in await events(session, CHAT, messages=HELLO, tools=TOOLS)


async def test_a_response_that_fails_or_is_cut_says_so():
    async with asked(Scripted(script=["Hello"], fails=Unavailable("it is gone"))) as session:
        found = [json.loads(event.partition("data: ")[2]) for event in await events(session, RESPONSES, input="Hi")]
    assert [one["type"] for one in found[-2:]] == ["error", "response.failed"]
    assert found[-1]["response"]["error"]["message"] == "it is gone"
    async with asked(Scripted(script=["Hello"])) as session:
        _, cut = await post(session, RESPONSES, input="Hi", max_output_tokens=2, top_logprobs=1)
    assert (cut["status"], cut["incomplete_details"]) == ("incomplete", {"reason": "max_output_tokens"})
    (part,) = cut["output"][0]["content"]
    assert (part["text"], [one["token"] for one in part["logprobs"]]) == ("He", ["H", "e"])


def deep(levels):
    return {"properties": {"a": deep(levels - 1)}} if levels else {}


UNIQUE = {"type": "object", "properties": {"a": {"type": "array", "uniqueItems": True}}}


@pytest.mark.parametrize(
    ("path", "field", "more"),
    [
        (
            CHAT,
            "response_format.json_schema.schema.properties.a",
            {"response_format": FORMAT | {"json_schema": {"schema": UNIQUE}}},
        ),
        (CHAT, "response_format.json_schema.schema", {"response_format": FORMAT | {"json_schema": {"name": "a"}}}),
        (CHAT, "response_format.type", {"response_format": {"type": "xml"}}),
        (CHAT, "response_format.schema", {"response_format": {"type": "json_schema", "schema": False}}),
        (CHAT, "continue_final_message", {"response_format": FORMAT, "continue_final_message": True}),
        (CHAT, "stop", {"response_format": FORMAT, "stop": "}"}),
        (CHAT, "ignore_eos", {"tools": TOOLS, "tool_choice": "required", "ignore_eos": True}),
        (CHAT, "tool_choice", {"tool_choice": "required"}),
        (CHAT, "tool_choice", {"tools": TOOLS, "tool_choice": "any"}),
        (CHAT, "tool_choice.function.name", {"tools": TOOLS[:1], "tool_choice": TOOLS[1]}),
        (CHAT, "tools[1].function.name", {"tools": TOOLS[:1] * 2}),
        (CHAT, "tools[0].name", {"tools": [{"name": 'a"b'}]}),
        (CHAT, "tools", {"tools": TOOLS * 65}),
        (CHAT, "logit_bias.258", {"logit_bias": {"258": 1}}),
        (CHAT, "logit_bias.5", {"logit_bias": {"5": 101}}),
        (RESPONSES, "text.format.schema.properties.a", {"text": {"format": {"type": "json_schema", "schema": UNIQUE}}}),
        (
            RESPONSES,
            "tools[0].parameters.properties.a",
            {"tools": [{"name": "f", "parameters": UNIQUE, "strict": True}]},
        ),
        (RESPONSES, "tools[0].type", {"tools": [{"type": "web_search"}]}),
        (RESPONSES, "previous_response_id", {"previous_response_id": "resp_1"}),
        (RESPONSES, "input[0].type", {"input": [{"type": "item_reference", "id": "msg_1"}]}),
        (RESPONSES, "input[0].content[0].type", {"input": [{"role": "user", "content": [{"type": "input_image"}]}]}),
        (RESPONSES, "reasoning.effort", {"reasoning": {"effort": "some"}}),
        (RESPONSES, "input", {"input": None}),
    ],
)
async def test_refusals_name_the_place(path, field, more):
    model = Scripted(script=[""])
    async with asked(model) as session:
        status, found = await post(session, path, **{"messages": HELLO, "input": "Hi"} | more)
    assert (status, found["error"]["param"], model.asked) == (400, field, [])
    assert found["error"]["message"].startswith(f"{field}: ")


async def test_a_body_that_is_too_deep_is_refused_with_the_place():
    async with asked(Scripted(script=[""])) as session:
        _, found = await post(session, CHAT, messages=HELLO, response_format={"json_schema": {"schema": deep(40)}})
    assert found["error"]["message"].endswith("levels deep, in response_format.json_schema.schema.properties.a...")


@pytest.mark.parametrize(
    ("path", "said"),
    [("/v1/embeddings", "only generate text"), ("/api/chat", "Ollama"), ("/v1/responses/resp_1", "Nothing is stored")],
)
async def test_paths_of_other_servers_say_what_exists(path, said):
    async with asked(Scripted(script=[""])) as session:
        status, found = await post(session, path)
    assert status == 404
    assert said in found["error"]["message"]
    assert "/v1/chat/completions, /v1/responses" in found["error"]["message"]
