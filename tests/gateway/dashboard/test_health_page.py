"""The organizers' section for health on a phone, in a real browser in front of an orchestrator's state machine."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from dcnr.community.people.directory import KEY_PREFIX, key_sha256
from dcnr.model.recipe.dataset import manifest_key
from dcnr.protocol import messages as m
from tests.community.membership.test_health import CASES, TIGHT, WELL, certificate, copy, pnode
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.catalog import CATALOG, JARGON, LANGUAGES
from tests.gateway.dashboard.crowd import MARKUP
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_cleanup import DATA, Club
from tests.orchestrator.test_people import Orchestrator

ANA = f"{KEY_PREFIX}Ana"


class Network(Calls):
    """A community after its first vote, with the ``status`` and the ``nodes`` that a test sets."""

    def __init__(self):
        super().__init__()
        self.club, self.status, self.nodes = Club(), WELL, [pnode()]
        self.club.train("second try", then="stop")
        fresh = replace(DATA, name="community-v2")
        self.club.objects[manifest_key(fresh.id)] = fresh.to_bytes()
        self.club.orchestrator = self.orchestrator = Orchestrator(self.club.objects)
        self.orchestrator.ask(m.ChangePerson(action="add", name="Ana", key_sha256=key_sha256(ANA)))
        self.orchestrator.ask(m.SetOrganizer(name="Ana", organizer=True))

    async def expect(self, message, kind=None):
        match message:
            case m.GetStatus(of_store=True):
                return self.status
            case m.ListNodes():
                return m.NodeList(nodes=tuple(self.nodes))
            case m.AsOrganizer(clean_up=m.CleanUp()):
                return self.club.ask(message)
        return await super().expect(message, kind)

    document = expect


@pytest.mark.parametrize(
    "language", [pytest.param(language, marks=pytest.mark.trial(long=language == "en")) for language in LANGUAGES]
)
async def test_an_organizer_reads_every_finding_and_frees_space(language):
    network = Network()

    def text(key):
        return CATALOG[key][language]

    async def pictured(name):
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"health-{name}-{language}.png", full_page=True)
        assert (await overflowing_fonts(page), await violations(page)) == ([], [])

    async def reload():
        async with page.expect_response("**/organize/health") as reply:
            await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
        await (await reply.value).finished()

    # Each case reloads all that the page polls, which is more than the default rate limit allows a person.
    gateway = served(Model(), KEYED, Watched(), network, person_requests_per_minute=1000)
    async with gateway as url, browser(viewport=PHONE, locale=language) as page:
        await page.goto(f"{url}/#key={ANA}")
        await page.goto(f"{url}/#/organize/health")
        await shows(page, text("health.all_well"))
        assert await page.locator("main .banner, main h2").first.inner_text() == text("health.all_well")
        for status, machine, expected in CASES:
            network.status, network.nodes = replace(WELL, **status), [pnode(**machine)]
            await reload()
            await page.wait_for_function(
                "count => document.querySelectorAll('main .banner:is(.warning, .bad)').length === count",
                arg=len(expected),
            )
            assert not JARGON.search(await page.locator("main").inner_text()), expected
        network.status = replace(WELL, disk=TIGHT, **certificate(20), **copy(behind_s=7200))
        network.nodes = [pnode(), pnode(MARKUP, version="", disk=None)]
        await reload()
        await shows(page, text("health.older"))
        await pictured("findings")

        dialog = page.get_by_role("dialog")
        await page.get_by_role("button", name=text("cleanup.look")).click()
        await dialog.get_by_text(text("cleanup.release").format(name="lost")).wait_for()
        await dialog.get_by_role("checkbox").click()
        await dialog.get_by_text(text("cleanup.unreleased")).wait_for()
        await pictured("cleanup")
        await dialog.get_by_role("button").last.click()
        await shows(page, text("cleanup.delayed"))
        assert network.club.shown(unreleased=True).keys() <= {"uploads"}
