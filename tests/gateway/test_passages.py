"""Answers and ballots with passages of the community's documents."""

from itertools import pairwise
from unittest.mock import patch

import aiohttp
import pytest

from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.prompt import Excerpt, Setting, with_excerpts, with_setting
from tests.gateway.answers.store import CLUB, Store
from tests.gateway.member import QUESTION, Refused, ask, member, pair, read, user
from tests.gateway.serving import Model, Network, served

POOLS = [f"The swimming pool in {town} opens at 7. " + "It is warm. " * 15 for town in ("Aue", "Bonn", "Celle", "Diez")]


def shown(sources):
    """The user message for exactly these sources."""
    excerpts = [
        Excerpt(Passage(title=one["title"], text=one["text"]), tuple(map(tuple, one["spans"])), "") for one in sources
    ]
    return with_excerpts(user(QUESTION), excerpts, "2025-01-01")[0]["content"]


def system(reply):
    """The beginning of the prompt for a reply's setting."""
    return f"system: {with_setting([], Setting(**reply['setting']))[0]['content']}\n" if "setting" in reply else ""


@pytest.mark.trial
async def test_a_field_or_a_model_name_gives_the_sources_in_every_form_of_response():
    model, opted = Model(context=1000), {"model": "current", "extra_body": {"search_documents": True, "guess": True}}
    named = {"model": "current+documents", "extra_body": {"guess": True}}
    async with member(model) as person, person.official() as client:
        whole = await client.chat.completions.create(messages=user(QUESTION), **named)
        stream = await client.chat.completions.create(messages=user(QUESTION), stream=True, **opted)
        first, *rest = [chunk async for chunk in stream]
        response = await client.responses.create(input=QUESTION, **named)
        created, *_, done = [one async for one in await client.responses.create(input=QUESTION, stream=True, **opted)]
        nothing = await ask(person, user("Who invented quantum gravity?"))
        plain = await client.chat.completions.create(model="current", messages=user(QUESTION))
        with pytest.raises(Refused, match=r"^400 .*search_documents"):
            await person.call("/v1/completions", prompt=QUESTION, search_documents=True)
    assert [whole.sources[0][name] for name in ("number", "name", "text")] == [1, "pool", CLUB["pool"]]
    assert [one.sources for one in (first, response, created.response, done.response)] == [whole.sources] * 4
    assert (whole.model, whole.choices[0].message.content) == ("current+documents", response.output_text)
    assert nothing["sources"] == []
    assert not any(hasattr(one, "sources") for one in (*rest, plain))
    asked = [*[shown(whole.sources)] * 4, "Who invented quantum gravity?"]
    assert read(model) == [*(f"{system(whole.to_dict())}user: {text}\n" for text in asked), f"user: {QUESTION}\n"]


async def test_the_names_are_listed_last_and_only_while_there_are_documents():
    async with member(Model(), store := Store(**CLUB)) as client:
        assert [model["id"] for model in (await client.call("/v1/models"))["data"]] == ["current", "current+documents"]
        assert (await client.call("/v1/models/current+documents"))["id"] == "current+documents"
        with pytest.raises(Refused, match=r"^404 "):
            await client.call("/v1/responses", model="owner/small+documents", input=QUESTION)
        store.documents.clear()
        assert [model["id"] for model in (await client.call("/v1/models"))["data"]] == ["current"]


@pytest.mark.trial
async def test_a_small_context_gets_fewer_passages():
    model, counts = Model(), []
    async with member(model, Store(**dict(zip("abcd", POOLS, strict=True)), **CLUB)) as client:
        for model.context in (4000, *range(1400, 400, -50), 100):
            reply = await ask(client, user(QUESTION), guess=True)
            sources = reply["sources"]
            assert read(model)[-1] == f"{system(reply)}user: {shown(sources)}\n"
            assert model.asked[-1]["max_tokens"] >= model.context // (8 if len(sources) == 1 else 4)
            counts.append(len(sources))
    assert counts == sorted(counts, reverse=True)
    assert set(counts) >= {3, 2, 1, 0}


@pytest.mark.trial
async def test_passages_that_come_and_go_leave_the_beginning_of_a_long_conversation_alone():
    model, store, messages, replies = Model(context=1600), Store(**CLUB), [], []
    store.add("tennis", "The tennis court is behind the church. " + "It has red sand. " * 15)
    questions = [QUESTION, "Who invented quantum gravity?", "Where is the tennis court?", "Who is the treasurer?"]
    async with member(model, store) as client:
        for question in questions * 8:
            replies.append(await ask(client, messages + user(question), truncation="auto", guess=True))
            messages += [*user(question), {"role": "assistant", "content": "Hello, world!"}]
    omitted = [reply["omitted_messages"] for reply in replies]
    assert all(reply["sources"] for reply in replies[::2])
    assert not all(reply["sources"] for reply in replies)
    assert omitted == sorted(omitted)
    assert 2 < len(set(omitted)) < 8
    for (earlier, later), (before, after) in zip(pairwise(read(model)), pairwise(omitted), strict=True):
        assert before != after or later.startswith(earlier.rpartition("user: ")[0])


@pytest.mark.parametrize("contexts", [(4000, 700), (700, 4000)])
async def test_both_answers_of_a_ballot_get_the_passages_that_fit_the_smaller_context(contexts):
    models = {name: Model(context=size) for name, size in zip(("current", "owner/small"), contexts, strict=True)}

    async def model(_, name):
        return models[name]

    with patch.object(Network, "model", model):
        async with member(Model(), Store(**dict(zip("abcd", POOLS, strict=True)))) as client:
            drawn = await pair(client, question=QUESTION)
    assert (len(drawn["sources"]), drawn["prompt"]) == (1, user(QUESTION))
    [first], [second] = map(read, models.values())
    assert first == second
    assert first.partition("user: ")[2] == shown(drawn["sources"]) + "\n"


@pytest.mark.parametrize("texts", [[CLUB["board"], "It was removed.", CLUB["library"]], []])
async def test_a_held_out_example_gets_its_own_passages_and_no_others(texts):
    model = Model(context=1000)
    async with member(model, held_out=tuple(Passage(title="", text=text).id for text in texts)) as client:
        sources = (await pair(client, held_out=True))["sources"]
    assert [one["excerpt"] for one in sources] == texts[::2]
    assert [one.partition("\nuser: ")[2] for one in read(model)] == [f"{shown(sources)}\n"] * 2


async def test_a_model_whose_own_name_ends_like_the_suffix_is_asked_as_before():
    model = Model(context=1000)

    async def any_name(self, name):
        return model

    with patch.object(Network, "model", any_name):
        async with served(model, calls=Store(**CLUB)) as url, aiohttp.ClientSession(url) as session:
            body = {"model": "club+documents", "messages": user(QUESTION), "truncation": "of another server"}
            reply = await (await session.post("/v1/chat/completions", json=body)).json()
    assert ("sources" in reply, read(model)) == (False, [f"user: {QUESTION}\n"])


async def test_passages_lower_the_default_temperature_only():
    model = Model(context=1000)
    async with member(model) as client:
        for question, fields in ((QUESTION, {}), (QUESTION, {"temperature": 0.9}), ("Hello", {})):
            await ask(client, user(question), guess=True, **fields)
    assert [one["sampling"].temperature for one in model.asked] == [0.3, 0.9, 1.0]


async def test_a_good_answer_cannot_cite_a_passage_that_it_does_not_have():
    async with member(Model()) as client:
        example = {"prompt": user(QUESTION), "chosen": "At 7 [1, 3], since [2024].", "passages": ["a" * 32, "b" * 32]}
        with pytest.raises(Refused, match=r"cites \[3\], but its last passage is \[2\]"):
            await client.call("/api/v1/submissions", examples=[example])
