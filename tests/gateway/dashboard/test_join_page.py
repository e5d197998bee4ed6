"""Joining by a link on a phone, in a real browser in front of an orchestrator's state machine."""

import os
from pathlib import Path

import pytest
import segno

from dcnr.community.people import joining
from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import LINK, SECRET, confirm, join, link, names

PHONE = {"width": 390, "height": 780}
NAME = "Zoë O'Neil"
MODULES = """svg => {
    const range = [...Array(svg.viewBox.baseVal.width).keys()];
    return range.map((y) => range.map((x) => +svg.lastChild.isPointInFill(new DOMPoint(x + 0.5, y + 0.5))));
}"""


class Watched:
    async def states(self, *, keyed):
        totals = dict.fromkeys(("machines", "sessions", "tokens_per_s", "threads", "memory_bytes", "flops"), 0)
        yield {"keyed": keyed, "totals": totals}


async def pictured(page, name):
    """Checks a view's layout and accessibility. ``SCREENSHOTS`` names a folder for a picture of it."""
    if folder := os.environ.get("SCREENSHOTS"):
        await page.screenshot(path=Path(folder) / f"join-{name}.png")
    assert (await overflowing_fonts(page), await violations(page)) == ([], [])


async def enter(page, name):
    await page.get_by_label("Your name").fill(name)
    await page.get_by_role("button", name="Join").click()


async def lose_response(route):
    await route.fetch()
    await route.abort()


@pytest.mark.trial
async def test_a_person_joins_once_waits_for_confirmation_and_moves_to_a_second_device():
    calls, requested = Calls(), []
    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE) as page:
        page.on("request", lambda request: requested.append(request.url))
        await page.goto(f"{url}/#join={SECRET}")
        await enter(page, "ana")
        await shows(page, "Somebody already has this name")
        await pictured(page, "form")
        await page.route("**/api/v1/join", lose_response, times=1)
        async with page.expect_event("requestfailed"):
            await enter(page, NAME)
        await page.reload()
        await page.locator(".who", has_text=NAME).wait_for(state="attached")
        await page.locator(".offer").get_by_text("Safari may delete your conversations").wait_for()
        for view in ("documents", "review"):
            await page.goto(f"{url}/#join={SECRET}")
            await page.wait_for_url(f"{url}/")
            await shows(page, "Waiting for confirmation")
            await page.goto(f"{url}/#/{view}")
            await shows(page, "Waiting for confirmation")
        await pictured(page, "waiting")
        assert names(calls.orchestrator) == ["Ana", "Eve", "Max", NAME]
        calls.orchestrator.ask(confirm(NAME))
        await shows(page, "Nothing waits for your review")

        await page.goto(f"{url}/#/chat")
        await page.get_by_role("link", name="Save my link").click()
        await page.get_by_role("button", name="Show my code").click()
        personal = await page.get_by_role("textbox", name="Your personal link").input_value()
        assert await page.locator(".qr-code").evaluate(MODULES) == list(
            map(list, segno.make_qr(personal).matrix_iter())
        )
        await pictured(page, "devices")
        await page.go_back()
        await page.locator(".welcome:not(:has(.offer))").wait_for()
        second = await page.context.browser.new_page()
        await second.goto(f"{url}/#join={SECRET}")
        await second.get_by_role("link", name="I have a personal link").click()
        await second.locator("[name=key]").fill(personal)
        await second.keyboard.press("Enter")
        await second.locator(".who", has_text=NAME).wait_for()
        assert not [one for one in requested if SECRET in one or "dcnr-person" in one]

        calls.orchestrator.ask(m.RevokeJoinLink(link=LINK, people=True))
        calls.orchestrator.ask(link("next"))
        await page.goto(f"{url}/#join=next")
        await enter(page, "Zoe again")
        await page.locator(".who", has_text="Zoe again").wait_for(state="attached")


@pytest.mark.trial(long=True)
async def test_each_refusal_is_explained_before_a_name_is_typed(monkeypatch):
    calls = Calls()
    for message in (
        link("old", valid_s=1),
        link("one", uses=1),
        join("Zoe", "one"),
        link("good"),
        m.RevokeJoinLink(link=LINK, people=False),
    ):
        calls.orchestrator.ask(message)
    calls.orchestrator.run_for(2)
    texts = {
        "good": "ist voll",
        "wrong": "ungültig",
        "one": "keine Plätze",
        SECRET: "zurückgezogen",
        "old": "abgelaufen",
    }
    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE, locale="de-DE") as page:
        with monkeypatch.context() as full:
            full.setattr(joining, "PEOPLE_MOST", 4)
            for secret, text in texts.items():
                await page.goto(f"{url}/#join={secret}")
                await shows(page, text)
                assert await page.get_by_role("textbox").count() == 0
        calls.away = True
        await page.goto(f"{url}/#join=good")
        await shows(page, "Gerade kann niemand beitreten")
        await pictured(page, "away-de")
        calls.away = False
        await page.get_by_role("button", name="Erneut versuchen").click()
        await page.get_by_label("Dein Name").wait_for()
        await pictured(page, "form-de")
