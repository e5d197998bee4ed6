"""A member floods another PNode with shards that nobody has ordered."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import dcnr
from dcnr.protocol.session.events import Finished
from dcnr.runtime.local.forks import FORK_SERVERS, PNODE
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.flooding import JUNK_BYTES
from tests.e2e.test_contributors import train
from tests.waiting import until

pytestmark = pytest.mark.trial


LIMIT_BYTES = 12 << 20


@contextmanager
def modified_pnode(home: Path, network: LocalNetwork, *modification: object) -> Iterator[None]:
    words = [*map(str, modification), "--home", str(home)]
    words += ["--bootstrap", network.address, "--listen", "127.0.0.1:0", "--threads", "1", "--device", "cpu"]
    with open(f"{home}.log", "wb") as log:
        process = FORK_SERVERS.popen("tests.e2e.flooding", words, network._environment(), log, PNODE)
    with process.stdin, process.stdout:
        try:
            yield
        finally:
            process.kill()
            process.wait()


def size_of(folder: Path) -> int:
    size_bytes = 0
    for parent, folders, files in os.walk(folder):  # unlike Path.rglob, skips a folder that has just been removed
        for name in folders + files:
            with suppress(FileNotFoundError):
                size_bytes += Path(parent, name).stat().st_size
    return size_bytes


def test_a_flooded_home_stays_below_its_limit_and_the_session_finishes(tmp_path: Path) -> None:
    home, outcomes = tmp_path / "flooded", tmp_path / "outcomes"
    with (
        LocalNetwork(tmp_path / "network", 0, 1) as local,
        modified_pnode(home, local, "limited", LIMIT_BYTES),
        modified_pnode(tmp_path / "flooding", local, "flooding", outcomes),
        dcnr.connect(local.address) as client,
    ):
        until(lambda: [node.colour for node in client.nodes()] == ["green"] * 2)
        for event in train(client, 8):
            assert size_of(home) <= LIMIT_BYTES
            last = event
        assert isinstance(last, Finished)
        assert "contributor_left_out" not in {event.kind for event in client.events()}
    refused = Counter(outcomes.read_text().split())
    assert refused.keys() == {"Refused"}
    assert refused.total() * JUNK_BYTES > 2 * LIMIT_BYTES
