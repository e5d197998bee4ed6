"""The orchestrator's check of an organizer's key, and the links that the organizers' routes hand out."""

from contextlib import asynccontextmanager

import aiohttp

from dcnr.community.people.directory import KEY_PREFIX
from dcnr.protocol import messages as m
from tests.gateway.serving import Model, post, served
from tests.gateway.test_people import Watched
from tests.gateway.test_siblings import EXPOSED, FIRST, SECOND, two_servers
from tests.orchestrator.test_join_links import EVE, MAX, confirm, join

ORGANIZE = "/api/v1/organize/"
ORGANIZER, FORMER, MEMBER, UNCONFIRMED = EVE, f"{KEY_PREFIX}Ida", f"{KEY_PREFIX}Zoe", MAX
NEW = {"url": "https://ignored.example.org", "nonce": "n" * 32}


def community():
    calls = two_servers(FIRST, SECOND)
    appointments = [m.SetOrganizer(name=name, organizer=True) for name in ("Eve", "Ida")]
    for request in (join("Ida"), join("Zoe"), *map(confirm, ("Eve", "Ida", "Zoe")), *appointments):
        calls.orchestrator.ask(request)
    return calls


@asynccontextmanager
async def gateway(calls, **limits):
    async with served(Model(), EXPOSED, Watched(), calls, **limits) as url, aiohttp.ClientSession(url) as session:
        session.headers["Authorization"] = f"Bearer {ORGANIZER}"
        yield session


async def test_the_orchestrator_refuses_a_former_organizer_whom_the_gateway_has_not_forgotten_yet():
    calls = community()
    async with gateway(calls, people_refresh_s=3600, people_stale_s=7200) as session:
        assert (await post(session, f"{ORGANIZE}people/remove", name="Max"))[0] == 200
        calls.orchestrator.ask(m.SetOrganizer(name="Eve", organizer=False))
        for path, body in ((f"{ORGANIZE}people/remove", {"name": "Zoe"}), ("/api/v1/moderation/search", {"text": ""})):
            status, reply = await post(session, path, **body)
            assert (status, reply["error"]["reason"]) == (403, "not_an_organizer")


async def test_a_retry_gets_the_same_links_which_name_all_servers_and_work():
    calls = community()
    async with gateway(calls) as session:
        for path, body in (("people/renew", {"name": "Zoe"}), ("links", {"uses": 1})):
            _, reply = await post(session, ORGANIZE + path, **body, **NEW)
            assert await post(session, ORGANIZE + path, **body, **NEW) == (200, reply | {"outcome": "already"})
            assert [link.partition("/#")[0] for link in reply["links"]] == [FIRST, SECOND]
            kind, _, secret = reply["links"][1].partition("#")[2].partition("=")
            request = m.GetProfile(key=secret) if kind == "key" else join("Uli", secret)
            assert calls.orchestrator.ask(request)["name"] == {"key": "Zoe", "join": "Uli"}[kind]
        async with session.get(f"{ORGANIZE}people") as response:
            listed = await response.json()
    assert [link["joined"] for link in listed["links"]] == [4, 1]
    assert "sha256" not in str(listed)
    assert calls.orchestrator.ask(m.GetProfile(key=MEMBER)).kind == "NotAdmitted"
