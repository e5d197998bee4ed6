"""The route that needs no key: retries, and its bounds."""

import asyncio
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import aiohttp
import pytest

from dcnr import errors
from dcnr.gateway import joining
from dcnr.gateway.admission import Admission
from dcnr.gateway.personal_keys import Caller
from dcnr.protocol import messages as m
from tests.gateway.serving import Model, post, served
from tests.gateway.test_people import CHAT, KEYED, Watched, gateway
from tests.orchestrator.test_join_links import EVE, MAX, SECRET, club, confirm, link, names

JOIN = "/api/v1/join"


class Calls:
    """A gateway's calls to an orchestrator's state machine."""

    def __init__(self):
        self.orchestrator, self.joins, self.away = club({}), 0, False

    async def expect(self, message, kind=None):
        if self.away:
            raise errors.Unreachable("no orchestrator answers")
        self.joins += isinstance(message, m.JoinByLink)
        reply = self.orchestrator.ask(message)
        if isinstance(reply, m.Refusal):
            raise getattr(errors, reply.kind)(reply.reason, reason_code=reply.reason_code)
        return reply

    document = expect


@asynccontextmanager
async def visitor(calls):
    async with served(Model(), KEYED, Watched(), calls) as url, aiohttp.ClientSession(url) as session:
        yield url, session


async def test_a_retry_gets_the_same_key_at_any_gateway_and_the_key_chats_once_it_is_confirmed():
    calls, asked = Calls(), {"secret": SECRET, "nonce": "n" * 32}
    async with visitor(calls) as (_, one), visitor(calls) as (_, other):
        assert await post(one, JOIN, **asked) == (200, {"name": "", "key": ""})
        joined = await post(one, JOIN, **asked, name="Zoe")
        repeated = 200, joined[1] | {"outcome": "already"}
        assert await post(other, JOIN, **asked, name="Zoe") == await post(other, JOIN, **asked) == repeated
        assert (await post(one, JOIN, secret=SECRET, name="Zoe"))[1]["error"]["reason"] == "name_taken"
        one.headers["Authorization"] = f"Bearer {joined[1]['key']}"
        assert (await post(one, "/v1/chat/completions", **CHAT))[1]["error"]["reason"] == "unconfirmed"
        calls.orchestrator.ask(confirm("Zoe"))
        assert (await post(one, "/v1/chat/completions", **CHAT))[0] == 200
    assert names(calls.orchestrator) == ["Ana", "Eve", "Max", "Zoe"]


async def test_taking_a_confirmation_back_ends_a_running_answer():
    calls, model = Calls(), Model(go_on=asyncio.Event())
    calls.orchestrator.ask(confirm("Eve"))
    async with (
        served(model, KEYED, Watched(), calls, people_refresh_s=0.05) as url,
        aiohttp.ClientSession(url, headers={"Authorization": f"Bearer {EVE}"}) as session,
    ):
        answer = asyncio.create_task(post(session, "/v1/chat/completions", **CHAT))
        await model.computes(1)
        calls.orchestrator.ask(m.ChangePerson(action="unconfirm", name="Eve"))
        assert (await answer)[1]["error"]["reason"] == "unconfirmed"


async def test_wrong_requests_reach_no_orchestrator_and_a_link_only_exhausts_its_own_rate(monkeypatch):
    monkeypatch.setattr(joining, "_REQUESTS_AT_ONCE", 2)
    monkeypatch.setattr(joining, "_REQUESTS_PER_S", 0)
    calls = Calls()
    async with visitor(calls) as (_, session):
        guesses = await asyncio.gather(*(post(session, JOIN, secret=str(n), name="X") for n in range(30)))
        assert {reply["error"]["reason"] for _, reply in guesses} == {"link_unknown"}
        for fields, status in (({"name": "x" * 3000}, 413), ({"name": 5}, 400), ({"nonce": "1"}, 400)):
            assert (await post(session, JOIN, secret=SECRET, **fields))[0] == status
        async with session.post(JOIN, json={"secret": SECRET}, headers={"Origin": "https://example.org"}) as response:
            assert (response.status, calls.joins) == (403, 0)
        assert (await post(session, "/api/v1/me/link", url="https://example.org"))[0] == 401
        assert [(await post(session, JOIN, secret=SECRET))[0] for _ in range(3)] == [200, 200, 429]
        calls.orchestrator.ask(link("new"))
        assert (await post(session, JOIN, secret="new"))[0] == 200


async def test_a_body_that_never_arrives_only_takes_a_slot_for_joining():
    async with (
        served(Model(), KEYED, Watched(), Calls(), http_visitor_requests=1, http_join_requests=1) as url,
        aiohttp.ClientSession(url) as session,
    ):
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(url).port)
        writer.write(f"POST {JOIN} HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n".encode())
        assert b"100" in await reader.readline()
        assert (await post(session, JOIN, secret=SECRET))[0] == 429
        async with session.get("/") as response:
            assert response.status == 200
        writer.close()


def test_unconfirmed_people_leave_some_of_the_open_requests_to_the_others():
    admission = Admission(4)
    first, second = (Caller(person=name, key="", unconfirmed=True) for name in ("Eve", "Max"))
    with admission.admitted(first), admission.admitted(Caller(person="Zoe", key="")), pytest.raises(errors.NoCapacity):
        admission.take(second, 1)
    admission.take(second, 1)


async def test_a_removal_ends_a_running_answer_and_refuses_the_very_next_request():
    calls, model = Calls(), Model(go_on=asyncio.Event())
    for name in ("Eve", "Max"):
        calls.orchestrator.ask(confirm(name))
    async with gateway(model, calls, people_refresh_s=1.0) as call:
        chat = asyncio.create_task(call("/v1/chat/completions", CHAT, EVE))
        await model.computes(1)
        calls.orchestrator.ask(m.ChangePerson(action="remove", name="Eve"))
        assert [(await call("/v1/models", key=key))[0] for key in (EVE, MAX)] == [401, 200]
        assert (await chat)[0] == 401
        await model.computes(0)
