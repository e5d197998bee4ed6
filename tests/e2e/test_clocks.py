"""Wall clocks that are a month off: nothing waits and nothing dies, and ``dcnr doctor`` names it."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e import off_clock
from tests.e2e.test_exact import assert_equals_oracle, text_like_columns, train

pytestmark = pytest.mark.trial


MONTH_S = 30 * 86400
STEPS = 16
KILL_AT = 7


def doctor(address: str) -> dict[str, Any]:
    found = CliRunner().invoke(app, ["doctor", "--network", address, "--json"])
    assert found.exit_code == 0, found.output
    return next(check for check in map(json.loads, found.stdout.splitlines()) if check["check"] == "clock")


@pytest.mark.timeout(300)
def test_orchestrators_and_a_pnode_whose_clocks_are_a_month_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One orchestrator a month ahead owns the session and is killed, one a month behind takes it over; one PNode's clock
    is ahead, the other's is right, as is the client's."""
    monkeypatch.setattr(LocalNetwork, "main", off_clock.__name__)
    columns, store = text_like_columns(), str(tmp_path / "store")
    monkeypatch.setenv(off_clock.OFF, str(MONTH_S))
    with LocalNetwork(tmp_path / "ahead", 1, store=store) as ahead:
        monkeypatch.setenv(off_clock.OFF, str(-MONTH_S))
        with LocalNetwork(tmp_path / "behind", 0, store=store) as behind:
            monkeypatch.delenv(off_clock.OFF)
            ahead.start_pnode()
            first, second = doctor(ahead.address), doctor(behind.address)
            assert not first["ok"]
            assert not second["ok"]
            assert "behind the orchestrator's" in first["found"]
            assert "ahead of the orchestrator's" in second["found"]
            for check in (first, second):
                assert "30 d 0 h" in check["found"] or "29 d 23 h" in check["found"]
            with dcnr.connect(f"{ahead.address},{behind.address}") as client:
                assert abs(client.status().unix_s - time.time() - MONTH_S) < 3600
                run = train(client, columns, STEPS)
                steps, kinds = [], []
                for event in run:
                    kinds.append(event.kind)
                    if isinstance(event, dcnr.StepDone):
                        steps.append(event.step)
                        if event.step == KILL_AT:
                            ahead.kill_orchestrator()
                assert steps == list(range(1, STEPS + 1))
                assert kinds[-1] == "finished"
                assert_equals_oracle(run, columns, STEPS)


def test_invites_follow_a_clock_that_is_set_after_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LocalNetwork, "main", off_clock.__name__)
    behind = tmp_path / "behind"
    behind.write_bytes(bytes(10))
    monkeypatch.setenv(off_clock.BEHIND, str(behind))
    with LocalNetwork(tmp_path / "network", 0, community=True) as network, dcnr.connect(network.address) as client:
        for days in (0, 3):
            behind.write_bytes(bytes(days))
            before_unix_s = time.time()
            invite = client.invite(1, 7 * 86400.0).invite
            listed = CliRunner().invoke(app, ["invite", "list", "--network", network.address, "--json"])
            (found,) = (one for one in map(json.loads, listed.stdout.splitlines()) if one["id"] == invite)
            assert found["valid"]
            assert before_unix_s - 1 <= found["until_unix_s"] - (7 - days) * 86400 <= time.time() + 1
