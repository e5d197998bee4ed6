"""The gate, its calibration, and the other ways in which a request that searches is answered."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from unittest.mock import AsyncMock

import numpy as np
import pytest

from dcnr.answers.corrections.lookup import Correction, Corrections
from dcnr.answers.gate import calibration
from dcnr.answers.gate.calibration import Calibrations, Threshold
from dcnr.answers.gate.question import GateQuestion
from dcnr.answers.library import Library
from dcnr.answers.ports import ServingState
from dcnr.documents.grounding.prompt import GATE_QUESTION, SIMPLE_GATE_QUESTION
from dcnr.errors import NotInThisVersion, Unavailable
from dcnr.gateway.queue_places import PAGE_HEADER
from dcnr.inference.sampler import TokenQuery, penalized
from dcnr.inference_types import LENGTH, TokenLogprobs
from tests.answers.store import CLUB, Store
from tests.gateway.member import QUESTION, Refused, ask, member, read, user
from tests.gateway.serving import Model, Piece

YES, NO = b"YN"
SERVING = ServingState(weights="weights", constraints=True)
ANSWER, DECLINED = "It opens at 7.", "I could not find a sure answer in the documents."
CASES = [(user("answerable"), True), (user("open"), False)]
THRESHOLD = -2.0


@pytest.fixture(autouse=True)
def _two_cases(monkeypatch):
    monkeypatch.setattr(calibration, "calibration_cases", lambda: CASES)
    monkeypatch.setattr(calibration, "choose_threshold", lambda scores, _: sum(scores) / len(scores))


@dataclass(kw_only=True)
class Reader(Model):
    """Scores the cases around :data:`THRESHOLD`, and every gate with ``score``."""

    says: str = ANSWER
    context: int = 4000
    serving: ServingState = SERVING
    score: float = THRESHOLD - 0.1
    no_logprob: float = -1.0
    error: Exception | None = None
    cases: int = 0
    gates: list = field(default_factory=list)

    def stream(self, params):
        if params.max_tokens > 1 or self.go_on:
            return super().stream(params)
        return self._decide(bytes(params.prompt).decode(), params.cache_salt, params.constraint)

    async def _decide(self, text, cache_salt, constraint):
        if self.error:
            raise self.error
        if constraint:
            self.gates.append((text, cache_salt))
            bias = dict(constraint.logit_bias)
            token = YES if self.score + bias[YES] > bias[NO] else NO
            yield Piece(tokens=(token,), finish=LENGTH, untrusted_peer="p")
        else:
            self.cases += 1
            yes = self.no_logprob + THRESHOLD + (1 if "answerable" in text else -1)
            top = TokenLogprobs(token=NO, logprob=0, top_tokens=(NO, YES), top_logprobs=(self.no_logprob, yes))
            yield Piece(tokens=(NO,), logprobs=(top,), finish=LENGTH)


async def background():
    await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "calibration"))


async def calibrated(calibrations, model):
    calibrations.threshold(model)
    await background()
    return calibrations.threshold(model)


async def gate_state(client):
    return (await client.call("/api/v1/serving"))["gate"]


@asynccontextmanager
async def gated(model, store=None, **more):
    async with member(model, store, **more) as client:
        assert await gate_state(client) == "calibrating"
        await background()
        assert await gate_state(client) == "on"
        yield client


def outcome(reply):
    return reply["answer_type"], reply["choices"][0]["message"]["content"]


def finding(monkeypatch, **changes):
    find = Library.find

    async def changed(*arguments):
        return replace(await find(*arguments), **changes)

    monkeypatch.setattr(Library, "find", changed)


@pytest.mark.parametrize("threshold", [-7.5, 0.0, 3.0])
def test_the_sampler_replies_yes_exactly_above_the_threshold(threshold):
    params = GateQuestion((0,), yes=1, no=2).completion(threshold)
    query = TokenQuery(
        position=1, known=-1, logprobs=-1, sampling=params.sampling, logit_bias=params.constraint.logit_bias
    )
    rows = [np.float32([40, threshold + more, 0]) for more in (0.01, -0.01)]
    assert [penalized(row, query).argmax() for row in rows] == [1, 2]


@pytest.mark.trial
@pytest.mark.parametrize(
    ("score", "kind", "text"), [(-1.9, "documents", f"{ANSWER} [1]"), (-2.1, "declined", DECLINED)]
)
async def test_the_gate_decides_in_every_form_of_response(score, kind, text):
    model, name = Reader(score=score), "current+documents"
    async with gated(model) as person, person.official() as client:
        whole = await client.chat.completions.create(model=name, messages=user(QUESTION), n=2)
        chunks = [
            one async for one in await client.chat.completions.create(model=name, messages=user(QUESTION), stream=True)
        ]
        response = await client.responses.create(model=name, input=QUESTION)
        created, *_, done = [
            one async for one in await client.responses.create(model=name, input=QUESTION, stream=True)
        ]
    streamed = "".join(one.choices[0].delta.content or "" for one in chunks)
    assert [*(one.message.content for one in whole.choices), streamed, response.output_text] == [text] * 4
    for first in (whole, chunks[0], response, created.response):
        assert (first.answer_type, first.sources[0]["name"]) == (kind, "pool")
    for last in (whole, chunks[-1], response, done.response):
        assert (last.uncertified, last.system_fingerprint) == (["p"], "weights-class")
        assert [one["number"] for one in last.citations] == ([] if kind == "declined" else [1])
    assert whole.choices[1].citations == whole.citations
    annotated = whole.choices[1].message, response.output[0].content[0], done.response.output[0].content[0]
    assert [len(part.annotations or ()) for part in annotated] == [text.count("[1]")] * 3
    assert (len(model.gates), len(model.asked), whole.usage.completion_tokens) == (
        (4, 0, 0) if kind == "declined" else (4, 5, 30)
    )


async def test_the_gate_shares_the_persons_prefix_cache_also_during_a_vote():
    async with gated(model := Reader(score=0), voting=True) as client:
        await ask(client, user(QUESTION))
        with pytest.raises(Refused, match="vote is open"):
            await ask(client, user(QUESTION), logit_bias={"1": 1})
    text, salt = model.gates[0]
    assert read(model)[0].startswith(text.partition(GATE_QUESTION)[0])
    assert salt == model.asked[0]["cache_salt"]


async def test_the_gate_is_as_private_as_the_answer():
    model = Reader(score=0)
    async with gated(model, Store(**CLUB)) as client:
        model.privacies.clear()
        assert (await ask(client, user(QUESTION)))["answer_type"] == "documents"
    gate, answer = model.privacies
    assert (gate, gate.audience, bool(gate.person)) == (answer, "trusted", True)


async def test_a_request_has_a_place_in_the_queue_while_its_gate_waits_but_not_while_it_searches(monkeypatch):
    searching, found, find = asyncio.Event(), asyncio.Event(), Library.find

    async def slow_find(*arguments):
        searching.set()
        await found.wait()
        return await find(*arguments)

    async with gated(model := Reader()) as client:
        monkeypatch.setattr(Library, "find", slow_find)
        model.says, model.go_on = "", asyncio.Event()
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


async def test_a_waiting_gate_sends_keepalives_and_ends_with_its_client():
    async with gated(model := Reader(), limits={"http_silence_s": 0.01}) as client:
        model.says, model.go_on = "", asyncio.Event()
        body = {"model": "current+documents", "messages": user(QUESTION), "stream": True}
        async with client.session.post("/v1/chat/completions", json=body) as response:
            assert await response.content.readline() == b": waiting\n"
            await model.computes(1)
        await model.computes(0)
    assert [one["max_tokens"] for one in model.asked] == [1]


async def test_a_correction_comes_first_except_where_the_models_own_text_is_needed(monkeypatch):
    async def find(self, messages, sources):
        return Correction("c", "When?", "It closes at 21 [1].", "2025-01-02", (replace(sources[0], spans=()),))

    monkeypatch.setattr(Corrections, "find", find)
    monkeypatch.setattr("dcnr.completions.sandboxes.grammars.GrammarSandbox.check", AsyncMock())
    tools = {"tools": [{"type": "function", "function": {"name": "f"}}], "tool_choice": "none"}
    async with gated(model := Reader()) as client:
        reply = await ask(client, user(QUESTION))
        assert outcome(reply) == ("correction", "It closes at 21 [1].")
        assert reply["correction"] == {"id": "c", "question": "When?", "date": "2025-01-02"}
        assert [one["number"] for one in reply["citations"]] == [1]
        assert not model.asked
        for fields in (
            tools,
            {"logprobs": True},
            {"response_format": {"type": "json_object"}},
            {"continue_final_message": True},
        ):
            assert outcome(await ask(client, user(QUESTION), **fields)) == ("documents", ANSWER)
        assert (await ask(client, user(QUESTION), guess=True))["answer_type"] == "guess"
        assert not model.gates
        assert outcome(await ask(client, user(QUESTION), corrections=False)) == ("declined", DECLINED)


@pytest.mark.parametrize(
    ("score", "fallback", "expected", "gates"),
    [
        (THRESHOLD + 1.1, None, ("correction", "At noon."), 1),
        (THRESHOLD + 0.9, None, ("documents", f"{ANSWER} [1]"), 2),
        (THRESHOLD - 0.1, None, ("declined", DECLINED), 2),
        (THRESHOLD + 0.9, Correction("old", QUESTION, "At dawn.", "2024-01-02", ()), ("correction", "At dawn."), 1),
    ],
)
async def test_the_correction_of_a_similar_question_needs_a_clear_yes(monkeypatch, score, fallback, expected, gates):
    similar = Correction("c", "When is the pool open?", "At noon.", "2025-01-02", (), None, True, fallback)
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=similar))
    async with gated(model := Reader(score=score)) as client:
        assert outcome(await ask(client, user(QUESTION))) == expected
    assert len(model.gates) == gates
    assert f"When is the pool open?\nAt noon.\n\nQuestion: {QUESTION}" in model.gates[0][0]


async def test_the_correction_of_a_similar_question_is_not_served_without_a_gate(monkeypatch):
    similar = Correction("c", "When is the pool open?", "At noon.", "2025-01-02", (), is_doubtful=True)
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=similar))
    async with member(Reader(serving=ServingState())) as client:
        assert (await ask(client, user(QUESTION)))["answer_type"] == "documents"
    async with gated(model := Reader(score=0)) as client:
        model.error = NotInThisVersion("no replica supports logit_bias")
        assert (await ask(client, user(QUESTION)))["answer_type"] == "documents"


async def test_a_general_question_is_answered_without_the_excerpts_after_a_no(monkeypatch):
    finding(monkeypatch, may_be_general=True)
    async with gated(model := Reader()) as client:
        reply = await ask(client, user(QUESTION))
    assert (outcome(reply), reply["sources"], len(model.gates)) == (("general", ANSWER), [], 1)
    assert read(model)[0].endswith(f"user: {QUESTION}\n")
    assert reply["usage"]["prompt_tokens"] == len(model.asked[0]["prompt"])


async def test_without_excerpts_a_question_is_declined_in_its_language_unless_there_are_no_documents(monkeypatch):
    finding(monkeypatch, sources=[], needs_gate=True, may_be_general=False)
    async with member(model := Reader(), store := Store(**CLUB)) as client:
        reply = await ask(client, user("Wer ist der Trainer und wo wohnt er?"))
        assert (outcome(reply), model.asked) == (
            ("declined", "Ich konnte das in den Dokumenten nicht sicher finden."),
            [],
        )
        store.documents.clear()
        assert outcome(await ask(client, user(QUESTION))) == ("general", ANSWER)
        assert await gate_state(client) == "off"


async def test_nothing_is_declined_for_lack_of_room_constraints_or_an_index(monkeypatch):
    async with gated(model := Reader()) as client:
        model.context = 100
        assert outcome(await ask(client, user(QUESTION))) == ("guess", ANSWER)
        model.context, model.error = 4000, NotInThisVersion("too old")
        assert (await ask(client, user(QUESTION)))["answer_type"] == "documents"
        model.error = None
        monkeypatch.setattr(Library, "indexing", property(lambda self: self._updating is not None))
        assert (await ask(client, user(QUESTION)))["answer_type"] == "guess"


async def test_the_setting_keeps_the_requests_system_message_and_needs_no_search():
    messages = [{"role": "system", "content": "Be brief."}, *user(QUESTION)]
    async with member(model := Reader()) as client:
        reply = await ask(client, messages, model="current", community_prompt=True)
    assert reply["setting"]["today"][:4] in read(model)[0]
    assert read(model)[0].endswith(f"Be brief.\nuser: {QUESTION}\n")
    assert "sources" not in reply


async def test_a_greeting_starts_the_calibration():
    async with member(model := Reader()) as client:
        await ask(client, user("Hello!"))
        await background()
    assert model.cases == len(CASES)


async def test_a_threshold_is_measured_once_for_the_same_weights_and_cases(tmp_path, monkeypatch):
    async def measured(folder=tmp_path, **changes):
        model = Reader(serving=replace(SERVING, **changes))
        assert await calibrated(Calibrations(folder), model) == Threshold(THRESHOLD)
        return model.cases

    assert [await measured(), await measured()] == [2, 0]
    [file] = tmp_path.iterdir()
    for damaged in (b"", b"\xff", b"[]", b'{"threshold": NaN}', b'{"threshold": "1"}'):
        file.write_bytes(damaged)
        assert await measured() == 2
    assert await measured(file / "unwritable") == await measured(weights="weight") == 2
    monkeypatch.setattr(calibration, "calibration_cases", lambda: CASES[::-1])
    assert await measured() == 2


async def test_a_model_that_fails_the_hard_cases_gets_the_simple_question_and_confirms_no_correction(
    tmp_path, monkeypatch
):
    similar = Correction("c", "When is the pool open?", "At noon.", "2025-01-02", (), is_doubtful=True)
    monkeypatch.setattr(Corrections, "find", AsyncMock(return_value=similar))
    monkeypatch.setattr(calibration, "easy_calibration_cases", lambda: CASES * 2)
    monkeypatch.setattr(calibration, "choose_threshold", lambda scores, _: None if len(scores) == 2 else THRESHOLD)
    async with gated(model := Reader()) as client:
        assert outcome(await ask(client, user(QUESTION))) == ("declined", DECLINED)
        model.score = THRESHOLD + 10
        assert outcome(await ask(client, user(QUESTION))) == ("documents", f"{ANSWER} [1]")
    assert model.gates[0][0].endswith(f"{SIMPLE_GATE_QUESTION}\n")
    for cases in 6, 0:
        model = Reader()
        assert await calibrated(Calibrations(tmp_path), model) == Threshold(THRESHOLD, is_simple=True)
        assert model.cases == cases


@pytest.mark.parametrize(
    ("changes", "cases"),
    [
        ({"no_logprob": -6.0}, 1),
        ({"context": 10}, 0),
        ({"serving": replace(SERVING, constraints=False)}, 0),
        ({"serving": replace(SERVING, weights="replaced")}, 1),
        ({"chat_template": "<think>"}, 0),
    ],
)
async def test_an_unsuitable_model_gets_no_gate_and_hardly_a_request(changes, cases, monkeypatch):
    monkeypatch.setattr(calibration, "calibration_cases", lambda: [(user("<think>"), True)] * 2)
    model, calibrations = Reader(**changes), Calibrations(None)
    assert (await calibrated(calibrations, model), calibrations.state(model), model.cases) == (None, "off", cases)


async def test_calibration_uses_trusted_pnodes_is_retried_and_ends_on_a_busy_model(monkeypatch):
    monkeypatch.setattr(calibration, "_RETRY_S", 0)
    monkeypatch.setattr(asyncio, "sleep", pause := AsyncMock())
    model = Reader(serving=replace(SERVING, busy=True), error=Unavailable("lost"))
    assert await calibrated(calibrations := Calibrations(None), model) is None
    model.error = None
    assert (await calibrated(calibrations, model), pause.called) == (Threshold(THRESHOLD), True)
    assert {(privacy.audience, privacy.person) for privacy in model.privacies} == {("trusted", "")}
