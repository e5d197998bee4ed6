"""The organizers' section for the model on a phone, in a real browser in front of an orchestrator's state machine."""

import os
from pathlib import Path

import pytest

from dcnr.community.people.directory import key_sha256
from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.catalog import CATALOG, LANGUAGES
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import EVE
from tests.orchestrator.test_trainings import club


@pytest.mark.parametrize(
    "language", [pytest.param(language, marks=pytest.mark.trial(long=language == "en")) for language in LANGUAGES]
)
async def test_an_organizer_trains_cancels_closes_promotes_and_rolls_back(language):
    """``tests/week/test_month.py`` has the English pages in CI."""
    calls, (_, server) = Calls(), club(*(f"Question {number}?" for number in range(20)))
    calls.orchestrator = server
    server.ask(m.ChangePerson(action="add", name="Eve", key_sha256=key_sha256(EVE)))
    server.ask(m.SetOrganizer(name="Eve", organizer=True))

    def text(key, **values):
        return CATALOG[key][language].format(**values)

    async def press(key, within):
        await within.get_by_role("button", name=text(key), exact=True).click()

    async def decide(key):
        await press(key, page)
        await press(key, page.get_by_role("dialog"))
        await page.get_by_role("dialog").wait_for(state="detached")

    async def pictured(name):
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"organize-{name}-{language}.png", full_page=True)
        assert (await overflowing_fonts(page), await violations(page)) == ([], [])

    async def follow(attention):
        await page.goto(f"{url}/#/organize")
        await page.get_by_role("link", name=attention).click()

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE, locale=language) as page:
        await page.goto(f"{url}/#key={EVE}")
        await follow(text("training.enough", count=20))
        await shows(page, text("training.time_unknown"))
        await press("training.start", page)
        await shows(page, text("training.preparing"))
        later = server.overview
        later["training"] |= {"phase": "training", "step": 20, "steps": 60, "left_s": 7000, "base": "another"}
        await page.route("**/organize/model", lambda route: route.fulfill(json=later))
        await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # It asks again at once.
        await shows(page, text("training.steps", step=20, steps=60), text("training.model_changed", name="base"))
        await shows(page, {"en": "about 2 hours", "de": "etwa 2 Stunden"}[language])
        await pictured("training")
        later["training"] |= {"left_s": None, "step": 0}
        await page.route("**/organize/model/forecast", lambda route: route.fulfill(json={"expected_s": 600}))
        await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
        ten_minutes = {"en": "about 10 minutes", "de": "etwa 10 Minuten"}[language]
        await shows(page, text("training.predicted", time=ten_minutes))
        await pictured("predicted")
        later["training"] |= {"waits": "waiting", "waits_reason": "no PNode"}
        await follow(text("training.waits_for_machine"))
        await page.get_by_role("progressbar").wait_for()
        await pictured("waiting")
        await page.unroute("**/organize/model")
        await decide("training.cancel")
        await shows(page, text("training.canceled"))

        assert (server.overview["training"]["home_links"], await page.get_by_role("radio").count()) == (False, 0)
        offer = {"expected_s": 2400, "home_links": {"total_s": 600, "pays": True}}
        await page.route("**/organize/model/forecast", lambda route: route.fulfill(json=offer))
        await page.reload()
        await shows(page, text("training.links_home_pays"))
        assert await page.get_by_role("radio", name=ten_minutes.replace("10", "40")).is_checked()
        await page.get_by_role("radio", name=f"{text('training.links_home')}: {ten_minutes}").check()
        await shows(page, text("training.predicted", time=ten_minutes))
        await pictured("links")
        await press("training.start", page)
        await shows(page, text("training.preparing"), text("training.links_home"))
        assert server.overview["training"]["home_links"]
        server.ask(m.ReportTraining(training=2, reason_code="no_training_memory", reason="<b>12 MB</b> are missing"))
        await follow(text("training.failed"))
        await shows(page, text("failure.no_training_memory"))
        await pictured("failed")
        await page.get_by_text(text("common.details")).click()
        await shows(page, "<b>12 MB</b> are missing")
        server.ask(m.OpenVote(candidate="v2", quota=20))
        await press("training.dismiss", page)
        await shows(page, text("failure.vote_is_open"))
        await pictured("vote")
        await decide("training.close_vote")
        await page.get_by_role("link", name=text("training.to_vote")).click()
        await shows(page, text("tally.closed_by_organizer"))

        server.win("v1")
        await follow(text("training.winner", name="v1"))
        await shows(page, text("training.promote_first", name="v1"))
        await pictured("winner")
        await decide("training.promote")
        assert server.overview["current"]["name"] == "v1"
        await decide("training.roll_back")
        assert server.overview["current"]["name"] == "base"
        await shows(page, text("training.rolled_back", name="v1"))
