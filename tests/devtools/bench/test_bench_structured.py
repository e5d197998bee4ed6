"""``dcnr bench structured`` with a tiny model."""

from types import SimpleNamespace

import pytest

from dcnr.compute.formats import read_pretrained
from dcnr.devtools.bench import structured
from tests import small_qwen3


@pytest.mark.trial
def test_it_compares_speeds_with_and_without_a_schema(monkeypatch, tmp_path):
    model = SimpleNamespace(pretrained=read_pretrained(small_qwen3.write(tmp_path / "model")))
    for name, value in {"open_model": lambda _: model, "TOKENS": 8, "STREAMS": (2,)}.items():
        monkeypatch.setattr(structured, name, value)
    _, _, *speeds = structured.measure(1)
    assert [figure["figure"] for figure in speeds] == ["greedy_2_streams", "sampled_2_streams"]
    for figure in speeds:
        ((free, constrained),) = figure["samples"]
        assert figure["value"] == pytest.approx(constrained / free, abs=1e-4)
