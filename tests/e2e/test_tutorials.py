"""The README and the tutorials, with the commands of their pages, on machines with private addresses behind routers.

A tiny chat model has the name of the pages' model on a local hub, and each test lists what it changes in the commands. With
``TUTORIAL_TRIAL=1``, the README and the tutorials about chat models run unchanged, with the real model from the Hugging Face cache.
``test_founder_tutorials.py`` has the two tutorials about communities.
"""

import csv
import json
import os
import re
from contextlib import ExitStack
from pathlib import Path

import pytest
from huggingface_hub import constants, hf_hub_download

from dcnr.cli.default_model import DEFAULT
from dcnr.cli.planning.recommended import FOR_COMMUNITIES
from tests import hub_server, small_qwen3
from tests.e2e.asking import ask_every_replica, keep_loaded, wait_for_a_step, wait_for_routes
from tests.e2e.club import Gateway
from tests.e2e.machines import Machine
from tests.e2e.namespaces import Internet, require_namespaces
from tests.e2e.pages import Page
from tests.sources import ROOT

REAL = "TUTORIAL_TRIAL" in os.environ
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TUTORIALS = {
    name: f"docs/tutorials/{name}.md"
    for name in (
        "a-community-on-the-internet",
        "a-week-in-a-community",
        "install",
        "teach-a-chat-model",
        "train-on-a-csv-file",
        "train-overnight",
    )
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

    def machine(self, host, kind=Machine):
        machine = kind(host, self._folder / host.name.rpartition("-")[2], shared=not REAL)
        self._stack.callback(machine.close)
        return machine

    def home(self, name, *machines, behind=None):
        router, hosts = self.internet.home(name, *machines, behind=behind)
        return router, *map(self.machine, hosts)

    def offer_model(self, machine):
        """Lets a machine download the chat model, which also stands in for the default ones of `dcnr chat` and `dcnr init`."""
        if REAL:
            folder = Path(hf_hub_download(MODEL, "model.safetensors", local_files_only=True)).parent
        else:
            folder = small_qwen3.write(self._folder / "model")
            generation = json.loads((folder / "generation_config.json").read_text())
            (folder / "generation_config.json").write_text(json.dumps(generation | {"top_k": 1}))
        with machine.host.entered():
            hub = self._stack.enter_context(hub_server.running(self._folder / "unused", self._patch))
        hub.add(MODEL, folder)
        for name in FOR_COMMUNITIES:
            hub.models[name] = hub.models[MODEL]
        machine.variables["HF_ENDPOINT"] = constants.ENDPOINT
        return hub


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
    typed = re.sub("'.*'", repr(re.search(r"dcnr://[^\s']+", invite.output)[0]), line)
    return [machine.start(typed) for machine in machines.values()]


def all_reach_all(model, pnodes, *clients):
    """``clients``: machines, each alone or with the address of the network. The first is a producer's."""
    keeper = clients[0].start_call(keep_loaded, model, pnodes)
    for client in clients:
        machine, *network = client if isinstance(client, tuple) else (client,)
        answers = machine.call(ask_every_replica, model, pnodes, *network)
        assert answers == [answers[0]] * pnodes != [[]] * pnodes
    keeper.process.kill()


def test_every_tutorial_has_a_test():
    assert {path.stem for path in (ROOT / "docs" / "tutorials").glob("*.md")} == set(TUTORIALS)


@trial
def test_the_readme_and_teach_a_chat_model(world):
    """Both pages have the same fine-tuning. It runs once, in the network of `dcnr serve`, and the tutorial continues from its result."""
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
        Page("README.md", {} if REAL else {"--lora": both["--lora"]} | scratch) as readme,
        Page(TUTORIALS["teach-a-chat-model"], {} if REAL else both | {"more.csv": "more.csv --steps 2"}) as tutorial,
    ):
        first_chat = readme.start(laptop, "dcnr chat")
        first_chat.shows("Download which one?").type("1\n")
        chat(first_chat, DEFAULT)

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

        laptop.hide_service_manager()
        laptop.variables["DCNR_INIT_PNODE_CORES"] = "1"  # With more threads, a PNode loads torch twice.
        init = readme.start(laptop, "dcnr init")
        init.type("lan\nChess club\n" + "\n" * 5)
        assert f"https://{laptop.host.ipv4}:8000/#join=" in init.finish().output
        founders_key = re.search(r"#key=(\S+)", init.output)[1]
        assert Gateway("laptop", laptop, desk).request(founders_key, "/api/v1/me")[1]["organizer"]
        join(readme.take(desk, "dcnr join"), init, desk=desk)
        assert "desk" in laptop.call(wait_for_routes, 2)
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


@trial(long=True)
def test_a_founder_at_home_forwards_one_port(world):
    """Ben's machine is in Ana's network, and Cem's in another home."""
    router, ana, ben = world.home("router", "ana", "ben")
    _, cem = world.home("other", "cem")
    outside = world.machine(world.internet.host("outside"))
    router.forward(50050, ana.host)
    ana.start("dcnr up --listen 0.0.0.0:50050 --pnodes 1").shows("try:")
    invite = ana.run("dcnr invite")
    join("dcnr join 'INVITE'", invite, ben=ben)
    join("dcnr join 'INVITE'", ana.run(f"dcnr invite --address {router.ipv4}:50050"), cem=cem)
    ana.run(f"dcnr model import-hf {small_qwen3.write(ana.folder / 'tiny')}")
    ana.call(wait_for_routes, 3)
    outside.variables["XDG_STATE_HOME"] = str(ana.state)  # Ana has taken her key on a journey.
    network = f"{invite.output.partition('#')[0]},{router.ipv4}:50050"  # As in an invite with --upnp.
    all_reach_all("tiny", 3, ana, ben, cem, (outside, network))
    outside.run(f"dcnr data list --network {network}")
