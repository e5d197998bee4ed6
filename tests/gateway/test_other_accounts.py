"""What another account of the machine reaches at web servers on loopback that have no keys."""

import re
from contextlib import asynccontextmanager
from functools import partial

import aiohttp
import pytest

from dcnr.gateway import application, volunteer
from dcnr.gateway.middleware import Access
from dcnr.gateway.routes import Callers
from tests.gateway import serving
from tests.gateway.serving import LOCAL, Model, served
from tests.gateway.test_organizers import MEMBER, Watched, community
from tests.other_account import as_other_account

CHAT = {"model": "current", "messages": [{"role": "user", "content": "Hi"}]}


@asynccontextmanager
async def sessions(*arguments):
    """Yields sessions of the gateway's own account and of another one."""
    async with served(*arguments) as url:
        with as_other_account(url.removeprefix("http://")) as address:
            async with aiohttp.ClientSession(url) as own, aiohttp.ClientSession(f"http://{address}") as other:
                yield own, other


async def status(session, path, key="", body=None):
    headers = {"Authorization": f"Bearer {key}"} if key else {}
    async with session.request("POST" if body else "GET", path, headers=headers, json=body) as response:
        return response.status


async def test_it_keeps_the_metrics_and_what_visitors_or_its_key_reach(monkeypatch):
    routes, guarded_app = [], application.guarded_app
    monkeypatch.setattr(application, "guarded_app", lambda all, *more: routes.extend(all) or guarded_app(all, *more))
    async with sessions(Model(), LOCAL, Watched(), community()) as (own, other):
        private = [route for route in routes if Callers.VISITOR not in route.callers and route.path != "/metrics"]
        assert {"/api/v1/documents", "/api/v1/datasets", "/v1/chat/completions"} <= {route.path for route in private}
        for route in private:
            body = CHAT if "POST" in route.methods else None
            assert await status(other, re.sub(r"{.*?}", "x", route.path), "made-up", body) == 401, route.path
        assert await status(other, "/metrics") == 200
        assert await status(other, "/v1/chat/completions", MEMBER, CHAT) == 200
        assert await status(own, "/v1/chat/completions", "made-up", CHAT) == 200


async def test_an_api_key_gives_it_the_owners_rights():
    async with sessions(Model(), Access(keys=("own",), hosts=frozenset())) as (_, other):
        assert [await status(other, "/v1/models", key) for key in ("", "own")] == [401, 200]


async def test_it_sees_a_visitors_dashboard():
    class Shown:
        async def states(self, *, keyed):
            yield {"keyed": keyed}

    async with sessions(Model(), LOCAL, Shown()) as both:
        assert [(await (await one.get("/api/v1/state")).json())["keyed"] for one in both] == [True, False]


@pytest.mark.parametrize(("shared", "expected"), [("current", 200), ("another", 404)])
async def test_it_gets_plain_completions_of_the_served_model_only(shared, expected, monkeypatch):
    monkeypatch.setattr(serving, "application", partial(serving.application, shared_models=lambda: {shared}))
    async with sessions(model := Model(), LOCAL, None, community()) as (_, other):
        async with other.post("/v1/chat/completions", json=CHAT | {"search_documents": True}) as response:
            assert (response.status, (await response.json()).get("sources", [])) == (expected, [])
        assert await status(other, "/api/v1/documents") == 401
    assert [one["cache_salt"] for one in model.asked] == ["other accounts"] * (expected == 200)


async def test_it_neither_sees_nor_changes_a_volunteers_pnode(monkeypatch):
    class PNode:
        paused = False

        async def states(self, *, keyed):
            yield {}

        async def pause(self, on):
            self.paused = on

    monkeypatch.setattr(serving, "application", lambda *_, **__: volunteer.application(pnode))
    pnode = PNode()
    async with sessions(Model()) as (own, other):
        for session, expected in ((other, 401), (own, 200)):
            assert await status(session, "/api/v1/state") == expected
            assert await status(session, "/api/v1/settings", body={"paused": True}) == expected
            assert pnode.paused == (expected == 200)
