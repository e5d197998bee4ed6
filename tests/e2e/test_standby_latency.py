"""The time that a submission waits for the copy at home, with 100,000 stored ones. It prints its figures, which need ``pytest -s``.

Two servers in network namespaces have the same submissions. One has a copy behind a NAT, 20 ms away in each direction.
"""

import asyncio
import os
import shutil
import time
from statistics import mean, median

import psutil
import pytest

import dcnr
from dcnr.cli.connection import find_network
from dcnr.devtools.bench.people import fill
from dcnr.errors import Unavailable
from dcnr.protocol import messages as m
from dcnr.runtime.home.home_lock import user_of
from dcnr.runtime.process.state import copy_home
from tests.e2e import test_tutorials
from tests.e2e.club import JOIN, note
from tests.e2e.test_standby_commands import example
from tests.waiting import until

world = test_tutorials.world
STORED = int(os.environ.get("STORED_SUBMISSIONS", 100_000))
ROUNDS, SUBMISSIONS, DELAY_S = 3, 100, 0.020


def add_person():
    with dcnr.connect(find_network(None)) as net:
        return net.add_person("Ana").key


def submit(key, name, count):
    """Sends submissions back to back. Returns the seconds of each, and how many are on one machine only."""

    async def send():
        seconds, single = [], 0
        async with dcnr.AsyncClient(find_network(None)) as net:
            while len(seconds) < count:
                began = time.monotonic()
                try:
                    reply = await net.document(m.SubmitExamples(key=key, examples=(example(f"{name} {len(seconds)}"),)))
                except Unavailable:  # The orchestrator replays its log.
                    continue
                seconds.append(time.monotonic() - began)
                single += reply.get("single_copy", False)
        return seconds, single

    return asyncio.run(send())


def wait_for_copy():
    with dcnr.connect(find_network(None)) as net:
        until(lambda: net.status().single_copy is None and net.status().standbys[0].behind_s >= 0)


@pytest.mark.trial(long=True)
@pytest.mark.timeout(1800)
def test_submissions_wait_for_a_distant_copy(world):
    servers = _, copied = [world.machine(world.internet.host(name)) for name in ("alone", "copied")]
    _, laptop = world.home("router", "laptop")
    stores = [server.state / "dcnr" / "orchestrator" / "store" for server in servers]
    copy = copy_home(laptop.state / "dcnr" / "joined")
    for server in servers:
        server.start("dcnr orchestrator --listen 0.0.0.0:50050").shows("listens on")
    fill(stores[0], STORED, STORED)
    for store in (stores[1], copy / "store"):  # The copy compares all that it has with the store, as after a takeover.
        shutil.copytree(stores[0] / "people", store / "people", copy_function=os.link)
    keys = [server.call(add_person) for server in servers]
    for server, key in zip(servers, keys, strict=True):
        server.call(submit, key, "first", 1)
    began = time.monotonic()
    laptop.start(f"{JOIN} '{copied.run('dcnr invite --copy').output.strip()}'")
    until(lambda: (copy / "store" / "lineage" / "copied").exists())
    copied.call(wait_for_copy)
    memory = psutil.Process(user_of(copy)).memory_full_info().uss >> 20
    note(
        f"the copy has compared {STORED:,} submissions and is complete after {time.monotonic() - began:.0f} s, in {memory} MiB"
    )
    times = [], []
    with world.internet.delayed(DELAY_S):
        for number in range(ROUNDS):
            for server, key, seconds in zip(servers, keys, times, strict=True):
                more, single = server.call(submit, key, f"round {number}", SUBMISSIONS)
                seconds += more
                assert not single
    for name, seconds in zip(("without a standby", "with the copy"), times, strict=True):
        note(f"{name}: median {median(seconds):.3f} s, mean {mean(seconds):.3f} s, longest {max(seconds):.3f} s")
    assert len(os.listdir(copy / "store" / "people" / "texts")) == STORED + ROUNDS * SUBMISSIONS + 1
