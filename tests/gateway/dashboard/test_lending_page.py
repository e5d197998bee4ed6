"""Lending a computer on a phone, in a real browser in front of an orchestrator's state machine."""

import shlex
from types import SimpleNamespace

import pytest

from dcnr.community.membership.invite import parse_invite
from dcnr.gateway import application
from dcnr.protocol import messages as m
from tests.community.membership.test_health import WELL
from tests.gateway.dashboard.browser import browser, shows
from tests.gateway.dashboard.test_join_page import PHONE, Watched, pictured
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import EVE, MAX, confirm
from tests.orchestrator.test_machines import Club, machine


class Community(Calls):
    def __init__(self):
        super().__init__()
        self.orchestrator = Club(self.orchestrator.store.objects)

    async def expect(self, message, kind=None):
        return WELL if isinstance(message, m.GetStatus) else await super().expect(message, kind)


@pytest.mark.trial
async def test_a_member_lends_by_her_command_accepts_a_proposed_machine_and_gives_one_up(tmp_path, monkeypatch):
    (tmp_path / "dcnr-0.7.0-py3-none-any.whl").touch()
    monkeypatch.setattr(application, "sys", SimpleNamespace(prefix=tmp_path))
    calls = Community()
    club = calls.orchestrator
    for request in (confirm("Eve"), confirm("Max"), m.SetOrganizer(name="Eve", organizer=True)):
        club.ask(request)

    async def press(name, within=None):
        await (within or page).get_by_role("button", name=name, exact=True).click()

    async def visit(key, name, route):
        await page.goto(f"{url}/#key={key}")
        await page.locator(".who", has_text=name).wait_for(state="attached")
        await page.goto(f"{url}/#/{route}")

    async with served(Model(), KEYED, Watched(), calls) as url, browser(viewport=PHONE) as page:
        dialog = page.get_by_role("dialog")
        await visit(MAX, "Max", "lend")
        await press("Show my command")
        command = await page.get_by_label("Paste this").input_value()
        await pictured(page, "lending-command")
        club.join(1, parse_invite(shlex.split(command)[-1]).join_key)
        assert club.owner(1) == "Max"

        await page.reload()
        await press("Give up")
        await press("Give up", dialog)
        await dialog.wait_for(state="detached")
        assert club.owner(1) == ""

        await visit(EVE, "Eve", "organize/health")
        await shows(page, machine(1)[:12])
        await press("Propose")
        await dialog.get_by_role("button", name="Max").wait_for()
        await pictured(page, "lending-whose")
        await press("Max", dialog)
        await shows(page, "proposed to Max")
        await pictured(page, "lending-guests")
        assert club.owner(1) == ""

        await visit(MAX, "Max", "chat")
        await shows(page, "your computer?")
        await page.goto(f"{url}/#/lend")
        await shows(page, "Is this your computer?")
        await pictured(page, "lending-proposed")
        await press("Yes, it is mine")
        await shows(page, "Your computers")
        assert club.owner(1) == "Max"
