"""A network of an earlier release becomes one of this release, process by process, while it trains."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.config import LIMITS
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_frozen import old_command
from tests.e2e.test_releases import MODEL, Half
from tests.inference.test_equal_bits import KNOWN_ANSWERS
from tests.released import python_path


@pytest.mark.trial
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("first", "later", "options"),
    [
        ("d1bf0d3", "da49331", ()),
        ("20ec03c", "20ec03c", ("--gradient-bits", "8", "--delay", "1")),
        pytest.param("ad64d92", "ad64d92", ("--gradient-bits", "8"), marks=pytest.mark.trial(long=True)),
        ("4a2353c1", "4a2353c1", ("--gradient-bits", "8")),
        ("f53f83f5", "f53f83f5", ("--gradient-bits", "8")),
    ],
    ids=[
        "pipeline-parallel from 0.1",
        "data-parallel from 0.2",
        "data-parallel from 0.3",
        "data-parallel from 0.4",
        "data-parallel from 0.5",
    ],
)
def test_a_network_of_earlier_releases_is_upgraded_while_it_trains(
    first: str, later: str, options: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rolling upgrade: the orchestrator runs each of two released versions, and the network begins with a PNode of each."""
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    np.savez(tmp_path / "data.npz", tokens=tokens[:, :-1], targets=tokens[:, 1:])
    layers = 1 if "--gradient-bits" in options else 2  # A pipeline has one for each PNode.
    model = dcnr.templates.gpt(layers=layers, dim=32, heads=2, vocab=64, context=16)
    (tmp_path / "model.yaml").write_text(model.to_yaml())
    processes = Processes(tmp_path)

    @contextmanager
    def of(release: str) -> Iterator[None]:
        with monkeypatch.context() as released:
            released.setenv("PYTHONPATH", python_path(release))
            if release in ("d1bf0d3", "da49331"):  # Version 0.1 has no fork server.
                released.setattr("dcnr.runtime.forks.can_fork", lambda: False)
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
            train = "train", tmp_path / "model.yaml", "--data", tmp_path / "data.npz", "--steps", ENDLESS
            sizes = "--batch-size", 4, "--microbatches", 2
            started = old_command(python_path(first), *train, *sizes, *options, "--network", address, "--detach")
            assert started.returncode == 0, started.stderr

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


VERSION_0_2 = "20ec03c"


@pytest.fixture
def start(tmp_path):
    processes = Processes(tmp_path)
    yield processes.start_role
    processes.end()


@pytest.mark.trial
async def test_a_pnode_of_version_0_2_serves_in_fp16_until_one_offers_int8(tmp_path, start):
    async def served_by(answers):
        chunks = [chunk async for chunk in answers.stream((1, 2, 3), max_tokens=4, seed=0)]
        assert sum(len(chunk.tokens) for chunk in chunks) == 4
        return chunks[-1].peer, chunks[-1].fingerprint.endswith(KNOWN_ANSWERS["int8"])

    address = start("orchestrator", "--store", str(tmp_path / "store")).address
    old = start("pnode", "--bootstrap", address, release=VERSION_0_2)
    async with dcnr.AsyncClient(address) as net:
        await net.add_release(Half(MODEL.definition(), b""), name="words")
        async with net.answers("words") as answers, net.answers("words", "int8") as explicit:
            assert await served_by(answers) == (old.peer, False)
            await explicit.model()
            assert "too old to serve int8 weights" in explicit.reason
            new = start("pnode", "--bootstrap", address)
            assert await served_by(explicit) == (new.peer, True)
            while (found := await served_by(answers))[0] == old.peer:
                await answers.replicas.changed(1.0)
            assert found == (new.peer, True)


@pytest.mark.trial
async def test_a_model_is_split_between_pnodes_of_both_versions_under_an_orchestrator_of_0_2(tmp_path, start):
    model = dcnr.templates.gpt(layers=4, dim=256, heads=2, vocab=300, context=16).definition()
    address = start("orchestrator", "--store", str(tmp_path / "store"), release=VERSION_0_2).address
    for release in (VERSION_0_2, ""):
        start(
            "pnode", "--bootstrap", address, "--memory", str(LIMITS.serving_overhead_bytes + (7 << 20)), release=release
        )
    async with dcnr.AsyncClient(address) as net:
        await net.add_release(Half(model, b""), name="words")
        async with net.answers("words") as answers:
            chunks = [chunk async for chunk in answers.stream((1, 2, 3), max_tokens=10, seed=0, logprobs=1)]
    assert sum(len(chunk.logprobs) for chunk in chunks) == 10
    assert KNOWN_ANSWERS["fp16"] in chunks[-1].fingerprint.split("-")
    assert len(chunks[-1].fingerprint.split("-")) == 3
