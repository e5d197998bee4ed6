"""Conversations beyond the context, with ``"truncation": "auto"``."""

import json
import random
from itertools import pairwise
from unittest.mock import patch

import pytest

from dcnr.gateway.answers.truncation import truncated
from tests.gateway.scripted import Scripted
from tests.gateway.serving import Model, asked, events, post

CHAT, RESPONSES = "/v1/chat/completions", "/v1/responses"
SYSTEM = {"role": "system", "content": "Be brief."}


def conversation(turns):
    """The system prompt, and questions and answers of varying length."""
    draw = random.Random(0)
    roles = ["user", "assistant"] * turns
    return [SYSTEM, *({"role": role, "content": f"{n} " + "x" * draw.randrange(25)} for n, role in enumerate(roles))]


@pytest.mark.trial
async def test_the_beginning_moves_in_large_steps_and_never_back():
    model, messages, prompts, omitted = Model(context=800), conversation(300), [], []
    for end in range(2, len(messages), 2):  # This crosses a block of 12,800 characters.
        kept = await truncated(model, messages[:end], {}, 600)
        prompt = await model.conversation(kept, {})
        assert kept == [SYSTEM, *messages[end - len(kept) + 1 : end]]
        assert kept[1]["role"] == "user"
        assert (280 if len(kept) < end else 0) < len(prompt.tokens) <= 600
        prompts.append(prompt.tokens)
        omitted.append(end - len(kept))
    assert omitted == sorted(omitted)
    hits = sum(later[: len(earlier)] == earlier for earlier, later in pairwise(prompts))
    assert hits == len(prompts) - len(set(omitted)) > 0.8 * len(prompts)


async def test_the_work_does_not_grow_with_the_conversation():
    model = Model()
    with patch.object(model.tokenizer, "encode_prompts", wraps=model.tokenizer.encode_prompts) as encode:
        kept = await truncated(model, conversation(5000)[:-1], {}, 192)
    assert kept[-1]["content"].startswith("9998 ")
    assert sum(len(text) for call in encode.call_args_list for text in call.args[0]) < 33 * model.context


async def test_both_endpoints_say_how_many_messages_were_left_out_and_leave_room_for_the_answer():
    model, messages = Model(), conversation(200)[:-1]
    async with asked(model) as session:
        assert (await post(session, CHAT, messages=messages))[1]["error"]["code"] == "context_length_exceeded"
        _, whole = await post(session, CHAT, messages=messages, truncation="auto")
        first, second, *_ = await events(session, CHAT, messages=messages, truncation="auto")
        _, response = await post(session, RESPONSES, input=messages[1:], instructions="Be brief.", truncation="auto")
        _, short = await post(session, CHAT, messages=messages[:4], truncation="auto")
        _, wrong = await post(session, RESPONSES, input="Hi", truncation="middle")
    omitted = whole["omitted_messages"]
    expected = "".join(f"{one['role']}: {one['content']}\n" for one in [SYSTEM, *messages[1 + omitted :]])
    assert [bytes(one["prompt"]).decode() for one in model.asked[:3]] == [expected] * 3
    assert model.asked[0]["max_tokens"] >= model.context // 4
    assert json.loads(first.removeprefix("data: "))["omitted_messages"] == omitted
    assert "omitted_messages" not in second
    assert (response["omitted_messages"], response["truncation"]) == (omitted, "auto")
    assert short["omitted_messages"] == 0
    assert wrong["error"]["param"] == "truncation"


async def test_calls_stay_with_their_results():
    model, messages = Scripted(script=["Done"], context=1200), []
    async with asked(model) as session:
        for n in range(10):
            call = {"id": f"call{n}", "type": "function", "function": {"name": f"look{n}", "arguments": "{}"}}
            messages += [
                {"role": "user", "content": f"Question {n}"},
                {"role": "assistant", "content": None, "tool_calls": [call]},
                {"role": "tool", "tool_call_id": f"call{n}", "content": f"result{n}"},
            ]
            _, reply = await post(session, CHAT, messages=messages, truncation="auto")
            prompt = bytes(model.asked[-1]["prompt"]).decode()
            assert prompt.startswith(f"<|im_start|>user\nQuestion {reply['omitted_messages'] // 3}")
            assert all((f"look{k}" in prompt) == (f"result{k}" in prompt) for k in range(10))
    assert reply["omitted_messages"] > 0


@pytest.mark.parametrize("characters", [240, 100_000])
async def test_a_single_message_that_is_too_long_is_named_as_the_cause(characters):
    messages = [*conversation(3), {"role": "user", "content": "x" * characters}]
    async with asked(Model()) as session:
        status, refused = await post(session, CHAT, messages=messages, truncation="auto")
        messages[-1]["content"] = "x" * 220  # It leaves less than a quarter for the answer.
        assert (await post(session, CHAT, messages=messages, truncation="auto"))[1]["omitted_messages"] == 6
    assert (status, refused["error"]["code"]) == (400, "context_length_exceeded")
    assert refused["error"]["message"].startswith("the message is too long for this model")
