"""Every field of OpenAI's and vLLM's requests works, cannot change the response, or is refused by name."""

import asyncio
import json
import threading

import pytest

from dcnr.compute.datasets.text.tokenizer import LONG_PROMPT_CHARACTERS, Tokenizer
from dcnr.gateway.unsupported import _NEUTRAL
from tests.gateway.serving import Model, asked, events, post, tokenizer

CHAT, COMPLETIONS = "/v1/chat/completions", "/v1/completions"
HELLO = [{"role": "user", "content": "Hi"}]
WORKING = """add_generation_prompt add_special_tokens best_of chat_template_kwargs continue_final_message echo frequency_penalty ignore_eos
include_stop_str_in_output logprobs max_completion_tokens max_tokens messages min_p min_tokens model n presence_penalty prompt
reasoning_effort repetition_penalty seed skip_special_tokens stop stop_token_ids stream stream_options temperature top_k top_logprobs top_p
include_reasoning logit_bias parallel_tool_calls response_format tool_choice tools"""
WITHOUT_EFFECT = """metadata prediction prompt_cache_key prompt_cache_options prompt_cache_retention safety_identifier service_tier
store user media_io_kwargs mm_payload mm_processor_kwargs priority request_id return_mm_kwargs routed_experts_prompt_start session_id
spaces_between_special_tokens stream_interval truncation_side"""
OPENAI = "audio function_call functions modalities moderation suffix verbosity web_search_options"
VLLM = """allowed_token_ids bad_words cache_salt chat_template documents ec_transfer_params kv_transfer_params length_penalty
logprob_token_ids prompt_embeds prompt_logprobs repetition_detection return_prompt_text return_token_ids return_token_offsets
return_tokens_as_token_ids return_weight_versions structured_outputs thinking_token_budget truncate_prompt_tokens use_beam_search vllm_xargs
watermarking"""
"""With the first two lists, the fields of the ``openai`` package 3.76 and of vLLM 0.35."""


@pytest.mark.parametrize("path", [CHAT, COMPLETIONS, "/tokenize"])
async def test_fields_that_are_not_implemented_are_refused_unless_they_are_neutral(path):
    assert not {*WORKING.split(), *WITHOUT_EFFECT.split()} & _NEUTRAL.keys()
    meant = {"prompt_logprobs": 0, "thinking_token_budget": 0, "web_search_options": {}}
    meant |= {"modalities": ["text", "audio"]}
    neutral = {
        "tool_choice": "none",
        "length_penalty": 1.0,
        "modalities": ["text"],
        "bad_words": [],
        "use_beam_search": False,
    }
    async with asked(Model()) as session:
        for name in f"{OPENAI} {VLLM}".split():
            status, found = await post(session, path, messages=HELLO, **{name: meant.get(name, 2)})
            assert (status, found["error"]["param"]) == (400, name)
        assert (await post(session, path, messages=HELLO, **neutral, **dict.fromkeys(WITHOUT_EFFECT.split(), 1)))[
            0
        ] == 200


async def test_the_responses_api_ignores_fields_without_an_effect():
    names = [*WITHOUT_EFFECT.split(), "access_programs", "background_options", "max_tool_calls", "storage_routing"]
    ignored = dict.fromkeys(names, 1) | {"metadata": {"a": "b"}, "image": {"context_compression": "auto"}}
    async with asked(Model()) as session:
        assert (await post(session, "/v1/responses", input="Hi", **ignored))[0] == 200


@pytest.mark.parametrize(
    ("field", "more"),
    [
        ("echo", {"echo": True}),
        ("min_tokens", {"min_tokens": 9, "max_tokens": 8}),
        ("stop_token_ids", {"stop_token_ids": [258]}),
        ("stop_token_ids", {"stop_token_ids": 5}),
        ("reasoning_effort", {"reasoning_effort": "high"}),
        ("reasoning_effort", {"reasoning_effort": "some"}),
        ("continue_final_message", {"continue_final_message": True, "add_generation_prompt": True}),
        ("messages[0].audio", {"messages": [{"role": "assistant", "audio": {"id": "a"}}]}),
    ],
)
async def test_impossible_values_are_refused(field, more):
    async with asked(Model()) as session:
        status, found = await post(session, CHAT, **{"messages": HELLO} | more)
    assert (status, found["error"]["param"]) == (400, field)


@pytest.mark.parametrize(
    ("more", "text"),
    [
        ({"stop": "lo"}, "Hel"),
        ({"stop": "lo", "include_stop_str_in_output": True}, "Hello"),
        ({"stop": "l", "min_tokens": 4}, "Hello, wor"),
        ({"stop": ["ll", "ld"], "min_tokens": 3}, "He"),
        ({"stop": ["ll", "ld"], "min_tokens": 4}, "Hello, wor"),
        ({"include_stop_str_in_output": True, "skip_special_tokens": False}, "Hello, world!<|end|>"),
    ],
)
async def test_stop_strings(more, text):
    async with asked(Model()) as session:
        assert (await post(session, COMPLETIONS, prompt="a", **more))[1]["choices"][0]["text"] == text


async def test_usage_in_every_event():
    options = {"include_usage": True, "continuous_usage_stats": True}
    async with asked(Model(says="Hi")) as session:
        *found, _ = await events(session, COMPLETIONS, prompt="a", stream_options=options)
    assert [json.loads(event[6:])["usage"]["completion_tokens"] for event in found] == [1, 2, 3, 3]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        (COMPLETIONS, {"prompt": "the harbour was " * 50_000}),
        (COMPLETIONS, {"prompt": [97] * 100_000}),
        (CHAT, {"messages": [{"role": "user", "content": "the harbour was " * 50_000}]}),
        (CHAT, {"messages": HELLO * 1000}),
    ],
    ids=["text", "tokens", "message", "messages"],
)
async def test_hopeless_prompts_are_refused_before_they_are_tokenized(path, body, monkeypatch):
    monkeypatch.delattr(Tokenizer, "encode_prompt")
    async with asked(Model()) as session:
        status, found = await post(session, path, **body)
    assert (status, found["error"]["code"]) == (400, "context_length_exceeded")


async def test_long_texts_are_tokenized_one_after_another_and_keep_no_short_one_waiting(monkeypatch):
    encode, go_on, begun = Tokenizer.encode_prompt, threading.Event(), []

    def slow(self, text, begins):
        if len(text) > LONG_PROMPT_CHARACTERS:
            begun.append(text)
            go_on.wait()
        return encode(self, text[:2], begins=begins)

    monkeypatch.setattr(Tokenizer, "encode_prompt", slow)
    long = [asyncio.create_task(tokenizer().tokenize("a" * 70_000, begins=True)) for _ in range(40)]
    try:
        await asyncio.sleep(0)
        assert await tokenizer().tokenize("b", begins=True) == (98,)
        assert len(begun) <= 1
    finally:
        go_on.set()
    assert set(await asyncio.gather(*long)) == {(97, 97)}


@pytest.mark.trial
async def test_the_event_loop_runs_while_a_text_is_tokenized():
    text, turns = "the harbour was " * 20_000, 0
    await tokenizer().tokenize("", begins=True)
    work = asyncio.create_task(tokenizer().tokenize(text, begins=True))
    while not work.done():
        await asyncio.sleep(0)
        turns += 1
    assert len(work.result()) == len(text)
    assert turns > 100, "with the GIL held, there are a handful"
