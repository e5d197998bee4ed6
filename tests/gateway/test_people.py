"""What a gateway does for personal keys: access, limits, the fair queue, and blind pairs of answers."""

import asyncio
import json
from contextlib import asynccontextmanager
from copy import copy
from dataclasses import dataclass, field
from types import SimpleNamespace

import aiohttp
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.directory import KEY_PREFIX, key_sha256
from dcnr.compute.completions.ports import Prompt
from dcnr.errors import Unreachable
from dcnr.gateway.answers.ports import ServingState
from dcnr.gateway.ballots import answer_pair
from dcnr.gateway.fair_queue import FairQueue
from dcnr.gateway.middleware import Access
from dcnr.gateway.personal_keys import PersonalKeys
from dcnr.protocol import messages as m
from tests.gateway.answers.store import Store
from tests.gateway.serving import Model, Piece, served

ANA, BEN = f"{KEY_PREFIX}ana", f"{KEY_PREFIX}ben"
KEYED = Access(keys=("operator",), origins=frozenset("*"), public_url="https://chat.example.org")
CHAT = {"messages": [{"role": "user", "content": "Hi"}]}


@dataclass
class Orchestrator:
    """Knows Ana and Ben, and records all other requests."""

    keys: list = field(default_factory=lambda: [ANA, BEN])
    voting: bool = False
    away: bool = False
    standbys: tuple = ()
    asked: list = field(default_factory=list)
    store: Store = field(default_factory=Store)

    async def expect(self, message, kind):
        if self.away:
            raise Unreachable("no orchestrator answers")
        if isinstance(message, m.ListDocuments | m.ReadDocuments | m.ListCorrections):
            return await self.store.expect(message, kind)
        if isinstance(message, m.GetStatus):
            return SimpleNamespace(standbys=self.standbys if message.mirrored == "people" else ())
        if isinstance(message, m.PrepareBallot):
            return m.BallotPrepared(vote=1, candidate="owner/small", current="current", question="q", prompt=b"")
        unused = {"name": "", "added_unix_s": 0.0, "named": False, "machines": 0}
        people = tuple(
            m.PersonInfo(person=key, key_sha256=key_sha256(key), flops=5.0 * (key == BEN), **unused)
            for key in self.keys
        )
        return m.PersonList(people=people, url="", voting=self.voting)

    async def document(self, message):
        self.asked.append(message)
        if isinstance(message, m.CastBallot):
            return {"outcome": "done", "tally": {"promoted": False, "candidate": "secret"}}
        return {
            "person": "ana",
            "name": "Ana",
            "community": "",
            "approvals": 0,
            "promoted": False,
            "candidate": "secret",
        }


class Watched:
    async def states(self, *, keyed):
        yield {"keyed": keyed}

    async def datasets(self):
        return []


@asynccontextmanager
async def gateway(model=None, orchestrator=None, **limits):
    """A function that sends a request, and returns its status and text."""
    people = orchestrator or Orchestrator()
    async with (
        served(model or Model(), KEYED, Watched(), people, **limits) as url,
        aiohttp.ClientSession(url) as session,
    ):

        async def call(path, body=None, key=ANA, **headers):
            headers = {"Authorization": f"Bearer {key}"} | {
                name.replace("_", "-"): text for name, text in headers.items()
            }
            async with session.request("GET" if body is None else "POST", path, json=body, headers=headers) as response:
                return response.status, await response.text()

        yield call


async def test_a_personal_key_reaches_only_current_and_the_totals():
    async with gateway() as call:
        assert (await call("/v1/chat/completions", CHAT))[0] == 200
        assert [one["id"] for one in json.loads((await call("/v1/models"))[1])["data"]] == ["current"]
        assert await call("/api/v1/state") == (200, '{"keyed":false}')
        other = {"model": "owner/small", "prompt": "a", **CHAT}
        for path, body, status in [
            *((path, other, 404) for path in ("/v1/chat/completions", "/v1/completions", "/tokenize")),
            *((path, None, 404) for path in ("/v1/models/owner/small", "/api/v1/serving?model=owner/small")),
            *((path, None, 403) for path in ("/metrics", "/api/v1/datasets")),
        ]:
            assert [(await call(path, body, key))[0] for key in (ANA, "operator")] == [status, 200], path
        for path in ("/api/v1/datasets/d/samples", "/api/v1/sessions/s/model"):
            assert (await call(path))[0] == 403
        assert (await call("/v1/models", key=f"{KEY_PREFIX}nobody"))[0] == 401


@pytest.mark.parametrize(("change", "status"), [({"keys": [BEN]}, 401), ({"away": True}, 503)])
async def test_a_new_key_works_at_once_and_one_that_may_be_removed_stops(change, status):
    orchestrator = Orchestrator(keys=[BEN])
    async with gateway(
        None, orchestrator, people_refresh_s=0.1, people_stale_s=0.4, person_requests_per_minute=10**6
    ) as call:
        assert (await call("/v1/models", key=BEN))[0] == 200
        orchestrator.keys = [BEN, ANA]
        assert (await call("/v1/models"))[0] == 200
        vars(orchestrator).update(change)
        while (now := (await call("/v1/models"))[0]) == 200:
            pass
        assert (now, (await call("/v1/models", key="operator"))[0]) == (status, 200)


async def test_each_person_has_a_rate_limit_and_a_limit_of_open_requests():
    model = Model(go_on=asyncio.Event())
    async with gateway(model, person_requests_per_minute=3, person_requests_open=1) as call:
        first = asyncio.create_task(call("/v1/chat/completions", CHAT))
        await model.computes(1)
        assert "1 open requests" in (await call("/v1/models"))[1]
        model.go_on.set()
        await first
        assert [(await call("/v1/models", key=key))[0] for key in (ANA, ANA, ANA, BEN)] == [200, 200, 429, 200]


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Origin": "https://chat.example.org"}, 200),
        ({"Origin": "https://other.example.org"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
        ({"Sec_Fetch_Site": "same-site"}, 403),
        ({"Content_Type": "text/plain"}, 403),
    ],
)
async def test_other_origins_change_nothing_even_if_they_may_use_the_api(headers, status):
    orchestrator = Orchestrator()
    async with gateway(None, orchestrator) as call:
        assert (await call("/api/v1/submissions/withdraw", {"all": True}, **headers))[0] == status
    assert len(orchestrator.asked) == (status == 200)


async def test_a_withdrawal_names_the_standbys_that_lack_it():
    standbys = (
        m.StandbyState(peer="a" * 40, url="https://a.example.org", confirmed=True),
        m.StandbyState(peer="b" * 40, url="https://b.example.org"),
        m.StandbyState(peer="c" * 40),
    )
    async with gateway(None, Orchestrator(standbys=standbys)) as call:
        reply = json.loads((await call("/api/v1/submissions/withdraw", {"all": True}))[1])
    assert reply["lacking"] == ["https://b.example.org", "c" * 12]


async def order_of(*requests):
    """Queues (person, weight) behind one running completion, and returns the order in which they run."""
    queue, order = FairQueue(1), []

    async def complete(person, weight):
        async with queue.slot(person, 1 / weight):
            order.append(person)
            await asyncio.sleep(0)

    async with queue.slot("first", 1):
        tasks = [asyncio.create_task(complete(*request)) for request in requests]
        await asyncio.sleep(0)
        assert queue.waiting == len(requests)
        tasks.pop(0).cancel()
    await asyncio.gather(*tasks)
    return "".join(order)


async def test_validated_work_raises_the_weight_up_to_a_limit():
    keys = PersonalKeys(Orchestrator(), LIMITS)
    assert [(await keys.authenticate(key)).weight for key in (ANA, BEN)] == [1, 4]


async def test_the_queue_is_shared_by_weight_and_nobody_starves():
    assert await order_of(("x", 1), *[("a", 1)] * 4, ("b", 1), ("b", 1)) == "ababaa"
    assert await order_of(("x", 1), ("a", 1), ("a", 1), *[("w", 4)] * 9) == "wwwawwwwaww"


@pytest.mark.parametrize(
    ("others", "started"),
    [
        ([("b", 1)], "b"),
        ([("b", 1)] * 9, "bbb"),
        ([("b", 1), *[("c", 1)] * 9], "bcc"),
        ([("w", 4)] * 9, "wwww"),
        ([(name, 1) for name in "bcdefghi"], "bcdef"),
    ],
)
async def test_others_start_with_their_shares_although_one_person_holds_all_slots(others, started):
    queue, running, end = FairQueue(6), [], asyncio.Event()

    async def complete(person, weight):
        async with queue.slot(person, 1 / weight, weight):
            running.append(person)
            await end.wait()

    async with asyncio.TaskGroup() as tasks:
        for request in [("a", 1)] * 12 + others:
            tasks.create_task(complete(*request))
        await asyncio.sleep(0)
        end.set()
        assert "".join(running) == "a" * 6 + started
    assert (len(running), queue.waiting) == (12 + len(others), 0)


async def test_a_person_generates_one_pair_at_a_time():
    model = Model(go_on=asyncio.Event())
    async with gateway(model) as call:
        calls = [asyncio.create_task(call("/api/v1/vote/pair", {"question": "Ana?"})) for _ in range(3)]
        await model.computes(2)
        calls.append(asyncio.create_task(call("/v1/chat/completions", CHAT | {"seed": 5}, BEN)))
        while not any(one["seed"] == 5 for one in model.asked):
            await call("/v1/models", key="operator")
        asked = len(model.asked)
        model.go_on.set()
        assert [status for status, _ in await asyncio.gather(*calls)] == [200] * 4
    assert (asked, len(model.asked)) == (3, 7)


async def test_generated_tokens_count_against_a_persons_share(monkeypatch):
    costs, charge = [], FairQueue.charge

    def record(queue, person, cost):
        costs.append(cost)
        return charge(queue, person, cost)

    monkeypatch.setattr(FairQueue, "charge", record)
    async with gateway(Model(says="x" * 200)) as call:
        await call("/v1/completions", {"prompt": "a", "max_tokens": 128})
    admission, *tokens = costs
    assert sum(tokens) == pytest.approx(admission / 2)


async def test_people_wait_in_the_queue_with_prefix_caches_of_their_own():
    model = Model(go_on=asyncio.Event())
    async with gateway(model, max_num_seqs=1) as call:
        calls = [asyncio.create_task(call("/v1/chat/completions", CHAT | {"n": 3}))]
        await model.computes(2)
        calls.append(asyncio.create_task(call("/v1/chat/completions", CHAT, BEN)))
        await model.computes(3)
        assert json.loads((await call("/api/v1/serving", key="operator"))[1])["queue"] == 1
        model.go_on.set()
        await asyncio.gather(*calls)
    salts = [one["cache_salt"] for one in model.asked]
    assert [salts.index(salt) for salt in salts] == [0, 0, 2, 0]


async def test_a_new_replica_gets_queued_completions_although_none_arrives_or_ends():
    class Streaming(Model):
        async def stream(self, params):
            self.asked.append({})
            while True:
                yield Piece()
                await asyncio.sleep(0)

    model = Streaming()
    async with gateway(model, max_num_seqs=2) as call:

        async def queued():
            return json.loads((await call("/api/v1/serving", key="operator"))[1])["queue"]

        chat = asyncio.create_task(call("/v1/chat/completions", CHAT | {"n": 6}))
        while await queued() != 3:
            pass
        model.serving = ServingState(replicas=2)
        assert ([await queued() for _ in range(3)][-1], len(model.asked)) == (1, 5)
        chat.cancel()


@dataclass(kw_only=True)
class Endless(Model):
    """Goes on after its end token, with ``pause`` turns of the event loop for each token."""

    pause: int
    decoded: int = 0
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    after: "Endless | None" = None
    """The model whose memory this one waits for."""

    async def stream(self, params):
        self.asked.append({"drafts": params.drafts})
        if self.after:
            await self.after.ended.wait()
        max_tokens = params.max_tokens
        for token in [*self.says.encode(), self.end, *b"x" * max_tokens][:max_tokens]:
            for _ in range(self.pause):
                await asyncio.sleep(0)
            self.decoded += 1
            yield Piece(tokens=(token,))
        self.ended.set()


@pytest.mark.parametrize("texts", [("a", "b" * 20), ("b" * 20, "a")])
async def test_the_time_of_a_pair_does_not_depend_on_whose_answer_is_longer(texts):
    slow, fast = Endless(says=texts[0], pause=50), Endless(says=texts[1], pause=1)
    answers = await answer_pair([slow, fast], [Prompt(tokens=(1,))] * 2, 100)
    assert (tuple(one.text for one in answers), slow.decoded) == (texts, 21)
    assert fast.decoded == 100, "it takes the same share of a common machine in both cases"


@pytest.mark.parametrize("texts", [("a", "b" * 20), ("b" * 20, "a")])
async def test_models_that_take_turns_answer_one_after_the_other_in_the_same_time(texts):
    waiting = Endless(says=texts[0], pause=1)
    loaded = waiting.after = Endless(says=texts[1], pause=1)
    answers = await answer_pair([waiting, loaded], [Prompt(tokens=(1,))] * 2, 100)
    assert (tuple(answer.text for answer in answers), loaded.decoded, waiting.decoded) == (texts, 100, 21)


@pytest.mark.parametrize(
    ("prompt", "says", "expected"),
    [
        ("Hi", "<think>longer than an answer</think>\n\nYes", ("Yes", "stop")),
        ("Hi<think>\n", "the prompt has begun it</think>Yes", ("Yes", "stop")),
        ("Hi", "<think>hm</think>" + "y" * 20, ("y" * 10, "length")),
        ("Hi", "<think>" + "endless " * 20, ("", "length")),
        ("Hi", "Yes", ("Yes", "stop")),
    ],
)
async def test_reasoning_is_hidden_and_takes_nothing_from_the_answer(prompt, says, expected):
    thinking, plain = Endless(says=says, chat_template="<think>", pause=1), Endless(says="n" * 20, pause=5)
    prompts = [Prompt(tokens=tuple(text.encode())) for text in (prompt, "Hi")]
    answers = await answer_pair([thinking, plain], prompts, 10, 50)
    assert [(one.text, one.finish) for one in answers] == [expected, ("n" * 10, "length")]
    assert plain.decoded >= answers[0].tokens, "the time does not tell which model has reasoned"


@pytest.mark.parametrize(("queued", "requests"), [(False, 4), (True, 2)])
async def test_a_pair_loads_its_models_first_unless_they_take_turns(queued, requests):
    model = Endless(says="Hello", pause=1, serving=ServingState(replicas=0, queued=queued))
    async with gateway(model, Orchestrator(voting=True)) as call:
        await call("/api/v1/vote/pair", {"question": "Hi"})
    assert len(model.asked) == requests


async def test_ballots_use_no_drafts():
    model = Endless(says="Hello", pause=1)
    async with gateway(model, Orchestrator(voting=True)) as call:
        await call("/api/v1/vote/pair", {"question": "Hi"})
    assert model.asked == [{"drafts": False}] * 2


@pytest.mark.trial
async def test_a_pair_does_not_say_which_answer_is_whose():
    model, orchestrator = (
        Model(says="<think>I am new</think> Hello, world!\n", chat_template="<think>"),
        Orchestrator(voting=True),
    )
    async with gateway(model, orchestrator) as call:
        for _ in range(20):
            pair = json.loads(
                (await call("/api/v1/vote/pair", {"question": "Hi", "seed": 1}))[1].removeprefix("data: ")
            )
            assert pair.keys() == {"receipt", "vote", "prompt", "sources", "a", "b"}
            assert pair["a"] == pair["b"] == {"text": "Hello, world!", "cut": False, "citations": []}
            ballot = {"receipt": pair["receipt"], "pick": "a"}
            assert (await call("/api/v1/vote/ballot", ballot, BEN))[0] == 403
            assert "secret" not in (await call("/api/v1/vote/ballot", ballot))[1]
        for probing in ({"echo": True, "logprobs": 0}, {"logit_bias": {"5": 1}}):
            assert "while a vote is open" in (await call("/v1/completions", {"prompt": "a"} | probing))[1]
    assert {one.candidate for one in orchestrator.asked} == {"a", "b"}
    assert [len({one[secret] for one in model.asked}) for secret in ("seed", "cache_salt")] == [40, 40]


async def test_two_cut_answers_have_the_same_length_although_their_tokens_do_not():
    models = [Endless(says=letter * 20, pause=1) for letter in "äa"]
    answers = await answer_pair(models, [Prompt(tokens=(1,))] * 2, 10)
    assert [one.text for one in answers] == ["äääää", "a" * 10], "with one tokenizer, lengths tell nothing"
    models[1].tokenizer = copy(models[0].tokenizer)
    answers = await answer_pair(models, [Prompt(tokens=(1,))] * 2, 10)
    assert [one.text for one in answers] == ["äääää", "aaaaa"]
