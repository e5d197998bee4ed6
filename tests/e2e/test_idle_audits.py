"""An idle trusted PNode audits the training that is not drawn, so that a PNode that rarely lies changes no bit. With real processes."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from tests.e2e.following import Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_frozen import assert_bits_of_the_oracle
from tests.e2e.test_int8_base import ROOM, start_pnode, train
from tests.e2e.test_misbehaving import found_community, processes
from tests.waiting import until

__all__ = ["processes"]


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "parallel",
    [pytest.param("data", marks=pytest.mark.trial), pytest.param("pipeline", marks=pytest.mark.trial(long=True))],
)
def test_120_steps_of_lora_with_a_noisy_pnode_have_the_honest_bits(
    processes: Processes, tmp_path: Path, parallel: str
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
        patch.setattr(processes._spawner, "main", "tests.e2e.never_drawn")
        address, invite = found_community(processes, "--test")
    trusted = json.loads(CliRunner().invoke(app, ["invite", "--trusted", "--json", "--network", address]).stdout)
    memory = ("--memory", ROOM) if parallel == "pipeline" else ()
    liar = start_pnode(processes, "liar", invite, "--misbehave", "noise", *memory)
    start_pnode(processes, "trusted", trusted["invite"], *memory)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 2)
        run = train(client, tmp_path, batch_size=8, microbatches=4, checkpoint_every=10)
        if parallel == "pipeline":  # The first trusted PNode is busy with a stage.
            until(lambda: run.info().placement)
            start_pnode(processes, "idle", trusted["invite"], *memory)
        until(
            lambda: [node.descriptor.peer for node in client.nodes() if node.distrust or node.quarantine] == [liar.peer]
        )
        until(lambda: liar.peer not in {place.peer for place in run.info().placement})
        Following(run).until_further_step()
        until(lambda: run.info().committed_step >= 120)
        run.suspend()
        assert_bits_of_the_oracle(client, run)
