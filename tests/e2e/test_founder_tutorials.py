"""The tutorials for founders, with the commands of their pages: a server of 1 GiB, homes whose routers forward nothing, and a phone.

A tiny model has the name of the proposed one. With ``TUTORIAL_TRIAL=1``, the first tutorial uses SmolLM2-1.7B-Instruct and the real encoder
from the Hugging Face cache. ``SERVER_MODEL`` and ``SERVER_DOCUMENTS`` name a model and a folder for the measurement of the server's memory.
"""

import asyncio
import itertools
import os
import re
import shutil
import time
from contextlib import asynccontextmanager
from difflib import SequenceMatcher
from pathlib import Path

import pytest
from huggingface_hub import constants

from dcnr.planning.recommended import FOR_COMMUNITIES
from dcnr.retrieval.encoder import DEFAULT_ENCODER
from tests import reciting_model
from tests.dashboard.browser import browser, overflowing_fonts, shows
from tests.e2e import test_tutorials
from tests.e2e.asking import wait_for_only_replica, wait_for_routes
from tests.e2e.namespaces import run
from tests.e2e.pages import Page
from tests.e2e.pebble import Pebble
from tests.e2e.small_server import SmallServer
from tests.e2e.test_tutorials import CLUB, QUESTION, REAL, TUTORIALS, all_reach_all
from tests.llama_cpp import program
from tests.retrieval import tiny_encoder
from tests.sources import ROOT

DOMAIN = "chat.example.org"
REMOTE = f"ana@{DOMAIN}"
RULES = "# Club rules\n\n## Meetings\n\nThe club meets on Tuesdays at 7 in the old mill.\n\n## Fees\n\nThe fee is 60 euros a year.\n"
PHONE = {"width": 390, "height": 844}
FROM_CACHE = {"HF_HUB_CACHE": constants.HF_HUB_CACHE, "HF_HUB_OFFLINE": "1"}

world = test_tutorials.world
pytestmark = test_tutorials.pytestmark


class Club:
    """The machines of the tutorials. ``behind_nat``: the server has a private address, as in some clouds."""

    def __init__(self, world, folder, *, behind_nat=False):
        if behind_nat:
            public, [host] = world.internet.home("cloud", "server")
            for port in (80, 443, 50050):
                public.forward(port, host)
        else:
            public = host = world.internet.host("server")
        self.server = server = world.machine(host, SmallServer)
        self.ana, self.ben, self._phone = (world.home(f"{name}s", name)[1] for name in ("ana", "ben", "phone"))
        authority = world.internet.host("authority")
        world.internet.resolve({DOMAIN: [public.ipv4]})
        self._pebble = Pebble(authority, folder / "pebble")
        server.variables |= self._pebble.variables | {"DCNR_INIT_ACME_DIRECTORY": self._pebble.directory}
        server.variables["XDG_STATE_HOME"] = str(server.folder / ".local" / "state")
        self.hub = world.offer_model(server)
        self.hub.add(DEFAULT_ENCODER, tiny_encoder.write_folder(folder / "encoder"))
        for name, machine in (("ana", self.ana), ("ben", self.ben)):
            machine.hide_service_manager()
            machine.variables |= {"DCNR_JOIN_NAME": name, "DCNR_JOIN_LOW_PRIORITY": "false"}
        for name in ("club", "stick"):
            (self.ana.folder / name).mkdir()
        (self.ana.folder / "club" / "rules.md").write_text(RULES)
        self.page = Page(TUTORIALS["a-community-on-the-internet"], {"/media/stick": "stick"})

    def found(self):
        """Runs the one command of each machine. Returns the founder's link, and that for members."""
        self._remotely("scp -r")
        init = self.page.start(self.server, "dcnr init")
        dialog = re.search(r"```text\n(Do you.*?)```", self.page.text, re.DOTALL)[1]
        for line in dialog.splitlines():
            question, answer = re.fullmatch(r"([^[]*[.?])(?: \[.*\])? ?(.*)", line).groups()
            if not (question.startswith("Which model") and "DCNR_INIT_MODEL" in self.server.variables):
                init.shows(question).type(f"{answer}\n")
        print(init.finish().screen)  # noqa: T201
        self.server.check_memory()
        volunteer, own = re.findall(r"dcnr service install join .*", init.output)
        joining = []
        for machine, printed in ((self.ana, own), (self.ben, volunteer)):
            assert re.sub("'.*'", "", self.page.take(machine, "dcnr service")) == re.sub("'.*'", "", printed)
            joining.append(machine.start(printed.replace("--threads 4", f"--threads {2 if REAL else 1}")))
        for command in joining:
            command.finish()
        return re.findall(rf"https://{DOMAIN}/#\S+", init.output)

    def govern(self):
        page, ana = self.page, self.ana
        self._remotely("scp")
        assert "certificate until" in page.run(ana, "dcnr status").screen
        assert re.search(r"Cem .* no ", page.run(ana, "dcnr people list").output)
        assert "Version 2 of the charter applies" in page.run(ana, "dcnr charter propose").output
        self._remotely("ssh")
        assert "1 unchanged" in page.run(ana, "dcnr documents add").screen

    def _remotely(self, beginning):
        """Runs the page's next `scp` or `ssh`, with the server's folder in place of a connection."""
        line = self.page.take(self.ana, beginning).replace(f"{REMOTE}:", f"{self.server.folder}/")
        self.ana.run(line.replace(f"ssh {REMOTE}", f"cd {self.server.folder} &&").replace("scp ", "cp "))

    @asynccontextmanager
    async def phone(self):
        """A browser in another home, with the authority's root in its certificate database."""
        database = self._phone.folder / ".pki" / "nssdb"
        database.mkdir(parents=True)
        root = str(self._pebble.issuing_root)
        run(program("certutil"), "-d", f"sql:{database}", "-A", "-n", "pebble", "-t", "C,,", "-i", root)

        def launcher(chromium):
            return self._phone.launcher(chromium, HOME=self._phone.folder)

        async with browser(DOMAIN, launcher, viewport=PHONE) as tab:
            yield tab


async def join(tab, link, name):
    """Joins as a new person."""
    await tab.goto(link)
    await shows(tab, "Chess club")
    await tab.get_by_label("Your name").fill(name)
    await press(tab, "Join")
    await tab.get_by_label("Your message").wait_for()


@pytest.mark.parametrize(
    "behind_nat", [pytest.param(False, marks=pytest.mark.trial), pytest.param(True, marks=pytest.mark.trial(long=True))]
)
async def test_a_community_on_the_internet(world, tmp_path, behind_nat):
    club = Club(world, tmp_path, behind_nat=behind_nat)
    if REAL:
        club.server.variables |= FROM_CACHE | {"DCNR_INIT_MODEL": "HuggingFaceTB/SmolLM2-1.7B-Instruct"}
    else:
        model = reciting_model.write(tmp_path / "reciting", 2048)
        for name in FOR_COMMUNITIES:
            club.hub.add(name, model)
    with club.page:
        _, members = club.found()
        async with club.phone() as tab:
            tab.set_default_timeout(1_200_000 if REAL else 120_000)
            await join(tab, members, "Cem")
            for question, fact in [(QUESTION, "Tuesday"), *([("How much is the fee?", "60")] if REAL else [])]:
                begun = time.monotonic()
                assert fact in await ask(tab, question)
                print(f"answered after {time.monotonic() - begun:.1f} s")  # noqa: T201
                await tab.locator(".citation").first.wait_for()
            assert not await overflowing_fonts(tab)
            if folder := os.environ.get("SCREENSHOTS"):
                await tab.screenshot(path=Path(folder) / "cited-answer.png")
            club.govern()
            assert (DOMAIN if behind_nat else club.server.host.ipv4) in club.ana.run("dcnr invite").output
            club.server.run("dcnr service restart gateway")  # Now without the founder's key.
            await tab.reload()
            assert "Tuesday" in await ask(tab, QUESTION)
    club.server.check_memory()


@pytest.mark.trial(long=True)
@pytest.mark.timeout(3600)
async def test_the_server_imports_and_indexes_within_its_memory(world, tmp_path):
    club = Club(world, tmp_path)
    server, documents = club.server, os.environ.get("SERVER_DOCUMENTS", ROOT / "docs" / "guides")
    model = os.environ.get("SERVER_MODEL", test_tutorials.MODEL)
    if "SERVER_MODEL" in os.environ:
        server.variables |= FROM_CACHE
    options = f"--domain {DOMAIN} --accept-terms --yes --documents {documents} --model {model}"
    init = server.run(f"dcnr init --name Club {options}")
    server.check_memory()
    address, key = re.search(r"(https://\S+)#key=(\S+)", init.output).groups()
    async with club.phone() as tab:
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


async def press(tab, name):
    await tab.get_by_role("button", name=name, exact=True).last.click()


async def visit(tab, link, view):
    await tab.goto("about:blank")
    await tab.goto(link)
    if tab.viewport_size == PHONE:
        await tab.locator("header button[aria-expanded]").click()
    await tab.get_by_role("link", name=view).click()


async def ask(tab, question):
    """Returns the complete answer."""
    await press(tab, "New chat")
    await tab.get_by_label("Your message").fill(question)
    await tab.keyboard.press("Enter")
    answer = tab.locator(".message.assistant", has=tab.get_by_role("button", name="Retry"))
    text = await answer.inner_text()
    assert "Write a better one" in text
    assert not await answer.get_by_role("alert").count(), text
    return text


async def review(tab, waiting):
    for left in range(waiting, 0, -1):
        await tab.get_by_text(f"{left} waiting", exact=True).wait_for()
        await tab.keyboard.press("a")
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
    ana, ben = club.ana, club.ben
    founder, members = club.found()
    page = Page(TUTORIALS["a-week-in-a-community"], {} if REAL else {"--lora": "--lora --steps 8 --lr 0.02"})
    async with club.phone() as tab:
        links = [founder]
        for name in ("Ben", "Cem"):
            await join(tab, members, name)
            key = re.search(r"dcnr-person-[\w-]+", await tab.evaluate("JSON.stringify(localStorage)"))[0]
            links.append(f"https://{DOMAIN}/#key={key}")
            await tab.evaluate("localStorage.clear(), sessionStorage.clear()")
            await tab.goto("about:blank")
        club.govern()
        page.run(ana, "dcnr charter propose")
        ana.call(wait_for_routes, 2)
        await visit(tab, founder, "Chat")
        await ask(tab, "Write a motto.")
        await press(tab, "Write a better one")
        await tab.get_by_label("Better answer").fill("We are the Alderbrook chess club.")
        await press(tab, "Submit")
        await shows(tab, "Submitted for review.")

        ana.run("dcnr pause")
        await asyncio.to_thread(ana.call, wait_for_only_replica, "current", "ben")
        await ask(tab, QUESTION)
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
    with page:
        assert "is the current release" in page.run(ana, "dcnr model rollback").screen
    all_reach_all("current", 2, ana, ben)
    club.server.check_memory()
