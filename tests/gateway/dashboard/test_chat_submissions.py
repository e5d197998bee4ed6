"""Corrections from the chat page, in a real browser in front of an orchestrator's state machine."""

import asyncio

import pytest

from dcnr.protocol import messages as m
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_failover_page import POLL, ask
from tests.gateway.dashboard.test_join_page import PHONE, Watched, lose_response, pictured
from tests.gateway.dashboard.test_running_answer import press, texts
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import EVE, MAX, confirm

pytestmark = pytest.mark.trial

ANSWER = "Hello, world!"


async def answered(page, question):
    await ask(page, question)
    await page.locator(f".user:has-text('{question[:20]}') + .message .actions").wait_for()


async def write(page, text):
    await press(page, "Write a better one")
    await page.get_by_label("Better answer").fill(text)


async def discard(page):
    page.once("dialog", lambda dialog: dialog.accept())
    await press(page, "Cancel")


def submitted(orchestrator):
    listed = orchestrator.ask(m.ListSubmissions(key=MAX))["submissions"]
    return {submission["example"]["chosen"]: submission["id"] for submission in listed}


async def a_discarded_correction_is_not_stored(page, orchestrator):
    await answered(page, "One?")
    await write(page, "Written offline")
    await page.context.set_offline(True)
    async with page.expect_event("requestfailed", lambda request: "/submissions" in request.url):
        await press(page, "Submit")
    await page.get_by_role("dialog").get_by_text("The page keeps trying").wait_for()
    await discard(page)
    await page.context.set_offline(False)
    await answered(page, "Two?")

    # The request arrives, but no reply does, and the page is reloaded before it can cancel.
    await write(page, "Arrived")
    await page.route("**/api/v1/submissions", lose_response)
    await page.route("**/submissions/cancel", lambda route: route.abort())
    async with page.expect_event("requestfailed", lambda request: request.url.endswith("/submissions")):
        await press(page, "Submit")
    async with page.expect_request("**/submissions/cancel"):
        await discard(page)
    await page.unroute_all(behavior="ignoreErrors")
    async with page.expect_response("**/submissions/cancel"):
        await page.reload()
    assert submitted(orchestrator) == {}

    # The request arrives after its cancellation.
    held = asyncio.Queue()
    await write(page, "Late")
    await page.route("**/api/v1/submissions", held.put_nowait, times=1)
    await press(page, "Submit")
    request = (await held.get()).request
    async with page.expect_response("**/submissions/cancel"):
        await discard(page)
    assert (await (await page.request.fetch(request)).json())["outcome"] == "overtaken"
    assert (submitted(orchestrator), await texts(page)) == ({}, ["One?", ANSWER, "Two?", ANSWER])


async def the_status_follows_the_review(page, orchestrator):
    await write(page, "Late")
    await page.get_by_role("button", name="Submit").dblclick()
    await shows(page, "Your answer. Submitted for review.")
    assert "Submitted" not in await page.evaluate("JSON.stringify(localStorage)")
    orchestrator.review(EVE, submitted(orchestrator)["Late"], approve=False)
    await page.evaluate(POLL)
    await shows(page, "Your answer. Your submission: Rejected.")


async def a_cancel_spares_what_another_tab_has_confirmed(page, orchestrator):
    await answered(page, "Three?")
    await write(page, "In two tabs")
    other = await page.context.new_page()
    await other.goto(page.url)
    await press(other, "Continue your answer")
    held = asyncio.Queue()
    await page.route("**/api/v1/submissions", held.put_nowait, times=1)
    await press(page, "Submit")
    await held.get()
    await press(other, "Submit")
    await other.get_by_role("dialog").wait_for(state="detached")
    await other.close()
    await shows(page, "Your answer. Submitted for review.")
    await page.route("**/submissions/cancel", lambda route: route.abort())  # A cancellation would stay in the storage.
    await page.reload()
    assert not await page.evaluate(
        "Object.keys(localStorage).some((name) => /^dcnr-(canceled|unconfirmed)/.test(name))"
    )
    assert "In two tabs" in submitted(orchestrator)


async def a_long_question_is_promised_nothing(page):
    await press(page, "New chat")
    await answered(page, "Why? " * 101)
    await write(page, "Because.")
    await shows(page, "over 500 characters")
    await pictured(page, "long-question")
    assert "Everybody may see" not in await page.inner_text("dialog")
    assert await page.get_by_label("Make it the community's answer").count() == 0


async def test_the_chat_says_what_has_become_of_a_correction():
    calls = Calls()
    for name in ("Eve", "Max"):
        calls.orchestrator.ask(confirm(name))
    async with (
        served(Model(context=4096, piece_tokens=50), KEYED, Watched(), calls) as url,
        browser(viewport=PHONE) as page,
    ):
        await page.goto(f"{url}/#key={MAX}")
        await a_discarded_correction_is_not_stored(page, calls.orchestrator)
        await the_status_follows_the_review(page, calls.orchestrator)
        await a_cancel_spares_what_another_tab_has_confirmed(page, calls.orchestrator)
        await a_long_question_is_promised_nothing(page)
