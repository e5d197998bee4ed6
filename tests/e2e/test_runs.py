"""The daily work with training runs: names, epochs, more steps, comparison, deletion."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner, Result

from dcnr.cli.main import app
from dcnr.runtime.local.supervisor import LocalNetwork

pytestmark = pytest.mark.trial


ROWS = 96
BATCH = 8


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 2, 1) as network:
        yield network


@pytest.fixture(scope="module")
def dcnr(local: LocalNetwork, tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Calls a command. ``{files}`` in its arguments is a folder with a network and data."""
    folder = tmp_path_factory.mktemp("files")
    made = CliRunner().invoke(app, ["model", "template", "mlp", "--inputs", "4", "--dim", "8"])
    (folder / "mlp.yaml").write_text(made.stdout)
    x = np.random.default_rng(0).normal(size=(ROWS, 4)).astype("float32")
    np.savez(folder / "sums.npz", x=x, y=x.sum(1, keepdims=True))

    def invoke(arguments: str) -> Result:
        words = [word.format(files=folder) for word in arguments.split()]
        return CliRunner().invoke(app, words, env={"DCNR_NETWORK": local.address, "COLUMNS": "80"})

    return invoke


def lines(result: Result) -> list[dict[str, Any]]:
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


TRAIN = "train {files}/mlp.yaml --data {files}/sums.npz --eval-every 5 --checkpoint-every 5"


@pytest.fixture(scope="module")
def runs(dcnr: Any) -> int:
    """Trains the sessions ``baseline`` and ``faster``, and returns their steps."""
    (baseline,) = [e["step"] for e in lines(dcnr(f"{TRAIN} --epochs 2 --name baseline --json")) if e.get("event") == "finished"]  # fmt: skip
    faster = dcnr(f"{TRAIN} --epochs 2 --name faster --lr 1e-2 --warmup 3")
    rows = int(re.findall(rf"2 epochs of (\d+) rows: {baseline} steps", faster.stderr)[0])
    assert baseline == math.ceil(2 * rows / BATCH)
    return int(baseline)


def sessions(dcnr: Any) -> dict[str, dict[str, Any]]:
    return {found["name"]: found for found in lines(dcnr("session list --json"))}


def test_epochs_are_turned_into_steps_and_names_are_shown(dcnr: Any, runs: int) -> None:
    listed = sessions(dcnr)
    assert {name: found["learning_rate"] for name, found in listed.items()} == {"baseline": 3e-4, "faster": 1e-2}
    assert listed["baseline"]["validation"]["step"] == runs
    table = dcnr("session list --verbose").stdout.splitlines()
    assert table[0].split()[:2] == ["session", "name"]
    assert "0.0003" in table[1]
    loss = f"{listed['baseline']['validation']['loss']:.4f}"
    assert loss in table[1]
    assert f"loss {loss} at step {runs}" in dcnr("session show baseline").stdout


def test_a_comparison_shows_what_differs_and_both_curves(dcnr: Any, runs: int) -> None:
    (found,) = lines(dcnr("session compare baseline faster --json"))
    assert found["differ"] == {"lr": [3e-4, 1e-2], "warmup": [0, 3]}
    assert [len(session["losses"]) for session in found["sessions"]] == [runs, runs]
    shown = dcnr("session compare baseline faster").stdout
    assert "A: baseline" in shown
    assert "B: faster" in shown
    chart = shown[shown.index("\nloss\n") :]
    assert "A" in chart
    assert "B" in chart
    assert dcnr("session compare baseline").exit_code == 2


def test_a_finished_session_continues_by_name_and_can_be_verified(dcnr: Any, runs: int) -> None:
    refused = dcnr("session resume baseline")
    assert (refused.exit_code, "--steps" in refused.stderr) == (1, True)
    refused = dcnr(f"session resume baseline --steps {runs + 7}")
    assert (refused.exit_code, "--lr" in refused.stderr) == (2, True)
    refused = dcnr("session resume baseline --lr 1e-3")
    assert (refused.exit_code, "--lr 0.001 has no effect" in refused.stderr) == (2, True)
    assert dcnr(f"session resume baseline --steps {runs + 7} --lr 1e-3").exit_code == 0
    steps = [event for event in lines(dcnr("session follow baseline --json")) if event["event"] == "step_done"]
    assert [event["step"] for event in steps] == list(range(1, runs + 8))
    assert steps[runs - 1]["learning_rate"] < 3e-4
    assert {event["learning_rate"] for event in steps[runs:]} == {1e-3}
    assert f"0.001 after step {runs}\n" in dcnr("session show baseline").stdout
    (listed,) = [found for found in lines(dcnr("session list --json")) if found["name"] == "baseline"]
    assert listed["learning_rate"] == 1e-3
    (verdict,) = lines(dcnr("session verify baseline --json"))
    assert verdict["equal"]


def test_names_that_are_ambiguous_or_taken_are_refused(dcnr: Any, runs: int) -> None:
    assert dcnr(f"{TRAIN} --steps 1 --name twice").exit_code == 0
    assert dcnr(f"{TRAIN} --steps 1 --name twice").exit_code == 0
    ids = [found["session"][:12] for found in lines(dcnr("session list --json")) if found["name"] == "twice"]
    for command in ("session show twice", "forward twice --input {files}/sums.npz --output {files}/out.npz"):
        refused = dcnr(command)
        assert refused.exit_code == 2
        assert all(session in refused.stderr for session in ids), refused.stderr
    refused = dcnr(f"{TRAIN} --steps 1 --name mlp")
    assert (refused.exit_code, "the name of a model" in refused.stderr) == (2, True)
    begun = lines(dcnr("session list --json"))[0]["session"][:12]
    refused = dcnr(f"{TRAIN} --steps 1 --name {begun}")
    assert (refused.exit_code, "the beginning of a session's id" in refused.stderr) == (2, True), refused.stderr
    refused = dcnr(f"{TRAIN} --steps 1 --name a@b")
    assert (refused.exit_code, "--name" in refused.stderr) == (2, True)


def test_steps_and_epochs_exclude_each_other(dcnr: Any) -> None:
    for given in ("", "--steps 2 --epochs 1"):
        refused = dcnr(f"{TRAIN} {given}")
        assert (refused.exit_code, "--epochs" in refused.stderr) == (2, True)


def test_a_deleted_session_is_gone_with_its_objects(dcnr: Any, local: LocalNetwork, runs: int) -> None:
    session = sessions(dcnr)["faster"]["session"]
    assert dcnr("session delete faster").exit_code == 0
    assert "faster" not in sessions(dcnr)
    assert dcnr(f"session show {session}").exit_code == 2
    (store,) = local.home.rglob(f"sessions/{session}")
    assert {path.parent.name for path in store.rglob("*") if path.is_file()} == {"log"}
