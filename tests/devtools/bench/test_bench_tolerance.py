"""Rounding that is measured with kernels for other CPUs, and what is simulated from it."""

from __future__ import annotations

from typing import Any

import pytest

from dcnr.devtools.bench import tolerance as bench_tolerance


def lines(error: float, tolerance: float) -> list[dict[str, Any]]:
    kind = {"network": "n", "class": "c", "forward": True, "parts": 2, "edge": 1, "tolerance": tolerance, "slope": 0.0}
    return [
        kind | {"precision": p, "error": error * (1 + n / 10)} for p in bench_tolerance.PRECISIONS for n in range(5)
    ]


def test_false_accusations_appear_when_the_tolerance_is_close_to_the_differences(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bench_tolerance, "RESULTS", 10_000)

    def found(error: float) -> dict[str, dict[str, Any]]:
        return {figure["figure"]: figure for figure in bench_tolerance.figures(lines(error, 1e-5))}

    calm, close = found(1e-6), found(8e-6)
    assert (calm["false_accusations_float32"]["value"], calm["false_accusations_float32"]["holds"]) == (0, True)
    assert (close["false_accusations_float32"]["value"] > 100, close["false_accusations_float32"]["holds"]) == (
        True,
        False,
    )
    # A factor of 1 + e is an error of e.
    assert calm["detected_factor_bf16"]["value"] == pytest.approx(1e-5, rel=0.02)
    assert calm["detected_noise_float64"]["value"] == pytest.approx(1e-5, rel=0.02)


@pytest.mark.trial
def test_the_same_kernels_give_equal_bits_and_others_do_not() -> None:
    by_class: dict[str, list[float]] = {}
    for line in bench_tolerance.measured(1, ["fitted"], ["float32"], ["same", bench_tolerance.OLD]):
        by_class.setdefault(line["class"], []).append(line["error"] / line["tolerance"])
    assert max(by_class["same"]) == 0
    assert 0 < max(by_class[bench_tolerance.OLD]) < 1
