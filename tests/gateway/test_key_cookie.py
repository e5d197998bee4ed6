"""The cookie that restores a personal key: its attributes, and who may use it."""

from contextlib import asynccontextmanager

import aiohttp
import pytest

from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import ANA, KEYED, Orchestrator, Watched
from tests.gateway.test_siblings import FIRST, SECOND, STRANGER, TWO_SERVERS, announce
from tests.orchestrator.test_join_links import club

ROUTE, OWN = "/api/v1/cookie/key", KEYED.public_url
COOKIE = f"__Secure-dcnr-key={ANA}"


@asynccontextmanager
async def gateway(calls):
    async with (
        served(Model(), KEYED, Watched(), calls) as url,
        aiohttp.ClientSession(url, cookie_jar=aiohttp.DummyCookieJar()) as session,
    ):

        async def call(method, path=ROUTE, origin=OWN, key="", cookie=""):
            headers = {"Origin": origin, "Authorization": key and f"Bearer {key}", "Cookie": cookie}
            sent = {name: text for name, text in headers.items() if text}
            async with session.request(method, path, headers=sent) as response:
                return response.status, await response.json(), response.headers

        yield url, call


async def test_the_cookie_is_hidden_from_scripts_restores_the_key_and_is_deleted():
    async with gateway(Orchestrator()) as (url, call):
        stored = (await call("PUT", key=ANA))[2]["Set-Cookie"]
        assert set(stored.split("; ")) == {COOKIE, "HttpOnly", "Max-Age=34560000", "SameSite=strict", "Secure"}
        _, reply, headers = await call("POST", cookie=COOKIE)
        assert (reply, headers["Cache-Control"]) == ({"key": ANA}, "no-store")
        deleted = (await call("DELETE", cookie=COOKIE))[2]["Set-Cookie"]
        assert {'__Secure-dcnr-key=""', "Max-Age=0", "Secure"} < set(deleted.split("; "))

        plain = (await call("PUT", origin=url, key=ANA))[2]["Set-Cookie"]
        assert plain.startswith(f"dcnr-key{url.rpartition(':')[2]}={ANA};")
        assert "Secure" not in plain
        for cookie in ("", plain.partition(";")[0], "__Secure-dcnr-key=operator"):
            assert (await call("POST", cookie=cookie))[1] == {"key": ""}


@pytest.mark.parametrize(("key", "status"), [("", 403), ("operator", 403), (f"{ANA}-revoked", 401)])
async def test_only_a_valid_personal_key_is_stored(key, status):
    async with gateway(Orchestrator()) as (_, call):
        refused, _, headers = await call("PUT", key=key, cookie=COOKIE)
        assert (refused, "Set-Cookie" in headers) == (status, False)


async def test_no_other_route_accepts_the_cookie_and_no_other_origin_reaches_it():
    calls = Calls()
    calls.orchestrator = club({}, TWO_SERVERS)
    announce(calls.orchestrator, FIRST, SECOND)
    async with gateway(calls) as (_, call):
        # The gateway has --allow-origin '*', and lets its sibling's pages join people.
        assert (await call("POST", "/api/v1/join", origin=SECOND))[1]["error"]["reason"] != "wrong_address"
        for origin in (SECOND, STRANGER, "null", ""):
            for method in ("POST", "DELETE"):
                status, reply, headers = await call(method, origin=origin, cookie=COOKIE)
                assert (status, reply["error"]["reason"], "Set-Cookie" in headers) == (403, "wrong_address", False)
    async with gateway(Orchestrator()) as (_, call):
        for path in ("/api/v1/me", "/v1/models"):
            assert [(await call("GET", path, key=key, cookie=COOKIE))[0] for key in (ANA, "")] == [200, 401]
