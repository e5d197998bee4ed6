"""The vote page and the badges of the navigation in a real browser, in front of replies that the test chooses."""

import json

import pytest

from dcnr.protocol import messages as m
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED, Orchestrator, Watched

SOURCE = {"id": "1" * 32, "name": "rules.md", "title": "Rules", "text": "Ten <b>euros. In cash.", "spans": [[0, 13]]}
PAIR = {
    "receipt": "r",
    "prompt": [{"role": "user", "content": "How much?"}],
    "sources": [SOURCE],
    "a": {"text": "Ten [1]."},
    "b": {"text": "Two [1], [2]."},
}
ARE_INSIDE = """badges => badges.map((badge) => {
    const [inner, outer] = [badge, badge.closest("a, header")].map((one) => one.getBoundingClientRect());
    return inner.right <= outer.right && inner.bottom <= outer.bottom;
})"""
HIDE = "hidden => (Object.defineProperty(document, 'hidden', { value: hidden, configurable: true }), document.dispatchEvent(new Event('visibilitychange')))"


class Voting(Orchestrator):
    waiting = 1200

    async def document(self, message):
        if isinstance(message, m.GetTally):
            return TALLY
        if isinstance(message, m.ReviewSubmission):
            return {"next": None, "waiting": self.waiting}
        return await super().document(message)


TALLY = {
    **{
        "vote": 1,
        "outcome": "open",
        "current": "base",
        "electorate": 3,
        "quota": 20,
        "quorum": 2,
        "voters": 0,
        "needed": 8,
    },
    **{"alpha": 0.05, "for_candidate": 0, "for_current": 0, "ties": 0, "share": None, "interval": [0, 1]},
    **{"candidate": "new", "promoted": False},
    "own": {"left": 20, "obstacle": "", "ballots": []},
}


@pytest.mark.trial(long=True)
async def test_a_pair_has_its_sources_once_and_the_menu_shows_what_waits_while_the_tab_is_visible():
    orchestrator = Voting()
    async with (
        served(Model(), KEYED, Watched(), orchestrator) as url,
        browser(viewport={"width": 360, "height": 740}) as page,
    ):
        await page.clock.install()
        await page.route("**/vote/pair", lambda route: route.fulfill(body=f"data: {json.dumps(PAIR)}\n\n"))
        await page.goto(f"{url}/#key={ANA}")
        await page.get_by_role("button", name="Views: Chat, 1,200 to review, a vote is open").click()
        assert await page.locator(".badge").evaluate_all(ARE_INSIDE) == [True] * 4
        await page.get_by_role("link", name="Vote").click()
        await page.get_by_label("Your question").fill("How much?")
        await page.reload()
        assert await page.get_by_label("Your question").input_value() == "How much?"
        await page.get_by_role("button", name="Ask both").click()
        await page.get_by_label("Answer B").locator(".citation").click()
        await page.get_by_role("dialog").get_by_text("Ten <b>euros.").wait_for()
        await page.keyboard.press("Escape")
        assert [await page.locator(one).count() for one in (".sources", ".citation")] == [1, 2]
        assert await page.locator(".sources p").inner_text() == "Ten <b>euros. … "
        await shows(page, "Likely range")
        assert await overflowing_fonts(page) == []

        await page.get_by_role("button", name="1,200 to review").wait_for()
        await page.evaluate(
            "() => { const real = fetch; window.sent = 0; window.fetch = (...all) => (sent++, real(...all)) }"
        )
        await page.evaluate(HIDE, True)
        hidden = await page.evaluate("sent")
        await page.clock.run_for(60_000)
        assert await page.evaluate("sent") == hidden
        orchestrator.waiting = 4
        await page.evaluate(HIDE, False)
        await page.get_by_role("button", name="4 to review").wait_for()
        orchestrator.waiting = 0
        await page.clock.run_for(15_000)
        await page.get_by_role("button", name="Views: Vote, a vote is open").wait_for()
