"""Long trials on the machines of ``tests/week``: the server's memory with any model, and a week in the browser whose candidate really learns.

``SERVER_MODEL`` and ``SERVER_DOCUMENTS`` name a model and a folder for the measurement of the server's memory.
"""

import itertools
import os
import re
import shutil
from difflib import SequenceMatcher

import pytest

from tests.e2e import test_tutorials
from tests.e2e.asking import wait_for_routes
from tests.e2e.pages import Page
from tests.e2e.test_tutorials import CLUB, REAL, TUTORIALS, all_reach_all
from tests.gateway.dashboard.browser import shows
from tests.sources import ROOT
from tests.week.club import DOMAIN, FROM_CACHE, Club
from tests.week.person import Person
from tests.week.phone import ask, correct, join, press, visit

PATIENCE_S = 120
world = test_tutorials.world
pytestmark = test_tutorials.pytestmark


@pytest.mark.trial(long=True)
@pytest.mark.timeout(3600)
async def test_the_server_imports_and_indexes_within_its_memory(world, tmp_path):
    club = Club(world, tmp_path)
    club.offer_tiny_models()
    server, documents = club.server, os.environ.get("SERVER_DOCUMENTS", ROOT / "docs" / "guides")
    model = os.environ.get("SERVER_MODEL", test_tutorials.MODEL)
    if "SERVER_MODEL" in os.environ:
        server.variables |= FROM_CACHE
    options = f"--domain {DOMAIN} --accept-terms --yes --documents {documents} --model {model}"
    init = server.run(f"dcnr init --name Club {options}")
    server.check_memory()
    address, key = re.search(r"(https://\S+)#key=(\S+)", init.output).groups()
    async with club.browser() as tab:
        await tab.goto(f"{address}#key={key}")
        await tab.evaluate(SEARCH_UNTIL_INDEXED, key)
    server.check_memory()
    server.run(f"dcnr model import-hf {model} --name again --context 64 --yes")  # Beside the gateway's encoder.
    server.check_memory()
    shutil.rmtree(server.folder / ".local" / "state" / "dcnr" / "orchestrator" / "store" / "releases")


SEARCH_UNTIL_INDEXED = """async (key) => {
    const headers = { Authorization: `Bearer ${key}`, "Content-Type": "application/json" };
    for (;;) {
        await new Promise((resolve) => setTimeout(resolve, 3000));
        const reply = await fetch("api/v1/search", { method: "POST", headers, body: '{"query": "When do we vote?"}' });
        const found = await reply.json();
        if (found.documents && !found.indexing) return;
    }
}"""


# --- a week in a community ---------------------------------------------------------------------------------


async def review(tab, waiting):
    for left in range(waiting, 0, -1):
        await tab.get_by_text(f"{left} waiting", exact=True).wait_for()
        await tab.keyboard.press("a", delay=1000)  # As a fast reviewer. The rate limit would stop a faster one.
    await shows(tab, "Nothing waits for your review.")


def likeness(answer):
    """How much an answer resembles the club's. Of those, a tiny model only learns the letters."""
    letters = set("".join(CLUB.values()))
    wording = max(SequenceMatcher(None, answer, good).ratio() for good in set(CLUB.values()))
    return wording + sum(letter in letters for letter in answer) / len(answer)


async def vote(tab, question):
    """Picks the answer that is more like the club's. ``question``: '' = a held-out one. Returns whether the vote is still open."""
    left = int((await tab.get_by_text("of 20 ballots left").inner_text()).split()[0])
    if question:
        await tab.get_by_label("Your question").fill(question)
    await press(tab, "Ask both" if question else "Take a test question")
    answers = [await tab.get_by_label(f"Answer {side}").inner_text() for side in "AB"]
    a, b = map(likeness, answers)
    await press(tab, "A is better" if a > b else "B is better")
    await tab.get_by_text("Your ballot is in" if left == 20 else f"All {21 - left} of your ballots are in").wait_for()
    return bool(await tab.get_by_text("Which answer is better?").count())


@pytest.mark.trial(long=True)
async def test_a_week_in_a_community(world, tmp_path):
    """``test_people.py`` has the same story on one machine."""
    club = Club(world, tmp_path)
    club.offer_tiny_models()
    ana, ben = club.ana, club.ben
    printed = club.found()
    founder, members = printed["founder"], printed["members"]
    club.start_laptop(printed["own"], threads=2 if REAL else 1)
    organizer = Person(club, founder.partition("#key=")[2], PATIENCE_S)
    page = Page(TUTORIALS["a-week-in-a-community"], {} if REAL else {"--lora": "--lora --steps 8 --lr 0.02"})
    async with club.browser() as tab:
        links = [founder]
        for name in ("Ben", "Cem"):
            key = await join(tab, members, name, organizer.confirm)
            links.append(f"https://{DOMAIN}/#key={key}")
            await tab.evaluate("localStorage.clear(), sessionStorage.clear()")
            await tab.context.clear_cookies()
            await tab.goto("about:blank")
        ben.run(Person(club, links[1].partition("#key=")[2], PATIENCE_S).lend())
        club.govern()
        page.run(ana, "dcnr charter propose")
        ana.call(wait_for_routes, 2)
        await visit(tab, founder, "Chat")
        await correct(tab, "Write a motto.", "We are the Alderbrook chess club.")

        ana.run("dcnr pause")
        await visit(tab, links[1], "Chat")  # Ben's own machine answers him.
        await ask(tab, "Write a poem.")
        ana.run("dcnr pause --undo")

        await visit(tab, links[0], "Examples")
        await tab.get_by_label("Or upload a file").set_input_files(ROOT / "examples" / "club.csv")
        await press(tab, "Submit")
        await shows(tab, f"Your examples ({len(CLUB) + 1})")
        await visit(tab, links[1], "Review")
        await review(tab, len(CLUB) + 1)

        assert f"community-v1: {len(CLUB) + 1} approved examples" in page.run(ana, "dcnr train").screen
        page.run(ana, "dcnr vote show")
        promote = page.take(ana, "dcnr model promote")
        assert "has not won" in ana.start(promote).finish(1).screen
        questions = itertools.chain([""], list(CLUB)[::3])
        for link, ballots in zip(links, (2, 2, 20), strict=True):
            await visit(tab, link, "Vote")
            for question in itertools.islice(questions, ballots):
                if not await vote(tab, question):
                    break
        await shows(tab, "The candidate has won")

        ana.run(promote)
        await visit(tab, links[2], "Releases")
        await tab.get_by_role("link", name="club-v1").click()
        await shows(tab, "community-v1", "Number 1: The candidate has won")
    assert "is the current release" in page.run(ana, "dcnr model rollback").screen
    all_reach_all("current", 2, ana, ben)
    club.server.check_memory()
