"""Sums of whole numbers: the same in any order and any grouping, near the exact ones, and also after accidents."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import Tensor

from dcnr.compute.training import torch_arithmetic
from dcnr.compute.training.quantization import QuantizedGradients, Quantizer
from dcnr.compute.training.state import VNodeState
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import SGD, AdamW, Recipe
from tests.numerics.networks import gpt

ME, HEAD = VNodeId("tok"), VNodeId("head")
MICROBATCHES = 8


def made(bits: int = 8, rows: int = 6, microbatches: int = MICROBATCHES) -> tuple[Quantizer, Tensor]:
    """Of a tied matrix, with its widths."""
    width = torch.zeros(rows)
    recipe = Recipe(steps=9, batch_size=microbatches, microbatches=microbatches, gradient_bits=bits)
    return Quantizer(recipe, ME, (ME, HEAD), {"weight": width}, torch_arithmetic), width


def gradients(seed: int, scale: float = 1e-3, rows: int = 6, columns: int = 50) -> list[Tensor]:
    """Of one use. Rows differ in size, as those of rare and frequent words do."""
    random = np.random.default_rng(seed)
    sizes = scale * 2.0 ** -np.arange(rows)[:, None]
    return [
        torch.from_numpy((random.normal(size=(rows, columns)) * sizes).astype("float32")) for _ in range(MICROBATCHES)
    ]


def add(sums: QuantizedGradients, microbatch: int, use: VNodeId, gradient: Tensor) -> None:
    sums.keep(microbatch, use, "weight", torch.float32, gradient, ())


def step(rounding: Quantizer, number: int, found: Sequence[Tensor]) -> Tensor:
    """The total of a step with one use, from which the widths of the next one follow."""
    sums = rounding.gradients(number)
    for microbatch, gradient in enumerate(found):
        add(sums, microbatch, ME, gradient)
    total = sums.total(())["weight"]
    rounding.update_scales(sums)
    return total


def error(total: Tensor, found: Sequence[Tensor]) -> float:
    """The largest of all rows: the error as a share of the sum that gradients without a common direction would have."""
    exact, each = sum(found, torch.zeros(())), torch.stack(list(found))
    return float(((total - exact).square().sum(1) / each.square().sum((0, 2))).sqrt().max())


@pytest.mark.trial
@settings(deadline=None, max_examples=25)
@given(
    order=st.permutations([(m, use) for m in range(MICROBATCHES) for use in (ME, HEAD)]),
    groups=st.lists(st.integers(0, 3), min_size=2 * MICROBATCHES, max_size=2 * MICROBATCHES),
    begun=st.booleans(),
)
def test_every_order_and_grouping_has_the_same_sum(
    order: list[tuple[int, VNodeId]], groups: list[int], begun: bool
) -> None:
    rounding, _ = made()
    if begun:
        step(rounding, 1, gradients(0))
    found = {ME: gradients(1), HEAD: gradients(2)}
    whole = rounding.gradients(2)
    for use, each in found.items():
        for microbatch, gradient in enumerate(each):
            add(whole, microbatch, use, gradient)
    parts = [rounding.gradients(2) for _ in range(4)]
    for (microbatch, use), group in zip(order, groups, strict=True):
        add(parts[group], microbatch, use, found[use][microbatch])
    for kind in ("numbers", "squares"):
        sums = [getattr(part, kind)["weight"] for part in parts if getattr(part, kind)]
        assert np.array_equal(np.sum(sums, 0), getattr(whole, kind)["weight"])


@pytest.mark.parametrize(("bits", "most"), [(8, 0.08), (16, 0.0003)])
def test_the_error_is_small_in_every_row(bits: int, most: float) -> None:
    rounding, width = made(bits)
    # Without widths there is room for large values, and hardly an error.
    assert error(step(rounding, 1, gradients(0)), gradients(0)) < 0.001
    assert 0 < error(step(rounding, 2, gradients(1)), gradients(1)) < most
    assert (width.log2() % 1 == 0).all()
    assert width[0] > width[-1]


def test_rounding_has_the_right_mean() -> None:
    """Also for values that are much smaller than the width."""
    rounding, width = made(rows=1)
    step(rounding, 1, gradients(0, rows=1))
    value = float(width[0]) / 50
    small = torch.full((1, 1 << 18), value)
    total = step(rounding, 2, [small] * MICROBATCHES)
    assert len(total.unique()) > 1
    assert float(total.mean()) == pytest.approx(value * MICROBATCHES, rel=0.02)


def test_an_accident_takes_no_gradient_away_and_makes_the_next_ones_hardly_coarser() -> None:
    rounding, width = made()
    for number in (1, 2):
        step(rounding, number, gradients(number))
    before = width.clone()
    spoilt = gradients(3)
    spoilt[5] *= 1000.0
    assert error(step(rounding, 3, spoilt), spoilt) < 0.001
    assert (width <= 4 * before).all()
    assert error(step(rounding, 4, gradients(4)), gradients(4)) < 0.4
    assert (width <= 2 * before).all()
    assert error(step(rounding, 5, gradients(5)), gradients(5)) < 0.16


def test_a_tensor_without_a_gradient_gets_its_widths_with_the_first_one() -> None:
    rounding, width = made()
    nothing = [torch.zeros(6, 50)] * MICROBATCHES
    assert not step(rounding, 1, nothing).any()
    assert not width.any()
    assert error(step(rounding, 2, gradients(2)), gradients(2)) < 0.001
    assert width.all()
    known = width.clone()
    assert not step(rounding, 3, nothing).any()
    assert torch.equal(width, known), "a step without gradients says nothing about the next one"


def test_a_row_without_a_gradient_has_the_width_of_small_ones() -> None:
    rounding, width = made()
    found = gradients(1)
    for gradient in found:
        gradient[3] = 0.0
    step(rounding, 1, found)
    assert 0 < width[3] < width[0] / 64


@pytest.mark.parametrize("value", [math.nan, math.inf, -math.inf])
def test_one_value_that_is_not_finite_spoils_the_total(value: float) -> None:
    """A cast to integers would hide it."""
    rounding, width = made()
    step(rounding, 1, gradients(1))
    known = width.clone()
    found = gradients(2)
    found[3][2, 7] = value
    assert step(rounding, 2, found).isnan().any()
    assert torch.equal(width, known)


@pytest.mark.parametrize("microbatches", [1, 3, 8, 65_536])
def test_the_sum_of_the_largest_values_has_room(microbatches: int) -> None:
    rounding, _ = made(microbatches=microbatches)
    sums, huge = rounding.gradients(1), torch.full((6, 4), 1e30)
    for microbatch in range(min(microbatches, 8)):
        for use in (ME, HEAD):
            add(sums, microbatch, use, huge)
    numbers = sums.numbers["weight"].astype(np.int64) * microbatches // min(microbatches, 8)
    assert (numbers > 0).all()
    assert (numbers < 2**31).all()
    assert (sums.total(())["weight"] > 0).all()


def test_changes_of_weights_are_rounded_by_rows() -> None:
    rounding, _ = made(rows=6)
    before = torch.from_numpy(np.random.default_rng(0).normal(size=(6, 5000)).astype("float32"))
    change = gradients(1, columns=5000)[0]
    change[3] = 0.0
    after = before + change
    rounding.publish(1, "weight", before, after)
    assert torch.equal(after[3], before[3])
    made_of = (after - before)[0]
    assert len(made_of.mul(2**16).round().unique()) < 100, "few whole numbers"
    others = [0, 1, 2, 4, 5]
    assert error((after - before)[others], [(before + change - before)[others]]) < 0.08
    spoilt = before.clone()
    spoilt[1, 1] = math.nan
    rounding.publish(1, "weight", before, spoilt)
    assert spoilt.isnan().any()


@pytest.mark.parametrize("precision", ["float32", "bf16"])
def test_a_state_that_is_loaded_after_an_accident_goes_on_with_the_same_bits(precision: str) -> None:
    network = analyse(gpt(precision=precision))
    recipe = Recipe(steps=9, optimizer=AdamW(lr=0.01), gradient_bits=8, batch_size=8, microbatches=8)
    state = VNodeState.initial(network, recipe, ME, training=True)

    def update(one: VNodeState, number: int, factor: float) -> bytes:
        for use in (ME, HEAD):
            for microbatch, gradient in enumerate(gradients(number, rows=40, columns=32)):
                add(one.gradients(number), microbatch, use, gradient * factor)
        assert math.isfinite(one.grad_square(number))
        assert one.update(step=number, learning_rate=0.01, grad_scale=0.5).finite
        return one.to_bytes()

    for number, factor in enumerate((0.0, 1.0, 1000.0, 1.0), 1):
        again = VNodeState.load(network, recipe, ME, state.to_bytes(), training=True)
        assert update(state, number, factor) == update(again, number, factor)


def test_a_gradient_that_is_not_finite_reaches_the_norm_and_the_weights() -> None:
    network = analyse(gpt())
    recipe = Recipe(steps=9, optimizer=SGD(lr=0.01), gradient_bits=8, batch_size=8, microbatches=8)
    state = VNodeState.initial(network, recipe, ME, training=True)
    add(state.gradients(1), 0, ME, torch.full((40, 32), math.nan))
    assert math.isnan(state.grad_square(1))
    assert not state.update(step=1, learning_rate=0.01, grad_scale=1.0).finite
