"""PNodes that leave, die, or are restarted one by one while a session goes on: what the log says, and the bits."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

import dcnr
from dcnr.client.blocking import Client, Run
from dcnr.ids import LogIndex, SessionId
from dcnr.protocol.session.events import StepDone
from dcnr.protocol.session.log import Entry, log_key
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import hosts, wait_for_nodes
from tests.e2e.test_exact import assert_equals_oracle, small_gpt, text_like_columns
from tests.waiting import until

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 3, 1) as network:
        yield network


@pytest.fixture
def client(local: LocalNetwork) -> Iterator[Client]:
    for number, child in enumerate(local.pnodes):
        if not child.running:
            local.start_pnode(number)
    with dcnr.connect(local.address) as connected:
        wait_for_nodes(connected, 3)
        yield connected


def train(client: Client) -> Run:
    """Without a commit before it is suspended."""
    return client.train(
        small_gpt(),
        data=text_like_columns(),
        steps=ENDLESS,
        batch_size=6,
        microbatches=3,
        clip_norm=0.5,
        checkpoint_every=ENDLESS,
        seed=7,
    )


def log_of(local: LocalNetwork, run: Run) -> list[Entry]:
    found: list[Entry] = []
    while True:
        path: Path = local.home / "store" / log_key(SessionId(run.id), LogIndex(len(found) + 1))
        if not path.exists():
            return found
        found.append(Entry.from_bytes(path.read_bytes()))


def kinds(local: LocalNetwork, run: Run) -> list[str]:
    return [entry.kind.value for entry in log_of(local, run)]


def base_step(entry: Entry) -> int:
    folded: Any = entry.body["folded"]
    return int(folded["base"][0])


def test_a_pnode_that_gets_sigterm_moves_its_vnodes_and_no_step_is_computed_again(
    local: LocalNetwork, client: Client
) -> None:
    run = train(client)
    following = Following(run)
    following.until_step(4)
    leaver = hosts(local, run)[0]
    local.kill(leaver, signal.SIGTERM)
    assert local.pnodes[leaver].process.wait(20) == 0
    following.until_further_step()
    stored = following.suspend()
    assert kinds(local, run)[:3] == ["Acquire", "Place", "Move"]
    assert "Rollback" not in kinds(local, run)
    move = log_of(local, run)[2]
    assert 4 <= base_step(move) < stored
    assert local.pnodes[leaver].peer not in {spot[0] for spot in move.body["folded"]["placement"].values()}
    assert_equals_oracle(run, text_like_columns(), stored)


def test_a_pnode_that_is_killed_between_commits_costs_the_steps_since_the_newest_mark(
    local: LocalNetwork, client: Client
) -> None:
    run = train(client)
    guarded = [local.home / f"pnode-{number}" / "guarded" / run.id for number in range(3)]
    following = Following(run)
    # Each host has a guard of its own.
    following.until(StepDone, lambda _: sum(folder.exists() for folder in guarded) >= len(hosts(local, run)))
    following.until_step(run.info().step + 5)  # By then what is kept is whole.
    killed = local.kill(hosts(local, run)[0])
    following.until_regained()
    stored = following.suspend()
    (rollback,) = [entry for entry in log_of(local, run) if entry.kind.value == "Rollback"]
    assert base_step(rollback) > 0
    assert_equals_oracle(run, text_like_columns(), stored)
    # It has ended: nobody keeps anything for others any more, but whoever was killed.
    others = [folder for folder, child in zip(guarded, local.pnodes, strict=True) if child.pid != killed]
    until(lambda: not any(folder.exists() for folder in others))


@pytest.mark.timeout(300)
def test_a_rolling_restart_of_everything_withdraws_no_step(local: LocalNetwork, client: Client) -> None:
    run = train(client)
    following = Following(run)
    moved = 0
    for number in range(3):
        following.until_further_step()
        moved += number in hosts(local, run)
        local.kill(number, signal.SIGTERM)
        assert local.pnodes[number].process.wait(25) == 0
        local.start_pnode(number)
        wait_for_nodes(client, 3)  # Otherwise the next one that leaves may be the last.
    following.until_further_step()
    local.kill_orchestrator()
    local.start_orchestrator()
    following.until_further_step()
    stored = following.suspend()
    found = kinds(local, run)
    assert found.count("Move") >= moved > 0
    assert "Rollback" not in found
    assert_equals_oracle(run, text_like_columns(), stored)


def test_pnodes_of_one_machine_do_not_offer_its_memory_twice(client: Client) -> None:
    offered = [node.capabilities.memory_bytes for node in client.nodes() if node.colour == "green"]
    assert len(offered) == 3
    assert sum(offered) < psutil.virtual_memory().total
