"""``make week``: plays the founders' tutorials with a real model, and prints the figures."""

import argparse
import asyncio
import logging
import shutil
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

from dcnr.compute.formats import hub
from dcnr.devtools.namespaces import missing
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER
from tests.e2e.test_tutorials import World
from tests.week import sizes
from tests.week.club import FROM_CACHE, Club
from tests.week.journal import Journal
from tests.week.story import Story

LONGEST_S = 4 * 3600
PACKAGES = {"chromium": "chromium", "pebble": "pebble", "certutil": "libnss3-tools"}
"""The Debian package of each program that the week needs."""


def interrupt(number, _frame):
    """Replaces asyncio's handler of Ctrl-C, which would not end the wait for a command."""
    raise KeyboardInterrupt(signal.strsignal(number))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "folder", type=Path, help="for homes and logs; a run in it continues after its last finished phase"
    )
    parser.add_argument("model", nargs="?", default=sizes.PROPOSED, help="a model of the Hugging Face Hub")
    options = parser.parse_args()
    if reason := missing():
        sys.exit(reason)
    if packages := [package for program, package in PACKAGES.items() if not shutil.which(program)]:
        sys.exit(f"the week needs further programs: apt-get install {' '.join(packages)}")
    folder = options.folder.resolve()
    folder.mkdir(parents=True, exist_ok=True)
    journal = Journal(folder)
    if journal.notes.setdefault("model", options.model) != options.model:
        sys.exit(f"{folder} has a run with {journal.notes['model']}: delete it, or name another folder")
    if not journal.phases and any(folder.iterdir()):
        sys.exit(f"{folder} is not empty, and has no finished phase: delete it, or name another folder")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM):
        signal.signal(number, interrupt)
    logging.getLogger("dcnr.compute.llm").setLevel(logging.ERROR)  # It would describe each draft of the long example.
    signal.alarm(LONGEST_S)

    # The namespaces reach no hub, so both models are downloaded into the cache here.
    size = sizes.real(options.model)
    encoder = hub.find(DEFAULT_ENCODER)
    hub.describe(encoder)
    hub.download(encoder)
    with ExitStack() as stack:
        club = Club(World(folder, stack, patch=None), folder, tiny=False, requested=size.requested)
        club.server.variables |= FROM_CACHE
        if options.model != sizes.PROPOSED:
            club.server.variables["DCNR_INIT_MODEL"] = options.model
        asyncio.run(Story(club, size, journal).play())


if __name__ == "__main__":
    main()
