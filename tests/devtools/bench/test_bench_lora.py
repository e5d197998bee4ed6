"""``dcnr bench finetune --lora`` with a tiny model."""

import json

import pytest

from dcnr.compute.formats import write_pretrained
from dcnr.devtools.bench import finetune_lora, finetune_quality
from dcnr.devtools.bench.finetune_peft import Peft
from dcnr.devtools.bench.serve_models import open_gguf
from dcnr.model.tensor_types import without_tensor_types
from tests import random_gguf, small_qwen3
from tests.cli.test_usage import dcnr
from tests.compute.formats.conftest import peft, transformers  # noqa: F401

pytestmark = pytest.mark.plain_processes


@pytest.fixture
def bench(tmp_path, monkeypatch, peft):  # noqa: F811
    monkeypatch.setattr(finetune_lora, "THREADS", 1)
    monkeypatch.setattr(finetune_lora, "WORDS", 10)
    model = str(small_qwen3.write(tmp_path / "model"))

    def bench(*options):
        done = dcnr("bench", "finetune", "--lora", "--model", model, "--rounds", "1", *options)
        assert done.exit_code == 0, done.output
        return {line["figure"]: line for line in map(json.loads, done.stdout.splitlines())}

    return bench


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("case", ["unequal", "checkpointing", "float32"])
def test_speed_and_memory_are_compared_with_peft_and_the_plan(bench, case):
    found = bench("--only", case, "--steps", "2")
    speed, memory = found.pop(f"lora_{case}_of_peft"), found.pop(f"lora_{case}_memory_of_plan")
    (ours,), (theirs,) = speed["samples"]["network"], speed["samples"]["baseline"]
    assert speed["value"] == round(ours / theirs, 4)
    assert 0.2 < memory["value"] < 5
    assert [0 < line["value"] < 1 for line in found.values()] == [True] * (case != "float32"), "the share of the peak"


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
def test_both_adapters_lower_the_loss_of_the_served_model(bench, monkeypatch):
    monkeypatch.setattr(finetune_quality, "CONTEXT", 128)
    found = bench("--only", "quality", "--steps", "20", "--seed", "2")
    losses = found["lora_loss_of_peft_seed_2"]["samples"]
    assert max(losses["network"], losses["baseline"]) < 0.98 * losses["untrained"]
    assert found["lora_loss_of_peft"]["value"] == round(losses["network"] / losses["baseline"], 4)


@pytest.mark.trial
def test_peft_takes_the_largest_microbatch_that_fits(tmp_path, monkeypatch, peft):  # noqa: F811
    baseline, batches = Peft(str(small_qwen3.write(tmp_path / "model"))), [[([1] * 200, [False] + [True] * 199)] * 8]

    def rows(free_bytes, checkpointing=False):
        monkeypatch.setattr("dcnr.devtools.bench.finetune_peft.available_bytes", lambda: free_bytes)
        return baseline.train(batches, [1e-3], checkpointing=checkpointing)["rows"]

    assert 1 == rows(1) < rows(9 << 20) < rows(9 << 20, checkpointing=True) <= rows(1 << 30) == 8


def test_an_option_of_the_lora_benchmark_needs_lora():
    assert "--model applies to the benchmark finetune --lora" in dcnr("bench", "finetune", "--model", "m").stderr
    assert "--only must be some of equal, " in dcnr("bench", "finetune", "--lora", "--only", "equal,fast").stderr


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
def test_a_gguf_file_is_compared_with_its_model_in_int8(tmp_path, monkeypatch):
    monkeypatch.setattr(finetune_lora, "WORDS", 10)
    file, folder = tmp_path / "small.gguf", tmp_path / "dequantized"
    random_gguf.write_random(file, random_gguf.SMALL)
    model = open_gguf(file)
    read = model.pretrained

    def parameters(vnode):
        return {key.partition(".")[2]: rows[:] for key, rows in model.weights.items() if key.startswith(f"{vnode}.")}

    text = {"tokenizer": read.tokenizer, "chat_template": read.chat_template, "generation": read.generation}
    write_pretrained(folder, without_tensor_types(read.definition), parameters, **text)
    words = "bench", "finetune", "--lora", "--gguf", str(file), "--rounds", "1", "--steps", "2", "--model"
    done = dcnr(*words, str(folder))
    assert done.exit_code == 0, done.output
    line = json.loads(done.stdout)
    assert line["value"] == round(line["samples"]["gguf"][0] / line["samples"]["int8"][0], 4)
    assert "differ in their number of parameters" in dcnr(*words, str(small_qwen3.write(tmp_path / "other"))).stderr
