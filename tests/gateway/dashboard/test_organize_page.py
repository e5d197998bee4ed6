"""The organizers' section for people on a phone, in a real browser in front of an orchestrator's state machine."""

import os
from itertools import accumulate
from pathlib import Path

import pytest

from dcnr.community.people.directory import key_sha256
from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.catalog import CATALOG, LANGUAGES
from tests.gateway.dashboard.crowd import MARKUP
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import EVE, LINK, confirm, join, names

# The page's next timer, which ends a double tap, waits for the test, however slow the machine is.
SLOW_DOUBLE_TAP = """() => {
    const original = setTimeout;
    window.setTimeout = (then, delayMs) => {
        if (delayMs !== 500) return original(then, delayMs);
        Object.assign(window, { setTimeout: original, endDoubleTap: then });
    };
}"""


@pytest.mark.parametrize(
    "language", [pytest.param(language, marks=pytest.mark.trial(long=language == "en")) for language in LANGUAGES]
)
async def test_an_organizer_confirms_renews_removes_and_handles_join_links(language):
    """``tests/week/test_month.py`` has the English pages in CI."""
    calls = Calls()
    orchestrator = calls.orchestrator
    hostile = m.ChangePerson(action="add", name=MARKUP, key_sha256=key_sha256("hostile"))
    for request in (confirm("Eve"), m.SetOrganizer(name="Eve", organizer=True), join("Maximiliane Oberhuber"), hostile):
        orchestrator.ask(request)

    def text(key):
        return CATALOG[key][language]

    async def press(key, within):
        await within.get_by_role("button", name=text(key), exact=True).first.click()

    async def pictured(name):
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"organize-{name}-{language}.png", full_page=True)
        assert (await overflowing_fonts(page), await violations(page)) == ([], [])

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE, locale=language) as page:
        dialog, events = page.get_by_role("dialog"), []
        await page.goto(f"{url}/#key={EVE}")
        page.on("request", lambda request: "/organize/" in request.url and events.append(1))
        page.on("response", lambda response: "/organize/" in response.url and events.append(-1))
        await page.goto(f"{url}/#/organize")
        waiting = page.get_by_role("link", name=text("people.waiting")["other"].format(count=2))
        await waiting.wait_for()
        assert max(accumulate(events)) == 1, "the sections use up a person's open requests"
        await pictured("start")
        await waiting.click()
        await shows(page, text("people.newcomers"))
        await pictured("people")
        await press("people.confirm_several", page)
        await dialog.get_by_label("Maximiliane").uncheck()
        await pictured("several")
        await dialog.get_by_role("button", name=text("people.confirm_chosen").format(count=1)).click()
        await shows(page, text("people.confirmed").format(names="Max"))
        await pictured("confirmed")

        await press("people.renew", page.get_by_role("listitem", name="Max", exact=True))
        await press("people.renew", dialog)
        renewed = await dialog.get_by_role("textbox").input_value()
        assert orchestrator.ask(m.GetProfile(key=renewed.partition("#key=")[2]))["name"] == "Max"
        await pictured("renewed")
        await press("common.close", dialog)

        await press("people.remove", page.get_by_role("listitem", name=MARKUP))
        await press("people.remove", dialog)
        await press("links.revoke", page.get_by_role("listitem", name=LINK))
        await dialog.get_by_label(text("links.remove_unconfirmed").format(count=1)).check()
        await pictured("revoke")
        await press("links.revoke", dialog)
        await shows(page, f"{text('links.revoked')} · {LINK}")
        assert names(orchestrator) == ["Ana", "Eve", "Max"]

        await press("links.new", page)
        await dialog.get_by_role("spinbutton").first.fill("3")
        await pictured("new-link")
        await page.route("**/organize/people", lambda route: route.abort())  # The link is shown only once.
        async with page.expect_event("requestfailed"):
            await press("links.create", dialog)
        await page.get_by_role("spinbutton").first.wait_for(state="detached")
        created = await dialog.get_by_role("textbox").input_value()
        assert orchestrator.ask(join("Uli", created.partition("#join=")[2]))["name"] == "Uli"
        assert orchestrator.ask(m.ListJoinLinks()).links[-1].uses == 3
        await page.unroute("**/organize/people")

        await page.goto(f"{url}/#/changes")
        await shows(page, text("changes.remove").format(by="Eve", name=MARKUP))
        await pictured("changes")


@pytest.mark.trial
async def test_a_double_tap_confirms_one_person_undo_takes_it_back_and_a_stale_dialog_changes_nothing():
    calls = Calls()
    orchestrator = calls.orchestrator
    for request in (confirm("Eve"), m.SetOrganizer(name="Eve", organizer=True), join("Zoe"), join("Uli")):
        orchestrator.ask(request)

    def unconfirmed():
        return [person.name for person in orchestrator.ask(m.ListPeople()).people if person.unconfirmed]

    def button(name, person):
        return page.get_by_role("listitem", name=person).get_by_role("button", name=name, exact=True)

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE) as page:
        dialog = page.get_by_role("dialog")
        await page.goto(f"{url}/#key={EVE}")
        await page.goto(f"{url}/#/organize/people")
        await button("Confirm", "Max").wait_for()
        await page.evaluate(SLOW_DOUBLE_TAP)
        place = await button("Confirm", "Max").bounding_box()
        await page.mouse.click(place["x"] + 5, place["y"] + 5)
        await shows(page, "Confirmed: Max.")
        assert await button("Confirm", "Zoe").bounding_box() == place
        await page.mouse.click(place["x"] + 5, place["y"] + 5)
        await page.evaluate("endDoubleTap()")
        await page.get_by_role("button", name="Undo").click()
        await shows(page, "Not confirmed any more: Max.")
        assert unconfirmed() == ["Max", "Zoe", "Uli"]

        await button("Remove", "Zoe").click()
        orchestrator.ask(confirm("Zoe"))
        await dialog.get_by_role("button", name="Remove").click()
        await shows(dialog, "Another decision about this person came first")
        await dialog.get_by_role("button", name="Close").click()
        await button("Unconfirm", "Zoe").click()
        await dialog.get_by_role("button", name="Unconfirm").click()
        await shows(page, "Not confirmed any more: Zoe.")
        assert unconfirmed() == ["Max", "Zoe", "Uli"]
