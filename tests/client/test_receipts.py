"""Signed tokens, the reports of their receipts, and responses that are only released after their audit."""

import asyncio
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import pytest

from dcnr.client import receipts
from dcnr.client.connect import AsyncClient
from dcnr.completions.outputs import DECODING
from dcnr.completions.ports import Prompt
from dcnr.completions.request import CompletionParams
from dcnr.completions.text_stream import complete
from dcnr.errors import NotOwner, Unavailable, Unreachable, UsageError
from dcnr.gateway.ballots import answer_pair
from dcnr.inference_types import CONSTRAINTS
from dcnr.protocol import messages as m
from dcnr.protocol.inference import CHECKED, PENDING, UNCHECKED, WRONG, TokenSignature
from dcnr.roles.text_models import CachedGenerator
from dcnr.runtime.keys import PrivateKey
from dcnr.training.recipe import SIGNED_TOKENS
from dcnr.trust.responses import ANSWER, ResponseReceipt
from dcnr.trust.signatures import sign
from tests.client.test_inference import PROMPT, QUICK, Network, ask, drawn, news, replica, reported, tokens
from tests.gateway.serving import Model

KEY = PrivateKey(bytes(32))
LIMITS = replace(QUICK, response_silence_s=60.0, response_keepalive_s=0.001, heartbeat_interval_s=0.0)
FIRST = replica("a" * 32, audited=True, features=(SIGNED_TOKENS,))
SECOND = replica("b" * 32, audited=True, features=(SIGNED_TOKENS,))
OLD = replace(FIRST, features=())
BUSY = replica("trusted", waiting=9)


def honest(count=8, prompt=PROMPT, seed=3):
    text = list(prompt)
    for _ in range(count):
        text.append(drawn(text, seed))
    return text[len(prompt) :]


class Audited(Network):
    """Its PNodes sign their tokens, and its orchestrator recomputes them. ``FIRST`` applies ``lie`` to its third chunk before it signs
    that, and ``forge`` afterwards."""

    def __init__(self, *replicas, lie=None, forge=None, **state):
        super().__init__(*replicas)
        self.replicas = replace(self.replicas, **state)
        self.lie, self.forge, self.verdict = lie or {}, forge or {}, None
        self.answers[m.ReportAnswer] = self._audit

    async def call(self, message):
        await asyncio.sleep(0)
        return await super().call(message)

    def _audit(self, report):
        receipt = ResponseReceipt.from_bytes(report.receipt.body)
        right = list(receipt.tokens) == honest(len(receipt.tokens), receipt.prompt, receipt.sampling.seed)
        if not report.wait:
            return m.AnswerReported()
        return self.verdict or m.AnswerReported(result=CHECKED if right else WRONG)

    async def answer(self, addresses, question):
        said = []
        async for chunk in super().answer(addresses, question):
            cheats = addresses == FIRST.addresses and len(said) == 2
            sent = replace(chunk, **self.lie) if cheats else chunk
            said += sent.tokens
            if question.signed:
                signed = sign(KEY, ANSWER, ResponseReceipt.of(question, addresses[0], "c", 100, said).to_bytes())
                sent = replace(sent, signature=TokenSignature(key=KEY.key, signature=signed.signature, vocabulary=100))
            yield replace(sent, **self.forge) if cheats else sent

    @asynccontextmanager
    async def opened(self):
        async with self.client(LIMITS) as client, client.answers("it", audience="public") as answers:
            yield answers

    @property
    def signed(self):
        return [list(receipt.tokens) for receipt in reported(self)]


@pytest.mark.parametrize(
    ("cheat", "kept"),
    [
        ({"forge": {"signature": None}}, 2),
        ({"forge": {"tokens": (91,)}}, 2),
        ({"forge": {"logprobs": (m.TokenLogprobs(token=91, logprob=0.0),)}}, 2),
        ({"lie": {"tokens": (91,) * 7}}, 2),
        ({"lie": {"tokens": (99, 91)}}, 2),
        ({"lie": {"tokens": (100,)}}, 2),
        ({"lie": {"finish": "stop"}}, 3),
        ({"lie": {"finish": "length"}}, 3),
    ],
)
async def test_no_token_is_used_that_is_unsigned_or_after_the_end(cheat, kept):
    network = Audited(FIRST, BUSY, **cheat)
    async with network.opened() as answers:
        assert tokens(await ask(answers, stop=(99,))) == honest()
        assert answers.replicas.excludes(FIRST)
    assert network.signed == [honest(kept)]


@pytest.mark.parametrize("validate", [False, True])
@pytest.mark.parametrize("end", ["abort", "close", "cancel"])
async def test_the_newest_receipt_is_reported_however_a_response_ends(end, validate):
    network = Audited(FIRST, BUSY)
    network.breaks[FIRST.peer] = [(3, Unreachable("aborted") if end == "abort" else None)]
    async with (
        network.opened() as answers,
        aclosing(answers.stream(PROMPT, max_tokens=8, seed=3, validate=validate)) as stream,
    ):
        chunks = [await anext(stream) for _ in range(3)]
        if end == "abort":
            assert tokens(chunks + [chunk async for chunk in stream]) == honest()
        if end == "cancel":
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(stream), 0.001)
    assert network.signed == [honest(3)]


async def test_receipts_go_to_the_orchestrator_that_has_named_the_replicas():
    subscribed, owner = Audited(FIRST), Audited()
    subscribed.answers[m.ReadSession] = NotOwner("the other one owns it")
    subscribed.answers[m.SessionQuery] = owner.answers[m.ReadSession] = m.SessionList(sessions=())
    toolkit = replace(subscribed.toolkit(), open_calls={"a:1": subscribed, "b:1": owner}.get)
    async with AsyncClient("a:1,b:1", toolkit, LIMITS) as client, client.answers("it", audience="public") as answers:
        await answers.model()
        await client.expect(m.ReadSession(session="s"), m.SessionList)
        assert client.address == "b:1"
        assert tokens(await ask(answers, validate=True)) == honest()
        assert (subscribed.signed, owner.signed) == ([honest()], [])

        subscribed.answers[m.ReportAnswer] = Unreachable("it is gone")
        await ask(answers, validate=True)
        assert owner.signed == [honest()]


async def test_a_long_response_is_reported_while_it_runs(monkeypatch):
    monkeypatch.setattr(receipts, "_INTERIM_TOKENS", 1)
    network = Audited(FIRST)
    async with network.opened() as answers:
        await ask(answers)
    assert network.signed == [honest(1), honest(4), honest(8)]


@pytest.mark.parametrize(("lie", "result"), [({}, PENDING), ({"tokens": (91,)}, WRONG)])
async def test_the_audit_of_a_beginning_can_only_mark_a_response_as_wrong(lie, result, monkeypatch):
    monkeypatch.setattr(receipts, "_INTERIM_TOKENS", 4)
    network = Audited(FIRST, lie=lie)
    async with network.opened() as answers, aclosing(answers.stream(PROMPT, max_tokens=8, seed=3)) as stream:
        chunks = [await anext(stream) for _ in range(5)]
        await news()
        assert chunks[0].check.result == result


async def test_a_response_fails_over_if_a_later_stage_is_distrusted():
    network = Audited(split := replace(FIRST, later_stages=("middle",)), BUSY)
    async with network.opened() as answers, aclosing(answers.stream(PROMPT, max_tokens=8)) as stream:
        await anext(stream)
        network.tell(split, BUSY, distrusted=("middle",))
        await news()
        assert {chunk.peer async for chunk in stream} == {BUSY.peer}


@pytest.mark.parametrize(
    ("lie", "most", "result"), [({}, 1, CHECKED), ({"tokens": (91,)}, 1, WRONG), ({}, 0, UNCHECKED)]
)
async def test_without_validation_the_verdict_follows_the_tokens(lie, most, result, monkeypatch):
    monkeypatch.setattr(receipts, "_FOLLOWED_MOST", most)
    network = Audited(FIRST, lie=lie)
    async with network.opened() as answers:
        assert {(check := chunk.check).result async for chunk in answers.stream(PROMPT, max_tokens=8)} == {PENDING}
        await news()
        assert (check.result, len(network.signed)) == (result, 1)


async def test_a_response_that_is_held_back_tells_its_place_and_then_that_it_has_left_the_queue():
    class Queued(Audited):
        async def answer(self, addresses, question):
            yield m.Answered(queue_place=3)
            async for chunk in super().answer(addresses, question):
                yield chunk

    async with Queued(FIRST).opened() as answers:
        chunks = await ask(answers, validate=True)
    assert [(chunk.queue_place, chunk.tokens) for chunk in chunks[:2]] == [(3, ()), (DECODING, ())]


async def test_no_check_stays_pending_after_its_client_is_closed():
    network = Audited(FIRST)
    network.verdict = m.AnswerReported(result=PENDING)
    async with network.opened() as answers:
        check = (await ask(answers))[0].check
    assert check.result == UNCHECKED


@pytest.mark.parametrize("first", [FIRST, OLD])
@pytest.mark.parametrize("rule", [False, True])
async def test_a_wrong_response_is_never_released_and_waits_for_another_replica(rule, first):
    network = Audited(first, lie={"tokens": (91,)}, validate=rule)
    async with network.opened() as answers:
        asking = asyncio.create_task(ask(answers, validate=not rule, prompt_logprobs=True))
        while not network.questions:
            await news()
        network.tell(reason="it is being split anew")
        await news()
        await news()
        network.tell(SECOND)
        chunks = await asking
    assert tokens(chunks) == honest()
    assert sum(len(chunk.prompt_logprobs) for chunk in chunks) == len(PROMPT) - 1
    assert {(chunk.peer, chunk.check.result) for chunk in chunks if chunk.tokens} == {(SECOND.peer, CHECKED)}


@pytest.mark.parametrize("meanwhile", [m.AnswerReported(result=PENDING), Unavailable("it restarts")])
async def test_only_keepalives_come_until_the_verdict(meanwhile):
    network = Audited(FIRST)
    network.verdict = meanwhile
    async with network.opened() as answers:
        stream = answers.stream(PROMPT, max_tokens=8, seed=3, validate=True)
        assert not tokens([await anext(stream) for _ in range(12)])
        network.verdict = None
        assert tokens([chunk async for chunk in stream]) == honest()


@pytest.mark.parametrize(
    ("unaudited", "verdict", "why"),
    [
        ("certify a PNode", None, "certify a PNode"),
        ("", m.AnswerReported(result=UNCHECKED, reason="it is too long"), "it is too long"),
        ("", m.AnswerReported(), "the orchestrator is too old"),
    ],
)
async def test_if_nothing_can_check_a_trusted_replica_answers_or_the_request_fails(unaudited, verdict, why):
    first = replace(FIRST, unaudited=unaudited)
    alone, beside = Audited(first, unaudited=unaudited), Audited(first, BUSY, unaudited=unaudited)
    alone.verdict = beside.verdict = verdict
    async with alone.opened() as answers:
        with pytest.raises(Unavailable, match=f"cannot be validated: {why}"):
            await ask(answers, validate=True)
    assert len(alone.questions) == (0 if unaudited else 1)
    async with beside.opened() as answers:
        assert {chunk.peer for chunk in await ask(answers, validate=True) if chunk.tokens} == {BUSY.peer}


@pytest.mark.parametrize("after", [0, 4])
async def test_a_request_that_an_untrusted_replica_calls_invalid_is_answered_elsewhere(after):
    network = Audited(FIRST, BUSY, lie={"tokens": (91,)})
    network.breaks[FIRST.peer] = [(after, UsageError("a pretext"))]
    async with network.opened() as answers:
        assert tokens(await ask(answers, validate=True)) == honest()


@pytest.mark.parametrize("replicas", [(FIRST,), (FIRST, SECOND), (FIRST, BUSY)])
async def test_an_invalid_request_fails_if_no_other_replica_accepts_it_and_delays_no_later_one(replicas):
    network = Audited(*replicas)
    network.breaks = {one.peer: [(0, UsageError("the grammar is invalid"))] for one in replicas}
    async with network.opened() as answers:
        with pytest.raises(UsageError, match="the grammar is invalid"):
            await ask(answers)
        assert len(network.questions) == len(replicas)
        assert not answers._chooser._failures


async def test_a_disproved_rejection_does_not_end_a_request_that_waits_for_a_spare():
    network = Audited(FIRST, BUSY)
    network.breaks = {FIRST.peer: [(0, UsageError("a pretext"))], BUSY.peer: [(3, Unreachable("it is lost"))]}
    async with network.opened() as answers:
        stream = answers.stream(PROMPT, max_tokens=8, seed=3)
        chunks = [await anext(stream) for _ in range(3)]
        network.tell(FIRST, replica("spare", state="loading"))
        await news()
        wait_for_change = answers.replicas.changed

        async def load_spare(within_s):
            network.tell(FIRST, replica("spare"))
            await wait_for_change(within_s)

        answers.replicas.changed = load_spare
        assert tokens(chunks + [chunk async for chunk in stream]) == honest()


@pytest.mark.parametrize("serves_others", [False, True])
async def test_a_replica_that_calls_every_request_invalid_is_reported(serves_others):
    network = Audited(FIRST)
    async with network.opened() as answers:
        for _ in range(3):
            network.breaks[FIRST.peer] = [(0, UsageError("a pretext"))]
            with pytest.raises(UsageError):
                await ask(answers)
            if serves_others:
                await ask(answers)
        await news()
    assert any(one.avoid for one in network.asked if isinstance(one, m.FollowReplicas)) != serves_others


@pytest.mark.parametrize(
    "fields",
    [{"prompt": (90,)}, {"prompt": PROMPT, "stop": (0,), "constraint": m.Constraint(grammar='start: "a"')}],
)
async def test_requests_that_may_be_invalid_get_no_replica_reported(fields):
    network = Audited(replace(FIRST, features=(SIGNED_TOKENS, CONSTRAINTS)))
    network.breaks[FIRST.peer] = [(0, UsageError("it is invalid"))] * 3
    async with network.opened() as answers:
        for _ in range(3):
            with pytest.raises(UsageError, match="it is invalid"):
                await anext(answers.stream(**fields))
        await news()
    assert not any(one.avoid for one in network.asked if isinstance(one, m.FollowReplicas))


@pytest.mark.parametrize("state", ["ready", "loading"])
async def test_a_replica_that_nothing_can_audit_does_not_stop_the_validation_of_others(state):
    odd = replace(FIRST, serving_class="own", unaudited="none has the class own")
    network = Audited(odd, replace(SECOND, state=state), unaudited=odd.unaudited)
    async with network.opened() as answers:
        await answers.model()
        asking = asyncio.create_task(ask(answers, validate=True))
        await news()
        network.tell(odd, SECOND)
        assert tokens(await asking) == honest()
    assert len(network.questions) == 1


async def test_wrong_responses_at_once_do_not_make_a_first_stage_count_as_unreachable():
    network = Audited(FIRST, BUSY, lie={"tokens": (91,)}, validate=True)
    async with network.opened() as answers:
        await asyncio.gather(ask(answers), ask(answers))
    assert len(network.signed) == 2
    assert not any(one.avoid for one in network.asked if isinstance(one, m.FollowReplicas))


async def served_model(answers):
    model = Model(context=40)
    model.stream = CachedGenerator(answers=answers, model=await answers.model()).stream
    return model


@pytest.mark.parametrize(("first", "generated"), [(FIRST, 5), (OLD, 30)])
async def test_a_stop_string_ends_a_response_that_is_held_back(first, generated):
    network, text = Audited(first), bytes(honest()).decode()
    params = CompletionParams(
        prompt=PROMPT, max_tokens=30, sampling=m.Sampling(), seed=3, stop=(text[3:5],), validate=True
    )
    async with network.opened() as answers:
        assert "".join([chunk.text async for chunk in complete(await served_model(answers), params)]) == text[:3]
    assert network.signed == [honest(generated)]


@pytest.mark.parametrize("lengths", [(4, 9), (9, 4)])
@pytest.mark.parametrize("lie", [{}, {"tokens": (91,)}])
async def test_both_answers_of_a_ballot_are_checked_at_the_length_of_the_longer_one(lengths, lie, monkeypatch):
    monkeypatch.setattr("secrets.randbits", lambda _: 3)
    networks, text = (Audited(FIRST, BUSY, lie=lie), Audited(SECOND)), bytes(honest(9)).decode()
    prompts = [Prompt(tokens=PROMPT, stop=(text[length - 1],)) for length in lengths]
    async with networks[0].opened() as one, networks[1].opened() as other:
        pair = await answer_pair([await served_model(each) for each in (one, other)], prompts, 30, vote="7")
    assert [answer.text for answer in pair] == [text[: length - 1] for length in lengths]
    for network in networks:
        assert len(network.signed[0]) in (9, 10)  # One side is a token ahead.
        assert {(one.required, one.ballot) for one in network.asked if isinstance(one, m.ReportAnswer)} == {(True, "7")}
