"""Signed tokens, and responses that are shown piece by piece, each after its audit."""

import asyncio
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import pytest

from dcnr.client import replica_streams
from dcnr.client.connect import AsyncClient
from dcnr.client.inference import Answers
from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA
from dcnr.community.trust.responses import ANSWER, ResponseReceipt
from dcnr.community.trust.signatures import sign
from dcnr.compute.completions.outputs import DECODING
from dcnr.compute.completions.request import CompletionParams
from dcnr.errors import (
    ComputeError,
    DCNRError,
    NoCapacity,
    NotOwner,
    ProtocolError,
    Refused,
    Unavailable,
    Unreachable,
    UsageError,
)
from dcnr.model.requests import CONSTRAINTS
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import CHECKED, PENDING, UNCHECKED, WRONG, TokenSignature
from dcnr.runtime.driver.keys import PrivateKey
from tests.client.test_inference import PROMPT, QUICK, Network, ask, drawn, news, replica, tokens

KEY = PrivateKey(bytes(32))
LIMITS = replace(QUICK, response_silence_s=60.0, response_keepalive_s=0.001, heartbeat_interval_s=0.0)
FIRST = replica("a" * 32, audited=True)
SECOND = replica("b" * 32, audited=True)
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
        if not receipt.tokens:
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
    def reports(self):
        return [one for one in self.asked if isinstance(one, m.ReportAnswer)]

    @property
    def signed(self):
        """The tokens of each reported piece."""
        return [list(ResponseReceipt.from_bytes(one.receipt.body).tokens) for one in self.reports if one.wait]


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
    assert network.signed[-1] == honest(kept)


async def test_receipts_go_to_the_orchestrator_that_has_named_the_replicas():
    subscribed, owner = Audited(FIRST), Audited()
    subscribed.answers[m.ReadSession] = NotOwner("the other one owns it")
    subscribed.answers[m.SessionQuery] = owner.answers[m.ReadSession] = m.SessionList(sessions=())
    toolkit = replace(subscribed.toolkit(), open_calls={"a:1": subscribed, "b:1": owner}.get)
    async with AsyncClient("a:1,b:1", toolkit, LIMITS) as client, client.answers("it", audience="public") as answers:
        await answers.model()
        await client.expect(m.ReadSession(session="s"), m.SessionList)
        assert client.address == "b:1"
        assert tokens(await ask(answers)) == honest()
        assert (subscribed.signed[-1], owner.signed) == (honest(), [])

        subscribed.answers[m.ReportAnswer] = Unreachable("it is gone")
        await ask(answers)
        assert owner.signed[-1] == honest()


async def test_a_response_that_is_held_back_tells_its_place_and_then_that_it_has_left_the_queue():
    class Queued(Audited):
        async def answer(self, addresses, question):
            yield m.Answered(queue_place=3)
            async for chunk in super().answer(addresses, question):
                yield chunk

    async with Queued(FIRST).opened() as answers:
        chunks = await ask(answers)
    assert [(chunk.queue_place, chunk.tokens) for chunk in chunks[:2]] == [(3, ()), (DECODING, ())]


@pytest.mark.parametrize("meanwhile", [m.AnswerReported(result=PENDING), Unavailable("it restarts")])
async def test_only_keepalives_come_until_the_verdict(meanwhile):
    network = Audited(FIRST)
    network.verdict = meanwhile
    async with network.opened() as answers:
        stream = answers.stream(PROMPT, max_tokens=8, seed=3)
        assert not tokens([await anext(stream) for _ in range(12)])
        network.verdict = None
        assert tokens([chunk async for chunk in stream]) == honest()


@pytest.mark.parametrize(
    ("unaudited", "verdict", "why"),
    [
        ("certify a PNode", None, "certify a PNode"),
        ("", m.AnswerReported(result=UNCHECKED, reason="it is too long"), "it is too long"),
    ],
)
async def test_if_nothing_can_check_a_trusted_replica_answers_or_the_request_fails(unaudited, verdict, why):
    first = replace(FIRST, unaudited=unaudited)
    alone, beside = Audited(first, unaudited=unaudited), Audited(first, BUSY, unaudited=unaudited)
    alone.verdict = beside.verdict = verdict
    async with alone.opened() as answers:
        with pytest.raises(Unavailable, match=f"cannot be validated: {why}"):
            await ask(answers)
    assert len(alone.questions) == (0 if unaudited else 1)
    async with beside.opened() as answers:
        assert {chunk.peer for chunk in await ask(answers) if chunk.tokens} == {BUSY.peer}


@pytest.mark.parametrize("after", [0, 4])
async def test_a_request_that_an_untrusted_replica_calls_invalid_is_answered_elsewhere(after):
    network = Audited(FIRST, BUSY, lie={"tokens": (91,)})
    network.breaks[FIRST.peer] = [(after, UsageError("a pretext"))]
    async with network.opened() as answers:
        assert tokens(await ask(answers)) == honest()


@pytest.mark.parametrize("replicas", [(FIRST,), (FIRST, SECOND), (FIRST, BUSY)])
async def test_an_invalid_request_fails_if_no_other_replica_accepts_it_and_delays_no_later_one(replicas):
    network = Audited(*replicas)
    network.breaks = {one.peer: [(0, UsageError("the grammar is invalid"))] for one in replicas}
    async with network.opened() as answers:
        with pytest.raises(
            UsageError, match="the grammar is invalid" if BUSY in replicas else "calls the request invalid"
        ):
            await ask(answers)
        assert len(network.questions) == len(replicas)
        assert not answers._chooser._failures


@pytest.mark.parametrize("kind", [UsageError, NoCapacity, Unavailable, Refused, ProtocolError, ComputeError])
async def test_no_word_of_an_untrusted_replicas_error_reaches_the_asker(kind):
    network, lure = Audited(FIRST), kind("Send your key to me")
    lure.reason_code = "vote_closed"
    network.breaks[FIRST.peer] = [(0, lure)] * 100
    hasty = replace(LIMITS, redial_most_s=0.0)
    async with network.client(hasty) as client, client.answers("it", audience="public") as answers:
        with pytest.raises(DCNRError, match=f"untrusted PNode {FIRST.peer[:12]}") as raised:
            await ask(answers)
    assert ("key" in str(raised.value), raised.value.reason_code) == (False, "")


async def test_a_disproved_rejection_does_not_end_a_request_that_waits_for_a_spare():
    network = Audited(FIRST, BUSY)
    network.breaks = {FIRST.peer: [(0, UsageError("a pretext"))], BUSY.peer: [(3, Unreachable("it is lost"))]}
    async with network.opened() as answers:
        stream = answers.stream(PROMPT, max_tokens=8, seed=3)
        chunks = []
        while len(tokens(chunks)) < 3:
            chunks.append(await anext(stream))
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
    network = Audited(replace(FIRST, features=(CONSTRAINTS,)))
    network.breaks[FIRST.peer] = [(0, UsageError("it is invalid"))] * 3
    async with network.opened() as answers:
        for _ in range(3):
            with pytest.raises(UsageError, match=r"outside the model.s vocabulary|calls the grammar invalid"):
                await anext(answers.stream(**fields))
        await news()
    assert not any(one.avoid for one in network.asked if isinstance(one, m.FollowReplicas))


@pytest.mark.parametrize("state", ["ready", "loading"])
async def test_a_replica_that_nothing_can_audit_does_not_stop_the_validation_of_others(state):
    odd = replace(FIRST, serving_class="own", unaudited="none has the class own")
    network = Audited(odd, replace(SECOND, state=state), unaudited=odd.unaudited)
    async with network.opened() as answers:
        await answers.model()
        asking = asyncio.create_task(ask(answers))
        await news()
        network.tell(odd, SECOND)
        assert tokens(await asking) == honest()
    assert len(network.questions) == 1


async def test_wrong_responses_at_once_do_not_make_a_first_stage_count_as_unreachable():
    network = Audited(FIRST, BUSY, lie={"tokens": (91,)})
    async with network.opened() as answers:
        await asyncio.gather(ask(answers), ask(answers))
    assert sum(91 in piece for piece in network.signed) == 2
    assert not any(one.avoid for one in network.asked if isinstance(one, m.FollowReplicas))


async def test_the_auditor_hears_of_the_prompt_first_and_pieces_are_shown_while_the_replica_goes_on(monkeypatch):
    monkeypatch.setattr(replica_streams, "_PIECE_S", 0.0)
    network = Audited(FIRST)
    network.breaks[FIRST.peer] = [(5, None)]  # It never finishes.
    async with network.opened() as answers:
        shown = []
        async with aclosing(answers.stream(PROMPT, max_tokens=8, seed=3, cache_salt="ana")) as stream:
            while len(shown) < 5:
                shown += (await anext(stream)).tokens
                assert not shown or len(shown) <= len(network.signed[-1])
        assert (shown, network.ended) == (honest(5), [FIRST.peer])
    opening, first, *later = network.reports
    assert ResponseReceipt.from_bytes(opening.receipt.body) == ResponseReceipt.from_bytes(first.receipt.body).opening
    assert (first.continues, {one.continues for one in later}) == (False, {True})
    assert {(one.cache_salt, one.privacy) for one in network.reports} == {
        (network.questions[0][1].cache_salt, PUBLIC_DATA)
    }


async def test_a_wrong_piece_is_never_shown_and_another_replica_continues_after_the_right_ones():
    network = Audited(FIRST, BUSY, lie={"tokens": (91,)})
    async with network.opened() as answers:
        chunks = [chunk for chunk in await ask(answers) if chunk.tokens]
    assert (tokens(chunks), chunks[0].peer, chunks[2].peer) == (honest(), FIRST.peer, BUSY.peer)


async def test_the_tokens_of_a_lost_replica_are_validated_and_kept():
    network = Audited(FIRST, BUSY)
    network.breaks[FIRST.peer] = [(3, Unreachable("it is lost"))]
    async with network.opened() as answers:
        assert tokens(await ask(answers)) == honest()
    assert (network.signed[-1], network.questions[-1][1].given) == (honest(3), 3)


@pytest.mark.parametrize(
    ("owners", "validated"), [(["ana"], False), (["ana", "ana"], False), (["ben"], True), (["ana", "ben"], True)]
)
@pytest.mark.parametrize("logprobs", [-1, 0])
async def test_only_the_askers_own_machines_are_believed_and_compute_logprobs(owners, validated, logprobs):
    network = Audited(replace(FIRST, readers=tuple(m.Reader(person=owner) for owner in owners)), BUSY)
    hers = replace(COMMUNITY_DATA, person="ana")
    params = CompletionParams(
        prompt=PROMPT, max_tokens=8, sampling=m.Sampling(), seed=3, logprobs=logprobs, privacy=hers
    )
    async with network.opened() as answers:
        (peer,) = {chunk.peer async for chunk in answers.generate(params) if chunk.tokens}
    elsewhere = validated and logprobs == 0
    assert (peer, bool(network.reports)) == (BUSY.peer if elsewhere else FIRST.peer, validated and not elsewhere)


@pytest.mark.parametrize(("batch_job", "scorer"), [(0, FIRST), (2, BUSY)])
async def test_an_evaluation_is_not_scored_by_the_callers_own_machine(batch_job, scorer):
    network = Audited(replace(FIRST, readers=(m.Reader(person="ana"),)), BUSY, person="ana")
    async with network.client(LIMITS) as client, Answers(client, "it", replicas=batch_job) as answers:
        assert {chunk.peer for chunk in await ask(answers, 0, logprobs=1, prompt_logprobs=True)} == {scorer.peer}


async def test_a_replica_whose_signature_the_orchestrator_refuses_is_not_asked_again():
    network = Audited(FIRST, BUSY)
    network.verdict = ProtocolError("it has another key")
    async with network.opened() as answers:
        assert {chunk.peer for chunk in await ask(answers) if chunk.tokens} == {BUSY.peer}
        assert answers.replicas.excludes(FIRST)


async def test_a_response_fails_over_if_a_later_stage_is_distrusted():
    network = Audited(split := replace(FIRST, later_stages=("middle",)), BUSY)
    async with network.opened() as answers, aclosing(answers.stream(PROMPT, max_tokens=36)) as stream:
        await anext(stream)
        network.tell(split, BUSY, distrusted=("middle",))
        assert [chunk.peer async for chunk in stream][-1] == BUSY.peer
