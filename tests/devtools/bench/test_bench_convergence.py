"""``dcnr bench convergence``: its interpolation, and its runs with a tiny GPT."""

import math

import pytest

from dcnr.devtools.bench import convergence


@pytest.mark.parametrize(
    ("same_steps", "more_steps", "factor"), [(1.9, 1.8, 1), (4, 2, 1.25), (4, 1, 1.25**0.5), (3, 3, math.inf)]
)
def test_the_factor_of_steps_is_where_the_loss_is_reached(same_steps, more_steps, factor):
    assert convergence.steps_factor(2, same_steps, more_steps, 1.25) == pytest.approx(factor)


@pytest.mark.trial
def test_home_links_train_for_the_same_steps_and_a_quarter_more(monkeypatch):
    monkeypatch.setattr(convergence, "GPT", {"layers": 1, "dim": 16, "heads": 2, "vocab": 200, "context": 16})
    monkeypatch.setattr(convergence, "compute", lambda train, *arguments: train(*arguments))
    monkeypatch.setattr(convergence, "prepare", lambda threads: None)
    (line,) = convergence.measure(1, "gpt", steps=20)
    default, same_steps, more_steps = (result["loss"] for (result,) in line["samples"].values())
    assert more_steps < same_steps != default
    assert line["value"] == pytest.approx(convergence.steps_factor(default, same_steps, more_steps, 1.25), abs=0.01)
    assert "the longer runs have 25" in line["against"]
