"""The founding and two weeks, phase by phase. The commands come from the tutorials' pages."""

import asyncio
import inspect
import json
import os
import re
import threading
import time
from contextlib import asynccontextmanager
from functools import partial
from itertools import pairwise, product
from pathlib import Path

from dcnr.model.recipe.chat import HELD_OUT_LEAST
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.process.state import copy_home
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.mirror.checking import check
from tests.e2e.pages import Page
from tests.e2e.test_tutorials import TUTORIALS, all_reach_all
from tests.gateway.dashboard.browser import overflowing_fonts, shows
from tests.waiting import until
from tests.week import figures, phone, texts
from tests.week.club import DOMAIN
from tests.week.disaster import Disaster
from tests.week.disturbances import stopped
from tests.week.events import Events
from tests.week.journal import Phase
from tests.week.member import Member
from tests.week.person import Person
from tests.week.pnode_meter import PNodeMeter
from tests.week.sizes import LONGEST_EXAMPLE_TOKENS, STEPS

IDLE_QUESTIONS = 3
POLL_S = 1.0
TRAINING_PATIENCE = 4
"""How many times as long as any other wait the rest of the second training may take."""
LOST_SERVER = "lost server"
"""The phase after which the club has another server."""
LAPTOP_OFF = "laptop off"
"""The last phase before the first training."""
REQUESTED = "training-1"
"""The name of the candidate that the organizer's button trains."""
EXPECTED_TIME = re.compile(r"about \d+ (minute|hour)|less than a minute")
BALLOTS = list(product(texts.BALLOT_QUESTIONS, ("Ana", "Ben")))
"""The fewest with which a candidate wins."""
COPIED = "charter", "community/members", "people", "releases"
"""The folders of the store in which the copy at home has exactly the same files."""


class Story:
    def __init__(self, club, size, journal):
        self._club, self._ana, self._size, self._journal, self._notes = club, club.ana, size, journal, journal.notes
        self._page, self._meter = Page(TUTORIALS["a-week-in-a-community"]), PNodeMeter(club.ana)
        self._continued = bool(journal.phases)
        self._tab = self._events = self._member = None

    async def play(self):
        """Plays the phases that the journal lacks, and prints the figures, also after a failure."""
        journal = self._journal
        try:
            async with self._club.browser() as self._tab:
                self._tab.set_default_timeout(1000 * self._size.patience_s)
                with self._meter.running(), self._page:
                    if self._continued:
                        await self._restart()
                    await self._play_phases()
        finally:
            journal.say(
                f"figures:\n\n{figures.report(journal, self._size.memory_mib, enforced=bool(self._club.server.cgroup))}\n"
            )
        journal.save()
        failures = figures.failures(journal, self._size.memory_mib)
        assert not failures, failures

    async def _play_phases(self):
        phase = self._phase
        await phase("init", self._found)
        await phase("joining", self._join)
        await phase("first answer", self._ask_on_the_phone)
        await phase("governing", self._govern)
        self._events = Events(self._ana, self._journal)
        self._member = Member(self._person("Cem"), self._size, self._journal)
        await phase("new instructions", self._fill_prefix_cache)
        await phase(figures.BASELINE, self._ask_idle_pnode)
        self._journal.phase = "week"
        with self._member.asking():
            await phase("corrections 1", self._correct, 1)
            await phase("review 1", self._review)
            await phase(LAPTOP_OFF, self._ask_without_pnode)
            await phase("training 1", self._train_alone)
            await phase("opening vote 1", self._run, "dcnr vote show")
            await phase("ballots 1", self._vote)
            await phase("promotion 1", self._switch, "dcnr model promote", "club-v1")
            await phase("rollback", self._switch, "dcnr model rollback", self._notes["base"])
            await phase("promotion again", self._switch, "dcnr model promote", "club-v1")
            await phase("volunteer", lambda: self._club.ben.run(self._person("Ben").lend()))
            await phase("volunteer loads", self._ask_both_pnodes)
            await phase("corrections 2", self._correct, 2)
            await phase("review 2", self._review)
            await phase("button", self._press_button)
            await phase(LOST_SERVER, self._lose_server)
            await phase("training 2", self._await_vote)
            await phase("ballots 2", self._vote)
            await phase("promotion 2", self._switch_on_the_phone)
            await phase("copy at home", self._check_copy)

    async def _phase(self, name, action, *arguments):
        journal, server, begun = self._journal, self._club.server, time.monotonic()
        if journal.has(name):
            return
        journal.phase = name
        journal.say("begins")
        try:
            if inspect.isawaitable(result := action(*arguments)):
                await result
            self._watch()
        finally:
            servers = {server, self._club.server}
            server_peak = max((machine.take_peak() for machine in servers), key=lambda peak: sum(peak.values()))
            peaks = {"pnode": self._meter.take_peak(), "server": server_peak}
            journal.phases.append(Phase(name=name, duration_s=time.monotonic() - begun, **peaks))
            journal.say(figures.describe(journal.phases[-1]))
            server.check_no_kill()
        self._notes["commands left"] = [self._club.page.left, self._page.left]
        journal.save()

    async def _restart(self):
        """Starts the services of an earlier run, and discards the session of an unfinished phase."""
        club, journal = self._club, self._journal
        journal.say(f"continuing after the phase {journal.phases[-1].name!r}")
        for page, left in zip((club.page, self._page), self._notes["commands left"], strict=True):
            page.skip_to_last(left)
        if journal.has(LOST_SERVER):
            club.replace_server()
        for service in ("orchestrator", "gateway"):
            club.server.run(f"dcnr service restart {service}")
        if journal.phases[-1].name == LAPTOP_OFF:
            for action in ("stop", "delete"):  # Both fail if the session was never created.
                self._ana.start(f"dcnr session {action} week1").process.wait()
        for phase, machine in (("joining", club.ana), ("volunteer", club.ben)):
            if journal.has(phase):
                machine.run("dcnr service restart join")
        if journal.has("joining"):
            await phone.visit(self._tab, f"https://{DOMAIN}/#key={self._notes['keys']['Cem']}", "Chat")
        if journal.has("first answer"):
            self._await_serving(lambda serving: serving["ready"])

    # --- a community on the internet ------------------------------------------------------------------------

    def _found(self):
        self._notes |= self._club.found()

    async def _join(self):
        notes = self._notes
        self._club.start_laptop(notes["own"], self._size.threads, self._size.memory_mib)
        stranger = Person(self._club, "", self._size.patience_s)
        ana = Person(self._club, notes["founder"].partition("#key=")[2], self._size.patience_s)
        notes["keys"] = {
            "Ana": ana.key,
            "Ben": stranger.call("join", secret=notes["members"].partition("#join=")[2], name="Ben")["key"],
            "Cem": await phone.join(self._tab, notes["members"], "Cem", ana.confirm),
        }

    async def _ask_on_the_phone(self):
        """The quote does not wait for the model's download, but its explanation does."""
        tab = self._tab
        await phone.expect_quote(tab, texts.QUESTION, texts.QUOTE)
        assert "Tuesday" in await phone.explain(tab)
        assert not await overflowing_fonts(tab)
        if folder := os.environ.get("SCREENSHOTS"):
            await tab.screenshot(path=Path(folder) / "quoted-answer.png")

    def _govern(self):
        self._club.govern()
        self._club.server.run("dcnr service restart gateway")  # Now without the founder's key.
        self._run("dcnr charter propose")

    async def _fill_prefix_cache(self):
        """Puts the charter's instructions into Cem's prefix cache, so that all measured questions find them there."""
        assert "Tuesday" in self._person("Cem").ask(texts.QUESTION)
        await self._tab.reload()
        self._notes["base"] = self._current()

    def _ask_idle_pnode(self):
        for _ in range(IDLE_QUESTIONS):
            self._member.ask()

    # --- a week in a community ------------------------------------------------------------------------------

    async def _correct(self, week):
        tab = self._tab
        for question, better in texts.CORRECTIONS[week].items():
            await phone.correct(tab, question, better, texts.ANSWERING.get(question, ""))
        if week == 1:
            written = [await asyncio.to_thread(texts.long_example, self._size.model, LONGEST_EXAMPLE_TOKENS)]
        else:
            written = texts.short_examples()
        examples = [
            {"prompt": [{"role": "user", "content": question}], "chosen": answer} for question, answer in written
        ]
        self._person("Ana").call("submissions", examples=examples)

    def _review(self):
        ben = self._person("Ben")
        reply = ben.call("review", after=0)
        while reply["next"]:
            reply = ben.call("review", submission=reply["next"]["id"], approve=True)

    async def _ask_without_pnode(self):
        """While the only PNode is off, the server still quotes the documents, and serves the reviewed corrections."""
        tab = self._tab
        question, better = next(iter(texts.CORRECTIONS[1].items()))
        with self._member.absent():
            with stopped(self._ana, ["join"]):
                self._await_serving(lambda serving: not serving["ready"])
                await phone.expect_quote(tab, texts.QUESTION, texts.QUOTE)
                await shows(tab, "The search found this text")
                assert better.removesuffix(".") in await phone.ask(tab, question)
                await shows(tab, "The community's answer of")
            self._await_serving(lambda serving: serving["ready"])

    def _train_alone(self):
        """Both steps compute the same examples. The member asks during the first, and the second is the undisturbed one."""
        events = partial(self._events.since, time.time())
        train = self._ana.start(f"{self._page.take(self._ana, 'dcnr train')} --steps {STEPS}")
        self._wait(lambda: events("placed") or train.process.poll())
        self._print_budget()
        self._await_steps(train, events, 1)
        self._member.silent = True
        self._await_steps(train, events, STEPS)
        self._member.silent = False
        count = self._finish_training(train, events)
        assert {event["data"]["rows"] for event in events("step_done")} == {count}
        steps = [event["unix_s"] for event in (events("states_loaded")[0], *events("step_done"))]
        speed = partial(figures.speed_between_answers, questions=self._journal.questions, training=self._meter.training)
        session = self._notes["session"] = events("session_created")[0]["unix_s"], steps[-1]
        self._wait(lambda: self._journal.questions[-1].ended > session[1])  # An open question counts too.
        self._notes |= {"steps": steps, "speeds": [speed(begun, ended) for begun, ended in pairwise(steps)]}

    def _ask_both_pnodes(self):
        """Has the volunteer download the model, which would take longer than the second session."""
        all_reach_all("current", 2, self._ana)

    async def _press_button(self):
        """Ana starts the second training on her phone, and puts it away."""
        self._notes["requested"] = time.time()
        self._club.pause_steps(self._size.step_pause_s)
        async with self._organizer() as tab:
            await tab.get_by_text(EXPECTED_TIME).first.wait_for()
            self._journal.say(await tab.get_by_role("main").inner_text())
            await phone.press(tab, "Train and open the vote")
            await tab.get_by_role("progressbar").wait_for()

    async def _lose_server(self):
        """The server is lost when the volunteer was audited, and the copy at home has a checkpoint."""
        events = partial(self._events.since, self._notes["requested"])
        disaster = Disaster(self._club, self._journal, self._tab, self._size.patience_s)
        await disaster.prepare()
        self._await_in_training(lambda: events("audited") and events("checkpoint_committed"))
        with self._member.absent():
            self._check_volunteer(events)
            server, copy = self._stores()
            logged = [file.relative_to(server) for file in server.glob("sessions/*/log/*") if file.name.isdigit()]
            self._await_in_training(lambda: all((copy / file).exists() for file in logged))
            self._events.close()
            await disaster.play()
        self._club.pause_steps(0)
        self._events = Events(self._ana, self._journal)

    def _await_in_training(self, condition):
        def is_met(model):
            phase = model["training"].get("phase")
            assert phase in ("preparing", "training", "recovering"), f"it has ended too early: {model}"
            return condition()

        self._poll("organize/model", is_met)

    def _await_vote(self):
        """The session continues from the copied checkpoint, and its vote opens by itself."""
        events = partial(self._events.since, self._notes["requested"])
        self._print_budget()
        patience_s = TRAINING_PATIENCE * self._size.patience_s
        request = self._poll("organize/model", lambda model: not model["training"]["active"], patience_s)["training"]
        assert request["outcome"] == "opened", request
        self._watch()
        steps = [event["data"]["step"] for event in events("step_done")]
        assert steps, "the session had ended before the server was lost"
        assert steps[0] > 1, "the session has begun again"
        datasets = map(json.loads, self._ana.run("dcnr data list --json").output.splitlines())
        assert [row["validation"] for row in datasets if row["name"] == "community-v2"] == [HELD_OUT_LEAST]
        assert events("evaluated"), "the held-out examples were not evaluated"
        self._check_volunteer(events)
        self._run("dcnr session show")
        self._journal.say(self._ana.run(f"dcnr session show {request['session_name']}").screen)

    def _check_volunteer(self, events):
        """Checks that the volunteer has refused no work and passed all audits, and that no work had to take turns."""
        nodes = map(json.loads, self._ana.run("dcnr nodes --json").output.splitlines())
        [ben] = {node["peer"] for node in nodes if node["name"] == "ben" and node["standing"] == "member"}
        refusals = [event["data"]["reason"] for event in events("contribution_refused") if event["data"]["peer"] == ben]
        assert not refusals, f"the volunteer has refused to contribute: {refusals}"
        verdicts = [event["data"]["result"] for event in events("audited") if event["data"]["peer"] == ben]
        assert set(verdicts) == {"passed"}, f"the audits of the volunteer's gradients: {verdicts}"
        assert not events("turn_over")

    async def _switch_on_the_phone(self):
        if not (self._continued and self._current() == REQUESTED):
            async with self._organizer() as tab:
                await phone.switch_to_winner(tab, REQUESTED)
        self._await_answer_of(REQUESTED)

    def _await_steps(self, command, events, count):
        self._wait(lambda: len(events("step_done")) >= count or command.process.poll())
        assert not command.process.poll(), command.screen

    def _finish_training(self, train, events):
        """Checks that the corrections had their excerpts and teach the pointer, and that no work had to take turns. Returns the number of examples."""
        self._wait(lambda: train.process.poll() is not None)
        screen = train.finish().screen
        self._journal.say(screen)
        count = int(re.search(r"community-v1: (\d+) approved examples", screen)[1])
        assert re.search(rf"passages, date and instructions: they add \S+ tokens to {count} examples", screen)
        pointer_examples = int(re.search(r"the pointer: (\d+) more examples", screen)[1])
        splits = f"{count + pointer_examples} for training, 0 for validation"
        assert f"{splits}; the longest has {LONGEST_EXAMPLE_TOKENS:,} tokens" in screen
        assert not events("turn_over")
        return count + pointer_examples

    def _vote(self):
        tally = self._person("Ana").call("vote")
        for question, name in BALLOTS[tally["for_candidate"] :]:
            voter = self._person(name)
            self._club.ballot_side.unlink(missing_ok=True)
            [pair] = voter.stream("/api/v1/vote/pair", question=question)
            answers = [pair[side]["text"][:80] for side in "ab"]
            assert all(answers), pair
            assert pair["sources"], pair
            tally = voter.call("vote/ballot", receipt=pair["receipt"], pick=self._club.ballot_side.read_text())["tally"]
            self._journal.say(f"ballot {tally['for_candidate']}: {answers}")
            assert not tally["for_current"], tally
            self._watch()
        assert (tally["outcome"], tally["for_candidate"]) == ("won", len(BALLOTS)), tally
        self._print_budget()

    def _switch(self, command, release):
        """Changes ``current``, and waits until the member has asked the release."""
        line = self._page.take(self._ana, command)
        if not (self._continued and self._current() == release):
            screen = self._ana.run(line).screen
            assert "is the current release" in screen, screen
            assert "warning" not in screen, screen
        self._await_answer_of(release)

    def _await_answer_of(self, release):
        self._await_serving(lambda serving: serving["ready"] and serving["name"] == release)
        switched = time.time()
        self._wait(lambda: self._journal.questions[-1].begun > switched)

    async def _check_copy(self):
        """The laptop has what the server has, and one file of each of the weights that its PNode uses."""
        laptop = self._ana.state / "dcnr" / "joined"
        store, copy_folder = self._stores()
        copy = FolderStore(copy_folder)

        def keys(root):
            return {file.relative_to(root) for prefix in COPIED for file in (root / prefix).rglob("*")}

        def is_shared(cached):
            return cached.samefile(copy.root / WEIGHTS / cached.name)

        self._wait(lambda: keys(store) == keys(copy.root))
        assert await check(copy, None) == []
        [standby] = json.loads(self._ana.run("dcnr status --json").output)["standbys"]
        assert min(standby["age_s"], standby["behind_s"]) >= 0, standby
        used = [file for file in (laptop / "serving").glob("*.safetensors") if (store / WEIGHTS / file.name).exists()]
        assert used
        self._wait(lambda: all(map(is_shared, used)))

    # --- acting and waiting ---------------------------------------------------------------------------------

    def _run(self, beginning, options=""):
        """Runs the commands of the week's page, up to the one with this beginning."""
        return self._ana.run(f"{self._page.take(self._ana, beginning)} {options}")

    def _person(self, name):
        return Person(self._club, self._notes["keys"][name], self._size.patience_s)

    @asynccontextmanager
    async def _organizer(self):
        """Ana's phone, with the organizers' section for the model."""
        tab = await self._tab.context.browser.new_page(viewport=phone.PHONE)
        tab.set_default_timeout(1000 * self._size.patience_s)
        await phone.visit(tab, self._notes["founder"], "Organize")
        await tab.get_by_role("link", name="Model").first.click()
        yield tab
        await tab.close()

    def _stores(self):
        """Returns the folders of the server's store, and of its copy at home."""
        server = self._club.server.folder / ".local" / "state" / "dcnr" / "orchestrator"
        return server / "store", copy_home(self._ana.state / "dcnr" / "joined") / "store"

    def _print_budget(self):
        self._journal.say(self._ana.run("dcnr explain ana").screen)

    def _current(self):
        return self._person("Ana").call("serving")["name"]

    def _await_serving(self, condition):
        self._poll("serving", condition)

    def _poll(self, route, condition, patience_s=None):
        """Polls a route of the pages, within a person's rate limit. Returns the reply that meets the condition."""
        ana, deadline = self._person("Ana"), time.monotonic() + (patience_s or self._size.patience_s)
        while not condition(reply := ana.call(route)):
            assert time.monotonic() < deadline, reply
            self._watch()
            threading.Event().wait(POLL_S)
        return reply

    def _wait(self, condition):
        until(lambda: self._watch() or condition())

    def _watch(self):
        """Prints new events, and raises if going on is pointless."""
        self._club.server.check_no_kill()
        if self._member:
            self._events.read()
            self._member.check()
