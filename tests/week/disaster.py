"""The server is lost with its disk, and the commands of the tutorial's last section bring the club back."""

import base64
import json
import re
import shutil
import time
from collections import Counter
from itertools import count

from dcnr.runtime.process.state import copy_home
from tests.e2e.pages import Page
from tests.e2e.test_tutorials import TUTORIALS
from tests.gateway.dashboard.browser import shows
from tests.waiting import until
from tests.week import phone, texts
from tests.week.club import LOST_SERVER
from tests.week.person import Person
from tests.week.writers import BALLOT, JOIN, PEOPLE, SUBMISSION, Writers, submit

ACKNOWLEDGED_LEAST = 3
"""Writes of each kind before the server is killed."""
OUTAGE = "This page keeps trying."
EARLIER_QUESTION = "May guests come?"
SYN_RETRIES = 1
"""Chromium lets new requests wait for its pending connection to the dead address, which Linux gives up after two minutes by default."""


def files_with(key, folder):
    """Returns the files below a folder that have a private key, as bytes, in hex or in Base64."""
    forms = key, key.hex().encode(), base64.b64encode(key).rstrip(b"=")
    found = []
    for file in folder.rglob("*"):
        try:
            content = file.read_bytes() if file.is_file() else b""
        except FileNotFoundError:  # A service has renamed it.
            continue
        if any(form in content for form in forms):
            found.append(file)
    return found


class Disaster:
    """``journal``: that of a :class:`~tests.week.story.Story` in its second week. ``tab``: Cem's page, which stays open."""

    def __init__(self, club, journal, tab, patience_s):
        self._club, self._ana, self._journal, self._notes = club, club.ana, journal, journal.notes
        self._page = Page(TUTORIALS["a-community-on-the-internet"], begin=LOST_SERVER)
        self._tab, self._patience_s, self._writers = tab, patience_s, None

    async def prepare(self):
        """Does all that needs the model: a conversation, and the pairs of a vote, which stays open until the end of :meth:`play`."""
        self._club.phone.host.run("sysctl", "-w", f"net.ipv4.tcp_syn_retries={SYN_RETRIES}")
        await self._tab.evaluate("window.wasOpenBefore = true")
        await phone.ask(self._tab, EARLIER_QUESTION)
        self._ana.run(f"dcnr vote open {self._notes['base']}")  # The only release that has not had its vote.
        [link] = self._rows("dcnr people link --uses 1000")
        self._writers = Writers(self._club, self._notes["keys"], link["link"].partition("#join=")[2])
        self._writers.prepare(self._patience_s)

    async def play(self):
        club, journal, tab, writers = self._club, self._journal, self._tab, self._writers
        machines, contents = self._machines(), self._contents()
        assert machines == {"ana": True, "ben": False}
        self._lose_server()
        journal.say("the server is killed")

        club.replace_server()  # Chromium goes on with the old address for up to a minute.
        with self._page as page:
            assert "The store does not answer" in page.run(self._ana, "dcnr backup").screen
            club.remotely("scp", page)
            await shows(tab, OUTAGE)
            begun = time.monotonic()
            self._restore()
        restored_s = time.monotonic() - begun
        dora = club.home("dora")
        old_invite = dora.start(self._notes["volunteer"])
        await self._ask_on_the_phone(tab)
        journal.say(
            f"after the restore command: it ends in {restored_s:.1f} s, the phone has an answer in {time.monotonic() - begun:.1f} s"
        )

        old_invite.finish()
        writers.finish()
        self._check_writes(writers.writes)
        assert (restored := self._contents()) == contents, (restored, contents)
        self._check_two_disks()
        until(lambda: self._machines() == machines | {"dora": False})
        dora.run("dcnr service uninstall join")
        for machine in (club.ana, club.ben):
            assert "not a member" not in (machine.state / "dcnr" / "services" / "join" / "output.log").read_text()
        self._check_keys()
        self._ana.run("dcnr vote close")

    def _lose_server(self):
        """Kills the server while people write, and deletes its disk. Their last requests stay open."""
        server = self._club.server
        self._writers.start()
        self._writers.await_acknowledged(ACKNOWLEDGED_LEAST)
        server.kill()
        shutil.rmtree(server.folder.parent)

    def _restore(self):
        init = self._page.start(self._club.server, "dcnr init")
        dialog = re.search(r"```text\n(.*?)```", self._page.text, re.DOTALL)[1]
        for question, answer in re.findall(r"(.*) \[.*\] ?(.*)", dialog):
            init.shows(question).type(f"{answer}\n")
        self._journal.say(init.finish().screen)

    async def _ask_on_the_phone(self, tab):
        """The page notices the new server by itself, and still has its conversations."""
        await tab.get_by_text(OUTAGE).wait_for(state="hidden")
        await phone.expect_quote(tab, texts.QUESTION, texts.QUOTE)
        assert "Tuesday" in await phone.explain(tab)
        assert await tab.evaluate("window.wasOpenBefore"), "the page was loaded again"
        assert EARLIER_QUESTION in await tab.evaluate("JSON.stringify(localStorage)")

    def _check_writes(self, writes):
        """Every acknowledged write exists exactly once, and no other one twice."""
        found = {
            SUBMISSION: [question for name in PEOPLE for question in self._submitted_questions(name)],
            JOIN: [person["name"] for person in self._rows("dcnr people list")],
            BALLOT: [ballot["receipt"] for ballot in self._rows("dcnr vote show")[0]["ballots"]],
        }
        for kind, made in writes.items():
            counts = Counter(found[kind])
            self._journal.say(
                f"{kind}: {len(made.acknowledged)} acknowledged, {len(made.single_copy)} on one machine only, "
                f"{len(made.unanswered)} unanswered, of which {sum(subject in counts for subject in made.unanswered)} exist"
            )
            missing = [subject for subject in made.acknowledged if subject not in counts]
            assert not missing, f"acknowledged, but missing: {missing}"
            assert max(counts.values()) == 1, counts
        for name, reply in writes[JOIN].acknowledged.items():
            assert self._person(reply["key"]).call("me")["name"] == name

    def _submitted_questions(self, name):
        person, questions, before = self._person(self._notes["keys"][name]), [], 0
        while submissions := person.call(f"submissions?before={before}")["submissions"]:
            questions += [submission["example"]["prompt"][0]["content"] for submission in submissions]
            before = submissions[-1]["number"]
        return questions

    def _check_two_disks(self):
        """Somebody joins by the founding's link, and a submission is in the copy at home when it is acknowledged."""
        secret = self._notes["members"].partition("#join=")[2]
        emil = self._person(self._person("").call("join", secret=secret, name="Emil")["key"])
        self._ana.run("dcnr people confirm Emil")
        questions = (f"Are we back, number {number}?" for number in count())
        while (reply := submit(emil, next(questions))).get("single_copy"):
            until(lambda: self._rows("dcnr status")[0]["single_copy"] is None)
        [submission] = reply["submissions"]
        copy = copy_home(self._ana.state / "dcnr" / "joined") / "store"
        assert any(copy.glob(f"people/*/{submission}.json"))
        self._ana.run("dcnr people remove Emil")  # He would raise the quorum of the next vote.

    def _check_keys(self):
        """The search that finds the server's own key on its disk does not find the governor's."""
        server = self._club.server
        own = server.folder / ".local" / "state" / "dcnr" / "orchestrator" / "key"
        assert files_with(own.read_bytes(), server.folder.parent) == [own]
        governor = self._ana.state / "dcnr" / "client" / "key"
        assert files_with(governor.read_bytes(), server.folder.parent) == []

    def _contents(self):
        """Returns what the community had before the writers began."""
        model = self._person(self._notes["keys"]["Ana"]).call("organize/model")
        return {
            "releases": {row["release"] for row in self._rows("dcnr model list") if "release" in row},
            "documents": {row["id"] for row in self._rows("dcnr documents list")},
            "datasets": {row["dataset"] for row in self._rows("dcnr data list")},
            "current": model["current"],
            "approved examples": model["examples"]["approved"],
        }

    def _machines(self):
        """Returns for each connected PNode's name whether it is trusted."""
        return {node["name"]: node["trusted"] for node in self._rows("dcnr nodes") if node["colour"] == "green"}

    def _rows(self, command):
        return [json.loads(line) for line in self._ana.run(f"{command} --json").output.splitlines()]

    def _person(self, key):
        return Person(self._club, key, self._patience_s)
