"""A running answer in a real browser: it outlasts its view, its connection, its machine and its tab, and replaces nothing until it
has succeeded."""

import asyncio

import pytest

from dcnr.errors import NoCapacity, Unavailable
from dcnr.gateway.answers.ports import ServingState
from dcnr.protocol import messages as m
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_conversations import RELEASED
from tests.gateway.dashboard.test_failover_page import ask
from tests.gateway.dashboard.test_join_page import PHONE, Watched, pictured
from tests.gateway.dashboard.test_phones import Club
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED

pytestmark = pytest.mark.trial

SILENCEABLE_STREAMS = """{
    const original = fetch;
    window.fetch = async (path, request) => {
        const response = await original(path, request);
        if (!path.endsWith("completions")) return response;
        let isSilent = false;
        window.silenceStream = () => { isSilent = true; };
        const transform = (bytes, stream) => isSilent || stream.enqueue(bytes);
        return new Response(response.body.pipeThrough(new TransformStream({ transform })), response);
    };
}"""
NO_MACHINE = ServingState(replicas=0, reason="no PNode is connected")


async def press(tab, name):
    await tab.get_by_role("button", name=name, exact=True).last.click()


async def texts(tab):
    """Waits until no answer runs, and returns the texts of the messages."""
    await tab.get_by_role("button", name="Send", exact=True).wait_for()
    return await tab.locator(".message.user > p, .markdown").all_inner_texts()


async def begin(tab, model, question):
    """Asks, and waits for the first word of an answer that then pauses until ``model.go_on`` is set."""
    model.says, model.go_on = "Half and whole.", asyncio.Event()
    await ask(tab, question)
    await half_is_shown(tab)
    model.asked.clear()


async def half_is_shown(tab):
    await tab.locator(".message:last-child .markdown").get_by_text("Half", exact=True).wait_for()


async def is_whole(tab):
    await tab.locator(".message:last-child", has_text="Half and whole.").get_by_role("button", name="Good").wait_for()


async def old_conversations_open_and_claim_nothing_stale(page):
    await shows(page, "On ＭＯＮＤＡＹＳ", "Stopped.", "Interrupted.")
    assert await page.get_by_role("button", name="Bad").count() == 1
    assert await page.get_by_role("button", name="Good").count() == 0
    assert "cannot answer now" not in await page.inner_text("main")


async def a_suggestion_keeps_typed_text(page):
    await press(page, "New chat")
    await page.get_by_role("link", name="house rules").wait_for()
    await page.get_by_label("Your message").fill("Typed before")
    await pictured(page, "welcome")
    await press(page, "When do we row?")
    await shows(page, "At 9.")
    assert await page.get_by_label("Your message").input_value() == "Typed before"


async def it_survives_navigation(page, model):
    await press(page, "New chat")
    await begin(page, model, "One?")
    await press(page, "New chat")
    await page.get_by_role("button", name="Send", exact=True).wait_for()
    await page.get_by_role("link", name="How it works").click()
    await shows(page, "ask Eve or Max")
    model.go_on.set()
    await page.wait_for_function("JSON.stringify(localStorage).includes('Half and whole.')")
    await page.go_back()
    await press(page, "Chats")
    await press(page, "One?")
    await is_whole(page)
    assert model.asked == []


async def nothing_is_replaced_by_a_failure(page, model):
    model.says, model.fails = "Broken", NoCapacity("the queue is full")
    await press(page, "Retry")
    await shows(page, "Too much is going on", "The conversation stays as it was.")
    assert await texts(page) == ["One?", "Half and whole."]

    await press(page, "Edit")
    await page.get_by_label("Edit the message").fill("Edited?")
    async with page.expect_response("**/completions"):
        await press(page, "Send again")
    assert await texts(page) == ["Half and whole."]
    assert await page.get_by_label("Edit the message").input_value() == "Edited?"
    await page.get_by_label("Edit the message").fill("One?")
    await press(page, "Cancel")
    model.fails = None

    async with await page.route("**/completions", lambda route: route.abort()):
        await press(page, "Retry")
        await shows(page, "The connection broke, so", "Waiting for a new answer", "Half and whole.")
        await page.reload()
        await shows(page, "Waiting for a new answer", "Half and whole.")
        await press(page, "Stop")
        assert await texts(page) == ["One?", "Half and whole."]


async def it_survives_a_silent_connection(page, model):
    await begin(page, model, "Silent?")
    await page.evaluate("silenceStream()")
    model.go_on = None  # For the next request.
    await shows(page, "The answer has paused")
    async with await page.route("**/serving?*", lambda route: None):
        await shows(page, "The server does not reply")
    await is_whole(page)
    assert len(model.asked) == 1


async def it_survives_a_lost_machine(page, model):
    await begin(page, model, "Lost?")
    model.serving = NO_MACHINE
    await shows(page, "no machine is ready", "the answer will come by itself")
    await pictured(page, "lost-machine")
    # The gateway gives up the request, and the next one too.
    model.fails = Unavailable("no replica serves 'current'", reason_code="no_machine")
    async with page.expect_request("**/completions"):
        model.go_on.set()
    model.fails, model.serving = None, ServingState()
    await is_whole(page)
    await page.get_by_text("cannot answer now").wait_for(state="detached")


async def two_tabs_share_it(page, model):
    await begin(page, model, "Two tabs?")
    other = await page.context.new_page()
    await other.goto(page.url)
    await half_is_shown(other)
    assert "Interrupted" not in await other.inner_text("main")
    await press(other, "Stop")
    await model.computes(0)
    await shows(page, "Stopped.")
    assert await page.locator(".message:last-child").get_by_role("button", name="Good").count() == 0

    await begin(other, model, "Closed?")
    await half_is_shown(page)
    model.go_on = None
    await other.goto("about:blank")
    await is_whole(page)
    questions = ["One?", "Silent?", "Lost?", "Two tabs?", "Closed?"]
    assert (await texts(page))[::2] == questions

    # One tab asks for consent, during which it learns nothing of the other one.
    await other.go_back()
    await page.get_by_role("button", name="Edit", exact=True).first.click()
    await page.get_by_label("Edit the message").fill("Edited?")
    asked = asyncio.Queue()
    page.once("dialog", asked.put_nowait)
    sending = asyncio.create_task(press(page, "Send again"))
    consent = await asked.get()
    await ask(other, "Meanwhile?")
    await other.locator(".user:has-text('Meanwhile?') + .message .actions").wait_for()
    await consent.accept()
    await sending
    for tab in (page, other):
        await tab.locator(".user:has-text('Edited?') + .message .actions").wait_for()
        assert (await texts(tab))[::2] == [*questions, "Meanwhile?", "Edited?"]


async def test_an_answer_belongs_to_its_conversation():
    model, club = Model(context=4096, piece_tokens=4), Club()
    club.store.add("rules", "We row on Sundays.")
    club.store.corrections = [
        m.CorrectionInfo(id="a", number=1, unix_s=1e9, question="When do we row?", answer="At 9.", passages=())
    ]
    failed = {"role": "assistant", "content": "", "error": "no replica serves 'current'", "reason": "no_machine"}
    old = RELEASED | {"messages": [*RELEASED["messages"], {"role": "user", "content": "And where?"}, failed]}
    async with (
        served(model, KEYED, Watched(), club, person_requests_per_minute=10_000) as url,
        browser(viewport=PHONE) as page,
    ):
        await page.add_init_script(SILENCEABLE_STREAMS)
        await page.add_init_script(
            "delete Navigator.prototype.locks; delete Crypto.prototype.randomUUID"
        )  # As in a LAN.
        await page.goto(f"{url}/static/icon.svg")
        await page.evaluate("chat => localStorage.setItem(`dcnr-chat/ana/${chat.id}`, JSON.stringify(chat))", old)
        await page.goto(f"{url}/#key={ANA}")
        await old_conversations_open_and_claim_nothing_stale(page)
        await a_suggestion_keeps_typed_text(page)
        await it_survives_navigation(page, model)
        await nothing_is_replaced_by_a_failure(page, model)
        await it_survives_a_silent_connection(page, model)
        await it_survives_a_lost_machine(page, model)
        await two_tabs_share_it(page, model)
