"""A network of the oldest supported version becomes one of this version, process by process, while it trains."""

import signal

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_misbehaving import processes
from tests.released import old_command, old_version

__all__ = ["processes"]


def stop(child):
    child.process.send_signal(signal.SIGTERM)
    child.reap(60)


@pytest.mark.trial
@pytest.mark.timeout(300)
@pytest.mark.parametrize("options", [(), ("--gradient-bits", "8")], ids=["pipeline-parallel", "data-parallel"])
def test_a_session_keeps_its_bits_through_the_upgrade(options, processes, tmp_path):
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    np.savez(tmp_path / "data.npz", tokens=tokens[:, :-1], targets=tokens[:, 1:])
    layers = 1 if options else 2  # A pipeline has one for each PNode.
    model = dcnr.templates.gpt(layers=layers, dim=32, heads=2, vocab=64, context=16)
    (tmp_path / "model.yaml").write_text(model.to_yaml())

    orchestrator = "orchestrator", "--store", str(processes.store), "--insecure", "--listen"
    with old_version():
        server = processes.start("orchestrator", *orchestrator, "127.0.0.1:0")
        address = server.address
        pnode = "pnode", "--bootstrap", address, "--listen", "127.0.0.1:0", "--insecure"
        pnodes = [processes.start(f"pnode-{number}", *pnode) for number in range(2)]
    train = "train", tmp_path / "model.yaml", "--data", tmp_path / "data.npz", "--steps", ENDLESS
    started = old_command(*train, "--batch-size", 4, "--microbatches", 2, *options, "--network", address, "--detach")
    assert started.returncode == 0, started.stderr

    with dcnr.connect(address) as client:
        run = client.session(client.sessions()[0].session)
        following = Following(run)
        following.until_further_step()
        stop(server)
        processes.start("orchestrator", *orchestrator, address)
        for old in pnodes:
            following.until_further_step()
            wait_for_nodes(client, 2)
            stop(old)
            assert processes.start(old.name, *pnode).peer == old.peer, "the home keeps its id"
            wait_for_nodes(client, 2)
            assert len({node.capabilities.numeric_class for node in client.nodes()}) == 1
        following.until_further_step()
        following.suspend()
    verified = CliRunner().invoke(app, ["session", "verify", run.id, "--network", address])
    assert verified.exit_code == 0, verified.output
