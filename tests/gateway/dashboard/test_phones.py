"""What phones do to a member's page, in a real browser: they delete its storage, lock the screen, and lose the server."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import pytest

from dcnr.gateway.answers.ports import ServingState
from dcnr.protocol import messages as m
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_failover_page import ask
from tests.gateway.dashboard.test_join_page import PHONE, Watched, pictured
from tests.gateway.dashboard.test_vote_page import HIDE
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED, Orchestrator

pytestmark = pytest.mark.trial

BREAKABLE_STREAMS = """{
    const original = fetch;
    window.fetch = async (...given) => {
        const response = await original(...given);
        if (!given[0].endsWith("completions")) return response;
        const start = (stream) => { window.breakStream = () => stream.error(new TypeError("Load failed")); };
        return new Response(response.body.pipeThrough(new TransformStream({ start })), response);
    };
}"""
WITHOUT_CLIPBOARD = """() => {
    delete Navigator.prototype.clipboard;
    addEventListener("copy", () => { window.copied = String(getSelection()); });
}"""


@dataclass
class Club(Orchestrator):
    async def expect(self, message, kind):
        reply = await super().expect(message, kind)
        if isinstance(reply, m.DocumentList):
            return replace(
                reply, documents=tuple(replace(info, name="club/house_rules.md") for info in reply.documents)
            )
        return reply

    async def document(self, message):
        return await super().document(message) | {"community": "Rowers", "organizers": ["Eve", "Max"]}


def is_cookie_set(response):
    return response.request.method == "PUT"


@asynccontextmanager
async def phone(model, club):
    async with served(model, KEYED, Watched(), club, people_refresh_s=0.05) as url, browser(viewport=PHONE) as page:
        await page.add_init_script(BREAKABLE_STREAMS)
        async with page.expect_response(is_cookie_set):
            await page.goto(f"{url}/#key={ANA}")
        yield url, page


async def visit(page, address):
    await page.goto("about:blank")
    await page.goto(address)


async def sign_out(page):
    await page.get_by_role("button", name="Sign out", exact=True).click()
    await page.get_by_role("dialog").get_by_role("button", name="Sign out").click()


async def test_signing_out_offers_the_export_and_leaves_nothing_although_another_tab_is_being_answered():
    model = Model(piece_tokens=5)
    async with (
        served(model, KEYED, Watched(), Club()) as url,
        browser(viewport=PHONE) as page,
    ):
        await page.goto(f"{url}/#key={ANA}")
        await ask(page, "When do we row?")
        await shows(page, "Hello, world!")
        await page.evaluate("localStorage['dcnr-chat/max/1'] = JSON.stringify({ messages: [] })")
        model.go_on, other = asyncio.Event(), await page.context.new_page()
        await other.goto(url)
        await ask(other, "And where?")
        await model.computes(1)
        await other.get_by_label("Your message").fill("A draft")

        await page.goto(f"{url}/#/sign-out")
        await page.get_by_role("button", name="Sign out", exact=True).click()
        await shows(page, "somebody else has left")
        await pictured(page, "sign-out")
        async with page.expect_download() as download:
            await page.get_by_role("button", name="Export my").click()
        assert "When do we row?" in str(json.loads((await (await download.value).path()).read_text()))
        await page.get_by_role("dialog").get_by_role("button", name="Sign out").click()
        for tab in (page, other):
            await shows(tab, "ask an organizer for a new one")
        await model.computes(0)
        for tab in (page, other):
            assert await tab.evaluate("Object.keys({ ...localStorage, ...sessionStorage })") in (
                [],
                ["dcnr-community/"],
            )
        cached = await page.evaluate("caches.keys()")
        assert (await page.context.cookies(), cached) == ([], [])


async def test_a_member_stays_signed_in_until_signing_out_reads_while_the_server_is_off_and_knows_whom_to_ask():
    club = Club()
    async with phone(Model(piece_tokens=50), club) as (url, page):
        assert await page.evaluate("[typeof AbortSignal.timeout, document.cookie]") == ["undefined", ""]
        assert [cookie["path"] for cookie in await page.context.cookies()] == ["/api/v1/cookie"]
        await page.evaluate("localStorage.clear()")
        await visit(page, f"{url}/#join=used")  # People come back by the link with which they joined.
        await ask(page, "When do we row?")
        await page.evaluate(WITHOUT_CLIPBOARD)
        await page.get_by_role("button", name="Copy").click()
        await shows(page, "Copied")
        assert await page.evaluate("copied") == "Hello, world!"

        await page.route("**/api/**", lambda route: route.abort())
        await page.route("**/serving?*", lambda route: route.fulfill(status=503), times=1)
        async with page.expect_response("**/serving?*"):
            await page.reload()
        await shows(page, "This address does not answer.")
        await shows(page.get_by_role("log"), "When do we row?", "Hello, world!")
        assert await page.locator(".thread > [role=status] .failure").count() == 0  # One banner is enough.
        await page.goto(f"{url}/#/help")
        await shows(page, "ask Eve or Max for a new one")
        await page.goto(f"{url}/#/sign-out")
        await sign_out(page)
        await shows(page, "You are still signed in")
        await page.unroute("**/api/**")

        club.keys.remove(ANA)
        await visit(page, url)
        await page.locator(".join", has_text="is not valid").get_by_text("ask Eve or Max for a new one").wait_for()
        assert "API" not in await page.text_content("body")
        await pictured(page, "locked-out")

        club.keys.append(ANA)
        await page.route("**/submissions?*", lambda route: route.fulfill(json={"total": 0, "submissions": []}))
        for view in ("sign-out", "examples"):
            async with page.expect_response(is_cookie_set):
                await visit(page, f"{url}/#key={ANA}")
            await page.goto(f"{url}/#/{view}")
            await sign_out(page)
            await shows(page, "ask an organizer for a new one")
            assert "API" not in await page.text_content("body")
            assert (await page.context.cookies(), await page.evaluate("localStorage['dcnr-key']")) == ([], None)


async def test_another_key_deletes_the_cookie_and_a_proxy_that_refuses_it_keeps_nobody_signed_in():
    async with phone(Model(), Club()) as (url, page):
        await page.evaluate("localStorage['dcnr-key'] = 'operator'")
        async with page.expect_response(lambda response: response.request.method == "DELETE"):
            await visit(page, f"{url}/#/chat")
        assert await page.context.cookies() == []

        await page.route("**/cookie/key", lambda route: route.fulfill(status=405))
        await visit(page, f"{url}/#key={ANA}")
        await page.goto(f"{url}/#/sign-out")
        await sign_out(page)
        await shows(page, "ask an organizer for a new one")


async def test_an_answer_that_the_locked_screen_has_ended_is_asked_again():
    model = Model(context=4096)

    async def begin(question):
        model.go_on = asyncio.Event()
        await ask(page, question)
        await page.locator(".message:last-child .markdown").get_by_text("H", exact=True).wait_for()
        model.asked.clear()

    async def is_answered_after_one_more_request():
        await page.locator(".message:last-child", has_text="Hello, world!").locator(".actions").wait_for()
        assert (len(model.asked), await page.locator(".message:last-child .failure").count()) == (1, 0)

    async with phone(model, Club()) as (_, page):
        await begin("With an error?")
        await page.evaluate(HIDE, True)
        await page.evaluate("breakStream()")
        await model.computes(0)
        assert model.asked == []
        model.go_on = None
        await page.evaluate(HIDE, False)
        await is_answered_after_one_more_request()

        await begin("When the page is discarded?")
        await page.evaluate(HIDE, True)
        # A phone tells a page nothing before it discards it.
        stored = await page.evaluate("({ ...localStorage })")
        home, model.go_on = page.url, None
        await page.goto(f"{home}static/icon.svg")
        await page.evaluate("stored => Object.assign(localStorage, stored)", stored)
        await page.clock.install()
        await page.goto(home)
        await is_answered_after_one_more_request()

        await begin("While it is watched?")
        model.go_on = None
        await page.evaluate("breakStream()")
        await is_answered_after_one_more_request()

        await begin("Without an error?")
        await page.evaluate(HIDE, True)
        model.go_on = None
        await page.evaluate(HIDE, False)
        await page.clock.run_for(13_000)
        await is_answered_after_one_more_request()


async def test_the_start_screen_has_one_header_row_suggests_questions_and_claims_no_loading():
    model, club = Model(context=4096, serving=ServingState(replicas=0, reason="no PNode is connected")), Club()
    club.store.add("rules", "We row on Sundays.")
    club.store.corrections = [
        m.CorrectionInfo(id=name, number=1, unix_s=1e9, question=question, answer="At 9.", passages=passages)
        for name, question, passages in (("a", "When do we row?", ()), ("b", "Whose passage is gone?", ("0" * 32,)))
    ]
    async with served(model, KEYED, Watched(), club) as url, browser(viewport=PHONE) as page:
        held = asyncio.Queue()
        await page.route("**/serving?*", held.put_nowait, times=1)
        attempts = []
        await page.route("**/cookie/key", lambda route: attempts.append(route) or route.abort())
        await page.goto(f"{url}/#key={ANA}")
        await shows(page, "house rules")
        assert "loading" not in await page.inner_text("main")
        await (await held.get()).continue_()
        await shows(page, "The model is not available now. You can still ask")
        assert "loading" not in await page.inner_text("main")
        header = page.locator("header.top")
        assert (await header.inner_text()).split() == ["DCNR", "Ana"]
        assert await header.get_by_role("button").count() == 3
        assert await page.locator(".suggestions button").all_inner_texts() == ["When do we row?"]
        await page.locator(".suggestions button").click()
        await shows(page, "The community's answer of", "At 9.")
        # A cookie that cannot be read or set starts no loop of requests.
        assert [attempt.request.method for attempt in attempts] == ["POST", "PUT"]
