"""``/v1/chat/completions`` as clients read it."""

import json

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import NoCapacity, Unavailable
from dcnr.model.requests import Sampling
from tests.gateway.serving import Model, asked, events, post

PATH = "/v1/chat/completions"
HELLO = [{"role": "user", "content": "Hi"}]


async def test_a_whole_answer_with_its_usage():
    model = Model()
    async with asked(model) as session:
        status, found = await post(session, PATH, model="current", messages=HELLO)
    assert status == 200
    assert found.pop("id").startswith("chatcmpl-")
    assert found.pop("created") > 0
    message = {"role": "assistant", "content": "Hello, world!", "refusal": None}
    assert found == {
        "object": "chat.completion",
        "model": "current",
        "system_fingerprint": "weights-class",
        "choices": [{"index": 0, "message": message, "logprobs": None, "finish_reason": "stop"}],
        "usage": {
            "prompt_tokens": 9,
            "completion_tokens": 14,
            "total_tokens": 23,
            "prompt_tokens_details": {"cached_tokens": 3},
        },
    }
    assert bytes(model.asked[0]["prompt"]) == b"user: Hi\n"


async def test_a_stream_has_a_role_then_text_then_the_reason_of_its_end():
    async with asked(Model(says="Hi")) as session:
        *chunks, done = await events(session, PATH, messages=HELLO)
    assert done == "data: [DONE]"
    found = [json.loads(chunk.removeprefix("data: ")) for chunk in chunks]
    assert {(one["object"], "usage" in one, len(one["choices"])) for one in found} == {
        ("chat.completion.chunk", False, 1)
    }
    assert len({one["id"] for one in found}) == 1
    assert [(one["choices"][0]["delta"], one["choices"][0]["finish_reason"]) for one in found] == [
        ({"role": "assistant", "content": "H"}, None),
        ({"content": "i"}, None),
        ({}, "stop"),
    ]


async def test_a_stream_ends_with_its_usage_if_that_was_asked_for():
    async with asked(Model(says="Hi")) as session:
        *chunks, _ = await events(session, PATH, messages=HELLO, stream_options={"include_usage": True})
    *rest, last = [json.loads(chunk.removeprefix("data: ")) for chunk in chunks]
    assert all(one["usage"] is None for one in rest)
    assert (last["choices"], last["usage"]["completion_tokens"]) == ([], 3)


async def test_null_is_the_same_as_absent_and_unknown_fields_are_ignored():
    nothing = dict.fromkeys(
        ("model", "temperature", "max_tokens", "stop", "tools", "stream", "n", "seed", "logprobs", "stream_options")
    )
    model = Model()
    async with asked(model) as session:
        for more in (
            {},
            nothing,
            {"store": True, "metadata": {"a": 1}, "tools": [], "response_format": {"type": "text"}},
        ):
            assert (await post(session, PATH, messages=HELLO, **more))[0] == 200
    first, *others = model.asked
    assert others == [first, first]
    assert first["sampling"] == Sampling()
    assert first["max_tokens"] == model.context - len(first["prompt"]) < LIMITS.default_max_tokens


async def test_settings_reach_the_model_over_its_own_defaults():
    model = Model(generation={"temperature": 0.6, "top_k": 50, "top_p": None, "eos_token_id": [257]})
    async with asked(model) as session:
        await post(session, PATH, messages=HELLO, max_tokens=9, max_completion_tokens=5, top_p=0.9, seed=-1)
        await post(
            session, PATH, messages=HELLO, max_tokens=7.0, temperature=0, top_k=-1, frequency_penalty=0.5, n=2, seed=4
        )
    one, two, three = model.asked
    assert (one["max_tokens"], one["seed"]) == (5, 2**63 - 1)
    assert one["sampling"] == Sampling(temperature=0.6, top_k=50, top_p=0.9)
    assert (two["max_tokens"], two["sampling"]) == (7, Sampling(temperature=0.0, frequency_penalty=0.5))
    assert {two["seed"], three["seed"]} == {4, 5}


async def test_several_answers_at_once():
    async with asked(Model(says="Hi")) as session:
        _, found = await post(session, PATH, messages=HELLO, n=3)
        chunks = await events(session, PATH, messages=HELLO, n=3)
    assert [(one["index"], one["message"]["content"]) for one in found["choices"]] == [(0, "Hi"), (1, "Hi"), (2, "Hi")]
    assert found["usage"]["completion_tokens"] == 9
    texts = dict.fromkeys(range(3), "")
    for chunk in chunks[:-1]:
        [choice] = json.loads(chunk.removeprefix("data: "))["choices"]
        texts[choice["index"]] += choice["delta"].get("content", "")
    assert texts == dict.fromkeys(range(3), "Hi")


async def test_logprobs_of_the_tokens_whose_text_is_sent():
    async with asked(Model(says="né, stop")) as session:
        _, found = await post(session, PATH, messages=HELLO, logprobs=True, top_logprobs=1, stop=" stop")
    entries = found["choices"][0]["logprobs"]["content"]
    assert [one["token"] for one in entries] == ["n", "bytes:\\xc3", "bytes:\\xa9", ","]
    assert entries[0] == {
        "token": "n",
        "logprob": -0.25,
        "bytes": [110],
        "top_logprobs": [{"token": "n", "logprob": -0.25, "bytes": [110]}],
    }


async def test_content_may_be_a_list_of_texts_and_a_developer_is_the_system():
    model = Model()
    parts = [{"type": "text", "text": "a"}, {"type": "text", "text": "b"}]
    async with asked(model) as session:
        messages = [{"role": "developer", "content": "Be brief."}, {"role": "user", "content": parts}]
        await post(session, PATH, messages=messages)
    assert bytes(model.asked[0]["prompt"]) == b"system: Be brief.\nuser: a\nb\n"


TOOL = {"type": "function", "function": {"name": "f"}}


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("functions", [TOOL], "functions: this gateway does not support it. Use tools"),
        ("response_format", "json", 'response_format: expected an object, found "json"'),
        ("temperature", "hot", 'temperature: expected a number from 0 to 100, found "hot"'),
        ("temperature", True, "temperature: expected a number from 0 to 100, found true"),
        ("n", 1000, "n: expected an integer from 1 to 128, found 1000"),
        ("messages", [], "messages: expected a list with at least one message, found []"),
        ("messages", ["Hi"], 'messages[0]: expected an object, found "Hi"'),
        (
            "messages[0].role",
            [{"role": "tool", "content": "1"}],
            "messages[0].role: this model's chat template has no tools, so it cannot show the model calls or their results",
        ),
        (
            "messages[0].content[0].type",
            [{"role": "user", "content": [{"type": "image_url"}]}],
            "messages[0].content[0].type: this gateway only reads text, found 'image_url'",
        ),
        ("messages[0].content", [{"role": "user", "content": "\ud83d"}], None),
        ("top_logprobs", 3, "top_logprobs: it needs logprobs: true"),
        ("stop", ["x"] * 17, "stop: at most 16 texts of 500 characters are possible"),
        ("stream_options.include_usage", 1, "stream_options.include_usage: expected true or false, found 1"),
    ],
)
async def test_what_cannot_work_is_refused_with_the_name_of_the_field(field, value, message):
    name = "messages" if "[" in field else field.partition(".")[0]
    given = {"include_usage": value} if name == "stream_options" else value
    model = Model()
    async with asked(model) as session:
        status, found = await post(session, PATH, **({"messages": HELLO} | {name: given}))
    assert (status, found["error"]["type"]) == (400, "invalid_request_error")
    if field != "messages" or value == []:
        assert found["error"]["param"] == field
    assert message is None or found["error"]["message"] == message
    assert model.asked == []


@pytest.mark.parametrize(
    ("path", "body"),
    [
        (PATH, {"messages": HELLO, "max_tokens": 4096}),
        (PATH, {"messages": HELLO, "max_completion_tokens": 4096, "min_tokens": 100}),
        ("/v1/completions", {"prompt": "123456789", "max_tokens": 4096}),
        ("/v1/completions", {"prompt": "123456789"}),
    ],
)
async def test_max_tokens_beyond_the_context_is_reduced_to_it(path, body):
    async with asked(Model(says="x" * 30, context=20)) as session:
        status, found = await post(session, path, **body)
    assert (status, found["choices"][0]["finish_reason"], found["usage"]["total_tokens"]) == (200, "length", 20)


async def test_a_text_that_is_too_long_is_refused_in_the_words_that_programs_recognise():
    async with asked(Model(context=9)) as session:
        status, found = await post(session, PATH, messages=HELLO, max_tokens=12)
        assert status == 400
        assert found["error"]["message"].startswith(
            "This model's maximum context length is 9 tokens. However, you requested 9 tokens in the prompt"
        )
        assert found["error"]["code"] == "context_length_exceeded"
        long = [{"role": "user", "content": "x" * 30}]
        assert (await post(session, PATH, messages=long))[1]["error"]["code"] == "context_length_exceeded"


@pytest.mark.parametrize(
    ("error", "status", "kind"),
    [
        (NoCapacity("10 answers wait already"), 429, "rate_limit_error"),
        (Unavailable("no PNode has 3 GB free"), 503, "service_unavailable_error"),
    ],
)
async def test_an_error_before_the_first_token_has_its_status_also_in_a_stream(error, status, kind):
    async with asked(Model(says="", context=9, fails=error)) as session:
        for stream in (False, True):
            body = {"messages": [{"role": "user", "content": ""}], "max_tokens": 1, "stream": stream}
            async with session.post(PATH, json=body) as response:
                found = await response.json()
                # The end token was drawn before: there is a text already.
                assert (response.status, found["error"]["type"]) == (status, kind)
                assert found["error"]["message"] == str(error)
                assert response.headers["Retry-After"] == "2"


async def test_a_later_error_is_an_event():
    async with asked(Model(says="Hi", fails=Unavailable("all PNodes are gone"))) as session:
        *_, error, done = await events(session, PATH, messages=HELLO, max_tokens=2)
    assert json.loads(error.removeprefix("data: "))["error"]["message"] == "all PNodes are gone"
    assert done == "data: [DONE]"


async def test_unknown_models():
    async with asked(Model()) as session:
        status, found = await post(session, PATH, model="gpt-4", messages=HELLO)
    assert (status, found["error"]["code"]) == (404, "model_not_found")
