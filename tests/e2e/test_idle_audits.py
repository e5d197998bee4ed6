"""An idle trusted PNode audits the training that is not drawn, so that a PNode that rarely lies changes no bit. With real processes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.client.blocking import Client, Run
from tests.e2e.following import ENDLESS, WORK_FOR_ALL, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_frozen import assert_bits_of_the_oracle
from tests.e2e.test_int8_base import start_pnode, train
from tests.e2e.test_misbehaving import found_community, processes
from tests.waiting import until

__all__ = ["processes"]

ROOM = "650000"
"""Memory of a machine that holds a part of the model, but not all of it, with one example per microbatch."""


def community(processes: Processes) -> tuple[str, str, str]:
    """Returns the address of an orchestrator that draws no audits, and invites for untrusted and for trusted PNodes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes._spawner, "main", "tests.e2e.never_drawn")
        address, invite = found_community(processes, "--test")
    trusted = json.loads(CliRunner().invoke(app, ["invite", "--trusted", "--json", "--network", address]).stdout)
    return address, invite, trusted["invite"]


def assert_caught_without_a_wrong_bit(client: Client, run: Run, liar: str) -> None:
    def excluded() -> list[str]:
        return [node.descriptor.peer for node in client.nodes() if node.distrust or node.quarantine]

    until(excluded)
    until(lambda: liar not in {place.peer for place in run.info().placement})
    Following(run).until_further_step()
    run.suspend()
    assert excluded() == [liar]
    assert_bits_of_the_oracle(client, run)


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_lora_with_a_noisy_contributor_has_the_honest_bits(processes: Processes, tmp_path: Path) -> None:
    """With so many microbatches, the first lie comes within a few steps."""
    address, untrusted, trusted = community(processes)
    liar = start_pnode(processes, "liar", untrusted, "--misbehave", "noise")
    start_pnode(processes, "trusted", trusted)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 2)
        run = train(client, tmp_path, checkpoint_every=ENDLESS, **WORK_FOR_ALL)
        assert_caught_without_a_wrong_bit(client, run, liar.peer)


@pytest.mark.trial(long=True)
@pytest.mark.timeout(400)
def test_lora_with_a_noisy_stage_has_the_honest_bits(processes: Processes, tmp_path: Path) -> None:
    """The first lie is in the ninth microbatch of step 3. The spare is drained at first, so that the liar gets a stage."""
    address, untrusted, trusted = community(processes)
    liar = start_pnode(processes, "liar", untrusted, "--misbehave", "noise", "--memory", ROOM)
    start_pnode(processes, "host", untrusted, "--memory", ROOM)
    start_pnode(processes, "auditor", trusted, "--memory", ROOM)
    spare = start_pnode(processes, "spare", untrusted, "--memory", ROOM)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 4)
        client.drain(spare.peer)
        run = train(client, tmp_path, batch_size=9, microbatches=9, checkpoint_every=ENDLESS)
        until(lambda: run.info().placement)
        assert liar.peer in {place.peer for place in run.info().placement}
        client.drain(spare.peer, on=False)
        assert_caught_without_a_wrong_bit(client, run, liar.peer)
