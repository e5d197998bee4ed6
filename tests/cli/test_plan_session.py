"""``dcnr plan --lora``: time, memory, disk space and idle cores of a whole session."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.remarks import idle_remark
from dcnr.model.compatibility import offered
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.model.templates import gpt
from dcnr.orchestrator.placement.occupancy import idle_cores
from tests import hub_server
from tests.cli.test_nodes import node
from tests.cli.test_plan import told
from tests.cli.test_usage import dcnr
from tests.client.fake import RECORD, info
from tests.compute.formats.text_folders import byte_level

NAME = "somebody/small"
CONFIG = {
    "model_type": "llama",
    "hidden_size": 256,
    "num_hidden_layers": 2,
    "num_attention_heads": 4,
    "intermediate_size": 512,
    "vocab_size": 1024,
    "max_position_embeddings": 2048,
    "tie_word_embeddings": True,
}
WEIGHTS_BYTES = 5000


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[hub_server.Hub]:
    monkeypatch.chdir(tmp_path)
    with hub_server.running(tmp_path / "cache", monkeypatch) as running:
        running.models[NAME] = {
            "config.json": json.dumps(CONFIG).encode(),
            "tokenizer.json": byte_level().to_str().encode(),
            "tokenizer_config.json": b'{"eos_token": "."}',
            "model.safetensors": bytes(WEIGHTS_BYTES),
        }
        yield running


def command(pnode: str, count: int = 1) -> tuple[str, ...]:
    Path("pnodes.yaml").write_text(f"- {{{pnode}}}\n" * count)
    return "plan", NAME, "--lora", "--pnodes", "pnodes.yaml"


@pytest.mark.trial
def test_in_float32_a_microbatch_has_one_thread_and_threads_need_memory(hub: hub_server.Hub) -> None:
    def planned(pnode: str, batch: int) -> dict[str, Any]:
        options = "--batch-size", str(batch), "--steps", "10", "--base-precision", "float32"
        return told(*command(f"gflops: 40, threads: 4, {pnode}"), *options)

    one, four = planned("memory: 4GiB", 1), planned("memory: 4GiB", 4)
    assert four["step_s"] == pytest.approx(one["step_s"], rel=0.05)
    assert one["idle"].startswith("3 of 4 cores stay idle")
    assert (four["idle"], four["machines_most"]) == ("", 4)
    assert four["total_s"] == pytest.approx(10 * four["step_s"], rel=0.01)
    tight = planned(f"memory: {four['pnodes'][0]['memory_bytes'] - 1}", 4)
    assert tight["pnodes"][0]["threads"] == 3
    assert tight["step_s"] == pytest.approx(2 * four["step_s"], rel=0.05)
    assert four["store_bytes"]["base"] == four["home_bytes"]["base"] == WEIGHTS_BYTES
    assert four["store_bytes"]["checkpoints"] == 3 * 12 * four["trained_parameters"]
    assert "model.safetensors" not in {name for _, name in hub.downloads}


def test_a_plan_chooses_the_base_precision_as_training_does(hub: hub_server.Hub) -> None:
    planned = command("memory: 4GiB, gflops: 50")
    assert "int8, because it is faster" in dcnr(*planned).stdout
    assert told(*planned) == told(*planned, "--base-precision", "int8")
    assert told(*planned, "--exact", "mixed")["base_precision"] == "float32"
    assert "must be int8 or float32, found 'int4'" in dcnr(*planned, "--base-precision", "int4").stderr


def test_a_plan_has_the_memory_for_serving_with_int8_weights(hub: hub_server.Hub) -> None:
    planned = command("memory: 4GiB, gflops: 50")
    found = told(*planned)
    kv_cache = 2 * 1024 * 2 * 2 * 4 * (2 * 64 + 4)  # Two sequences; layers, keys and values, heads; int16 and a scale.
    weights = found["inference_bytes"] - LIMITS.serving_overhead_bytes - kv_cache
    assert 1.06 < weights / found["parameters"] < 1.1
    assert "MiB; a PNode has that" in dcnr(*planned).output


@pytest.mark.trial
def test_chats_take_time_by_their_mean_length_and_memory_by_the_longest(hub: hub_server.Hub) -> None:
    def planned(*lengths: int) -> dict[str, Any]:
        records = ({"prompt": f"{n} " + "~" * length, "completion": "Yes"} for n, length in enumerate(lengths))
        Path("chats.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
        return told(*command("gflops: 40, memory: 4GiB"), "--data", "chats.jsonl", "--microbatches", "8")

    long, mixed = planned(*[400] * 40), planned(*[40] * 39, 400)
    assert mixed["pnodes"][0]["memory_bytes"] == long["pnodes"][0]["memory_bytes"]
    assert mixed["step_s"] / long["step_s"] == pytest.approx(mixed["mean_tokens"] / long["mean_tokens"], abs=0.12)
    assert long["recipe"]["steps"] == -(-10 * long["examples"] // 8)
    assert long["store_bytes"]["dataset"] > 0


def test_a_model_that_no_pnode_holds_is_planned_as_a_pipeline(hub: hub_server.Hub) -> None:
    need = told(*command("gflops: 40, memory: 4GiB"))["pnodes"][0]["memory_bytes"]
    printed = dcnr(*command(f"gflops: 40, memory: {need * 3 // 4}", 3)).stdout
    assert "pipeline-parallel on" in printed
    assert "training is not data-parallel, because none has" in printed
    assert "activations, which shrink with --context" in dcnr(*command("gflops: 40, memory: 1MiB")).stderr


@pytest.mark.parametrize(
    ("batch", "microbatches", "threads", "parts"),
    [
        (12, 2, [1] * 5, ["3 of 5 cores, and at least 3 of 5 PNodes, stay idle", "--microbatches 6 occupies all"]),
        (4, 2, [8], ["--microbatches 4 occupies 4", "--batch-size 8 --microbatches 8", "--parallel pipeline"]),
    ],
)
def test_idle_cores_come_with_a_remedy(batch: int, microbatches: int, threads: list[int], parts: list[str]) -> None:
    recipe = Recipe(steps=1, batch_size=batch, microbatches=microbatches)
    assert [part for part in parts if part not in idle_cores(recipe, threads)] == []
    assert idle_cores(recipe, [1] * microbatches) == ""


def test_a_session_says_that_it_leaves_cores_idle() -> None:
    pnode, net = node(), MagicMock()
    offers = {"node_types": offered(), "features": tuple(FEATURES), "contributing_class": "k", "memory_bytes": 1 << 32}
    net.nodes.return_value = [replace(pnode, capabilities=replace(pnode.capabilities, threads=4, **offers))]
    net.network.return_value = "", gpt(layers=1).definition()

    def remark(microbatches: int, bits: int) -> str:
        recipe = Recipe(steps=1, microbatches=microbatches, gradient_bits=bits, lora=LoRA())
        record = replace(RECORD, recipe=recipe, rewrites=(recipe.lora.rewrite,))
        return idle_remark(net, replace(info(), record=record.to_bytes()))

    assert remark(2, 8).startswith("2 of 4 cores stay idle")
    assert remark(4, 8) == remark(2, 0) == ""


def test_with_an_int8_base_a_microbatch_has_all_threads_of_a_pnode(hub: hub_server.Hub) -> None:
    def planned(count: int, batch: int) -> tuple[str, ...]:
        pnodes = command("gflops: 40, threads: 4, memory: 4GiB", count)
        return *pnodes, "--base-precision", "int8", "--batch-size", str(batch), "--steps", "10"

    one, four, shared = told(*planned(1, 1)), told(*planned(1, 4)), told(*planned(6, 4))
    assert four["step_s"] == pytest.approx(4 * one["step_s"], rel=0.1)
    assert shared["step_s"] == pytest.approx(one["step_s"], rel=0.2)
    assert (one["idle"], one["pnodes"][0]["threads"]) == ("", 4)
    assert shared["idle"].startswith(
        "2 of 6 PNodes stay idle, because a step has 4 microbatches and each has one PNode"
    )
    assert "at most 4 machines: a microbatch has all threads of one" in " ".join(dcnr(*planned(6, 4)).output.split())
