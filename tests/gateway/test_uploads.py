"""Which documents an upload offers to replace, and who uploads as an organizer."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import aiohttp
import pytest

from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers.extraction import extract
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.revisions import revised_by
from dcnr.protocol import messages as m
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_organizers import FORMER, MEMBER, ORGANIZER, UNCONFIRMED
from tests.gateway.test_organizers import community as with_organizers
from tests.gateway.test_people import KEYED, Watched
from tests.gateway.test_siblings import EXPOSED, SECOND, STRANGER
from tests.orchestrator.test_join_links import EVE, MAX, confirm
from tests.orchestrator.test_versions import BOATS, FEES

RULES = f"# Club rules\n\n## Fees\n\n{FEES}\n\n## Boats\n\n{BOATS}\n"
HALL = "会员每年缴纳会费六十欧元。学生每年缴纳二十五欧元。会费在一月三十一日到期。"


def read(name, text):
    return DocumentText.from_bytes(extract(name, text.encode())[1])


def community():
    """Eve is an organizer, Max a member, and a producer has added the rules."""
    calls = Calls()
    rules = m.AddDocument(text=read("club/rules.md", RULES).to_bytes())
    for request in (confirm("Eve"), confirm("Max"), m.SetOrganizer(name="Eve", organizer=True), rules):
        calls.orchestrator.ask(request)
    return calls


@asynccontextmanager
async def offers(calls, folder):
    async with aclosing(Library(calls, folder)) as library:
        await library.refresh(wait=True)

        async def offered(name, text):
            return [info.name for info in await revised_by(read(name, text), calls, library)]

        yield offered


async def test_an_upload_with_the_name_or_most_of_the_text_of_a_document_offers_to_replace_it(tmp_path):
    calls = community()
    for name, text in (("hall.txt", HALL), ("trip.md", "Adults pay 60 euros for the trip to the lake in May.")):
        calls.orchestrator.ask(m.AddDocument(text=read(name, text).to_bytes()))
    async with offers(calls, tmp_path) as offered:
        assert await offered("Rules.txt", "Nothing is as it was.") == ["club/rules.md"]
        assert await offered("2027.md", RULES.replace("60", "80")) == ["club/rules.md"]
        assert await offered("new.txt", HALL.replace("六十", "八十")) == ["hall.txt"]
        assert await offered("minutes.md", "We recall that students pay 25 euros a year. The roof leaks.") == []
        assert await offered("rules.md", RULES) == []


@pytest.mark.trial
async def test_only_an_organizer_uploads_without_a_review_and_an_offer_stores_nothing():
    calls = community()
    async with served(Model(), KEYED, Watched(), calls) as url, aiohttp.ClientSession(url) as session:

        async def upload(key, query):
            path, headers = f"/api/v1/documents/upload?name=rules.md&{query}", {"Authorization": f"Bearer {key}"}
            async with session.post(path, data=RULES.replace("60", "80").encode(), headers=headers) as response:
                return await response.json()

        offered, refused = await asyncio.gather(upload(MAX, "offer=1"), upload(MAX, "organize=1"))
        assert refused["error"]["reason"] == "not_an_organizer"
        (offer,) = offered["offers"]
        assert len(calls.orchestrator.ask(m.SearchSubmissions(documents=True))["submissions"]) == 1
        assert (await upload(MAX, f"replaces={offer['id']}"))["status"] == "pending"
        assert (await upload(EVE, f"replaces={offer['id']}&organize=1"))["status"] == "approved"


@pytest.mark.trial
async def test_an_upload_without_a_review_refuses_all_but_organizers_at_the_communitys_gateways():
    calls, limits = with_organizers(), {"people_refresh_s": 3600, "people_stale_s": 7200}
    async with served(Model(), EXPOSED, Watched(), calls, **limits) as url, aiohttp.ClientSession(url) as session:

        async def outcome(key, origin=SECOND):
            headers = {"Authorization": f"Bearer {key}"}
            headers |= {"Origin": origin, "Sec-Fetch-Site": "cross-site"} if origin else {}
            path = "/api/v1/documents/upload?name=rules.md&organize=1"
            async with session.post(path, data=RULES.encode(), headers=headers) as response:
                reply = await response.json()
            return reply["status"] if response.ok else (response.status, reply["error"]["reason"])

        assert await outcome(ORGANIZER, STRANGER) == (403, "wrong_address")
        calls.orchestrator.ask(m.SetOrganizer(name="Ida", organizer=False))  # The gateway has not heard of that.
        assert await outcome(UNCONFIRMED, origin="") == (403, "unconfirmed")
        for key in (MEMBER, FORMER, "operator"):
            assert await outcome(key, origin="") == (403, "not_an_organizer"), key
        assert calls.orchestrator.ask(m.SearchSubmissions(documents=True))["submissions"] == []
        assert await outcome(ORGANIZER) == "approved"
