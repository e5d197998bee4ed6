"""``dcnr model suggest``: its table of models, and where it places them."""

import pytest

from dcnr import pretrained
from dcnr.cli.planning import recommended
from dcnr.cli.planning.memory import fitting, inference_bytes
from dcnr.cli.planning.recommended import RECOMMENDED, in_q4_k_m
from dcnr.cli.planning.suggestions import fine_tuning_forecast, serving_forecast, stored_bytes
from dcnr.model.analysis import analyse
from dcnr.model.io.yaml_file import dump_definition
from dcnr.model.tensor_types import without_tensor_types
from dcnr.orchestrator.placement.problem import Candidate
from tests.cli.test_plan import told
from tests.cli.test_usage import dcnr
from tests.random_gguf import SMALL_MOE, SMALL_QWEN35, write_random

SMALLEST, *_ = RECOMMENDED
SHALLOW = RECOMMENDED["bartowski/SmolLM2-1.7B-Instruct-GGUF:Q4_K_M"] | {"num_hidden_layers": 8}


def pnodes(*memories, **more):
    usual = {"numeric_class": "c", "contributing_class": "c", "gflops": 200.0, "threads": 2}
    return [Candidate(peer=f"p{n}", memory_bytes=int(each), **usual | more) for n, each in enumerate(memories)]


@pytest.fixture(scope="module")
def model():
    return in_q4_k_m(SHALLOW)


@pytest.mark.trial
def test_the_sizes_are_those_of_the_published_files():
    gigabytes = [stored_bytes(in_q4_k_m(config)) / 1e9 for config in RECOMMENDED.values()]
    plain, hybrid_or_gemma = [gigabytes[at] for at in (0, 1, 3, 4, 6, 8, 9)], [gigabytes[at] for at in (2, 5, 7)]
    assert plain == pytest.approx([0.269, 1.054, 2.02, 2.50, 4.92, 9.00, 18.6], rel=0.005)
    # Their publishers give some small matrices more bits.
    assert hybrid_or_gemma == pytest.approx([1.28, 3.4, 5.7], rel=0.02)


@pytest.mark.parametrize("config", [SMALL_MOE, SMALL_QWEN35])
def test_tensor_types_of_experts_and_linear_attention_are_those_of_a_file(config, tmp_path):
    write_random(tmp_path / "model.gguf", config)
    imported = analyse(pretrained(tmp_path / "model.gguf").definition)
    assert stored_bytes(in_q4_k_m(config)) == stored_bytes(imported)


def test_a_replica_is_whole_split_or_impossible(model):
    need = serving_forecast(model, [])["memory_bytes"]
    assert need == inference_bytes(model)

    def placed(candidates):
        forecast = serving_forecast(model, candidates)
        return forecast["placement"], forecast["pnodes"]

    assert placed(pnodes(need - 1, need)) == ("whole", ["p1"])
    assert placed(pnodes(need - 1)) == (None, [])
    assert placed(pnodes(need // 4, need - 1, need - 1)) == ("split", ["p1", "p2"])
    assert placed(pnodes(need / 2, need / 2)) == (None, []), "each stage has a process and a KV cache of its own"
    assert placed(pnodes(need - 1, need - 1, trusted=False)) == (None, [])
    assert placed(pnodes(need, trusted=False)) == ("whole", ["p0"])
    assert placed(pnodes(need, features=frozenset({"int8"}))) == (None, [])


def test_decoding_is_bound_by_the_memory_bandwidth_unless_the_cores_are_slow(model):
    def speed(**pnode):
        return serving_forecast(model, pnodes(8 << 30, **pnode))["tokens_per_s"]

    assert speed(gflops=40.0) == pytest.approx(2 * speed(gflops=20.0))
    assert speed(gflops=2000.0) == speed(gflops=1000.0) < speed(gflops=1000.0, threads=4)
    assert speed(gflops=4000.0, threads=64) == speed(gflops=1000.0, threads=8)
    assert 30e9 < speed(gflops=4000.0, threads=64) * stored_bytes(model) < 40e9, "the rest is the KV cache"


@pytest.mark.trial
def test_fine_tuning_is_data_parallel_in_a_group_split_or_impossible(model):
    nowhere = fine_tuning_forecast(model, [])
    need = nowhere["memory_bytes"]
    assert (nowhere["placement"], nowhere["hours"], nowhere["epochs"]) == (None, None, 3)
    one, two = (fine_tuning_forecast(model, pnodes(*[need] * count)) for count in (1, 2))
    assert (one["placement"], two["placement"], two["pnodes"]) == ("whole", "whole", ["p0", "p1"])
    assert two["hours"] == pytest.approx(one["hours"] / 2, rel=0.1)
    assert fine_tuning_forecast(model, pnodes(0.8 * need, 0.8 * need))["placement"] == "split"
    assert fine_tuning_forecast(model, pnodes(0.8 * need, member_bytes=(need * 4 // 5,)))["placement"] == "group"
    small = fine_tuning_forecast(model, pnodes(need - 1))
    assert (small["placement"], small["pnodes"]) == ("whole", ["p0"])
    assert small["memory_bytes"] < need
    assert fine_tuning_forecast(model, pnodes(0.6 * need))["placement"] is None


@pytest.mark.trial
def test_the_command_agrees_with_dcnr_plan(tmp_path, monkeypatch, model):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(recommended, "RECOMMENDED", {"small": SHALLOW, "wide": SHALLOW | {"hidden_size": 16_384}})
    (tmp_path / "pnodes.yaml").write_text("- {name: laptop, memory: 2GiB, gflops: 100, threads: 2}")
    (tmp_path / "model.yaml").write_text(dump_definition(model.definition))
    small, wide = told("model", "suggest", "--pnodes", "pnodes.yaml")["models"]
    planning = "plan", "model.yaml", "--lora", "--pnodes", "pnodes.yaml", "--batch-size", "8", "--steps", "113"
    planned = told(*planning)
    assert small["fine_tuning"]["hours"] == pytest.approx(planned["total_s"] / 3600, rel=0.001)
    assert small["fine_tuning"]["memory_bytes"] == planned["pnodes"][0]["memory_bytes"]
    assert small["serving"]["memory_bytes"] == planned["inference_bytes"]
    assert "with its GGUF weights" in dcnr(*planning).stdout
    assert "train an adapter with --lora" in dcnr("plan", "model.yaml", "--pnodes", "pnodes.yaml").stderr
    assert wide["serving"]["tokens_per_s"] is None
    text = dcnr("model", "suggest", "--pnodes", "pnodes.yaml").stdout
    assert "predictions, for 1 PNode with 2.0 GiB free" in text
    assert "3 epochs over 300 examples of 512 tokens" in text
    rows = [line.split("  ")[-1].strip() for line in text.splitlines() if line.startswith(("small", "wide"))]
    assert rows == ["on 1 PNode", "no"] * 2
    assert "may be too small for documents" in text


@pytest.mark.trial
def test_the_model_for_documents_is_recommended_where_it_fits(tmp_path, monkeypatch):
    monkeypatch.setattr(recommended, "RECOMMENDED", {"small": SHALLOW})
    (tmp_path / "pnodes.yaml").write_text("- {name: laptop, memory: 5GiB, gflops: 100, threads: 2}")
    text = dcnr("model", "suggest", "--pnodes", str(tmp_path / "pnodes.yaml")).stdout
    assert next(line for line in text.splitlines() if "SmolLM3-3B" in line).endswith("on 1 PNode")
    assert "too small" not in text
    assert recommended.unquantized(recommended.FOR_DOCUMENTS_CONFIG).parameter_count == 3_075_098_624


def test_a_gguf_model_needs_the_memory_of_its_types_and_lora(model):
    plain = analyse(without_tensor_types(model.definition))
    saved = inference_bytes(plain) - inference_bytes(model)
    assert saved == pytest.approx(model.parameter_count * 17 / 16 - stored_bytes(model), rel=0.05)
    assert fitting(model.definition, [])["to train all weights"] == "not possible with GGUF weights"
