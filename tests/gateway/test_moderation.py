"""Who reaches the routes of moderation, and what a gateway passes on to the orchestrator."""

from dataclasses import dataclass, replace
from types import SimpleNamespace

import aiohttp
import pytest

from dcnr.gateway.middleware import Access
from dcnr.protocol import messages as m
from tests.gateway import test_people
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED

PRIVATE = Access(hosts=frozenset())
REMOVE = {"submission": "7", "action": "remove", "reason": "Wrong", "via": "a command", "by": "somebody else"}


@dataclass
class Orchestrator(test_people.Orchestrator):
    community: str = ""

    async def expect(self, message, kind):
        if isinstance(message, m.GetStatus):
            return SimpleNamespace(community=self.community)
        return await super().expect(message, kind)


async def post(access, path, body, key="", community="", **headers):
    """Returns the status, and the requests that have reached the orchestrator."""
    orchestrator = Orchestrator(community=community)
    headers |= {"Authorization": f"Bearer {key}"} if key else {}
    async with (
        served(Model(), access, None, orchestrator) as url,
        aiohttp.ClientSession() as session,
        session.post(f"{url}/api/v1/{path}", json=body, headers=headers) as response,
    ):
        return response.status, orchestrator.asked


@pytest.mark.parametrize(
    ("access", "request_", "status"),
    [
        pytest.param(KEYED, {"key": "operator", "community": "club"}, 200, id="the gateway's key"),
        pytest.param(KEYED, {"key": ANA, "community": "club"}, 403, id="a personal key"),
        pytest.param(KEYED, {}, 401, id="a visitor"),
        pytest.param(KEYED, {"key": "operator", "Origin": "https://other.example.org"}, 403, id="another origin"),
        pytest.param(KEYED, {"key": "operator", "Content-Type": "text/plain"}, 403, id="a form"),
        pytest.param(PRIVATE, {}, 200, id="the owner without a community"),
        pytest.param(PRIVATE, {"key": ANA}, 403, id="a person at the owner's gateway"),
        pytest.param(PRIVATE, {"X-Forwarded-For": "192.0.2.1"}, 401, id="through a proxy"),
        pytest.param(PRIVATE, {"community": "club"}, 403, id="a community without gateway keys"),
        pytest.param(Access(), {}, 403, id="keyless on all addresses"),
        pytest.param(Access(), {"key": "anything"}, 403, id="keyless, with a made-up key"),
        pytest.param(replace(PRIVATE, public_url="https://chat.example.org"), {}, 403, id="keyless with a public URL"),
    ],
)
async def test_only_the_operator_of_a_gateway_moderates(access, request_, status):
    expected = {
        "moderation": m.ModerateSubmission(submission="7", action="remove", reason="Wrong", via="page"),
        "moderation/search": m.SearchSubmissions(text="2026", status="removed", before=9, documents=True),
    }
    body = REMOVE | {"text": "2026", "status": "removed", "before": 9, "documents": True}
    for path, message in expected.items():
        assert await post(access, path, body, **request_) == (status, [message] * (status == 200))


async def test_a_rejection_needs_no_reason_and_a_review_only_offers_documents_on_request():
    plain = m.ReviewSubmission(key=ANA, submission="s")
    body = {"submission": "s", "approve": False}
    assert await post(KEYED, "review", body, ANA) == (200, [plain])
    more = {"reason": "Wrong", "documents": True}
    assert await post(KEYED, "review", body | more, ANA) == (200, [replace(plain, **more)])
    assert await post(KEYED, "review", body | {"reason": 1}, ANA) == (400, [])
