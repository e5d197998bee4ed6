"""The benchmark of answers, with a tiny model."""

import importlib.util
import json
from pathlib import Path

import pytest

import dcnr
from dcnr.base.installation import pip_command
from dcnr.compute.datasets.text.tokenizer import byte_tokenizer
from dcnr.devtools.bench import (
    serve,
    serve_adapters,
    serve_audit,
    serve_cores,
    serve_gguf,
    serve_latency,
    serve_load,
    serve_models,
    serve_quality,
)
from dcnr.devtools.bench.serve_llama_cpp import BatchedBenchEngine
from dcnr.devtools.bench.serve_models import random_model
from dcnr.errors import ComputeError, UsageError
from tests import llama_cpp, random_gguf
from tests.cli.test_usage import dcnr as command

TINY = {
    "model_type": "llama",
    "hidden_size": 32,
    "intermediate_size": 64,
    "num_hidden_layers": 1,
    "num_attention_heads": 2,
    "vocab_size": 200,
    "tie_word_embeddings": True,
}


@pytest.fixture(autouse=True)
def without_pauses(monkeypatch):
    monkeypatch.setattr(serve, "SETTLING_S", 0.0)


def test_programs_that_are_not_installed_are_left_out(monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda _package: None)
    others = ("transformers", "fp16", "llama.cpp")
    first, second, *lines = serve.run("tiny", random_model(TINY), [9], others, rounds=2)
    assert [first["left_out"], second["left_out"]] == [
        f"transformers: {pip_command('transformers')}",
        f"llama.cpp: {pip_command('xllamacpp', 'gguf')}",
    ]
    names = ["prompt_fp16", "1_answers_fp16", "bandwidth", "4_answers_fp16", "16_answers_fp16"]
    assert [line["figure"].removeprefix("tiny_9_") for line in lines] == names
    for line in lines:
        assert [(len(speeds), min(speeds) > 0) for speeds in line["samples"].values()] == [(2, True)] * 2


@pytest.mark.trial(long=True)
def test_the_gateway_takes_turns_with_the_decoder():
    model = random_model(TINY, byte_tokenizer().to_json())
    lines = list(serve.run("tiny", model, [9], ("gateway",), rounds=1))
    assert [set(line["samples"]) for line in lines if "answers" in line["figure"]] == [{"dcnr", "gateway"}] * 3


def test_int8_is_further_from_float32_than_fp16(monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda _package: None)
    lines = {line["figure"]: line for line in serve_quality.measure("tiny", random_model(TINY), [[*range(30)]], 1)}
    assert lines["tiny_fp16_kl"]["samples"][0] < lines["tiny_int8_kl"]["samples"][0] < 1e-3
    assert lines["tiny_int8_perplexity"]["holds"]


class Counting:
    def __init__(self):
        self.read_texts, self.continued = [], []

    def prefill(self, text):
        self.read_texts.append(text)

    def decode(self, text, count, steps):
        assert text == self.read_texts[-1]
        self.continued.append((len(text), count))
        return float(steps)


def test_only_figures_with_goals_get_all_rounds_on_a_slow_machine(monkeypatch):
    monkeypatch.setattr(serve, "ENOUGH_S", -1.0)
    first, second = Counting(), Counting()
    lines = list(serve.speeds_of("gpt2", {"first": first, "second": second}, [256, 900], 3, 200))
    assert [len(text) for text in first.read_texts] == [serve.WARM_UP, 256, 256, 256, 900]
    assert (first.read_texts, first.continued) == (second.read_texts, second.continued)
    assert [speeds["first"] for _, count, speeds in lines if count == 4] == [[4.0] * 3, [4.0]]


def test_an_unknown_part_is_refused():
    with pytest.raises(UsageError, match="network, quality, gpt2, smollm2-135m"):
        next(serve.measure(1, only="gpt3"))


@pytest.mark.parametrize(
    ("status", "events", "failure"),
    [
        (200, ['{"choices": [{"finish_reason": "length"}]}', "[DONE]"], ""),
        (200, ['{"choices": [{"finish_reason": "length"}]}'], "the stream has no end"),
        (200, ['{"choices": [{"finish_reason": null}]}', "[DONE]"], "the stream has no end"),
        (200, ['{"error": {"message": "lost"}}', "[DONE]"], "lost"),
        (429, [], "status 429: "),
    ],
)
def test_streams_that_are_not_whole_count_as_errors(status, events, failure):
    assert serve_load.stream_failure(status, "".join(f": alive\n\ndata: {event}\n\n" for event in events)) == failure


@pytest.mark.trial
def test_streams_arrive_from_real_pnodes():
    (line,) = serve_load.streams(serve_load.tiny(), 40, tokens=3)
    assert (line["value"], line["samples"]) == (0, [])


@pytest.mark.trial
def test_first_tokens_and_answers_beside_training_are_timed():
    trained = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=300, context=16)
    *firsts, beside = serve_latency.times(serve_load.tiny(), trained, 1, tokens=8, threads=1)
    names = [line["figure"].removeprefix("first_token_") for line in firsts]
    assert names == ["with_loading", "after_16", "after_256", "in_a_conversation"]
    assert {name: len(speeds) for name, speeds in beside["samples"].items()} == {"idle": 1, "training": 1}


@pytest.mark.trial(long=True)
def test_hops_are_timed_with_a_model_on_one_two_and_three_pnodes():
    two, three = serve_latency.hops(serve_latency.divisible(), 1, tokens=4)
    assert (set(two["samples"]), set(three["samples"])) == ({"pnodes_1", "pnodes_2"}, {"pnodes_1", "pnodes_3"})


@pytest.mark.trial
def test_unequal_cores_alternate_with_the_threads_of_another_version(monkeypatch):
    monkeypatch.setattr(serve_cores, "_CONTEXT", 8)
    model, sources = random_model(TINY | {"max_position_embeddings": 128}), Path(dcnr.__file__).parents[1]
    lines = list(serve_cores.run("tiny", model, serve.native_backend(), 2, sources))
    goals = {line["figure"]: line["goal"] for line in lines}
    assert goals == {"tiny_unequal_cores": 0.85, "tiny_unequal_cores_of_baseline": None, "tiny_equal_cores": 0.98}
    assert [len(speeds) for speeds in lines[0]["samples"].values()] == [2] * 6


def test_speeds_are_compared_round_by_round():
    speeds = {"dcnr": [10.0, 30.0, 50.0], "transformers": [10.0, 10.0, 10.0], "llama.cpp": [20.0, 60.0, 200.0]}
    llama_cpp, transformers = serve.figures("smollm2-135m", 256, 1, speeds)
    assert (llama_cpp["value"], llama_cpp["goal"], llama_cpp["holds"]) == (0.5, 2.2, False)
    assert llama_cpp["samples"] == {"dcnr": speeds["dcnr"], "llama.cpp": speeds["llama.cpp"]}
    assert (transformers["value"], transformers["goal"]) == (3.0, None)
    assert [line["goal"] for line in serve.figures("smollm2-135m", 2048, 1, speeds)] == [None, None]


@pytest.mark.trial
def test_memory_is_measured_in_every_process():
    (line,) = serve_load.growth(serve_load.tiny(), 20)
    assert set(line["samples"]) == {"orchestrator", "pnode-0", "gateway", "answers-0"}
    assert all(min(sizes) > 1_000_000 for sizes in line["samples"].values())


@pytest.mark.trial(long=True)
def test_an_answer_pauses_when_its_pnode_is_killed():
    (line,) = serve_load.pauses(serve_load.tiny(), 1)
    assert 0 < line["value"] < 60


@pytest.fixture
def gguf_file(tmp_path):
    random_gguf.write_random(tmp_path / "small.gguf", random_gguf.SMALL)
    return str(tmp_path / "small.gguf")


@pytest.mark.trial(long=True)
def test_a_streamed_audit_alternates_with_a_prefill_in_memory(gguf_file):
    _, outside, memory = serve_audit.measure(serve_models.open_gguf(Path(gguf_file)).pretrained, 1, responses=2)
    assert 0 < outside["value"] < 1
    assert memory["holds"]


@pytest.mark.trial
def test_a_gguf_file_alternates_with_int8_and_an_adapter(gguf_file, monkeypatch):
    monkeypatch.setattr(serve, "THREADS", 1)
    lines = list(serve_gguf.speeds(gguf_file, ["int8", "adapter"], None, 2))
    four = {line["figure"]: list(line["samples"]) for line in lines if "_4_" in line["figure"]}
    assert four == {"gguf_256_4_answers": ["dcnr", "int8"], "gguf_256_4_answers_adapter": ["adapter", "dcnr"]}
    assert [line["goal"] for line in lines] == [None, 0.9, 1.4, 0.9, None, 0.9, 0.9, None, 0.9]
    assert {len(speeds) for line in lines for speeds in line["samples"].values()} == {2}


@pytest.mark.trial(long=True)
def test_the_command_measures_a_gguf_file_against_a_build_of_llama_cpp(gguf_file):
    options = "--only", "memory,quality", "--llama-bench", llama_cpp.program("llama-batched-bench"), "--rounds", "1"
    done = command("bench", "serve", "--gguf", gguf_file, *options)
    assert done.exit_code == 0, done.output
    lines = list(map(json.loads, done.stdout.splitlines()))
    assert sum("llama-batched-bench -fa" in line["against"] and line["value"] > 0 for line in lines) == 8
    found = {line["figure"]: line for line in lines}
    assert found["gguf_memory_of_process"]["value"] > max(found["gguf_memory_of_model"]["value"], 1)
    assert 0 < found["gguf_gguf_kl"]["samples"][0] < serve_quality.GGUF_KL_GOAL


def test_mistakes_in_the_options_for_a_gguf_file_are_refused(tmp_path):
    (file := tmp_path / "empty.gguf").touch()

    def refusal(*words):
        return " ".join(command("bench", *map(str, words)).stderr.split())

    assert "--only must be some of llama.cpp, int8, " in refusal("serve", "--gguf", file, "--only", "gpt2")
    assert "--llama-bench applies to the benchmark serve --gguf" in refusal("serve", "--llama-bench", file)
    assert "--gguf applies to the benchmark serve or finetune --lora" in refusal("finetune", "--gguf", file)
    with pytest.raises(ComputeError, match="gguf cannot be run"):
        BatchedBenchEngine(file, file, 1, "on").prefill([1])


@pytest.mark.plain_processes
@pytest.mark.trial(long=True)
def test_a_second_adapter_costs_less_unmerged_than_merged():
    model = random_model(TINY | {"hidden_size": 256, "max_position_embeddings": 128}).pretrained
    _, memory, disk, decode = serve_adapters.measure(model, 2, 1)
    for line in (memory, disk):
        assert 3 * line["samples"]["unmerged"] < line["samples"]["merged"]
    assert [len(speeds) for speeds in decode["samples"].values()] == [2, 2]
