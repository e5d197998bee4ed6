"""The pointer, and the other ways in which a request that searches is answered."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import product
from unittest.mock import AsyncMock

import numpy as np
import pytest

from dcnr.compute.inference.sampler import TokenQuery, penalized
from dcnr.documents.content.passages import Passage
from dcnr.errors import ComputeError, NotInThisVersion, Unavailable
from dcnr.gateway.answers.corrections.lookup import Correction, Corrections
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.pointer import Pointer
from dcnr.gateway.answers.ports import ServingState
from dcnr.gateway.queue_places import PAGE_HEADER
from dcnr.model.requests import LENGTH
from tests.gateway.answers.store import CLUB, Store
from tests.gateway.member import Refused, ask, events, member, read, user
from tests.gateway.scripted import Scripted
from tests.gateway.serving import Model, Piece

MODEL, QUESTION = "current+documents", "When does the swimming pool in Mill Street close?"
"""The search finds the pool for it, and far behind that the library."""
OWN_WORDS = "It closes at 21."
FOUND, SEARCHED = "From the documents:", "The search found this text:"
NOT_SURE = "I could not find a sure answer in the documents. The nearest text:"
SIMILAR = Correction("c", "When is the pool closed?", "At noon.", "2025-01-02", (), is_doubtful=True)


def reader(points="A", **changes):
    return Model(**{"says": OWN_WORDS, "points": points, "context": 4000} | changes)


def quoting(lead_in, *names):
    """The answer that quotes these documents of :data:`CLUB`."""
    blocks = [lead_in]
    for number, name in enumerate(names, 1):
        url = f"https://chat.example.org/#/documents/{Passage(title='', text=CLUB[name]).id}"
        blocks += [f"> {CLUB[name]}", f"— [{name}]({url}) [{number}]"]
    return "\n\n".join(blocks)


def outcome(reply):
    """A reply's type, and its text without the mark."""
    return reply["answer_type"], reply["choices"][0]["message"]["content"].replace("**", "")


OF_SEARCH = "documents", quoting(SEARCHED, "pool")


@pytest.mark.parametrize("bias", [-7.5, 0.0, 5.0])
def test_the_sampler_replies_with_a_letter_exactly_if_that_leads_by_the_bias(bias):
    params = Pointer((0,), {0: 1, None: 2}).completion({0: 0.0, None: bias})
    query = TokenQuery(
        position=1, known=-1, logprobs=-1, sampling=params.sampling, logit_bias=params.constraint.logit_bias
    )
    rows = [np.float32([40, bias + more, 0]) for more in (0.01, -0.01)]
    assert [penalized(row, query).argmax() for row in rows] == [1, 2]


@pytest.mark.parametrize(
    ("points", "kind", "lead_in", "names"),
    [
        ("A", "documents", FOUND, ["pool"]),
        ("B", "documents", FOUND, ["library", "pool"]),
        ("XB", "declined", NOT_SURE, ["pool"]),
    ],
)
async def test_the_models_choice_is_quoted_in_every_form_of_response(points, kind, lead_in, names):
    async with member(model := reader(points, untrusted_peer="p")) as client:
        whole = await ask(client, user(QUESTION), n=2)
        chunks = await events(client, "/v1/chat/completions", messages=user(QUESTION))
        response = await client.call("/v1/responses", model=MODEL, input=QUESTION)
        created, *_, done = await events(client, "/v1/responses", input=QUESTION)
    text, part = whole["choices"][1]["message"]["content"], response["output"][0]["content"][0]
    assert outcome(whole) == (kind, quoting(lead_in, *names))
    assert "".join(chunk["choices"][0]["delta"].get("content", "") for chunk in chunks) == part["text"] == text
    for first in (whole, chunks[0], response, created["response"]):
        assert (first["answer_type"], first["generated"], first["lead_in"]) == (kind, False, lead_in)
        assert [quote["label"] for quote in first["quotes"]] == names
        assert [source["name"] for source in first["sources"]][: len(names)] == names
    for last in (whole, chunks[-1], response, done["response"]):
        assert (last["uncertified"], last["system_fingerprint"]) == (["p"], "weights-class")
        assert [citation["number"] for citation in last["citations"]] == [1, 2][: len(names)]
        assert last["quotation"]["passages"] == [quote["passages"][0] for quote in whole["quotes"]]
    in_chats = [*(choice["message"] for choice in whole["choices"]), chunks[-1]["choices"][0]["delta"]]
    annotations = [[entry["url_citation"] for entry in message["annotations"]] for message in in_chats]
    for citations in (*annotations, part["annotations"], done["response"]["output"][0]["content"][0]["annotations"]):
        cited = [(citation["title"], text[citation["start_index"] : citation["end_index"]]) for citation in citations]
        assert cited == list(zip(names, ("[1]", "[2]"), strict=False))
    assert chunks[0]["event"]["data"]["document"] == [source["excerpt"] for source in whole["sources"]]
    assert (len(model.pointed), model.asked, whole["usage"]["total_tokens"]) == (8 if "**" in text else 4, [], 0)


@pytest.mark.parametrize(
    "changes",
    [
        {"serving": ServingState(replicas=0)},
        {"serving": ServingState(replicas=0, progress=0.5)},
        {"points": ""},
        {"context": 200},
    ],
    ids=["no replica", "loading", "no constraints", "short context"],
)
async def test_the_searchs_quote_is_the_answer_if_the_model_cannot_be_asked(changes):
    async with member(model := reader(**changes)) as client:
        reply = await ask(client, user(QUESTION))
        searched = await client.call("/api/v1/search", query=QUESTION, excerpts=True)
    assert (outcome(reply), model.pointed, model.asked) == (OF_SEARCH, [], [])
    assert all(reply[name] == searched[name] for name in ("lead_in", "quotes", "sources"))


@dataclass(kw_only=True)
class Failing(Model):
    def stream(self, params):
        raise self.fails


@pytest.mark.parametrize("error", [Unavailable("lost"), NotInThisVersion("too old"), ComputeError("it has crashed")])
async def test_the_searchs_quote_is_the_answer_if_the_pointer_fails(error):
    async with member(Failing(points="B", context=4000, fails=error)) as client:
        assert outcome(await ask(client, user(QUESTION))) == OF_SEARCH


@dataclass(kw_only=True)
class Stalling(Model):
    """Computes nothing until ``go_on`` is set."""

    waits: int = 0

    async def stream(self, params):
        self.waits += 1
        self.open += 1
        self._news.set()
        try:
            await self.go_on.wait()
        finally:
            self.open -= 1
            self._news.set()
        yield Piece(tokens=(ord("A"),), finish=LENGTH)


def stalling():
    return Stalling(points="A", context=4000, go_on=asyncio.Event())


@pytest.fixture
def _quick_polls(monkeypatch):
    monkeypatch.setattr("dcnr.gateway.pending_answer._POLL_S", 0.01)


SHORT_SILENCE = {"response_silence_s": 0.04, "response_keepalive_s": 0.01}


@pytest.mark.usefixtures("_quick_polls")
async def test_a_lost_replica_is_not_waited_for():
    async with member(model := stalling(), limits={"response_silence_s": 3600}) as client:
        asking = asyncio.create_task(ask(client, user(QUESTION)))
        await model.computes(1)
        model.serving = replace(model.serving, replicas=0)
        assert (outcome(await asking), model.open) == (OF_SEARCH, 0)


@pytest.mark.usefixtures("_quick_polls")
async def test_a_silent_replica_is_waited_for_once(monkeypatch):
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=SIMILAR))
    async with member(model := stalling(), limits=SHORT_SILENCE) as client:
        assert outcome(await ask(client, user(QUESTION))) == OF_SEARCH
    assert (model.waits, model.open) == (1, 0)


@pytest.mark.usefixtures("_quick_polls")
async def test_the_pointer_waits_for_its_turn_in_the_fair_queue_with_keepalives():
    limits = SHORT_SILENCE | {"response_silence_s": 0.3, "http_silence_s": 0.1, "max_num_seqs": 1}
    async with member(model := reader(go_on=asyncio.Event()), limits=limits) as client:
        others = asyncio.create_task(ask(client, user("Hello"), model="current", n=2))
        await model.computes(2)
        body = {"model": MODEL, "messages": user(QUESTION), "stream": True}
        async with client.session.post("/v1/chat/completions", json=body) as response:
            for _ in range(5):
                assert await response.content.readuntil(b"\n\n") == b": waiting\n\n"
            model.go_on.set()
            assert FOUND.encode() in await response.content.read()
        await others


async def test_a_waiting_pointer_ends_with_its_client():
    async with member(model := stalling(), limits={"http_silence_s": 0.01, "response_silence_s": 3600}) as client:
        body = {"model": MODEL, "messages": user(QUESTION), "stream": True}
        async with client.session.post("/v1/chat/completions", json=body):
            await model.computes(1)
        await model.computes(0)


async def test_a_request_has_a_place_in_the_queue_while_its_pointer_waits_but_not_while_it_searches(monkeypatch):
    searching, found, find = asyncio.Event(), asyncio.Event(), Library.find

    async def slow_find(*arguments):
        searching.set()
        await found.wait()
        return await find(*arguments)

    monkeypatch.setattr(Library, "find", slow_find)
    async with member(model := stalling()) as client:
        client.session.headers[PAGE_HEADER] = "page"
        asking = asyncio.create_task(ask(client, user(QUESTION)))
        await searching.wait()
        places = [(await client.call("/api/v1/serving"))["place"]]
        found.set()
        await model.computes(1)
        places.append((await client.call("/api/v1/serving"))["place"])
        model.go_on.set()
        await asking
        places.append((await client.call("/api/v1/serving"))["place"])
    assert places == [0, 1, 0]


async def test_a_short_context_gets_the_first_quotes():
    store = Store(**{town: f"The swimming pool in {town} closes at 21." + " It is warm." * 8 for town in "PQRSTU"})
    async with member(model := reader("EDCBA"), store) as client:
        for model.context in (4000, 700):
            assert (await ask(client, user(QUESTION)))["lead_in"] == FOUND
    whole, short = (prompt.count(" closes at 21.") for prompt in model.pointed)
    assert whole == 5 > short > 0
    assert len(model.pointed[1]) < 700


@pytest.mark.parametrize(
    ("thinking", "lead_in"),
    [("{% if enable_thinking is false %}<think></think>{% endif %}", FOUND), ("<think>", SEARCHED)],
)
async def test_a_reasoning_model_points_if_its_reasoning_can_be_turned_off(thinking, lead_in):
    template = "{% for message in messages %}{{ message.content }}\n{% endfor %}" + thinking
    async with member(Scripted(script=["unused"], points="A", chat_template=template)) as client:
        reply = await ask(client, user(QUESTION), chat_template_kwargs={"enable_thinking": True})
    assert outcome(reply) == ("documents", quoting(lead_in, "pool"))


async def test_the_pointer_is_as_private_as_the_models_own_words_and_works_during_a_vote(monkeypatch):
    salts, stream = [], Model.stream
    monkeypatch.setattr(Model, "stream", lambda self, params: salts.append(params.cache_salt) or stream(self, params))
    async with member(model := reader(), voting=True) as client:
        assert (await ask(client, user(QUESTION)))["lead_in"] == FOUND
        await ask(client, user(QUESTION), guess=True)
        with pytest.raises(Refused, match="vote is open"):
            await ask(client, user(QUESTION), guess=True, logit_bias={"1": 1})
    pointer, mark, own_words = model.privacies
    assert (pointer, mark, pointer.audience, bool(pointer.person)) == (own_words, own_words, "trusted", True)
    assert salts[0] == salts[1] == salts[2] != ""


async def test_an_invalid_setting_is_refused_before_the_model_points():
    async with member(model := reader()) as client:
        with pytest.raises(Refused, match=r"^400 .*temperature"):
            await ask(client, user(QUESTION), temperature=-1, stream=True)
    assert not model.pointed


async def test_a_correction_comes_first_and_needs_no_replica(monkeypatch):
    async def find(self, messages, sources):
        return Correction("c", "When?", "It closes at 21 [1].", "2025-01-02", (replace(sources[0], spans=()),))

    monkeypatch.setattr(Corrections, "find", find)
    async with member(model := reader(serving=ServingState(replicas=0))) as client:
        reply = await ask(client, user(QUESTION))
        assert (outcome(reply), reply["generated"]) == (("correction", "It closes at 21 [1]."), False)
        assert reply["correction"] == {"id": "c", "question": "When?", "date": "2025-01-02"}
        assert [citation["number"] for citation in reply["citations"]] == [1]
        assert outcome(await ask(client, user(QUESTION), corrections=False)) == OF_SEARCH
        assert "quotes" not in await client.call("/api/v1/search", query=QUESTION, excerpts=True)
    assert not model.asked


@dataclass(kw_only=True)
class Judge(Model):
    """Points at what ``choose`` returns for a pointer's question."""

    choose: Callable[[str], str]

    def stream(self, params):
        self.points = self.choose(bytes(params.prompt).decode().rpartition("Question: ")[2].partition("\n")[0])
        return super().stream(params)


class Hesitant(Model):
    """Prefers A to X by a logit of 5."""

    def stream(self, params):
        biases = dict(params.constraint.logit_bias)
        self.points = "X" if biases[ord("X")] > biases[ord("A")] + 5 else "A"
        return super().stream(params)


@pytest.mark.parametrize(("kind", "is_marked"), [(Model, True), (Hesitant, False)])
async def test_a_sentence_is_only_marked_if_the_model_is_very_sure(kind, is_marked):
    async with member(kind(points="A", context=4000)) as client:
        reply = await ask(client, user(QUESTION))
    assert (outcome(reply), "**" in reply["quotes"][0]["text"]) == (("documents", quoting(FOUND, "pool")), is_marked)


def careful(question):
    return "B" if "pool" in question else "X" if "meeting" in question else "A"


@pytest.mark.parametrize(
    ("choose", "is_served"),
    [
        (careful, True),
        (lambda question: careful(question).replace("B", "X"), False),
        (lambda question: "B" if "pool" in question else "A", False),
        (lambda question: "B" if "pool" in question else "XB", False),
        (lambda _: "A", False),
        (lambda _: "B", False),
    ],
    ids=["confirms", "rejects", "matches words", "overlooks the decoy", "always A", "always B"],
)
async def test_the_correction_of_a_similar_question_needs_a_model_that_passes_the_controls(
    monkeypatch, choose, is_served
):
    older = Correction("old", QUESTION, "At dawn.", "2024-01-02", ())
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=replace(SIMILAR, fallback=older)))
    async with member(model := Judge(points="A", context=4000, choose=choose)) as client:
        assert outcome(await ask(client, user(QUESTION))) == ("correction", "At noon." if is_served else "At dawn.")
    assert "Passage B: When is the pool closed? At noon." in model.pointed[0]


async def test_a_model_that_guesses_confirms_with_one_of_its_18_sequences_of_replies(monkeypatch):
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=SIMILAR))
    model, served = Judge(points="A", context=4000, choose=lambda _: next(replies, "A")), []
    async with member(model, limits={"person_requests_per_minute": 10**6}) as client:
        for letters in product("ABX", "ABX", "AB"):
            replies = iter(letters)
            served.append((await ask(client, user(QUESTION)))["answer_type"] == "correction")
    assert sum(served) == 1


async def test_the_correction_of_a_similar_question_is_not_served_without_a_replica(monkeypatch):
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=SIMILAR))
    async with member(Judge(points="A", context=4000, choose=careful, serving=ServingState(replicas=0))) as client:
        assert outcome(await ask(client, user(QUESTION))) == OF_SEARCH


async def test_programs_and_explain_get_the_models_own_words_from_the_excerpts(monkeypatch):
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=replace(SIMILAR, is_doubtful=False)))
    monkeypatch.setattr("dcnr.compute.completions.sandboxes.grammars.GrammarSandbox.check", AsyncMock())
    async with member(model := reader()) as client:
        for fields in (
            {"tools": [{"type": "function", "function": {"name": "f"}}], "tool_choice": "none"},
            {"logprobs": True},
            {"response_format": {"type": "json_object"}},
            {"continue_final_message": True},
        ):
            reply = await ask(client, user(QUESTION), **fields)
            assert (outcome(reply), reply["generated"], "quotes" in reply) == (("documents", OWN_WORDS), True, False)
        reply = await ask(client, user(QUESTION), guess=True)
    assert (outcome(reply), reply["generated"]) == (("guess", f"{OWN_WORDS} [1]"), True)
    assert reply["usage"]["prompt_tokens"] == len(model.asked[-1]["prompt"])
    assert all("It opens at 7 and closes at 21." in prompt for prompt in read(model))
    assert not model.pointed


@pytest.mark.parametrize(
    ("question", "kind"),
    [
        ("Summarize what we know about the pool.", "documents"),
        ("Translate into French: Good morning.", "general"),
        ("Who invented quantum gravity?", "general"),
    ],
)
async def test_summaries_translations_and_general_questions_are_generated(question, kind):
    async with member(model := reader()) as client:
        reply = await ask(client, user(question))
    assert (reply["answer_type"], reply["generated"], bool(reply["sources"])) == (kind, True, kind == "documents")
    assert (outcome(reply)[1].startswith(OWN_WORDS), model.pointed) == (True, [])


async def test_a_question_is_declined_in_its_language_unless_there_are_no_documents():
    async with member(model := reader("X"), store := Store(**CLUB)) as client:
        kind, text = outcome(await ask(client, user("Wer ist unser Trainer und wo wohnt er?")))
        assert (kind, model.asked) == ("declined", [])
        assert text.startswith("Ich konnte das in den Dokumenten nicht sicher finden.")
        store.documents.clear()
        assert outcome(await ask(client, user(QUESTION))) == ("general", OWN_WORDS)
        assert (await client.call("/api/v1/serving"))["gate"] == "on"


async def test_the_setting_keeps_the_requests_system_message_and_needs_no_search():
    messages = [{"role": "system", "content": "Be brief."}, *user(QUESTION)]
    async with member(model := reader()) as client:
        reply = await ask(client, messages, model="current", community_prompt=True)
    assert reply["setting"]["today"][:4] in read(model)[0]
    assert read(model)[0].endswith(f"Be brief.\nuser: {QUESTION}\n")
    assert "sources" not in reply
