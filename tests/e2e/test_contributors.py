"""Sessions whose microbatches are computed by all PNodes: who comes and goes changes no bit, and costs no step."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import numpy as np
import psutil
import pytest

import dcnr
from dcnr.cli.verification.session import collect, recompute
from dcnr.client.blocking import Client, Run
from dcnr.protocol.machine import HUNG
from dcnr.protocol.session.events import Other
from dcnr.protocol.session.log import Entry, Kind
from dcnr.runtime.driver.process_worker import PROGRAM
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following
from tests.waiting import until

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 3, 1) as network:
        yield network


@pytest.fixture
def client(local: LocalNetwork) -> Iterator[Client]:
    with dcnr.connect(local.address) as connected:
        yield connected


def train(
    client: Client,
    steps: int = ENDLESS,
    delay: int = 0,
    *,
    batch_size: int = 12,
    microbatches: int = 6,
    public: bool = True,
) -> Run:
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    return client.train(
        dcnr.templates.gpt(layers=1, dim=64, heads=2, vocab=64, context=16, dropout=0.1),
        data={"tokens": tokens[:, :-1], "targets": tokens[:, 1:]},
        steps=steps,
        batch_size=batch_size,
        microbatches=microbatches,
        schedule=dcnr.Constant(),  # So sessions of any length begin with the same steps.
        gradient_bits=8,
        delay=delay,
        checkpoint_every=5,
        seed=7,
        public=public,
    )


def weights(run: Run, step: int) -> dict[str, str]:
    """The hash of every VNode's last state, which is that after ``step``."""
    manifest = run.manifest(run.files())
    assert manifest.step == step
    return {vnode: state.sha256 for vnode, state in manifest.states.items()}


def train_alone(local: LocalNetwork, client: Client, steps: int, delay: int = 0) -> Run:
    """To its end, after all PNodes but one were killed."""
    last, *others = (pnode for pnode in local.pnodes if pnode.running)
    for pnode in others:
        pnode.kill()
    until(lambda: [node.descriptor.peer for node in client.nodes() if node.colour == "green"] == [last.peer])
    run = train(client, steps, delay)
    list(run)
    return run


def test_contributors_and_an_updater_come_and_go(local: LocalNetwork, client: Client) -> None:
    """With a delay, so that two steps are open whenever one is lost."""
    run = train(client, delay=1)
    following = Following(run)
    following.until_step(2)
    (pair,) = run.info().twins
    states = [one.state for node in client.nodes() for one in node.contributions]
    assert sum(state.startswith("it updates the weights as PNode") for state in states) == 2
    peers = [pnode.peer for pnode in local.pnodes]
    (lost,) = (number for number, peer in enumerate(peers) if peer not in (pair.peer, pair.twin))
    local.kill(lost)
    following.until_step(run.info().step + 2)
    local.kill(peers.index(pair.peer))
    following.until(Other, lambda event: event.name == "updater_lost")
    local.start_pnode(lost)
    following.until_further_step()
    stored = following.suspend()
    kinds = [Entry.from_bytes(entry).kind for entry in run.files().entries]
    assert Kind.ROLLBACK not in kinds
    assert Kind.REPLACE in kinds
    alone = train_alone(local, client, stored, delay=1)
    assert recompute(client.address, collect(client, alone)).equal
    assert run.losses == alone.losses
    assert weights(run, stored) == weights(alone, stored)


@pytest.mark.timeout(900)
@pytest.mark.trial(long=True)
def test_machines_of_all_kinds_come_and_go(tmp_path: Path) -> None:
    """PNodes of a community with 1 to 3 threads. The orchestrator is lost, then a PNode that contributes, then the one that updates the
    weights, and all come back."""
    with LocalNetwork(tmp_path, 1, 1, community=True) as network, dcnr.connect(network.address) as client:
        for threads in (2, 3, 1):  # Those that come back have one: they start faster.
            network._threads = threads
            network.start_pnode()
        run = train(client)
        following = Following(run)
        following.until_step(3)
        network.kill_orchestrator()
        network.start_orchestrator()
        following.until_further_step()
        for updates in (False, True):
            until(lambda: run.info().twins)  # Machines of the only operator are each other's second updater.
            updater = run.info().placement[0].peer
            lost = next(n for n, each in enumerate(network.pnodes) if (each.peer == updater) == updates)
            network.kill(lost)
            following.until_further_step()
            network.start_pnode(lost)
            following.until_further_step()
        stored = following.suspend()
        alone = train_alone(network, client, stored)
        assert run.losses == alone.losses
        assert weights(run, stored) == weights(alone, stored)
        kinds = [Entry.from_bytes(entry).kind for entry in run.files().entries]
        assert Kind.REPLACE in kinds


@pytest.mark.trial(long=True)
def test_the_stopped_worker_process_of_the_only_updater_is_replaced(tmp_path: Path) -> None:
    """This trial waits for the watchdog's default timeout. ``runtime/test_process_worker.py`` tests the watchdog with a short one."""
    with LocalNetwork(tmp_path, 1, 1) as network, dcnr.connect(network.address) as client:
        run = train(client)
        following = Following(run)
        following.until_step(2)
        home = str(network.pnodes[0].home)
        (worker,) = (each for each in psutil.Process().children(recursive=True) if _is_worker(each, home))
        worker.suspend()
        try:
            following.until(Other, lambda event: event.name == "worker_restarted" and HUNG in event.values["reason"])
        finally:
            with suppress(psutil.NoSuchProcess):
                worker.kill()
        following.until_further_step()
        following.suspend()
        assert recompute(client.address, collect(client, run)).equal


def _is_worker(process: psutil.Process, home: str) -> bool:
    with suppress(psutil.Error):
        command = " ".join(process.cmdline())
        return PROGRAM in command and home in command
    return False
