"""The figures of ``dcnr bench scale``, with a small model."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from dcnr.devtools.bench import scale, scale_home_links, scale_laptops, scale_lora, scale_simulated
from dcnr.runtime.local.supervisor import PROCESSES
from tests.cli.test_usage import dcnr

pytestmark = pytest.mark.trial


FLEETS = "exact", "mixed", "exact_audited", "mixed_audited"


def test_the_simulated_figures_stand_beside_their_goals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scale_simulated, "MODEL", {"layers": 1, "dim": 64, "heads": 2, "vocab": 512, "context": 64})
    small = {"BATCH": 16, "STEPS": {1: 1, 2: 1, 8: 1, 9: 1}, "GROWN": (2, 8), "LOCAL_STEPS": 1, "HEARTBEAT_FACTOR": 1}
    for name, value in (small | {"FASTEST_GFLOPS": 1.0, "LOCAL_GFLOPS": 1.0}).items():
        monkeypatch.setattr(scale_simulated, name, value)
    lines = dcnr("bench", "scale", "--pnodes", "8", "--rounds", "1").stdout.splitlines()
    figures = {figure["figure"]: figure for figure in map(json.loads, lines)}
    assert list(figures) == [
        *("speed_1", "speed_2", "sent_2", "speed_8", "sent_8", "orchestrator_8", "speed_8_with_delay"),
        *("growth", *(f"fleet_8_{name}" for name in FLEETS), "eight_pnodes_of_two"),
    ]
    assert figures["speed_8"]["holds"] == (figures["speed_8"]["value"] >= 1400)
    assert figures["sent_2"]["holds"]
    assert {figure["bench"] for figure in figures.values()} == {"scale"}
    assert figures["fleet_8_mixed"]["value"] > 1.2 * figures["fleet_8_exact"]["value"]
    assert 2 < figures["eight_pnodes_of_two"]["value"] <= 4


def test_the_slow_network_connects_its_pnodes_through_lines(tmp_path: Path) -> None:
    with scale._SlowNetwork(tmp_path, 0):
        assert json.loads((tmp_path / PROCESSES).read_text())["switch"]


def test_lora_is_simulated_without_and_with_audits(monkeypatch: pytest.MonkeyPatch) -> None:
    tiny = {"hidden_size": 64, "num_hidden_layers": 1, "head_dim": 4, "intermediate_size": 64, "vocab_size": 512}
    for name, value in {"CONFIG": scale_lora.CONFIG | tiny, "PNODES": 5, "BATCHES": {8: (1e9, 1)}}.items():
        monkeypatch.setattr(scale_lora, name, value)
    monkeypatch.setattr(scale_laptops, "CONFIG", scale_laptops.CONFIG | tiny)
    monkeypatch.setattr(scale_laptops, "LENGTHS", (128, 320) * 16)
    monkeypatch.setattr(scale_laptops, "EPOCHS", 1)
    lines = dcnr("bench", "scale", "--lora", "--rounds", "1", "--pnodes", "5").stdout.splitlines()
    figures = {figure["figure"]: figure for figure in map(json.loads, lines)}
    assert list(figures) == [
        *(f"laptops{of}_batch_{batch}" for batch in ("default", 32) for of in ("", "_of_one")),
        "laptops_plan",
        "lora_5_4096",
        "founder_upload_5",
        "base_5",
        "lora_5_4096_audited",
        *(f"lora_fleet_5_{name}" for name in FLEETS),
    ]
    assert (figures["lora_5_4096"]["holds"], figures["founder_upload_5"]["holds"]) == (False, True)
    assert figures["lora_5_4096_audited"]["audits_per_step"] > 0


def test_the_speedups_of_home_links_are_divided_by_their_extra_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    tiny = {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 1, "vocab_size": 512}
    monkeypatch.setattr(
        scale_laptops, "CONFIG", scale_laptops.CONFIG | tiny | {"num_attention_heads": 2, "num_key_value_heads": 2}
    )
    monkeypatch.setattr(scale_laptops, "LENGTHS", (128,) * 8)
    monkeypatch.setattr(scale_simulated, "MODEL", {"layers": 1, "dim": 64, "heads": 2, "vocab": 512, "context": 64})
    monkeypatch.setattr(scale_simulated, "BATCH", 16)
    monkeypatch.setattr(scale_home_links, "PRETRAINING_STEPS", 2)
    lines = dcnr("bench", "scale", "--only", "community,gpt", "--rounds", "1", "--pnodes", "5").stdout.splitlines()
    figures = {figure["figure"]: figure for figure in map(json.loads, lines)}
    assert list(figures) == ["community_default", "community_home", "community_home_rank_8", "gpt_default", "gpt_home"]
    home = figures["community_home"]
    steps, model = scale_home_links.LORA_STEPS["home"]
    assert home["value"] == pytest.approx(home["per_step"] / steps, abs=0.006)
    assert model in home["against"]
    assert min(home["audits"]) > 0
    assert "found 'laptop', expected some of" in dcnr("bench", "scale", "--only", "laptop").stderr
