"""Examples with tool calls: every usual form gives the prompts of serving, with the loss on the calls."""

import asyncio
import json

import pytest

from dcnr.client.example_uploads import read_upload
from dcnr.compute.datasets.chat.prepare import prepare_chats
from dcnr.compute.datasets.chat.records import read_conversations
from dcnr.errors import InvalidData
from tests import small_qwen3
from tests.chats import examples_of, release_with
from tests.compute.datasets.test_chat_records import as_parquet, lines, saved, separated
from tests.gateway.scripted import Scripted, call
from tests.gateway.serving import asked, post, tokenizer
from tests.tool_templates import HERMES, MISTRAL_LIST

PARAMETERS = {"type": "object", "properties": {"days": {"type": "integer", "maximum": 9}}}
FUNCTIONS = [
    {"name": "weather", "description": "A forecast.", "parameters": PARAMETERS},
    {"name": "clock", "parameters": {"type": "object", "properties": {"zone": {"type": "string"}}}},
]
TOOLS = [{"type": "function", "function": function} for function in FUNCTIONS]
CALLS = [{"name": "weather", "arguments": {"days": 2}}, {"name": "clock", "arguments": {"zone": "007"}}]
QUESTION, ANSWER = {"role": "user", "content": "Rain?"}, {"role": "assistant", "content": "Yes."}
OPENAI = [
    QUESTION,
    {
        "role": "assistant",
        "content": None,
        "tool_calls": [
            {"id": f"call_{number}", "type": "function", "function": one | {"arguments": json.dumps(one["arguments"])}}
            for number, one in enumerate(CALLS, 1)
        ],
    },
    {"role": "tool", "tool_call_id": "call_1", "content": '{"mm": 1.5}'},
    {"role": "tool", "tool_call_id": "call_2", "content": "noon"},
    ANSWER,
]
HUGGING_FACE = [
    QUESTION,
    {"role": "assistant", "tool_calls": [{"type": "function", "function": one} for one in CALLS]},
    {"role": "tool", "content": '{"mm": 1.5}'},
    {"role": "tool", "content": "noon"},
    ANSWER,
]
SHARE_GPT = [
    {"from": "human", "value": "Rain?"},
    {"from": "function_call", "value": json.dumps(CALLS)},
    {"from": "observation", "value": {"mm": 1.5}},
    {"from": "observation", "value": "noon"},
    {"from": "gpt", "value": "Yes."},
]
FILES = {
    "openai.jsonl": lines({"messages": OPENAI, "tools": TOOLS, "parallel_tool_calls": True}),
    "hf.json": json.dumps([{"messages": HUGGING_FACE, "tools": TOOLS}]),
    "hf.parquet": as_parquet([{"messages": HUGGING_FACE, "tools": TOOLS}]),
    "hf.csv": separated([{"Messages": HUGGING_FACE, "Tools": TOOLS}]),
    "sharegpt.jsonl": lines({"conversations": SHARE_GPT, "tools": json.dumps(FUNCTIONS)}),
}


def examples(path, template):
    release = release_with(template.replace("<|im_end|>", "<|end|>"), {"eos_token_id": 257})
    data, conversations = tokenizer().to_json(), read_conversations([path], {})
    return examples_of(
        prepare_chats(conversations, name="a", tokenizer_data=data, release=release, context=2000, split=0.0)
    )


@pytest.mark.parametrize(
    ("name", "template"),
    [*((name, HERMES) for name in FILES), ("sharegpt.jsonl", MISTRAL_LIST)],
    ids=lambda value: value[:14],
)
async def test_every_form_is_trained_after_the_prompts_of_serving(name, template, tmp_path):
    (example,) = await asyncio.to_thread(examples, saved(tmp_path / name, FILES[name]), template)
    model = Scripted(script=[""], chat_template=template.replace("<|im_end|>", "<|end|>"))
    async with asked(model) as session:
        for length in (1, 4):
            await post(session, "/v1/chat/completions", messages=OPENAI[:length], tools=TOOLS)
    answers = list(example.answers())
    assert [tokenizer().decode(example.tokens[:start]) for start, _ in answers] == model.prompts
    calls = "\n".join(call(one["name"], json.dumps(one["arguments"])) for one in CALLS)
    expected = calls if template == HERMES else f"[TOOL_CALLS]{json.dumps(CALLS)}"
    assert [tokenizer().decode(example.tokens[start:end]) for start, end in answers] == [
        f"{expected}<|end|>",
        "Yes.<|end|>",
    ]


def test_reasoning_and_calls_in_place_of_an_answer_are_trained_as_the_model_writes_them(tmp_path):
    records = (
        {"messages": [QUESTION, ANSWER | {"reasoning": "Hm."}]},
        {"query": "Rain?", "answers": json.dumps(CALLS[:1]), "tools": json.dumps(FUNCTIONS)},
    )
    found = examples(saved(tmp_path / "a.jsonl", lines(*records)), HERMES)
    assert [tokenizer().decode(one.tokens[slice(*next(one.answers()))]) for one in found] == [
        "<think>\nHm.\n</think>\n\nYes.<|end|>",
        call("weather", '{"days": 2}') + "<|end|>",
    ]


def test_calls_are_refused_where_they_would_be_lost(tmp_path):
    with pytest.raises(InvalidData, match="line 1: found tools, but the model's chat template has none"):
        examples(saved(tmp_path / "a.jsonl", FILES["openai.jsonl"]), small_qwen3.TEMPLATE)
    with pytest.raises(InvalidData, match="examples with tools cannot be submitted"):
        read_upload("a.jsonl", FILES["openai.jsonl"].encode())


def test_a_spreadsheet_may_have_a_column_named_tools(tmp_path):
    (one,) = read_conversations([saved(tmp_path / "a.csv", "question,answer,tools\nHow?,So.,hammer\n")], {})
    assert not one.uses_tools
