"""The cases of the serving benchmark in which a PNode has ``--gpu``, with tiny models."""

import math

import pytest

from dcnr.compute.formats import read_pretrained
from dcnr.compute.llama_cpp.admission import RACE_VARIABLE
from dcnr.devtools.bench import serve_llama_server, serve_simulated_gpu
from dcnr.devtools.bench.documents_questions import question_sets
from dcnr.devtools.bench.serve_gpu_agreement import measure_agreement
from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.devtools.bench.serve_simulated_gpu import SMALL, constant_model
from tests import small_qwen3
from tests.compute.llama_cpp.devices import use_llama_cpp
from tests.sources import ROOT


@pytest.mark.trial(long=True)
@pytest.mark.timeout(600)
def test_cases_run_on_real_pnodes(tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch)
    monkeypatch.delenv(RACE_VARIABLE)
    monkeypatch.setattr(serve_simulated_gpu, "SAMPLED_TOKENS", 20)
    monkeypatch.setattr(serve_simulated_gpu, "RTX_3070", (math.inf, math.inf))  # It must be faster than the CPU.
    tiny = BenchModel({}, read_pretrained(small_qwen3.write(tmp_path / "model")))
    (club,) = question_sets(ROOT / "examples" / "clubs" / "garden")
    lines = [
        *serve_llama_server.against_llama_server(tiny, 1),
        *serve_simulated_gpu.sampling(constant_model(tiny, SMALL), 1),
        *serve_simulated_gpu.first_token(constant_model(tiny, SMALL | {"hidden_size": 512}), club, 2, encoder=False),
    ]
    assert [line["goal"] for line in lines] == [0.95, 0.95, 0.95, 300, None, 1.5]
    before, after = lines[-2:]
    assert before["answers_of_gpu"] == 0
    assert after["answers_of_gpu"] == len(after["samples"]["seconds"])


@pytest.mark.trial
def test_a_working_device_agrees_and_a_planted_layer_is_found(tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch)
    false_alarms, found = measure_agreement(str(small_qwen3.write(tmp_path / "model")), 3)
    assert (false_alarms["value"], found["value"]) == (0, 1)
