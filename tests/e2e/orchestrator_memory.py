"""Shows whether the orchestrator's memory levels off: ``python -m tests.e2e.orchestrator_memory MINUTES``.

The soak test's community trains, votes, promotes and deletes without a pause, and volunteers come and go. No process is killed, few
examples are added, and the event logs are small, so that they are soon full. It prints anonymous memory in MB.
"""

import itertools
import os
import shutil
import sys
import tempfile
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil

from dcnr.devtools.faults.soak import _settle
from dcnr.devtools.faults.soak_club import PEOPLE, Club
from dcnr.devtools.faults.soak_community import SoakCommunity
from dcnr.errors import Unavailable

FIRST_EXAMPLES, CHATS_PER_ROUND, ROUNDS_PER_VOLUNTEER = 40, 10, 5
MEASURED = "orchestrator", "gateway", "standby-1"
SMALL_EVENT_LOGS = """
import sys
if "dcnr.cli.main" in sys.orig_argv:
    from dcnr.base.limits import LIMITS
    object.__setattr__(LIMITS, "event_log_entries", 100)
"""


def found(community):
    community.start("orchestrator")
    _settle(partial(community.command, "status"))
    community.found()
    club = Club(community)
    _settle(partial(club.chat, 0))
    for number in range(FIRST_EXAMPLES):
        club.submit(-number)
    return club


def play_round(community, club, number):
    club.submit(number)
    for person in range(PEOPLE):
        club.review(person)
    for activity in (club.train, club.vote, club.promote):
        activity(number)
    for chat in range(CHATS_PER_ROUND):
        club.chat(number * CHATS_PER_ROUND + chat)
    with suppress(Unavailable):  # A release is still in use, and a later round deletes it.
        club.tidy(number)
    if number % ROUNDS_PER_VOLUNTEER == 0:
        community.inflict("volunteer-1", "terminate")
        community.start("volunteer-1")


def anonymous_mb(process):
    memory = psutil.Process(process.pid).memory_info()
    return (memory.rss - memory.shared) / 1e6


def measure(folder, minutes):
    (folder / "sitecustomize.py").write_text(SMALL_EVENT_LOGS)
    os.environ |= {"XDG_STATE_HOME": str(folder), "PYTHONPATH": str(folder)}
    community = SoakCommunity(folder, shutil.which("nginx") or "/usr/sbin/nginx")
    try:
        club, begun = found(community), time.monotonic()
        print("round", "minute", *MEASURED, sep="\t")  # noqa: T201
        for number in itertools.count(1):
            play_round(community, club, number)
            minute = (time.monotonic() - begun) / 60
            figures = minute, *(anonymous_mb(community.running[name]) for name in MEASURED)
            print(number, *(f"{figure:.1f}" for figure in figures), sep="\t", flush=True)  # noqa: T201
            if minute >= minutes:
                return
    finally:
        for name in community.running:
            community.inflict(name, "kill")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        measure(Path(temporary), float(sys.argv[1]))
