"""Reasoning and tool calls of Qwen3.5, Gemma 4 and SmolLM3 in chat completions and in the Responses API."""

import json

import pytest

from tests.family_templates import GEMMA4, QWEN3_5, SMOLLM3
from tests.gateway.scripted import Scripted
from tests.gateway.serving import asked, events, post
from tests.gateway.test_structured import CHAT, HELLO, RESPONSES

pytestmark = pytest.mark.trial


SCHEMA = {"type": "object", "properties": {"days": {"type": "integer"}, "zip": {"type": "string"}}, "required": ["zip"]}
TOOL = {"type": "function", "name": "weather", "parameters": SCHEMA}
ARGUMENTS = '{"days": 2, "zip": "150"}'
FAMILIES = pytest.mark.parametrize(
    ("template", "thought", "call"),
    [
        (QWEN3_5, "Hm.\n</think>\n\n", "<tool_call>\n<function=weather>\n<parameter=days>\n2\n</parameter>\n<parameter=zip>\n150\n</parameter>\n</function>\n</tool_call>"),
        (GEMMA4, "<|channel>thought\nHm.\n<channel|>", '<|tool_call>call:weather{days:2,zip:<|"|>150<|"|>}<tool_call|>'),
        (SMOLLM3, "<think>\nHm.\n</think>\n", f'<tool_call>\n{{"name": "weather", "arguments": {ARGUMENTS}}}\n</tool_call>'),
    ],
    ids=["Qwen3.5", "Gemma 4", "SmolLM3"],
)  # fmt: skip


@FAMILIES
async def test_calls_follow_reasoning_with_any_tool_choice_and_return_to_the_model(template, thought, call):
    model = Scripted(script=[thought + call], chat_template=template)
    named, strict = {"type": "function", "name": "weather"}, TOOL | {"strict": True}
    async with asked(model) as session:
        for tools, choice in (([TOOL], "auto"), ([TOOL, strict | {"name": "other"}], "auto"), ([strict], "required"), ([TOOL], named)):  # fmt: skip
            body = {"tools": tools, "tool_choice": choice, "reasoning_effort": "low"}
            *chunks, _ = await events(session, CHAT, messages=HELLO, **body)
            deltas = [json.loads(one[6:])["choices"][0]["delta"] for one in chunks if one.startswith("data")]
            assert ["".join(one.get(key, "") for one in deltas) for key in ("reasoning", "content")] == ["Hm.", ""]
            assert [one["function"] for one in deltas[-1]["tool_calls"]] == [
                {"name": "weather", "arguments": ARGUMENTS}
            ]
        assert [bool(one) for one in model.constraints] == [False, True, True, True]
        reasoning, function = (await post(session, RESPONSES, input=HELLO, **body))[1]["output"]
        assert (reasoning["content"][0]["text"], function["arguments"]) == ("Hm.", ARGUMENTS)
        result = {"type": "function_call_output", "call_id": function["call_id"], "output": "Rain."}
        await post(session, RESPONSES, input=[*HELLO, reasoning, function, result], tools=[TOOL])
    assert "weather" in model.prompts[0]
    assert "Rain." in model.prompts[-1].partition(call if template == SMOLLM3 else thought + call)[2]


@FAMILIES
async def test_a_response_format_applies_after_reasoning_or_without_it(template, thought, call):
    model = Scripted(script=[thought + ARGUMENTS, ARGUMENTS, thought + ARGUMENTS], chat_template=template)
    body = {"messages": HELLO, "response_format": {"type": "json_schema", "schema": SCHEMA}}
    async with asked(model) as session:
        for thinks in (True, False):
            _, found = await post(session, CHAT, **body, chat_template_kwargs={"enable_thinking": thinks})
            message = found["choices"][0]["message"]
            assert (message.get("reasoning"), message["content"]) == ("Hm." if thinks else None, ARGUMENTS)
        _, found = await post(session, CHAT, **body, reasoning_effort="none")
    assert "cannot be constrained" in found["error"]["message"]


@FAMILIES
async def test_a_stop_string_ends_a_response_after_a_call_but_not_within_it(template, thought, call):
    model = Scripted(script=[call + "150 more"], chat_template=template)
    async with asked(model) as session:
        _, found = await post(session, CHAT, messages=HELLO, tools=[TOOL], stop="150", reasoning_effort="none")
    message = found["choices"][0]["message"]
    assert (message["content"], message["tool_calls"][0]["function"]["arguments"]) == (None, ARGUMENTS)


async def test_an_effort_is_rounded_to_one_that_the_template_accepts():
    template = "{% if enable_thinking and reasoning_effort not in ('xhigh', 'medium', 'low') %}?{% endif %}{{ reasoning_effort }}"
    model = Scripted(script=["Yes."], chat_template=template)
    async with asked(model) as session:
        for effort in ("none", "minimal", "medium", "high", "max"):
            await post(session, CHAT, messages=HELLO, reasoning_effort=effort)
    assert model.prompts == ["none", "low", "medium", "xhigh", "xhigh"]


@pytest.mark.parametrize(
    "forced", [{"tools": [TOOL], "tool_choice": "required"}, {"response_format": {"type": "json_object"}}]
)
async def test_a_forced_format_excludes_reasoning_with_thinking_off_although_the_prompt_allows_it(forced):
    """The template of Gemma 4 E2B writes no empty thought into its prompt."""
    template = GEMMA4.replace("{{ '<|channel>thought\\n<channel|>' if not enable_thinking }}", "")
    assert template != GEMMA4
    answer = '<|tool_call>call:weather{zip:<|"|>1<|"|>}<tool_call|>' if "tools" in forced else "{}"
    model = Scripted(script=[f"<|channel>thought\nHm.\n<channel|>{answer}"] * 2 + [answer], chat_template=template)
    async with asked(model) as session:
        found = [
            (await post(session, CHAT, messages=HELLO, reasoning_effort=effort, **forced))[1]
            for effort in ("low", "none", "none")
        ]
    assert found[0]["choices"][0]["message"]["reasoning"] == "Hm."
    assert "cannot be constrained" in found[1]["error"]["message"]
    assert "choices" in found[2]
