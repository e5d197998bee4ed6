"""The pages about the model, its votes and the machines follow what happens, in a real browser on a phone."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from dcnr.community.people.directory import key_sha256
from dcnr.gateway.middleware import Access
from dcnr.protocol import messages as m
from tests.community.membership.test_health import UNCOPIED, WELL, copy, pnode
from tests.gateway.dashboard import crowd
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, Network, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_admissions import COPY
from tests.orchestrator.test_copies import ClubWithCopy
from tests.orchestrator.test_join_links import EVE
from tests.orchestrator.test_model_actions import rollback
from tests.orchestrator.test_trainings import club, promote


class Community(Calls):
    """A club whose organizer is Eve, with the ``status`` and the ``nodes`` that a test sets."""

    def __init__(self):
        super().__init__()
        self.objects, self.orchestrator = club("When?")
        self.orchestrator.ask(m.ChangePerson(action="add", name="Eve", key_sha256=key_sha256(EVE)))
        self.orchestrator.ask(m.SetOrganizer(name="Eve", organizer=True))
        self.status, self.nodes = WELL, ()

    async def expect(self, message, kind=None):
        match message:
            case m.GetStatus():
                return self.status
            case m.ListNodes():
                return m.NodeList(nodes=self.nodes)
        return await super().expect(message, kind)

    document = expect


async def poll(page):
    await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")


async def press(within, name):
    await within.get_by_role("button", name=name, exact=True).click()


async def lacks(page, *texts):
    shown = await page.locator("main").inner_text()
    assert [text for text in texts if text in shown] == [], shown


async def pictured(page, name):
    if folder := os.environ.get("SCREENSHOTS"):
        await page.screenshot(path=Path(folder) / f"present-{name}.png", full_page=True)
    assert (await overflowing_fonts(page), await violations(page)) == ([], [])


async def train(page, url, server):
    forecast, dialog = {"expected_s": None, "lacks_memory": True}, page.get_by_role("dialog")
    await page.route("**/organize/model/forecast", lambda route: route.fulfill(json=forecast))
    await page.goto(f"{url}/#/organize/model")
    await shows(page, "No connected machine has enough memory")
    forecast |= {"expected_s": 30, "lacks_memory": False}
    await poll(page)
    await page.get_by_text("No connected machine has enough memory").wait_for(state="detached")
    await press(page, "Train and open the vote")
    await shows(page, "Preparing the examples", "less than a minute")

    later = server.overview
    await page.route("**/organize/model", lambda route: route.fulfill(json=later))
    later["training"] |= {"phase": "training", "step": 20, "steps": 60, "left_s": 480}
    await poll(page)
    await shows(page, "about 8 minutes")
    later["training"] |= {"phase": "recovering", "left_s": None}
    await poll(page)
    await shows(page, "is catching up", "Known after a few more steps")
    await lacks(page, "less than a minute")
    await page.unroute("**/organize/model")

    await press(page, "Stop the training")
    server.ask(m.OpenVote(candidate="v2", quota=20, training=1))
    await press(dialog, "Stop the training")
    await shows(dialog, "its vote has begun. Nothing was stopped")
    await press(dialog, "Close")
    assert server.overview["vote"]["outcome"] == "open"


async def vote(page, url, server):
    async def draw(question):
        await page.get_by_label("Your question").fill(question)
        await press(page, "Ask both")
        await page.get_by_label("Answer B").wait_for()

    await page.goto(f"{url}/#/vote")
    await draw("When?")
    await page.get_by_role("button", name="Tie").dblclick()
    await shows(page, "19 of 20 ballots left", "Your ballot is in the tally")
    await draw("Where?")
    server.ask(m.CloseVote())
    await poll(page)
    await shows(page, "This vote has ended", "Closed without a winner", "Answer B")
    await pictured(page, "ended")
    await press(page, "Close")

    server.ask(m.OpenVote(candidate="v1", quota=20))
    await poll(page)
    await draw("Who?")
    await page.route("**/api/v1/vote", lambda route: None)  # The ballot's reply is the first to tell.
    server.win("v1")
    await press(page, "A is better")
    await shows(page, "your pick was not counted", "The candidate has won")
    await page.unroute("**/api/v1/vote")


async def switch(page, url, server):
    dialog, back = page.get_by_role("dialog"), "Go back to the previous model"
    await page.goto(f"{url}/#/organize/model")
    await press(page, "Switch to the winner")
    await press(dialog, "Switch to the winner")
    await shows(page, "It is the current model now")
    server.ask(promote("v2"))
    await poll(page)
    await shows(page, "another one has replaced it")

    await press(page, back)
    server.organize(rollback(server))  # Ana is faster, and both mean the same.
    await dialog.get_by_role("button", name=back).dblclick()
    await dialog.wait_for(state="detached")
    assert server.overview["current"]["name"] == "v1"

    await press(page, back)
    server.ask(promote("v2"))
    await press(dialog, back)
    await shows(dialog, "Somebody has switched the model meanwhile")
    await press(dialog, "Close")
    server.organize(rollback(server))

    await page.goto(f"{url}/#/changes")
    await shows(page, "Eve switched to the model v1")
    server.organize(rollback(server))
    await poll(page)
    await shows(page, "Ana took back the model v1")
    await page.goto(f"{url}/#/vote")
    await shows(page, "Taken back", "does not answer any more")
    await lacks(page, "has won")
    await pictured(page, "taken-back")


async def lose_the_machine(page, url, calls):
    """Ana's machine keeps the copy. It has not connected since the server's start."""
    founded = ClubWithCopy({}).add("Ana")
    founded.ask(m.ChangePerson(action="add", name="Eve", key_sha256=key_sha256(EVE)))
    founded.ask(m.SetOrganizer(name="Eve", organizer=True))
    founded.ask(COPY)
    founded.join(1, COPY.join_key)
    founded.give_to_ana()
    calls.orchestrator = ClubWithCopy(founded.store.objects)
    (machine,) = calls.orchestrator.ask(m.ListMachines()).machines
    calls.nodes = (pnode("too small", servings=()),)
    calls.status = replace(WELL, replica_warnings=("Nothing serves it",), **UNCOPIED, **copy(silent_s=20, behind_s=21))
    await page.goto(f"{url}/#/organize/health")
    for finding in ("Nobody gets answers", "only on the server"):
        await shows(page.locator(".banner", has_text=finding), f"Have {machine.name} (Ana) switched on")
    await shows(page.locator(".entry", has_text=f"{machine.name} (Ana)"), "Off, or without a connection")
    await lacks(page, "Some questions", "Up to date")
    await pictured(page, "health")


async def replay(page):
    network = crowd.Crowd()
    network.rows = 8
    async with crowd.served(network, Access(keys=("key",))) as url:
        await page.goto(url)
        await shows(page, "not known yet")
        network.train(5)
        await shows(page.locator("dl div", has_text="Examples per second"), "16")
        await page.get_by_label("Link or key").fill("key")
        await page.keyboard.press("Enter")
        await shows(page, "all is well")
        network.steps_to_replay = 3
        await shows(page, "Recovering", "3 steps to compute again")
        await lacks(page, "all is well")


@pytest.mark.trial
async def test_the_pages_follow_a_training_its_vote_a_rollback_and_a_lost_machine(monkeypatch):
    monkeypatch.setattr(Network, "model", crowd.AnyName.model)
    calls = Community()
    async with browser(viewport=PHONE) as page:
        async with served(Model(), KEYED, Watched(), calls, person_requests_per_minute=1000) as url:
            await page.goto(f"{url}/#key={EVE}")
            for steps in (train, vote, switch):
                await steps(page, url, calls.orchestrator)
            await lose_the_machine(page, url, calls)
            await page.goto("about:blank")
        await replay(page)
