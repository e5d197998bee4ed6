"""A session with an int8 base beside version 0.3, which cannot read it: that version leaves it whole, and gives no verdict on its evidence."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.errors import Refused
from tests.e2e.following import ENDLESS, WORK_FOR_ALL, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_frozen import BASE, assert_bits_of_the_oracle, audits
from tests.e2e.test_misbehaving import found_community, processes
from tests.released import python_path
from tests.waiting import until

__all__ = ["processes"]


def files_in(folder: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
def test_version_0_3_leaves_the_session_and_its_evidence_alone(
    processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_sources = python_path("ad64d92")
    address, invite = found_community(processes, "--test")
    orchestrator = processes._running[0]
    joined = "pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite

    def replace_orchestrator(*, old: bool) -> None:
        nonlocal orchestrator
        orchestrator.process.send_signal(signal.SIGTERM)
        orchestrator.reap(60)
        with monkeypatch.context() as patch:
            if old:
                patch.setenv("PYTHONPATH", old_sources)
            listening = "--listen", orchestrator.listen, "--commands", address
            stored = "--store", str(processes.store), "--charter", "charter.json"
            orchestrator = processes.start("orchestrator", "orchestrator", *listening, *stored)

    chats = ({"prompt": f"{n} " + "x" * (n % 19), "completion": "y" * (1 + n % 7)} for n in range(200))
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    with dcnr.connect(address) as client:
        trusted = processes.start("trusted", *joined)
        assert CliRunner().invoke(app, ["trust", "issue", trusted.peer, "--network", address]).exit_code == 0
        until(lambda: any(node.operator for node in client.nodes()))
        processes.start("honest", *joined)
        liar = processes.start("liar", *joined, "--misbehave", "scaled")
        base, lora = client.add_release(BASE).release.name, dcnr.LoRA(rank=2, base_precision="int8")
        options = WORK_FOR_ALL | {"eval_every": 0, "schedule": dcnr.Constant()}
        session = client.train(base, str(tmp_path / "chats.jsonl"), lora=lora, steps=ENDLESS, **options).id
        until(lambda: audits(client, liar.peer, "failed"))
        evidence = audits(client, liar.peer, "failed")[0]["evidence"]
        Following(client.session(session)).until_further_step()
        (tmp_path / "evidence").write_bytes(client.evidence(evidence))
        # The old version cannot read the session's log, so it only learns of the failure from the ledger.
        until(lambda: any(credit.quarantines for credit in client.credit().credits))

    check = [sys.executable, "-m", "dcnr.cli.main", "trust", "check", str(tmp_path / "evidence"), "--json"]
    checked = subprocess.run(check, env=os.environ | {"PYTHONPATH": old_sources}, capture_output=True, text=True)
    assert "base_precision" in checked.stdout + checked.stderr
    assert '"result"' not in checked.stdout
    assert json.loads(CliRunner().invoke(app, check[3:]).stdout)["result"] == "wrong"

    replace_orchestrator(old=True)
    before = files_in(processes.store / "sessions" / session)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 3)
        assert not client.sessions()
        assert {node.descriptor.peer for node in client.nodes() if node.quarantine} == {liar.peer}
        with pytest.raises(Refused, match="int8-session"):
            client.delete_release(base)
    assert files_in(processes.store / "sessions" / session) == before

    replace_orchestrator(old=False)
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 3)
        run = client.session(session)
        following = Following(run)
        following.until_further_step()
        following.suspend()
        assert_bits_of_the_oracle(client, run)
        run.delete()
        client.delete_release(base)
