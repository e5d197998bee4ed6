"""A member's page in a real browser, in front of the gateways of two servers, which fall silent as dead machines do."""

import asyncio
import json
from contextlib import asynccontextmanager, closing, suppress
from urllib.parse import urlsplit

import pytest

from dcnr.protocol import messages as m
from tests.gateway.answers.store import Store
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_join_page import Watched, enter
from tests.gateway.dashboard.test_vote_page import TALLY
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_siblings import EXPOSED, TWO_SERVERS, announce
from tests.orchestrator.test_join_links import SECRET, club, confirm, names
from tests.tcp_server import start_tcp_server

pytestmark = pytest.mark.trial

POLL = "document.dispatchEvent(new Event('visibilitychange'))"
SINGLE_COPY = "Saved, so far on one machine only."


class Server(Calls):
    """A gateway behind a line that can hold back all bytes. Votes are scripted, and no standby confirms a join."""

    def __init__(self, orchestrator, says):
        super().__init__()
        self.orchestrator, self.model, self.ballots, self.alive = orchestrator, Model(says=says), [], asyncio.Event()
        self.alive.set()

    async def expect(self, message, kind=None):
        if isinstance(message, m.PrepareBallot):
            return m.BallotPrepared(vote=1, candidate="owner/small", current="current", question="q", prompt=b"")
        if isinstance(message, m.ListDocuments | m.ListCorrections):
            return await Store().expect(message, kind)
        return await super().expect(message, kind)

    async def document(self, message):
        if isinstance(message, m.CastBallot):
            self.ballots.append(message)
            return {"outcome": "done", "tally": TALLY}
        if isinstance(message, m.GetTally):
            return TALLY
        reply = await self.expect(message)
        return reply | {"single_copy": True} if isinstance(message, m.JoinByLink) and reply["name"] else reply

    @asynccontextmanager
    async def running(self):
        async def forward(reader, writer):
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    await self.alive.wait()
                    writer.write(data)
            writer.close()

        async def connected(reader, writer):
            inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", urlsplit(inner).port)
            with closing(inner_writer):
                await asyncio.gather(forward(reader, inner_writer), forward(inner_reader, writer))

        async with served(self.model, EXPOSED, Watched(), self) as inner:
            line = await start_tcp_server(connected)
            self.url = f"http://127.0.0.1:{line.sockets[0].getsockname()[1]}"
            try:
                yield
            finally:
                self.alive.set()
                line.close()


@asynccontextmanager
async def two_servers():
    orchestrator = club({}, TWO_SERVERS)
    first, second = Server(orchestrator, "From the first."), Server(orchestrator, "From the second.")
    async with first.running(), second.running(), browser() as page:
        announce(orchestrator, first.url, second.url)
        await page.goto(f"{first.url}/#join={SECRET}")
        await page.get_by_label("Your name").wait_for()
        yield first, second, page


async def let_in(page, server):
    await shows(page, "Waiting for confirmation")
    server.orchestrator.ask(confirm("Zoe"))
    await page.evaluate(POLL)
    await page.get_by_label("Your message").wait_for()


async def ask(page, question):
    await page.get_by_label("Your message").fill(question)
    await page.keyboard.press("Enter")


async def answers(page, count):
    await page.locator(".message.assistant", has_text="Write a better one").nth(count - 1).wait_for()
    return [text.partition(".")[0][-6:] for text in await page.locator(".message.assistant").all_inner_texts()]


async def back_at(page, server):
    """Makes the page poll until it asks this gateway for the tally, which it does not use as a probe."""
    asked = []
    page.on("request", lambda request: asked.append(request.url))
    while f"{server.url}/api/v1/vote" not in asked:
        async with page.expect_response("**/api/v1/me"):
            await page.evaluate(POLL)


async def test_a_page_joins_and_chats_at_the_other_gateway_and_returns():
    async with two_servers() as (first, second, page):
        first.alive.clear()
        await enter(page, "Zoe")
        await shows(page, SINGLE_COPY)
        await let_in(page, first)
        await ask(page, "One?")
        assert await answers(page, 1) == ["second"]

        first.alive.set()  # It now gets the join that the page has given up.
        await back_at(page, first)
        first.model.go_on = asyncio.Event()
        await ask(page, "Two?")
        await page.locator(".message.assistant").nth(1).get_by_text("F", exact=True).wait_for()
        first.alive.clear()
        assert await answers(page, 2) == ["second", "second"]
        assert len(second.model.asked) == 2
        assert names(first.orchestrator) == ["Ana", "Eve", "Max", "Zoe"]
        assert page.url.startswith(first.url)
        assert "One?" in json.dumps(await page.evaluate("({ ...localStorage })"))


async def test_a_ballot_stays_at_the_gateway_of_its_pair_and_one_without_an_orchestrator_is_left():
    async def draw():
        await page.get_by_label("Your question").fill("How much?")
        await page.get_by_role("button", name="Ask both").click()

    async with two_servers() as (first, second, page):
        first.away = True
        await enter(page, "Zoe")
        await let_in(page, first)
        await page.goto(f"{first.url}/#/vote")
        await draw()
        await shows(page, "From the second.")
        first.away = False
        await back_at(page, first)
        await page.locator(".picks button").first.click()

        await draw()
        await shows(page, "From the first.")
        assert (len(first.ballots), len(second.ballots)) == (0, 1)
        first.alive.clear()
        await page.locator(".picks button").first.click()
        await shows(page, "The server that had these two answers is off")
        assert len(second.ballots) == 1
