"""A PNode that lies is found by its auditors, or by the PNode that computes the same. Anybody can check the evidence."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.cli.verification.session import collect, recompute
from dcnr.community.membership.names import Names
from dcnr.protocol.session.events import CheckpointCommitted
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_contributors import train
from tests.e2e.test_misbehaving import found_community, processes
from tests.waiting import until

__all__ = ["processes"]

STEPS = 6


@pytest.mark.timeout(300)
@pytest.mark.parametrize("redundancy", [1, pytest.param(2, marks=pytest.mark.trial(long=True))])
def test_the_evidence_against_a_liar_is_stored_and_proves_that_it_lied(
    processes: Processes, tmp_path: Path, redundancy: int
) -> None:
    address, invite = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite)
    liar = processes.start("liar", *joined, "--misbehave", "frozen", "--misbehave", "boasting")
    honest = [processes.start(f"honest-{number}", *joined) for number in range(2)]
    # One of two auditors must be trusted, and they must not be of one operator.
    issued = CliRunner().invoke(app, ["trust", "issue", honest[0].peer, "--network", address])
    assert issued.exit_code == 0, issued.output
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    data = {"tokens": tokens[:, :-1].astype(np.int64), "targets": tokens[:, 1:].astype(np.int64)}
    model = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=64, context=16)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 3)
        until(lambda: any(node.operator for node in client.nodes()))
        run = client.train(
            model, data=data, steps=STEPS, batch_size=8, microbatches=2, redundancy=redundancy, public=True
        )
        assert [event.kind for event in run][-1] == "finished"
        audits = [json.loads(event.data) for event in client.events() if event.kind == "audited"]
        failed = next(audit for audit in audits if audit["result"] == "failed")
        assert failed["peer"] == liar.peer
        name = Names(client.nodes()).of(liar.peer)  # Two PNodes may have the same generated name.
    shown = CliRunner().invoke(app, ["session", "show", run.id, "--network", address]).output
    assert f"{name}: its results of step" in shown
    saved = tmp_path / "evidence"
    fetched = CliRunner().invoke(
        app, ["trust", "check", failed["evidence"][:12], "--network", address, "--save", str(saved)]
    )
    assert (fetched.exit_code, "PROVEN WRONG" in fetched.output) == (0, True), fetched.output
    assert "the weights of VNode embedder" in fetched.output
    until(lambda: not list(processes.store.glob("sessions/audit-*/objects/*")))  # They are deleted after a delay.
    processes.end()
    offline = CliRunner().invoke(app, ["trust", "check", str(saved), "--json"])
    found = json.loads(offline.output)
    assert (found["result"], found["pnode"], found["step"]) == ("wrong", liar.peer, 1)
    assert set(found["auditors"]) == {one.peer for one in honest}
    assert not list(processes.store.glob("sessions/audit-*/objects/*")), "the copies of the auditor were deleted"


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_a_wrong_sum_of_gradients_never_counts_and_is_proven(
    processes: Processes, idling_steps: dict[str, int]
) -> None:
    address, invite = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite)
    trusted, stranger = (processes.start(name, *joined) for name in ("trusted", "stranger"))
    issued = CliRunner().invoke(app, ["trust", "issue", trusted.peer, "--network", address])
    assert issued.exit_code == 0, issued.output
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 2)
        until(lambda: any(node.operator for node in client.nodes()))

        def audited(peer: str) -> list[dict[str, Any]]:
            found = (json.loads(event.data) for event in client.events() if event.kind == "audited")
            return [audit for audit in found if audit["peer"] == peer]

        run = train(client, 100_000, **idling_steps)
        until(lambda: audited(stranger.peer))
        passed = audited(stranger.peer)[0]
        assert (passed["result"], passed["auditors"]) == ("passed", [trusted.peer])
        liar = processes.start("liar", *joined, "--misbehave", "scaled")
        until(lambda: audited(liar.peer))
        failed = audited(liar.peer)[0]
        assert (failed["result"], set(failed["auditors"])) == ("failed", {trusted.peer, stranger.peer})
        next(event for event in run if isinstance(event, CheckpointCommitted) and event.step > failed["last"])
        run.stop()
        assert not [event for event in client.events() if event.kind in ("corrected", "evidence_incomplete")]
        assert recompute(address, collect(client, run)).equal
        assert [node.descriptor.peer for node in client.nodes() if node.quarantine] == [liar.peer]
    checked = CliRunner().invoke(app, ["trust", "check", failed["evidence"][:12], "--network", address])
    assert (checked.exit_code, "PROVEN WRONG" in checked.output) == (0, True), checked.output
    assert "the sum of the gradients" in checked.output
    assert not list(processes.store.glob("sessions/*-shared/objects/*")), "the uploaded copies were deleted"
