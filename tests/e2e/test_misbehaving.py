"""A PNode of a test network that gives wrong results on purpose: the session goes on with them, and verifying finds them."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.community.membership.invite import Invite
from dcnr.compute.oracle import Trainer
from dcnr.errors import Unavailable
from dcnr.protocol.session.record import Record
from tests.e2e.following import recorded
from tests.e2e.processes import Processes, wait_for_nodes

pytestmark = pytest.mark.trial


STEPS = 6
ROOM = "720000"
"""Bytes for VNodes on each PNode: less than the model needs, so that both take part."""


@pytest.fixture
def processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Processes]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    found = Processes(tmp_path / "dcnr")
    found.folder.mkdir()
    try:
        yield found
    finally:
        found.end()


def found_community(processes: Processes, *options: str) -> tuple[str, str]:
    """The address of its orchestrator, and an invite."""
    made = CliRunner().invoke(app, ["charter", "new", "--name", "lab", *options])
    assert made.exit_code == 0, made.output
    listening = ("--listen", "127.0.0.1:0", "--store", str(processes.store))
    address = processes.start("orchestrator", "orchestrator", *listening, "--charter", "charter.json").address
    with dcnr.connect(address) as client:
        created = client.invite(4, 600.0)
    return address, str(Invite(community=created.community, addresses=created.addresses, join_key=created.join_key))


def trusted_invite(address: str) -> str:
    made = CliRunner().invoke(app, ["invite", "--trusted", "--uses", "4", "--json", "--network", address])
    return str(json.loads(made.stdout)["invite"])


@pytest.mark.timeout(200)
def test_verifying_finds_the_first_wrong_checkpoint_and_the_end_of_the_test_ends_the_liar(processes: Processes) -> None:
    """The liar is trusted, and no PNode has the room to audit it."""
    address, _ = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", trusted_invite(address), "--memory", ROOM)
    honest_pnode = processes.start("honest", *joined)
    liar = processes.start("liar", *joined, "--misbehave", "scaled")
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    data = {"tokens": tokens[:, :-1].astype(np.int64), "targets": tokens[:, 1:].astype(np.int64)}
    model = dcnr.templates.gpt(layers=2, dim=16, heads=2, vocab=64, context=16)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 2)
        run = client.train(model, data=data, steps=STEPS, batch_size=8, microbatches=2, checkpoint_every=3)
        events = list(run)
        assert events[-1].kind == "finished"
        placed = [event for event in events if isinstance(event, dcnr.Placed)]
        assert len(set(placed[-1].vnodes.values())) == 2, "both take part"
        files = run.files()
        oracle = Trainer(model, Record.from_bytes(files.record).recipe, data)
        for _ in oracle.run(STEPS):
            pass
        honest = {vnode: hashlib.sha256(state).hexdigest() for vnode, state in oracle.state_objects().items()}
        trained = {vnode: state.sha256 for vnode, state in run.manifest(files).states.items()}
        assert trained.keys() == honest.keys()
        assert trained != honest
    found = CliRunner().invoke(app, ["session", "verify", run.id, "--network", address, "--json"])
    verdict = json.loads(found.stdout)
    assert (found.exit_code, verdict["equal"]) == (1, False)
    wrong = [difference for difference in verdict["differences"] if "VNode" in difference]
    assert wrong[0].startswith(f"step {min(verdict['commits'])}, VNode ")

    ended = CliRunner().invoke(app, ["charter", "propose", "--end-test", "--network", address])
    assert "Version 2 of the charter applies" in ended.output
    assert liar.process.wait(60) == 1
    assert "--misbehave is only for test networks" in liar.log_tail()
    assert honest_pnode.running


@pytest.mark.timeout(200)
def test_a_session_continues_without_a_pnode_whose_uploads_are_refused(processes: Processes) -> None:
    address, invite = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap")
    liar = processes.start("liar", *joined, invite, "--misbehave", "mislabelled", "--misbehave", "boasting")
    honest = processes.start("honest", *joined, trusted_invite(address))
    data = {"x": np.ones((20, 4), np.float32), "y": np.ones((20, 4), np.float32)}
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 2)
        run = client.train(
            dcnr.templates.mlp(4, [4], 4), data=data, steps=8, batch_size=4, checkpoint_every=2, public=True
        )
        events = list(run)
        (lost,) = recorded(client, run, dcnr.PNodeLost)
        placed = recorded(client, run, dcnr.Placed)
    assert lost.peer == liar.peer
    assert "the states that it uploads are refused" in lost.reason
    assert [liar.peer in event.vnodes.values() for event in placed] == [True, False]
    assert set(placed[-1].vnodes.values()) == {honest.peer}
    assert events[-1].kind == "finished"


def test_misbehaving_is_refused_in_a_real_community(processes: Processes) -> None:
    _, invite = found_community(processes)
    with pytest.raises(Unavailable, match=r"only for test networks, and the charter of 'lab' does not declare one"):
        processes.start("liar", "pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite, "--misbehave", "zero")


def test_misbehaving_needs_a_community() -> None:
    refused = CliRunner().invoke(app, ["pnode", "--bootstrap", "127.0.0.1:1", "--misbehave", "zero"])
    assert refused.exit_code == 2
    assert "dcnr charter new --test" in refused.stderr
    unknown = CliRunner().invoke(app, ["pnode", "--misbehave", "lazy"])
    assert unknown.exit_code == 2
    assert "--misbehave lazy: expected one of zero, nan, scaled" in unknown.stderr
