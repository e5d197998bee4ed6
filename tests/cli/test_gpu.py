"""What the commands say about serving on a GPU."""

import json
import sys
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from dcnr.cli.doctor import present_gpu
from dcnr.cli.doctor.doctor import check_gpu_serving
from dcnr.cli.founding import gpu_choice, questions
from dcnr.cli.founding.questions import Interview
from dcnr.cli.main import app
from dcnr.cli.planning.candidates import read_pnodes
from dcnr.cli.planning.explanations import _devices
from dcnr.cli.planning.recommended import RECOMMENDED, in_q4_k_m
from dcnr.cli.planning.suggestions import serving_forecast
from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE
from dcnr.protocol import messages as m


@pytest.fixture
def without_library(tmp_path, monkeypatch):
    monkeypatch.delenv(FOLDER_VARIABLE, raising=False)
    monkeypatch.setattr("dcnr.compute.llama_cpp.installation._prefixes", lambda environment: [])
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


@pytest.mark.skipif(sys.platform != "linux", reason="it imitates sysfs")
def test_doctor_prints_one_command_if_there_is_a_gpu_and_no_library(without_library, tmp_path, monkeypatch):
    monkeypatch.setattr(present_gpu, "_RENDERERS", tmp_path)
    monkeypatch.setattr(present_gpu, "find_card", lambda: None)
    assert not list(check_gpu_serving())
    (tmp_path / "renderD128" / "device").mkdir(parents=True)
    (tmp_path / "renderD128" / "device" / "vendor").write_text("0x1002\n")
    (check,) = check_gpu_serving()
    assert check.found.startswith("an AMD GPU")
    assert f"create --yes --prefix {tmp_path}/dcnr/llama.cpp --channel conda-forge llama.cpp" in check.fix
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    assert next(check_gpu_serving()).fix.startswith(f"unset {FOLDER_VARIABLE}")


def test_init_asks_about_a_gpu_that_may_be_there(without_library, monkeypatch, capsys):
    asked = []
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(questions, "prompt", lambda question, *_: (asked.append(question), ("yes", True))[1])
    for present, compute, expected in (("", True, False), ("", False, True), ("the Apple GPU", True, True)):
        monkeypatch.setattr(gpu_choice, "present_gpu", lambda present=present: present)
        assert gpu_choice.choose_gpu(Interview(answers={}, yes=False), compute) == expected
        assert not gpu_choice.choose_gpu(Interview(answers={}, yes=True), compute)
    assert len(asked) == 2
    assert "the Apple GPU" in asked[1]
    assert "until llama.cpp is installed" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "message"), [(("--gpu", "--device", "cpu"), "leave out one"), (("--device", "vulkan:1"), "add --gpu")]
)
def test_contradicting_options_are_refused(words, message, tmp_path):
    done = CliRunner().invoke(app, ["up", "--home", str(tmp_path), *words])
    assert message in str(done.exception) + done.output


@pytest.mark.parametrize(
    ("failure", "servings", "sentence"),
    [
        ("no library", (), "does not serve it on its GPU: no library"),
        ("", (), "it would get a replica if"),
        ("", (m.ServingState(serving="a", name="it", state="loading"),), "no whole replica that is ready"),
        ("", (m.ServingState(serving="a", name="it", state="ready", gpu=m.GpuState(status="a game")),), "GPU: a game"),
    ],
)
def test_explain_says_why_a_gpu_does_not_serve_a_model(failure, servings, sentence):
    node = SimpleNamespace(
        capabilities=SimpleNamespace(serving_gpu=m.ServingGpu(failure=failure)),
        colour="green",
        descriptor=SimpleNamespace(peer="gamer"),
        servings=servings,
    )
    (device,) = _devices([node], ["it"])
    assert sentence in device["sentence"]


@pytest.mark.trial
def test_suggest_counts_a_gpu_for_the_models_that_fit_it(tmp_path):
    def pnodes(gpu):
        (tmp_path / "pnodes.yaml").write_text(f"- {{name: a, memory: 30GiB, gflops: 100, threads: 4{gpu}}}")
        return tmp_path / "pnodes.yaml"

    without_gpu = read_pnodes(pnodes(""))
    plain_speeds = [serving_forecast(in_q4_k_m(config), without_gpu) for config in RECOMMENDED.values()]
    file = pnodes(", gpu_gflops: 20000, gpu_memory: 4GiB")
    done = CliRunner().invoke(app, ["model", "suggest", "--pnodes", str(file), "--json"])
    pairs = list(zip(plain_speeds, (model["serving"] for model in json.loads(done.stdout)["models"]), strict=True))
    assert {with_gpu["gpu"] for _, with_gpu in pairs} == {True, False}
    for plain, with_gpu in pairs:
        assert (with_gpu["tokens_per_s"] > 2 * plain["tokens_per_s"]) == with_gpu["gpu"]
