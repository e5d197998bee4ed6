"""A network of an earlier release becomes one of this release, process by process, while it trains."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.released import SOURCES


@pytest.mark.trial
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("first", "later", "options"),
    [("d1bf0d3", "da49331", ()), ("20ec03c", "20ec03c", ("--gradient-bits", "8", "--delay", "1"))],
    ids=["pipeline-parallel from 0.1", "data-parallel from 0.2"],
)
def test_a_network_of_earlier_releases_is_upgraded_while_it_trains(
    first: str, later: str, options: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rolling upgrade: the orchestrator runs each of two released versions, and the network begins with a PNode of each."""
    for release in {first, later}:
        with tarfile.open(SOURCES[release]) as archive:
            archive.extractall(tmp_path / release, filter="data")
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    np.savez(tmp_path / "data.npz", tokens=tokens[:, :-1], targets=tokens[:, 1:])
    model = dcnr.templates.gpt(layers=2, dim=32, heads=2, vocab=64, context=16)
    (tmp_path / "model.yaml").write_text(model.to_yaml())
    processes = Processes(tmp_path)

    @contextmanager
    def of(release: str) -> Iterator[None]:
        with monkeypatch.context() as released:
            released.setenv("PYTHONPATH", str(tmp_path / release / "src"))
            released.setattr("dcnr.runtime.forks.can_fork", lambda: False)  # The first release cannot.
            yield

    orchestrator = ("orchestrator", "--listen", "127.0.0.1:0", "--store", str(processes.store), "--insecure")
    try:
        with of(first):
            served = processes.start("orchestrator", *orchestrator)
            address = served.address
            pnode = ("pnode", "--bootstrap", address, "--listen", "127.0.0.1:0", "--insecure")
            pnodes = [processes.start("pnode-0", *pnode)]
        with of(later):
            pnodes.append(processes.start("pnode-1", *pnode))
        with of(first):
            train = [sys.executable, "-m", "dcnr.cli.main", "train", str(tmp_path / "model.yaml"), "--data"]
            train += [str(tmp_path / "data.npz"), "--steps", str(ENDLESS), "--batch-size", "4", "--microbatches", "2"]
            subprocess.run(
                [*train, *options, "--network", address, "--detach"], check=True, capture_output=True, timeout=60
            )

        def replace_orchestrator() -> None:
            nonlocal served
            served.process.send_signal(signal.SIGTERM)
            served.reap(60)
            served = processes.start(
                "orchestrator", *[address if word == "127.0.0.1:0" else word for word in orchestrator]
            )

        with dcnr.connect(address) as client:
            wait_for_nodes(client, 2)
            run = client.session(client.sessions()[0].session)
            following = Following(run)
            following.until_further_step()
            if later != first:
                with of(later):
                    replace_orchestrator()
                following.until_further_step()
            replace_orchestrator()
            for old in pnodes:
                following.until_further_step()
                wait_for_nodes(client, 2)
                old.process.send_signal(signal.SIGTERM)
                old.reap(60)
                new = processes.start(old.name, *pnode)
                assert new.peer == old.peer, "the home keeps its id"
                wait_for_nodes(client, 2)
                assert len({node.capabilities.numeric_class for node in client.nodes()}) == 1
            following.until_further_step()
            following.suspend()
            verified = CliRunner().invoke(app, ["session", "verify", run.id, "--network", address])
            assert verified.exit_code == 0, verified.output
    finally:
        processes.end()


@pytest.mark.trial
def test_pnodes_of_version_0_2_have_the_same_serving_classes(tmp_path: Path) -> None:
    """Otherwise, old and new PNodes could not continue or audit each other's responses during an upgrade."""
    with tarfile.open(SOURCES["20ec03c"]) as archive:
        archive.extractall(tmp_path, filter="data")
    program = (
        "import importlib, sys\n"
        "module = importlib.import_module(sys.argv[1])\n"
        "print(module.__file__)\n"
        "print([module.find_kernels(precision).serving_class for precision in module.PRECISIONS])"
    )
    (old_file, old), (new_file, new) = (
        subprocess.check_output([sys.executable, "-c", program, name], env=os.environ | path, text=True).splitlines()
        for name, path in (
            ("dcnr.adapters.torch.serving.serving_class", {"PYTHONPATH": str(tmp_path / "src")}),
            ("dcnr.inference.serving_class", {}),
        )
    )
    assert old_file != new_file
    assert old == new
