"""A community that the oldest supported version has founded and used is upgraded, while a member's page and a vote are open."""

import json
import re

import pytest

from dcnr.base.limits import OLDEST_VERSION, VERSION
from tests import reciting_model
from tests.e2e import test_tutorials
from tests.gateway.dashboard.browser import PATIENCE_MS
from tests.released import source_folder
from tests.waiting import until
from tests.week import phone, texts
from tests.week.club import DOMAIN, Club
from tests.week.installation import use_old_version
from tests.week.person import Person
from tests.week.story import BALLOTS

world = test_tutorials.world

PATIENCE_S = 120
OLD_ENCODER = "ibm-granite/granite-embedding-97m-multilingual-r2"
FEE, BETTER = next(iter(texts.CORRECTIONS[1].items()))


class OldClub:
    """A club whose installation runs the oldest supported version until :meth:`upgrade`."""

    def __init__(self, world, folder):
        self.club = club = Club(world, folder, tiny=False)
        self.laptop, self.people = club.ana, {}
        club.offer_tiny_models(reciting_model.write(folder / "reciting", 2048), OLD_ENCODER)
        self._old_version = use_old_version(folder / "installation", source_folder())

    def found(self):
        """Returns the founder's link, and that for members."""
        club, server = self.club, self.club.server
        options = f"--documents {self.laptop.folder / 'club'} --domain {DOMAIN} --accept-terms --yes"
        printed = server.run(f"dcnr init --name 'Chess club' --founder Ana {options}").output
        volunteer, own = re.findall(r"dcnr service install join '.*'", printed)
        self.laptop.run(f"{own} --threads 1")
        club.ben.run(f"{volunteer} --threads 1")
        self.laptop.run(f"dcnr identity new --from {server.folder}/.local/state/dcnr/client/key --replace")
        founder, members = re.findall(rf"https://{DOMAIN}/#\S+", printed)
        ben = Person(club, "", PATIENCE_S).call("join", secret=members.partition("#join=")[2], name="Ben")
        for name, key in (("Ana", founder.partition("#key=")[2]), ("Ben", ben["key"])):
            self.people[name] = Person(club, key, PATIENCE_S)
        self.laptop.run("dcnr people confirm Ben")
        return founder, members

    def approve(self):
        ben = self.people["Ben"]
        ben.call("review", submission=ben.call("review", after=0)["next"]["id"], approve=True)

    def train(self, name):
        self.laptop.run(f"dcnr train current --data community --lora --steps 2 --name {name}-session")
        self.laptop.run(f"dcnr vote open {name}-session --name {name}")

    def vote(self, ballots):
        """Casts ballots for the candidate, and returns the vote's outcome."""
        for question, name in ballots:
            [pair] = self.people[name].stream("/api/v1/vote/pair", question=question)
            pick = self.club.ballot_side.read_text()
            self.people[name].call("vote/ballot", receipt=pair["receipt"], pick=pick)
        return self.people[name].call("vote")["outcome"]

    def upgrade(self):
        """Does what the installer does, in the manual's order. Ben's PNode keeps running the old version."""
        self.laptop.run("dcnr backup before-the-upgrade")
        self._old_version.unlink()
        for service in ("orchestrator", "gateway"):
            self.club.server.run(f"dcnr service restart {service}")
        self.laptop.run("dcnr service restart join")

    def seen_by_members(self):
        ben = self.people["Ben"]
        tally = ben.call("vote")
        return {
            "model": ben.call("serving")["name"],
            "answer": self._answer("Hello", search_documents=False),
            "correction": self._answer(FEE, search_documents=True),
            "documents": sorted(document["name"] for document in ben.call("documents")["documents"]),
            "vote": (tally["candidate"], tally["outcome"], tally["for_candidate"]),
        }

    def _answer(self, question, **options):
        messages = [{"role": "user", "content": question}]
        chat = {"model": "current", "messages": messages, "temperature": 0, "stream": True}
        events = self.people["Ben"].stream("/v1/chat/completions", **chat, **options)
        return "".join(choice["delta"].get("content") or "" for event in events for choice in event["choices"])

    def versions(self):
        """Returns the versions that the server, the copy and the PNodes report."""
        return sorted(machine["version"] for machine in self.people["Ana"].call("organize/health")["machines"])

    def status(self):
        return json.loads(self.laptop.run("dcnr status --json").output)


@pytest.mark.trial
@pytest.mark.timeout(900)
async def test_members_keep_everything_and_the_status_has_no_warning(world, tmp_path):
    old = OldClub(world, tmp_path)
    founder, members = old.found()
    async with old.club.browser() as anas_tab:
        tab = await anas_tab.context.browser.new_page(viewport=phone.PHONE)
        tab.set_default_timeout(PATIENCE_MS)
        await phone.join(tab, members, "Cem")
        old.laptop.run("dcnr people confirm Cem")
        await phone.correct(tab, FEE, BETTER)
        old.approve()
        old.train("club-v1")
        assert old.vote(BALLOTS) == "won"
        old.laptop.run("dcnr model promote club-v1")
        until(lambda: old.people["Ana"].call("serving")["name"] == "club-v1")
        await phone.correct(tab, *next(iter(texts.CORRECTIONS[2].items())))
        old.approve()
        old.train("club-v2")
        assert old.vote(BALLOTS[:3]) == "open"
        before = old.seen_by_members()
        assert (before["model"], BETTER in before["correction"]) == ("club-v1", True), before

        assert old.versions() == [OLDEST_VERSION] * 4
        old.upgrade()
        assert old.seen_by_members() == before
        assert texts.QUOTE in await phone.ask(tab, texts.QUESTION)  # The old page shows quotes as Markdown.
        await tab.reload()
        assert BETTER in await phone.ask(tab, FEE)

        until(lambda: old.versions() == [OLDEST_VERSION, *[VERSION] * 3])
        [guest] = old.status()["guests"]
        old.laptop.run("dcnr nodes propose ben Ben")
        old.people["Ben"].call("me/machines/decide", machine=guest, own=True)
        assert not old.status()["guests"]
        old.club.ben.run("dcnr service restart join")
        until(lambda: old.versions() == [VERSION] * 4)
        until(lambda: any("dcnr identity backup FILE" in text for text in old.status()["warnings"]))
        assert "The server has deleted its copy" in old.laptop.run("dcnr identity backup stick/dcnr-key").screen
        until(lambda: not old.status()["warnings"])
        assert old.vote(BALLOTS[3:]) == "won"
        await phone.visit(anas_tab, founder, "Organize")
        await anas_tab.get_by_role("link", name="club-v2 has won its vote").click()
        await phone.switch_to_winner(anas_tab, "club-v2")
