"""After every disturbance, the tutorial's club serves its members again by itself. All its PNodes are behind routers."""

import json
import os
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count, product

import pytest

from dcnr.base.limits import LIMITS
from dcnr.runtime.process.state import copy_home
from tests import reciting_model
from tests.e2e import test_tutorials
from tests.e2e.asking import wait_for_a_step_of_all
from tests.week import texts
from tests.week.club import Club
from tests.week.disturbances import FREEZE, KILL, STOP, TARGETS, disturb
from tests.week.person import FAILURES, Person, RequestFailed
from tests.week.writers import submit

world = test_tutorials.world

SEED = int(os.environ.get("DISTURBANCE_SEED", "0"))
RECOVERY_S = 60
"""The promise: the time from the return of a machine until the club works."""
SETTLING_S = 300
OUTAGE_MOST_S = 3 * LIMITS.red_after_s
"""Longest absence after a stop or a kill. Some end before the others have noticed them."""
FROZEN_S = LIMITS.serving_ttl_s + 10
"""Longer than every timeout, of which a replica's lease is the longest."""
RETRY_S = 2
SESSION = "endless"
STEP_PAUSE_S = 1


class BusyClub:
    """The tutorial's club with Ben's desktop, in a training that never ends."""

    def __init__(self, world, folder):
        self._internet, self._numbers = world.internet, count()
        self.club = club = Club(world, folder)
        club.offer_tiny_models(reciting_model.write(folder / "reciting", 2048))
        printed = club.found()
        club.start_laptop(printed["own"], threads=1)
        bens_key = json.loads(club.server.run("dcnr people add Ben --json").output)["key"]
        club.ben.run(Person(club, bens_key, SETTLING_S).lend())
        self._key = printed["founder"].partition("#key=")[2]
        club.pause_steps(STEP_PAUSE_S)
        options = "--steps 1000000 --lr 1e-5 --batch-size 16 --microbatches 16 --detach"
        club.ana.run(f"dcnr train current --data examples/club.csv --lora --name {SESSION} {options}")

    def survive(self, target, way, outage_s):
        """Disturbs the settled club, while a member keeps asking. Prints the seconds from the return until each promise is kept."""
        self.await_service(SETTLING_S)
        print(f"{way} {target} for {outage_s:.0f} s:", end=" ", flush=True)  # noqa: T201
        is_back = threading.Event()
        with ThreadPoolExecutor(1) as member:
            with disturb(self._internet, self.club, target, way):
                asking = member.submit(self._keep_asking, is_back)
                threading.Event().wait(outage_s)
                is_back.set()
                returned_at = time.monotonic()
            print(self.await_service(RECOVERY_S, returned_at), flush=True)  # noqa: T201
            asking.result()

    def await_service(self, within_s, since=None):
        """Tries all that the club is for, side by side. Returns the seconds that each has taken, and fails after ``within_s``."""
        since = since or time.monotonic()

        def achieve(attempt):
            failure = None
            while (left_s := since + within_s - time.monotonic()) > 0:
                try:
                    attempt(left_s)
                except FAILURES as error:
                    failure = error
                    threading.Event().wait(RETRY_S)
                else:
                    return round(time.monotonic() - since, 1)
            return f"not within {within_s} s: {failure!r}"

        attempts = {"answer": self._ask, "two disks": self._submit, "step": self._train}
        with ThreadPoolExecutor(len(attempts)) as pool:
            took_s = dict(zip(attempts, pool.map(achieve, attempts.values()), strict=True))
        assert all(isinstance(seconds, float) for seconds in took_s.values()), f"{took_s}\n{self._state()}"
        return took_s

    def _keep_asking(self, is_back):
        """Failed questions leave backoffs and reports behind, which must not delay the recovery."""
        while not is_back.wait(RETRY_S):
            with suppress(*FAILURES):
                self._ask(LIMITS.response_silence_s * 2)

    def _ask(self, patience_s):
        assert "Tuesday" in Person(self.club, self._key, patience_s).ask(texts.QUESTION)

    def _submit(self, patience_s):
        question = f"Is this question number {next(self._numbers)}?"
        if submit(Person(self.club, self._key, patience_s), question).get("single_copy"):
            raise RequestFailed("the submission is only on the server")
        server = self.club.server.folder / ".local" / "state" / "dcnr" / "orchestrator"
        for home in (server, copy_home(self.club.ana.state / "dcnr" / "joined")):
            texts_there = (file.read_text() for file in home.glob("store/people/texts/*.json"))
            assert any(question in text for text in texts_there), f"{home} lacks an acknowledged submission"

    def _train(self, patience_s):
        waiting = self.club.ana.start_call(wait_for_a_step_of_all, SESSION, 2).process
        deadline = time.monotonic() + patience_s
        while waiting.poll() is None and time.monotonic() < deadline:
            threading.Event().wait(0.1)
        waiting.kill()
        if waiting.wait():
            raise RequestFailed("there was no step in which both PNodes have computed")

    def _state(self):
        commands = [self.club.server.start(f"dcnr {words}") for words in ("status", "nodes --verbose", "events")]
        for command in commands:
            command.process.wait()
        lines = (line for command in commands for line in command.screen.splitlines())
        return "\n".join(
            line for line in lines if not re.search(" (step_done|vnode_moved|audited|checkpoint_.*) ", line)
        )


def play(club, disturbances, frozen_s):
    draw = random.Random(SEED)
    for target, way in disturbances:
        club.survive(target, way, frozen_s if way == FREEZE else draw.uniform(0, OUTAGE_MOST_S))


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_the_club_works_after_a_restart_of_its_server_and_two_other_disturbances(world, tmp_path):
    club, draw = BusyClub(world, tmp_path), random.Random(SEED)
    club.survive("server", STOP, outage_s=0)
    others = draw.sample([target for target in TARGETS if target != "server"], 2)
    play(club, zip(others, draw.sample([KILL, FREEZE], 2), strict=True), frozen_s=LIMITS.red_most_s + 5)


@pytest.mark.trial(long=True)
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("target", TARGETS)
def test_the_club_works_after_every_disturbance(world, tmp_path, target):
    play(BusyClub(world, tmp_path), product([target], (STOP, KILL, FREEZE)), FROZEN_S)
