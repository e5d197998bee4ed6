"""The README and the tutorials, with the commands of their pages, on machines with private addresses behind routers.

A tiny chat model has the name of the pages' model on a local hub, and each test lists what it changes in the commands. With
``TUTORIAL_TRIAL=1``, the README and the two tutorials about chat models run unchanged, with the real model from the Hugging Face cache.
"""

import asyncio
import csv
import itertools
import json
import os
import re
from contextlib import ExitStack
from difflib import SequenceMatcher
from pathlib import Path

import pytest
from huggingface_hub import constants, hf_hub_download

from tests import hub_server, small_qwen3
from tests.dashboard.browser import browser, shows
from tests.e2e.asking import ask_every_replica, wait_for_a_step, wait_for_only_replica, wait_for_routes
from tests.e2e.machines import Machine
from tests.e2e.namespaces import Internet, require_namespaces
from tests.e2e.pages import Page
from tests.sources import ROOT

REAL = "TUTORIAL_TRIAL" in os.environ
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
DEFAULT_MODEL = "Qwen/Qwen3-0.6B"
TUTORIALS = {
    name: f"docs/tutorials/{name}.md"
    for name in ("a-week-in-a-community", "install", "teach-a-chat-model", "train-on-a-csv-file", "train-overnight")
}
SMALL_GPT = {"--preset demo": "--layers 1 --dim 32 --heads 2 --vocab 300 --context 32", "--warmup 20": "--warmup 1"}
with (ROOT / "examples" / "club.csv").open() as file:
    CLUB = {row["Question"]: row["Answer"] for row in csv.DictReader(file)}
QUESTION = "When does the club meet?"
END_OF_INPUT = "\x04"

trial = pytest.mark.trial
pytestmark = pytest.mark.timeout(3600 if REAL else 600)


class World:
    """An internet, and the machines in it."""

    def __init__(self, folder, stack, patch):
        self.internet = stack.enter_context(Internet())
        self._folder, self._stack, self._patch = folder, stack, patch

    def machine(self, host):
        machine = Machine(host, self._folder / host.name.rpartition("-")[2], shared=not REAL)
        self._stack.callback(machine.close)
        return machine

    def home(self, name, *machines, behind=None):
        router, hosts = self.internet.home(name, *machines, behind=behind)
        return router, *map(self.machine, hosts)

    def offer_model(self, machine):
        """Lets a machine download the chat model, which also stands in for the default one of `dcnr chat`."""
        if REAL:
            folder = Path(hf_hub_download(MODEL, "model.safetensors", local_files_only=True)).parent
        else:
            folder = small_qwen3.write(self._folder / "model")
            generation = json.loads((folder / "generation_config.json").read_text())
            (folder / "generation_config.json").write_text(json.dumps(generation | {"top_k": 1}))
        with machine.host.entered():
            hub = self._stack.enter_context(hub_server.running(self._folder / "unused", self._patch))
        hub.add(MODEL, folder)
        hub.add(DEFAULT_MODEL, folder)
        machine.variables["HF_ENDPOINT"] = constants.ENDPOINT


@pytest.fixture
def world(tmp_path, monkeypatch):
    require_namespaces()
    with ExitStack() as stack:
        yield World(tmp_path, stack, monkeypatch)


@pytest.fixture
def laptop(world):
    return world.home("router", "laptop")[1]


def start_once(machine, beginning, *pages):
    """Starts a command that is the same in several pages."""
    (line,) = {page.take(machine, beginning) for page in pages}
    return machine.start(line)


def download(command):
    command.shows(f"Download {MODEL}? [y/N]").type("y\n")
    return command.finish()


def chat(command, model, learned=""):
    """``learned``: what the real model must answer."""
    command.shows(f"talking to {model}").type(f"{QUESTION}\n{END_OF_INPUT}")
    assert "error" not in command.finish().screen
    assert re.search(r"\d+ tokens?", command.screen)
    if REAL:
        assert learned in command.output


def join(line, invite, **machines):
    """Starts PNodes, each with the name of its argument."""
    for name, machine in machines.items():
        machine.variables["DCNR_JOIN_NAME"] = name
    typed = re.sub("'.*'", f"'{invite.output.strip()}'", line)
    return [machine.start(typed) for machine in machines.values()]


def all_reach_all(model, pnodes, *clients):
    """``clients``: machines, each alone or with the address of the network."""
    for client in clients:
        machine, *network = client if isinstance(client, tuple) else (client,)
        answers = machine.call(ask_every_replica, model, pnodes, *network)
        assert answers == [answers[0]] * pnodes != [[]] * pnodes


def test_every_tutorial_has_a_test():
    assert {path.stem for path in (ROOT / "docs" / "tutorials").glob("*.md")} == set(TUTORIALS)


@trial
def test_the_readme_and_teach_a_chat_model(world):
    """Both pages have the same fine-tuning. It runs once, in the network of `dcnr serve`, and the tutorial continues from its result."""
    if "REQUIRE_CLIENTS" not in os.environ:
        pytest.importorskip("openai")
    _, laptop, desk = world.home("router", "laptop", "desk")
    world.offer_model(laptop)
    header, *rows = (ROOT / "examples" / "club.csv").read_text().splitlines(keepends=True)
    (laptop.folder / "more.csv").write_text("".join([header, *rows, "Is there a dress code?,No.\n"]))
    (laptop.folder / "test.csv").write_text(f"{header}On what evening do you play?,{CLUB[QUESTION]}\n")
    both = {"dcnr up": "dcnr up --pnodes 1", "--lora": "--lora --steps 2"}
    scratch = {"steps=200": "steps=2", "warmup=20": "warmup=1", "pnodes=3": "pnodes=1"}
    scratch["layers=4, dim=192, heads=6, vocab=1024"] = "layers=1, dim=32, heads=2, vocab=300"
    with (
        Page("README.md", {} if REAL else both | scratch) as readme,
        Page(TUTORIALS["teach-a-chat-model"], {} if REAL else both | {"more.csv": "more.csv --steps 2"}) as tutorial,
    ):
        first_chat = readme.start(laptop, "dcnr chat")
        first_chat.shows(f"Download {DEFAULT_MODEL}? [y/N]").type("y\n")
        chat(first_chat, DEFAULT_MODEL)

        serve = readme.start(laptop, "dcnr serve").shows("http://127.0.0.1:8000/v1")
        tutorial_network = tutorial.take(laptop, "dcnr up")
        assert "held-out examples" in download(start_once(laptop, "dcnr train", readme, tutorial)).screen
        chat(readme.start(laptop, "dcnr chat"), "club", CLUB[QUESTION])
        serve.interrupt()

        up = laptop.start(tutorial_network).shows("try:")
        chat(tutorial.start(laptop, "dcnr chat"), "current", CLUB[QUESTION])
        reply = tutorial.run(laptop, "from openai").output.strip()
        assert "club-2" in tutorial.run(laptop, "dcnr eval").output
        tutorial.run(laptop, "dcnr model export-hf")
        assert (laptop.folder / "club-v1" / "adapter_config.json").exists()
        up.interrupt()

        readme.start(laptop, "dcnr up").shows("try:")
        invite = readme.run(laptop, "dcnr invite")
        join(readme.take(desk, "dcnr join"), invite, desk=desk)
        assert "desk" in laptop.call(wait_for_routes, 3 if REAL else 2)
        assert readme.run(laptop, "import dcnr").output.startswith("1 ")
    assert f"# {reply}" in tutorial.text if REAL else reply


@trial
def test_install_and_train_on_a_csv_file(laptop):
    one = {"dcnr up": "dcnr up --pnodes 1"}
    with (
        Page(TUTORIALS["install"], one | {"--steps 20": "--steps 2"}) as install,
        Page(TUTORIALS["train-on-a-csv-file"], one | {"--steps 100": "--steps 2"}) as page,
    ):
        start_once(laptop, "dcnr up", install, page).shows("try:")
        assert install.run(laptop, "dcnr generate").output.startswith("class")
        assert float(re.findall(r"accuracy ([\d.]+)%", page.run(laptop, "dcnr session validate").output)[0]) > 90
        page.run(laptop, "dcnr forward")
        rows = (laptop.folder / "predicted.csv").read_text().splitlines()[1:]
        assert [row.partition(",")[0] for row in rows] == ["setosa", "versicolor", "virginica"]
        assert page.run(laptop, "import dcnr").output == "tensor([0])\n"
        assert "finished 2 steps" in page.run(laptop, "dcnr train").screen


@trial
def test_train_overnight(world):
    """Nothing has a public address. One laptop is behind a NAT of its own, as with WSL."""
    router, desk, near = world.home("router", "desk", "near")
    _, inner = world.home("nat", "inner", behind=router)
    (desk.folder / "books").symlink_to(ROOT / "docs" / "tutorials")
    fewer = {"--steps 5000": "--steps 4", "--eval-every 500": "--eval-every 2", "*.txt": "*.md"}
    with Page(TUTORIALS["train-overnight"], SMALL_GPT | fewer) as page:
        up = page.start(desk, "dcnr up").shows("try:")
        invite = page.run(desk, "dcnr invite")
        pnodes = join(page.take(desk, "dcnr join"), invite, near=near, inner=inner)
        desk.call(wait_for_routes, 3)
        assert "finished 4 steps" in page.run(desk, "dcnr session follow").screen
        assert {"near", "inner"} <= set(page.run(desk, "dcnr nodes").output.split())
        assert page.run(desk, "dcnr generate").output.startswith("Once upon a time")
        all_reach_all("night-1", 3, desk, near, inner)

        desk.run(page.inline("dcnr session resume night-1 --steps"))
        desk.call(wait_for_a_step, "night-1")
        desk.run(page.inline("dcnr session suspend"))
        for program in (*pnodes, up):
            program.interrupt()
        desk.start(up.line).shows("try:")
        inner.start(page.inline("dcnr join"))
        assert "inner" in desk.call(wait_for_routes, 2)
        desk.run(page.inline("dcnr session resume"))
        desk.call(wait_for_a_step, "night-1")
        desk.run(page.inline("dcnr session suspend"))
        for command in ("dcnr pause", "dcnr pause --undo", "dcnr limits"):
            inner.run(page.inline(command))
        assert "night-2" in page.run(desk, "dcnr session compare").output


@trial(long=True)
def test_a_founder_with_a_public_address_opens_one_port(world):
    founder, server = (world.machine(world.internet.host(name)) for name in ("founder", "server"))
    _, home = world.home("router", "home")
    founder.host.allow_only(50050)
    founder.start("dcnr up --listen 0.0.0.0:50050 --pnodes 1").shows("try:")
    join("dcnr join 'INVITE'", founder.run("dcnr invite"), server=server, home=home)
    founder.run(f"dcnr model import-hf {small_qwen3.write(founder.folder / 'tiny')}")
    founder.call(wait_for_routes, 3)
    all_reach_all("tiny", 3, founder, server, home)


# --- a week in a community ---------------------------------------------------------------------------------


async def press(tab, name):
    await tab.get_by_role("button", name=name, exact=True).last.click()


async def visit(tab, link, view):
    await tab.goto("about:blank")
    await tab.goto(link)
    await tab.get_by_role("link", name=view).click()


async def ask(tab, question):
    """Returns when the answer is complete."""
    await press(tab, "New chat")
    await tab.get_by_label("Your message").fill(question)
    await tab.keyboard.press("Enter")
    answer = tab.locator(".message.assistant", has=tab.get_by_role("button", name="Retry"))
    text = await answer.inner_text()
    assert "Write a better one" in text
    assert not await answer.get_by_role("alert").count(), text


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


@trial(long=True)
async def test_a_week_in_a_community(world):
    """Ben's machine is in Ana's network, and Cem's in another home. The browser is in a guest network.

    ``test_people.py`` has the same story on one machine.
    """
    router, ana, ben = world.home("router", "ana", "ben")
    _, cem = world.home("other", "cem")
    _, guest = world.home("guests", "guest", behind=router)
    outside = world.machine(world.internet.host("outside"))
    router.forward(50050, ana.host)
    world.offer_model(ana)
    smaller = {"dcnr up": "dcnr up --pnodes 1", "--lora": "--lora --steps 8 --lr 0.02"}
    pnodes = 4 if REAL else 3
    with Page(TUTORIALS["a-week-in-a-community"], {} if REAL else smaller) as page:
        page.start(ana, "dcnr up").shows("try:")
        download(page.start(ana, "dcnr model import-hf"))
        links = [re.findall(r"http\S+#\S+", page.run(ana, "dcnr people add").output)[0] for _ in range(3)]
        invites = page.run(ana, "dcnr invite"), page.run(ana, "dcnr invite", HOST=router.ipv4)
        line = page.take(ana, "dcnr join")
        join(line, invites[0], ben=ben)
        join(line, invites[1], cem=cem)
        ana.call(wait_for_routes, pnodes)

        async with browser(ana.host.ipv4, guest.launcher) as tab:
            await visit(tab, links[0], "Chat")
            await ask(tab, "What is the name of the club?")
            await press(tab, "Write a better one")
            await tab.get_by_label("Better answer").fill("We are the Alderbrook chess club.")
            await press(tab, "Submit")
            await shows(tab, "Submitted for review.")

            # Ana's machine rests, and then Ben's too, so that the volunteers answer.
            resting = [(ana, f" --home {home}") for home in ana.state.glob("dcnr/up/pnode-*")]
            for name, others in (("ben", [*resting, (cem, "")]), ("cem", [(ben, "")])):
                cem.run("dcnr pause --undo")
                for machine, options in others:
                    machine.run(f"dcnr pause{options}")
                await asyncio.to_thread(ana.call, wait_for_only_replica, "current", name)
                await ask(tab, QUESTION)
            for machine, options in (*resting, (ben, "")):
                machine.run(f"dcnr pause --undo{options}")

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
            await shows(tab, "community-v1", "number 1, won")
        assert "base is the current release" in page.run(ana, "dcnr model rollback").screen

    outside.variables["XDG_STATE_HOME"] = str(ana.state)  # Ana has taken her key on a journey.
    network = f"{invites[0].output.partition('#')[0]},{router.ipv4}:50050"  # As in an invite with --upnp.
    all_reach_all("current", pnodes, ana, ben, cem, (outside, network))
    assert "community-v1" in outside.run(f"dcnr data list --network {network}").output
