"""Calls every route of every web server with every kind of key. The routes come from the applications, the expectations from here."""

import asyncio
import re
from pathlib import Path

import pytest
from starlette.responses import JSONResponse

import dcnr
from dcnr.community.people.directory import KEY_PREFIX
from dcnr.gateway import application, volunteer
from dcnr.gateway.routes import ANYONE, Callers, Route
from dcnr.protocol import messages as m
from tests.gateway.test_organizers import FORMER, MEMBER, ORGANIZE, ORGANIZER, UNCONFIRMED, community, gateway
from tests.gateway.test_siblings import SECOND, STRANGER
from tests.orchestrator.test_join_links import confirm, join, link

REMOVED, API_KEY = f"{KEY_PREFIX}Rex", "operator"
KEYS = {"", UNCONFIRMED, MEMBER, FORMER, ORGANIZER, REMOVED, API_KEY}
EXPECTED = (
    (r"\w+ /healthz", KEYS),
    (r"GET /(static/.*|download/.*|manifest.webmanifest|service-worker.js|api/v1/(state|events))?", KEYS - {REMOVED}),
    (r"\w+ /api/v1/(join|cookie/key)", KEYS - {REMOVED}),
    (r"GET /api/v1/(me|me/data|submissions|submissions/status)", KEYS - {"", REMOVED}),
    (r"POST /api/v1/(me/erasure|me/link|submissions/withdraw)", KEYS - {"", REMOVED}),
    (r"GET /(metrics|api/v1/(datasets|sessions).*)", {API_KEY}),
    (rf"\w+ {ORGANIZE}.*", {ORGANIZER}),
    (r"POST /api/v1/(moderation.*|unanswered/search|documents/keep)", {ORGANIZER, API_KEY}),
    (r"GET /api/v1/documents/history", {ORGANIZER, API_KEY}),
    (r".*", {MEMBER, FORMER, ORGANIZER, API_KEY}),
)
"""The keys that reach a route, by the first pattern that matches its method and path."""


@pytest.fixture
def routes(monkeypatch):
    """Gets the routes of each gateway that is started. Their endpoints are not run, so only the guard can refuse a call."""
    found, guarded_app = [], application.guarded_app

    async def reached(request):
        return JSONResponse({})

    def recording(routes, *arguments):
        found.extend(Route(route.path, reached, route.callers, route.methods) for route in routes)
        return guarded_app(found, *arguments)

    monkeypatch.setattr(application, "guarded_app", recording)
    return found


async def call(session, method, path, key, **headers):
    """Returns the status and the reason of a refusal."""
    headers |= {"Authorization": f"Bearer {key}"} if key else {}
    async with session.request(method, re.sub(r"{.*?}", "x", path), headers=headers) as response:
        return response.status, None if response.ok else (await response.json())["error"]["reason"]


@pytest.mark.trial
async def test_each_route_of_a_gateway_admits_exactly_the_expected_keys(routes):
    calls = community()
    removal = m.ChangePerson(action="remove", name="Rex")
    for request in (
        m.SetOrganizer(name="Ida", organizer=False),
        link("ab"),
        join("Rex", "ab"),
        confirm("Rex"),
        removal,
    ):
        calls.orchestrator.ask(request)
    async with gateway(calls, person_requests_per_minute=10_000, http_visitor_requests=1000) as session:
        del session.headers["Authorization"]
        files = [route for route in routes if route.path.startswith("/static/")]
        assert {route.callers for route in files} == {ANYONE}
        endpoints = [
            (method, route.path) for route in routes if route not in files[1:] for method in route.methods - {"HEAD"}
        ]
        assert {("POST", "/api/v1/search"), ("GET", "/v1/models"), ("GET", f"{ORGANIZE}health")} <= set(endpoints)
        for method, path in endpoints:
            admitted = next(keys for pattern, keys in EXPECTED if re.fullmatch(pattern, f"{method} {path}"))
            for key in KEYS - {REMOVED}:
                status, _ = await call(session, method, path, key)
                assert status == (200 if key in admitted else 403 if key else 401), (method, path, key)
        refusals = [call(session, method, path, REMOVED) for method, path in endpoints if path != "/healthz"]
        assert {status for status, _ in await asyncio.gather(*refusals)} == {401}
        assert await call(session, "POST", "/api/v1/search", UNCONFIRMED) == (403, "unconfirmed")
        assert await call(session, "GET", f"{ORGANIZE}people", FORMER) == (403, "not_an_organizer")
        assert (await call(session, "GET", "/undeclared", MEMBER))[0] == 403


async def test_the_organizers_routes_refuse_other_origins_but_not_a_sibling():
    async with gateway(community()) as session:
        del session.headers["Authorization"]
        for origin, expected in ((STRANGER, (403, "wrong_address")), (SECOND, (200, None))):
            headers = {"Origin": origin, "Sec-Fetch-Site": "cross-site"}
            assert await call(session, "GET", f"{ORGANIZE}people", ORGANIZER, **headers) == expected


def test_only_its_owner_changes_a_volunteers_pnode():
    routes = volunteer.application(None).routes
    assert {route.path: route.callers for route in routes if "POST" in route.methods} == {
        "/api/v1/settings": Callers.OWNER
    }


def test_every_application_that_has_private_routes_is_behind_the_guard():
    source = Path(dcnr.__file__).parent
    for path in (*source.glob("gateway/**/*.py"), *source.glob("*/process/*.py")):
        text = path.read_text(encoding="utf-8")
        if "Starlette(" in text and "RequestGuard" not in text:
            assert not re.search(r"\b(Callers|MEMBERS|MODERATORS|PEOPLE)\b", text), path
