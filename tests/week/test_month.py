"""A community's second month on phones of 390 pixels. After the founding, nobody types a command."""

import asyncio
import json
import os
import re
from pathlib import Path

import pytest

from dcnr.runtime.process.state import copy_home
from tests import reciting_model
from tests.e2e import test_tutorials
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import PATIENCE_MS, overflowing_fonts, shows
from tests.waiting import until
from tests.week import phone, texts
from tests.week.club import Club
from tests.week.phone import PHONE, press

world = test_tutorials.world

ERASED, NUMBER = "Cemil Yildiz", "0171 5550123"
FEE, BETTER = "How much is the fee?", f"Ask me about the fee: {NUMBER}."
POLL_MS = 500


def files_with(folders, *words):
    """Returns the files that have one of the words, in any letter case."""
    found = []
    for file in (file for folder in folders for file in folder.rglob("*")):
        try:
            content = file.read_bytes().lower() if file.is_file() else b""
        except FileNotFoundError:  # A service has renamed it.
            continue
        if any(word.lower().encode() in content for word in words):
            found.append(file)
    return found


async def pictured(tab, name):
    """Checks a view's layout and accessibility. ``SCREENSHOTS`` names a folder for a picture of it."""
    if folder := os.environ.get("SCREENSHOTS"):
        await tab.screenshot(path=Path(folder) / f"month-{name}.png", full_page=True)
    assert (await overflowing_fonts(tab), await violations(tab)) == ([], [])


async def open_view(tab, route):
    await tab.locator("header nav button").click()
    await tab.locator("header nav").locator(f'a[href="#/{route}"]').click()


async def organize(tab, link):
    """Follows a link on the organizers' start page."""
    await open_view(tab, "organize")
    await eventually(tab, tab.get_by_role("link", name=link).first)
    await tab.get_by_role("link", name=link).first.click()


async def eventually(tab, locator):
    """Waits for something that the page polls. It does so at once when a phone returns to it."""
    for _ in range(PATIENCE_MS // (4 * POLL_MS)):
        for _ in range(4):
            if await locator.count():
                return
            await tab.wait_for_timeout(POLL_MS)
        await tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    raise AssertionError(f"{locator} is missing in: {await tab.locator('body').inner_text()}")


def entry(tab, name):
    return tab.get_by_role("listitem", name=name, exact=True)


async def answer(tab, question):
    await open_view(tab, "chat")
    return await phone.ask(tab, question)


async def approve(tab, *shown):
    await open_view(tab, "chat")
    await open_view(tab, "review")
    await shows(tab, *shown)
    await pictured(tab, f"review-{len(shown)}")
    async with tab.expect_response(lambda reply: '"approve"' in (reply.request.post_data or "")):
        await press(tab, "Approve")


class Month:
    def __init__(self, club, printed, ana):
        self.club, self.printed, self.ana = club, printed, ana
        self.ben = self.cemil = None
        self.errors = []

    async def new_phone(self):
        tab = await self.ana.context.browser.new_page(viewport=PHONE)
        tab.set_default_timeout(PATIENCE_MS)
        tab.on("pageerror", self.errors.append)
        return tab

    async def joined(self, name, link):
        tab = await self.new_phone()
        await phone.join(tab, link, name)
        return tab

    async def newcomers(self):
        ana, link = self.ana, self.printed["members"]
        self.ben, self.cemil = await self.joined("Ben", link), await self.joined(ERASED, link)
        await ana.goto(self.printed["founder"])
        await organize(ana, "2 newcomers wait for confirmation")
        for name in ("Ben", ERASED):
            await press(entry(ana, name), "Confirm")
            await entry(ana, name).get_by_role("button", name="New link").wait_for()
        for tab in (self.ben, self.cemil):
            await tab.get_by_label("Your message").wait_for()

    async def lost_phone(self):
        ana, lost = self.ana, self.ben
        await press(entry(ana, "Ben"), "New link")
        await press(ana.get_by_role("dialog"), "New link")
        link = await ana.get_by_role("dialog").get_by_role("textbox").input_value()
        await press(ana, "Close")
        await eventually(lost, lost.get_by_text("ask Ana for a new one"))
        await pictured(lost, "locked-out")
        await lost.close()
        self.ben = await self.new_phone()
        await self.ben.goto(link)
        await open_view(self.ben, "changes")
        await shows(self.ben, "Ana made a new link for Ben.", f"Ana confirmed {ERASED}.")

    async def leaked_link(self):
        ana, stranger = self.ana, await self.joined("Mallory", self.printed["members"])
        await organize(ana, "1 newcomer waits")
        await press(ana, "Revoke")
        await ana.get_by_label("Remove the unconfirmed ones (1)").check()
        await press(ana.get_by_role("dialog"), "Revoke")
        await eventually(stranger, stranger.get_by_text("ask an organizer for a new one"))
        await stranger.goto(self.printed["members"])
        await shows(stranger, "This link has been withdrawn")
        await press(ana, "New join link")
        await press(ana, "Make link")
        link = await ana.get_by_role("dialog").get_by_role("textbox").input_value()
        await press(ana, "Close")
        await phone.join(stranger, link, "Dora")
        await stranger.close()

    async def correction(self):
        await phone.correct(self.cemil, FEE, BETTER)
        await approve(self.ben, BETTER)
        await self._await_correction()

    async def _await_correction(self):
        while NUMBER not in await answer(self.ben, FEE):
            await self.ben.wait_for_timeout(4 * POLL_MS)

    async def new_price_list(self):
        ana, ben = self.ana, self.ben
        rules = (self.club.ana.folder / "club" / "rules.md").read_text().replace("60 euros", "80 euros")
        await open_view(ben, "documents")
        file = {"name": "Rules 2027.md", "mimeType": "text/markdown", "buffer": rules.encode()}
        await ben.locator("[name=file]").set_input_files(file)
        await press(ben, "Upload for review")
        await shows(ben, "Is Rules 2027.md a new version?")
        await pictured(ben, "upload")
        await press(ben.get_by_role("dialog"), "Submit")
        await shows(ben, "waits for review, and then replaces the present version")
        await approve(ana, "1 change to club/rules.md", "60 euros", "80 euros")
        await organize(ana, f'The correction of "{FEE}" needs a new review')
        await pictured(ana, "documents")
        while NUMBER in (text := await answer(ben, FEE)):
            await ben.wait_for_timeout(4 * POLL_MS)
        assert re.findall(r"\d+ euros", text) == ["80 euros"], text
        await open_view(ben, "documents")
        await ben.get_by_role("searchbox").fill(FEE)
        await press(ben, "Search")
        await shows(ben, "80 euros")
        assert not await ben.get_by_text("60 euros").count()
        await approve(ben, "Old passage", "60 euros", "New passage", "80 euros")
        await self._await_correction()

    async def training_and_vote(self):
        ana = self.ana
        await organize(ana, "Model")
        await shows(ana, "less than a minute")
        await pictured(ana, "model")
        await press(ana, "Train and open the vote")
        await eventually(ana, ana.get_by_text("Vote on training-1"))
        assert not await ana.get_by_role("button", name="Switch to the winner").count()
        for voter in (self.ben, self.cemil):
            await open_view(voter, "vote")
            for question in texts.BALLOT_QUESTIONS:
                await voter.get_by_label("Your question").fill(question)
                await press(voter, "Ask both")
                await voter.get_by_role("button", name="A is better").wait_for()
                async with voter.expect_response("**/vote/ballot"):
                    await press(voter, f"{self.club.ballot_side.read_text().upper()} is better")
        await shows(self.cemil, "The candidate has won")

    async def promotion_and_rollback(self):
        ana = self.ana
        await organize(ana, "training-1 has won its vote")
        current = ana.get_by_role("region", name="Current model").get_by_role("link")
        base = await current.inner_text()
        for action, release in (("Switch to the winner", "training-1"), ("Go back to the previous model", base)):
            await press(ana, action)
            await press(ana.get_by_role("dialog"), action)
            await current.get_by_text(release, exact=True).wait_for()
            while not release.endswith(await self._served_release()):
                await self.ben.wait_for_timeout(POLL_MS)
        await organize(ana, "Health")
        await shows(ana, "Up to date.", "Secure connection to chat.example.org")
        assert not await ana.get_by_text("older version").count()
        await pictured(ana, "health")

    async def _served_release(self):
        assert "Tuesdays" in await answer(self.ben, texts.REQUEST)
        await press(self.ben, "Settings")
        shown = await self.ben.get_by_text("Version of the model").inner_text()
        await press(self.ben, "Settings")
        return shown.partition(": ")[2]

    async def erasure(self):
        ana, cemil = self.ana, self.cemil
        homes = self.club.server.folder, self.club.ana.state
        copy = copy_home(self.club.ana.state / "dcnr" / "joined")
        for folder in (homes[0], copy):
            assert files_with([folder], ERASED)
            assert files_with([folder], NUMBER)
        shards = {file.name for file in homes[0].rglob("shards/*.bin")}
        assert shards

        await open_view(cemil, "data")
        async with cemil.expect_download() as download:
            await press(cemil, "Download my data")
        saved = await (await download.value).path()
        own = json.loads(await asyncio.to_thread(saved.read_text))
        assert (own["profile"]["name"], own["submissions"][0]["content"]["chosen"]) == (ERASED, BETTER)
        await press(cemil, "Ask for erasure")
        await organize(ana, f"{ERASED} asks for erasure")
        await press(entry(ana, ERASED), "Erase…")
        await shows(ana, "The training data community-v1", "Models that have learned from the texts: training-1")
        await pictured(ana, "erasure")
        await press(ana, "Erase for good")
        await shows(ana, f"{ERASED} is erased")
        assert not await ana.get_by_text("older version").count()
        await eventually(cemil, cemil.get_by_text("ask Ana for a new one"))
        assert NUMBER not in await answer(self.ben, FEE)

        def traces():
            tokenized = [file for home in homes for file in home.rglob("*.bin") if file.name in shards]
            return files_with(homes, *ERASED.split(), NUMBER) + tokenized

        await asyncio.to_thread(until, lambda: not traces())


@pytest.mark.trial
@pytest.mark.timeout(900)
async def test_a_month_without_a_terminal(world, tmp_path):
    club = Club(world, tmp_path)
    club.offer_tiny_models(reciting_model.write(tmp_path / "reciting", 2048))
    printed = club.found()
    club.start_laptop(printed["own"], threads=1)
    async with club.browser() as tab:
        month = Month(club, printed, tab)
        await month.newcomers()
        await month.lost_phone()
        await month.leaked_link()
        await month.correction()
        await month.new_price_list()
        await month.training_and_vote()
        await month.promotion_and_rollback()
        await month.erasure()
    assert not month.errors
    club.server.check_memory()
