"""Whom the organizers' routes refuse, and the links that they hand out."""

from contextlib import asynccontextmanager

import aiohttp
import pytest

from dcnr.gateway import application, moderation
from dcnr.people.directory import KEY_PREFIX
from dcnr.protocol import messages as m
from tests.gateway.serving import Model, post, served
from tests.gateway.test_people import Watched
from tests.gateway.test_siblings import EXPOSED, FIRST, SECOND, STRANGER, two_servers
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


@pytest.fixture
def routes(monkeypatch):
    """Gets the organizers' routes of each gateway that is started."""
    found, guarded_app = [], application.guarded_app

    def recording(routes, *arguments, **options):
        found.extend(route for route in routes if route.path.startswith(ORGANIZE) or route in moderation.ROUTES)
        return guarded_app(routes, *arguments, **options)

    monkeypatch.setattr(application, "guarded_app", recording)
    return found


async def reason(session, route, key, origin=None):
    """Returns the status and the reason with which a route answers."""
    headers = {"Authorization": f"Bearer {key}"} | (
        {"Origin": origin, "Sec-Fetch-Site": "cross-site"} if origin else {}
    )
    body = b'{"keep": true}' if "POST" in route.methods else None
    for content_type in ("application/json", "application/octet-stream"):
        sent = headers | {"Content-Type": content_type}
        async with session.request("POST" if body else "GET", route.path, data=body, headers=sent) as response:
            error = {} if response.ok else (await response.json())["error"]
        if "Content-Type" not in error.get("message", ""):
            break
    return response.status, error.get("reason")


@pytest.mark.trial
async def test_every_route_refuses_members_unconfirmed_people_former_organizers_and_other_origins(routes):
    calls = community()
    calls.orchestrator.ask(m.SetOrganizer(name="Ida", organizer=False))
    async with gateway(calls, person_requests_per_minute=1000) as session:
        assert {f"{ORGANIZE}people/renew", "/api/v1/moderation"} <= {route.path for route in routes}
        for route in routes:
            for key in (MEMBER, UNCONFIRMED, FORMER):
                assert await reason(session, route, key) == (403, "not_an_organizer"), (route, key)
            assert await reason(session, route, ORGANIZER, STRANGER) == (403, "wrong_address"), route
            assert (await reason(session, route, f"{KEY_PREFIX}unknown"))[0] == 401, route
            if route.path.startswith(ORGANIZE):
                assert await reason(session, route, "operator") == (403, "not_an_organizer"), route
            _, at_sibling = await reason(session, route, ORGANIZER, SECOND)
            assert at_sibling not in ("not_an_organizer", "wrong_address"), route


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
            assert await post(session, ORGANIZE + path, **body, **NEW) == (200, reply)
            assert [link.partition("/#")[0] for link in reply["links"]] == [FIRST, SECOND]
            kind, _, secret = reply["links"][1].partition("#")[2].partition("=")
            request = m.GetProfile(key=secret) if kind == "key" else join("Uli", secret)
            assert calls.orchestrator.ask(request)["name"] == {"key": "Zoe", "join": "Uli"}[kind]
        async with session.get(f"{ORGANIZE}people") as response:
            listed = await response.json()
    assert [link["joined"] for link in listed["links"]] == [4, 1]
    assert "sha256" not in str(listed)
    assert calls.orchestrator.ask(m.GetProfile(key=MEMBER)).kind == "NotAdmitted"
