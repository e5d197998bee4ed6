"""A member's views on a phone, in each language: they fit, are accessible, and have no jargon. ``SCREENSHOTS=FOLDER`` saves them."""

import asyncio
import json
import os
from dataclasses import dataclass
from pathlib import Path

import pytest

from dcnr.errors import Unavailable
from tests.gateway.dashboard.accessibility import violations
from tests.gateway.dashboard.browser import browser, overflowing_fonts
from tests.gateway.dashboard.catalog import CATALOG, JARGON
from tests.gateway.dashboard.test_failures import TECHNICAL
from tests.gateway.dashboard.test_sources import Club
from tests.gateway.dashboard.test_vote_page import PAIR, TALLY
from tests.gateway.serving import Model, served
from tests.gateway.test_people import ANA, KEYED

ANSWER = f"The fee is due in [May](https://example.org).\n\n~~~\n{'wide ' * 20}\n~~~"
UNIX_S = 1_741_000_000
EXAMPLE = {"prompt": PAIR["prompt"], "chosen": "Ten euros.", "rejected": "Two.", "public": True}
SUBMISSION = {"id": "s", "number": 1, "unix_s": UNIX_S, "example": EXAMPLE}
CREDITS = {"named": ["Ana"], "others": 2}
VOTE = TALLY | {"for_candidate": 1, "for_current": 2, "share": 1 / 3, "voters": 1, "interval": [0.125, 0.875]}
RELEASE = {
    **{"id": "r", "name": "spring", "added_unix_s": UNIX_S, "current": True, "lora": "", "vote": VOTE},
    **dict.fromkeys(("authors", "reviewers", "machines", "volunteers"), CREDITS),
    **{"dataset": "d" * 64, "dataset_version": 1, "validation_losses": [[1000, 1.5]]},
    "audits": {"audited_steps": 10, "steps": 1000, "quarantines": 0},
    "origin": {"base": "base", "data": "community-v1", "examples": 1, "step": 1000, "recipe": "{}"},
}
REPLIES = {
    "me": {
        **{"person": "ana", "name": "Ana Musterfrau", "community": "Gartenverein", "approvals": 1},
        **{"example_bytes": 2**15, "batch_bytes": 2**21, "batch_examples": 1000},
    },
    "documents": {
        "documents": [{"id": "d", "name": "rules.md", "date": "2025-03", "passages": 1, "unix_s": UNIX_S}],
        "upload_bytes": 2**20,
    },
    "submissions?*": {"total": 2, "submissions": [SUBMISSION | {"status": "rejected", "reasons": ["Twelve"]}]},
    "corrections?*": {"total": 1, "submissions": [SUBMISSION]},
    "suggestions": {"questions": ["Wann ist das Sommerfest?"], "topics": ["Satzung", "Beiträge 2025", "Protokoll"]},
    "review": {"next": SUBMISSION, "waiting": 1200},
    "vote": VOTE,
    "releases": {"releases": [RELEASE]},
    "releases/r": RELEASE,
}
FORMATTED = {
    "en": ("1,200 waiting", "33.3 %", "1 ballot for", "Mar 3, 2025", "Ana and 2 unnamed people"),
    "de": ("1.200 offen", "33,3 %", "1 Stimme für", "03.03.2025", "Ana und 2 ungenannten Personen"),
}
CUT_BADGES = """badges => badges.filter((badge) => badge.checkVisibility() && (badge.scrollWidth > badge.clientWidth
    || badge.getBoundingClientRect().right > badge.closest("a, nav").getBoundingClientRect().right + 1)).map((badge) => badge.innerText)"""
SCROLL = "boxes => boxes.map((box) => box.scrollHeight > box.clientHeight + 1)"


class Totals:
    async def states(self, *, keyed):
        figures = "machines", "sessions", "tokens_per_s", "threads", "memory_bytes", "flops"
        yield {"keyed": keyed, "totals": dict.fromkeys(figures, 1500)}
        await asyncio.Event().wait()


@dataclass
class Tour:
    page: object
    language: str
    seen: str = ""

    async def press(self, key):
        await self.page.get_by_role("button", name=CATALOG[key][self.language], exact=True).last.click()

    async def look(self, name, selector, route=""):
        page = self.page
        if route:
            await page.evaluate("route => { location.hash = `#/${route}` }", route)
        await page.locator(selector).first.wait_for()
        if folder := os.environ.get("SCREENSHOTS"):
            await page.screenshot(path=Path(folder) / f"{self.language}-{name}.png", full_page=True)
        self.seen += await page.inner_text("body")
        cut = await page.locator("nav .badge").evaluate_all(CUT_BADGES)
        assert [*JARGON.findall(self.seen), *cut, *await overflowing_fonts(page), *await violations(page)] == [], name


async def chat(tour, model):
    page = tour.page
    await tour.look("start", ".suggestions")
    await page.locator(".menu > button").click()
    await tour.look("menu", "a .badge")
    await page.keyboard.press("Escape")
    await page.locator(".composer textarea").fill("What is the fee?")
    await tour.press("chat.send")
    await tour.look("answer", ".assistant .actions")
    await tour.press("answer.improve")
    await tour.look("correction", "dialog")
    assert await page.locator("dialog, .sheet, .audience").evaluate_all(SCROLL) == [False] * 3
    await tour.press("common.cancel")
    model.says, model.fails = "The", Unavailable(TECHNICAL)
    await tour.press("answer.explain")
    await tour.press("chat.settings")
    await tour.look("failure", ".explanation .failure")
    await tour.press("chat.list")
    await tour.look("chats", ".chats")


async def other_views(tour):
    await tour.look("documents", "[type=file]:visible", "documents")
    await tour.look("examples", "article", "examples")
    await tour.look("review", ".pinned", "review")
    await tour.press("review.reject")
    await tour.look("reason", "dialog")
    await tour.look("vote", ".interval", "vote")
    await tour.press("vote.test_question")
    await tour.look("pair", ".pair")
    await tour.look("releases", "tbody a", "releases")
    await tour.look("provenance", ".provenance", "releases/r")
    await tour.look("devices", "main .card:not(.provenance) button", "devices")
    await tour.look("help", ".picture", "help")
    await tour.look("totals", ".training", "totals")


@pytest.mark.parametrize(
    ("preferred", "language"),
    [
        pytest.param(["fr", "de-DE", "en"], "de", marks=pytest.mark.trial),
        pytest.param(["fr", "ja"], "en", marks=pytest.mark.trial(long=True)),
    ],
)
async def test_every_view_speaks_the_language_of_the_browser_fits_a_phone_and_is_accessible(preferred, language):
    model = Model(says=ANSWER, context=4096, piece_tokens=50)
    async with (
        served(model, KEYED, Totals(), Club()) as url,
        browser(viewport={"width": 390, "height": 844}, timezone_id="UTC") as page,
    ):
        await page.add_init_script(f"Object.defineProperty(navigator, 'languages', {{ value: {preferred} }})")
        for path, reply in REPLIES.items():
            await page.route(f"**/api/v1/{path}", lambda route, _, reply=reply: route.fulfill(json=reply))
        await page.route("**/vote/pair", lambda route: route.fulfill(body=f"data: {json.dumps(PAIR)}\n\n"))
        tour = Tour(page, language)
        await page.goto(f"{url}/#key=wrong")
        await tour.look("sign-in", ".join [role=alert]")
        assert await page.get_attribute("html", "lang") == language
        await page.goto(f"{url}/#key={ANA}")
        await chat(tour, model)
        await other_views(tour)
        assert [text for text in FORMATTED[language] if text not in " ".join(tour.seen.split())] == []

        await page.evaluate("document.querySelector('main').append(document.createElement('button'))")
        assert "button-name" in str(await violations(page))
