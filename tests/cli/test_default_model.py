"""The model that plain ``dcnr chat`` and ``dcnr serve`` take."""

import io
import shutil
import sys
from types import SimpleNamespace

import pytest
from huggingface_hub import constants

from dcnr.cli import default_model
from dcnr.cli.planning import candidates
from dcnr.cli.planning.proposal import pnode_of

LARGE, SMALL = "HuggingFaceTB/SmolLM2-1.7B-Instruct", "HuggingFaceTB/SmolLM2-360M-Instruct"
QWEN = "Qwen/Qwen3-0.6B"


@pytest.fixture
def choose(tmp_path, monkeypatch):
    monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path))
    monkeypatch.setattr(default_model, "with_hub", lambda net, name, yes, context_most: name)

    def chosen(typed="", releases=(), memory_gib=4, disk_gib=20):
        monkeypatch.setattr(
            sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=iter(io.StringIO(typed)).__next__)
        )
        monkeypatch.setattr(candidates, "usable", lambda nodes: [pnode_of(memory_gib << 30, 2, 100)])
        monkeypatch.setattr(shutil, "disk_usage", lambda folder: SimpleNamespace(free=disk_gib << 30))
        known = [SimpleNamespace(current=False, release=SimpleNamespace(name=name)) for name in releases]
        return default_model.default_model(SimpleNamespace(releases=lambda: known, nodes=list), yes=False)

    return chosen


@pytest.mark.parametrize(("machine", "expected"), [({}, LARGE), ({"memory_gib": 1}, SMALL), ({"disk_gib": 5}, SMALL)])
def test_enter_takes_the_model_that_fits(choose, capsys, machine, expected):
    assert choose("\n", **machine) == expected
    assert f"1  {LARGE}  download 3.2 GiB" in capsys.readouterr().err


def test_the_question_is_repeated_until_it_gets_a_number_of_the_list(choose):
    assert choose("n\n0\n4\n3\n") == SMALL


def test_a_model_that_is_there_is_taken_without_a_question(choose, tmp_path):
    assert choose(releases=[LARGE, QWEN]) == QWEN
    snapshot = tmp_path / "models--Qwen--Qwen3-0.6B" / "snapshots" / ("a" * 40)
    snapshot.mkdir(parents=True)
    (snapshot / "config.json").touch()  # A declined download leaves it.
    assert choose(releases=[SMALL]) == SMALL
    (snapshot / "model.safetensors").touch()
    assert choose() == QWEN
