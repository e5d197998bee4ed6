"""Bounds follow what changes slowly, and report what does not come back."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterable

import pytest

from dcnr.community.trust.bounds import FIRST_STEPS, UNUSUAL_STEPS, Bounds, TensorMeasure

STEPS = 200
CHANGE = 100


def watched(steps: Iterable[list[TensorMeasure]]) -> list[tuple[int, str]]:
    """What is reported, with the step."""
    bounds, reports = Bounds(), []
    for step, measures in enumerate(steps, 1):
        bounds, reason = bounds.after(measures)
        reports += [(step, reason)] * (reason != "")
    return reports


def training(
    change: Callable[[int, float, tuple[float, ...]], tuple[float, tuple[float, ...]]],
) -> list[list[TensorMeasure]]:
    """Two microbatches a step. Norms grow tenfold at first and vary by 5 %, directions turn slowly. ``change`` gets every step."""
    noise = random.Random(7)
    steps = []
    for step in range(1, STEPS + 1):
        measures = []
        for _ in range(2):
            norm = 10 ** (1 - math.exp(-step / 40)) * math.exp(noise.gauss(0, 0.05))
            angle = step / 200 + noise.gauss(0, 0.1)
            norm, direction = change(step, norm, (norm * math.cos(angle), norm * math.sin(angle)))
            measures.append(TensorMeasure(norm=norm, direction=direction))
        steps.append(measures)
    return steps


def test_a_network_that_learns_is_not_unusual() -> None:
    assert watched(training(lambda _, norm, direction: (norm, direction))) == []


def test_single_steps_are_not_unusual() -> None:
    steps = training(lambda step, norm, direction: (norm * (100 if step % 20 < 3 else 1), direction))
    assert watched(steps) == []


@pytest.mark.parametrize(
    ("factor", "turned", "reason"),
    [(4.0, 1, "norm "), (0.1, 1, "norm "), (1.0, -1, "cosine to the mean of earlier directions -")],
)
def test_a_lasting_difference_is_reported_once(factor: float, turned: int, reason: str) -> None:
    def change(step: int, norm: float, direction: tuple[float, ...]) -> tuple[float, tuple[float, ...]]:
        return (norm, direction) if step < CHANGE else (norm * factor, tuple(turned * factor * x for x in direction))

    ((step, found),) = watched(training(change))
    assert step == CHANGE + UNUSUAL_STEPS - 1
    assert found.startswith(reason)


def test_zeros_are_reported_also_from_the_start() -> None:
    zeros = [[TensorMeasure(norm=0.0, direction=(0.0, 0.0))]] * STEPS
    assert watched(zeros) == [(FIRST_STEPS, "nothing but zeros for 16 steps")]
    steps = training(lambda _, norm, direction: (norm, direction))
    assert watched([*steps, *zeros])[0][1].startswith("norm 0, expected ")


@pytest.mark.parametrize("norm", [math.nan, math.inf, 3e38])
def test_absurd_values_do_no_harm(norm: float) -> None:
    steps = training(lambda _, norm, direction: (norm, direction))
    absurd = [TensorMeasure(norm=norm, direction=(norm, -norm))]
    reports = watched([*steps[:50], *[absurd] * 4, *steps[50:]])
    assert reports == []
    assert len(watched([[TensorMeasure(norm=0.0)], *steps[:20], *[absurd] * 10])) == (norm == 3e38)
