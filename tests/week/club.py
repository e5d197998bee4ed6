"""The machines of the founders' tutorials, and the commands of the first: a server of 1 GiB, homes whose routers forward nothing, a phone."""

import json
import os
import re
import shutil
from contextlib import asynccontextmanager
from functools import partial

from huggingface_hub import constants
from safetensors.numpy import load_file, save_file

from dcnr.cli.planning.recommended import FOR_COMMUNITIES
from dcnr.devtools.namespaces import run
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER
from tests.e2e.pages import Page
from tests.e2e.pebble import Pebble
from tests.e2e.small_server import SmallServer
from tests.e2e.test_tutorials import TUTORIALS
from tests.gateway.answers import tiny_encoder
from tests.gateway.dashboard.browser import browser
from tests.llama_cpp import program
from tests.week import ballot_sides, short_training, slow_steps
from tests.week.installation import HomeMachine, install
from tests.week.phone import PHONE
from tests.week.sizes import PROPOSED, PROPOSED_MEMORY_MIB
from tests.week.texts import DOCUMENTS, FURTHER_DOCUMENTS, first_sentences

DOMAIN = "chat.example.org"
REMOTE = f"ana@{DOMAIN}"
LOST_SERVER = "## If the server is lost"
"""The heading from which ``disaster.py`` has the page's commands."""
BALLOT_SIDE = "ballot-side"
FROM_CACHE = {"HF_HUB_CACHE": constants.HF_HUB_CACHE, "HF_HUB_OFFLINE": "1"}


def write_blind_encoder(folder):
    """Writes a tiny encoder that gives all texts the same vector. Keywords then rank the quotes, which random vectors would shuffle."""
    file = tiny_encoder.write_folder(folder) / "model.safetensors"
    weights = {name: weight * (not name.endswith("attn.Wo.weight")) for name, weight in load_file(file).items()}
    weights["final_norm.weight"][1:] = 0  # An axis has no rounding errors, which search would scale up.
    save_file(weights, file, {"format": "pt"})
    return folder


class Club:
    """``behind_nat``: the server has a private address, as in some clouds. ``tiny``: commands are forked, and documents are short.

    ``requested``: options of a session that an organizer starts (``short_training.py``).
    """

    def __init__(self, world, folder, *, behind_nat=False, tiny=True, requested=None):
        self._world, self._folder, self._behind_nat = world, folder, behind_nat
        self._requested = requested
        if behind_nat:
            self.public, [host] = world.internet.home("cloud", "server")
            for port in (80, 443, 50050):
                self.public.forward(port, host)
        else:
            self.public = host = world.internet.host("server")
        self._programs, self._tiny = install(folder / "installation"), tiny
        self.routers = {}
        """The router of each home, by the name of its machine."""
        self.ana, self.ben, self.phone = map(self.home, ("ana", "ben", "phone"))
        authority = world.internet.host("authority")
        world.internet.resolve({DOMAIN: [self.public.ipv4]})
        self._pebble = pebble = Pebble(authority, folder / "pebble")
        self.server = self._rent(host)
        # In a continued run, the gateway has the certificate of an earlier authority.
        self.roots = folder / "roots"
        self.roots.mkdir(exist_ok=True)
        shutil.copy(pebble.issuing_root, self.roots / f"{len(os.listdir(self.roots))}.pem")
        for name in ("club", "stick"):
            (self.ana.folder / name).mkdir(exist_ok=True)
        self._documents = DOCUMENTS if tiny else DOCUMENTS | FURTHER_DOCUMENTS
        for name, text in self._documents.items():
            (self.ana.folder / "club" / name).write_text(first_sentences(text) if tiny else text)
        self.page = Page(TUTORIALS["a-community-on-the-internet"], {"/media/stick": "stick"}, end=LOST_SERVER)

    def _rent(self, host):
        server = self._world.machine(host, partial(SmallServer, programs=self._programs))
        server.variables |= self._pebble.variables | {
            "DCNR_INIT_ACME_DIRECTORY": self._pebble.directory,
            "XDG_STATE_HOME": str(server.folder / ".local" / "state"),
            ballot_sides.VARIABLE: str(server.folder / BALLOT_SIDE),
        }
        if self._requested:
            server.variables[short_training.VARIABLE] = json.dumps(self._requested)
        return server

    @property
    def ballot_side(self):
        """The file in which the server notes the candidate's side of the newest pair."""
        return self.server.folder / BALLOT_SIDE

    def pause_steps(self, seconds):
        """Lets the sessions that start from now on idle so long in each step. 0 ends the pauses of all sessions."""
        file = self._programs.parent / slow_steps.FILE
        if seconds:
            file.write_text(str(seconds))
        else:
            file.unlink(missing_ok=True)

    def replace_server(self):
        """Rents an empty server with another address, and moves the DNS record to it."""
        self.public = self._world.internet.host("successor")
        self.server = self._rent(self.public)
        self._world.internet.resolve({DOMAIN: [self.public.ipv4]})

    def home(self, name):
        """Returns a new machine behind a router of its own."""
        self.routers[name], [host] = self._world.internet.home(f"{name}s", name)
        host.resolve({DOMAIN: [self.public.ipv4]})
        machine = self._world.machine(host, partial(HomeMachine, programs=self._programs, forks=self._tiny))
        # With low priority, a PNode would rest while the other machines use the same processor.
        machine.variables |= {"DCNR_JOIN_NAME": name, "DCNR_JOIN_LOW_PRIORITY": "false"}
        return machine

    def offer_tiny_models(self, proposed=None, encoder=DEFAULT_ENCODER):
        """Gives the server a hub with a tiny encoder and a small chat model, by default that of the other tutorials."""
        hub = self._world.offer_model(self.server)
        hub.add(encoder, write_blind_encoder(self._folder / "encoder"))
        if proposed:
            for name in FOR_COMMUNITIES:
                hub.add(name, proposed)

    def found(self):
        """Runs `dcnr init`. Returns what it prints for copying: two links, and the commands of two machines."""
        self.remotely("scp -r", self.page)
        init = self.page.start(self.server, "dcnr init")
        dialog = re.search(r"```text\n(Do you.*?)```", self.page.text, re.DOTALL)[1]
        for line in dialog.splitlines():
            question, answer = re.fullmatch(r"([^[]*[.?])(?: \[.*\])? ?(.*)", line).groups()
            if not question.startswith("Which model"):
                init.shows(question).type(f"{answer}\n")
            elif "DCNR_INIT_MODEL" not in self.server.variables:
                init.shows(question)
                assert PROPOSED in init.screen, init.screen  # As the proposal, or in the warning about a full disk.
                init.type(f"{PROPOSED}\n" if "of this disk are free" in init.screen else "\n")
        volunteer, own = re.findall(r"dcnr service install join .*", init.finish().output)
        for machine, printed in ((self.ana, own), (self.ben, volunteer)):
            assert re.sub("'.*'", "", self.page.take(machine, "dcnr service")) == re.sub("'.*'", "", printed)
        assert "also keeps a copy of the community. It holds everything: the people" in init.output
        founder, members = re.findall(rf"https://{DOMAIN}/#\S+", init.output)
        return {"founder": founder, "members": members, "own": own, "volunteer": volunteer}

    def start_laptop(self, printed, threads, memory_mib=PROPOSED_MEMORY_MIB):
        """Types the command that `dcnr init` has printed for the founder's machine, with these limits."""
        proposed = f"--memory {PROPOSED_MEMORY_MIB}MiB --threads 4"
        assert proposed in printed
        self.ana.run(printed.replace(proposed, f"--memory {memory_mib}MiB --threads {threads}"))

    def govern(self):
        """Runs the rest of the page's founding."""
        ana = self.ana
        with self.page as page:
            assert "The server has deleted its copy" in page.run(ana, "dcnr identity backup").screen
            assert not list(self.server.folder.glob(".local/state/dcnr/client/key*"))
            assert "certificate until" in page.run(ana, "dcnr status").screen
            assert re.search(r"Ben .* no ", page.run(ana, "dcnr people list").output)
            assert "Version 3 of the charter applies" in page.run(ana, "dcnr charter propose").output
            assert f"{len(self._documents)} unchanged" in page.run(ana, "dcnr documents add").screen
        assert (DOMAIN if self._behind_nat else self.server.host.ipv4) in ana.run("dcnr invite").output

    def remotely(self, beginning, page):
        """Runs a page's next `scp`, with the server's folder in place of a connection."""
        line = page.take(self.ana, beginning).replace(f"{REMOTE}:", f"{self.server.folder}/")
        self.ana.run(line.replace("scp ", "cp "))

    @asynccontextmanager
    async def browser(self, hosts=DOMAIN):
        """A tab on the phone, with the authorities' roots in its certificate database."""
        database = self.phone.folder / ".pki" / "nssdb"
        database.mkdir(parents=True, exist_ok=True)
        for root in self.roots.iterdir():
            run(program("certutil"), "-d", f"sql:{database}", "-A", "-n", root.name, "-t", "C,,", "-i", str(root))

        def launcher(chromium):
            return self.phone.launcher(chromium, HOME=self.phone.folder)

        async with browser(hosts, launcher, viewport=PHONE) as tab:
            yield tab
