"""A member's request and its erasure on a phone, in a real browser in front of an orchestrator's state machine."""

import json
import os
from pathlib import Path

import pytest

from dcnr.protocol import messages as m
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.catalog import CATALOG, LANGUAGES
from tests.gateway.dashboard.crowd import MARKUP
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_erasure import dataset, freezing
from tests.orchestrator.test_join_links import EVE, MAX, confirm, stored_by_the_last_release
from tests.orchestrator.test_moderation import document
from tests.orchestrator.test_people import has, submit


@pytest.mark.parametrize(
    "language", [pytest.param(language, marks=pytest.mark.trial(long=language == "en")) for language in LANGUAGES]
)
async def test_an_unconfirmed_member_downloads_and_asks_and_an_organizer_confirms_the_plan_that_is_shown(language):
    calls = Calls()
    orchestrator, objects = calls.orchestrator, calls.orchestrator.store.objects
    for request in (confirm("Eve"), m.SetOrganizer(name="Eve", organizer=True)):
        orchestrator.ask(request)
    with stored_by_the_last_release():
        orchestrator.review(EVE, orchestrator.ask(m.UploadDocument(key=MAX, text=document(MARKUP, "Flowerpot")))["id"])
        orchestrator.review(EVE, orchestrator.ask(submit(MAX, "Call 0171-555?"))["submissions"][0])
    orchestrator.ask(freezing(orchestrator))

    def text(key, **values):
        return CATALOG[key][language].format(**values)

    async def press(key, within):
        await within.get_by_role("button", name=text(key), exact=True).click()

    async def pictured(name):
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"erasure-{name}-{language}.png")
        assert (await overflowing_fonts(page), await violations(page)) == ([], [])

    async def visit(key, name, route):
        await page.goto(f"{url}/#key={key}")
        await page.locator(".who", has_text=name).wait_for(state="attached")
        await page.goto(f"{url}/#/{route}")

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE, locale=language) as page:
        dialog = page.get_by_role("dialog")
        await visit(MAX, "Max", "data")
        async with page.expect_download() as download:
            await press("own_data.download", page)
        saved = json.loads((await (await download.value).path()).read_text())
        assert (saved["profile"]["name"], [item["number"] for item in saved["submissions"]]) == ("Max", [1, 2])
        for key in ("own_data.request", "own_data.take_back", "own_data.request"):
            await press(key, page)
        await shows(page, text("own_data.requested"))
        await pictured("own")

        await visit(EVE, "Eve", "organize")
        await page.get_by_role("link", name=text("erasure.attention_request", name="Max")).click()
        await shows(page, text("erasure.others"))
        await pictured("people")
        await press("erasure.erase", page.get_by_role("listitem", name="Max"))
        await shows(page, text("erasure.deletes_document", name=MARKUP))
        await pictured("plan")
        dataset(objects, "community-v2")
        await press("erasure.confirm", dialog)
        await shows(page, text("failure.overtaken_plan_changed"))
        await shows(page, text("erasure.deletes_datasets", names="community-v1, community-v2"))
        await pictured("changed")
        assert has(objects, "0171-555")
        await press("erasure.confirm", dialog)
        await shows(page, text("erasure.done", name="Max"))
        await pictured("done")
        await press("common.close", dialog)
        await shows(page, text("erasure.no_requests"))
    assert [trace for trace in ("Max", "0171-555", "Flowerpot", "onerror") if has(objects, trace)] == []
