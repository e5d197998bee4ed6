"""The arithmetic of adapters on an int8 base agrees with torch's within rounding, and does not depend on an order of sums."""

import math
from dataclasses import replace

import numpy as np
import pytest
import safetensors.numpy
import torch

from dcnr.compute.training import numpy_arithmetic
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.state_object import StateObject
from dcnr.errors import UsageError
from dcnr.model.analysis import analyse
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import SGD, Adam, AdamW, Cosine, Muon, Recipe
from dcnr.model.rewrite import rewritten
from tests.numerics.networks import gpt

INT8 = Recipe(steps=20, lora=LoRA(4, base_precision="int8"))
NETWORK, FLOAT32 = (rewritten(analyse(gpt()), names) for names in (INT8.rewrites, [INT8.lora]))
ADAPTER = min(NETWORK.adapter_vnodes)


def with_settings(network, settings):
    info = network.vnodes[ADAPTER]
    return replace(network, vnodes={**network.vnodes, ADAPTER: replace(info, settings={**info.settings, **settings})})


@pytest.mark.parametrize(
    ("optimizer", "settings"),
    [
        (AdamW(lr=0.01, weight_decay=0.1, betas=(0.8, 0.95), eps=1e-3), {}),
        (Adam(lr=0.01, weight_decay=0.1), {}),
        (SGD(lr=0.1, weight_decay=0.1), {}),
        (SGD(lr=0.1, momentum=0.9), {}),
        (Muon(lr=0.01, weight_decay=0.1), {}),
        (AdamW(lr=0.01), {"optimizer": "muon", "lr_scale": 0.5, "weight_decay": 0.3}),
    ],
)
def test_an_optimizer_has_the_results_and_the_state_of_torch(optimizer, settings):
    recipe, random = replace(INT8, optimizer=optimizer), np.random.default_rng(0)
    ours = VNodeState.initial(with_settings(NETWORK, settings), recipe, ADAPTER, training=True)
    theirs = VNodeState.load(with_settings(FLOAT32, settings), recipe, ADAPTER, ours.to_bytes(), training=True)
    for step in range(1, 13):
        gradients = {name: 0.1 * random.normal(size=each.shape).astype("f4") for name, each in ours.parameters.items()}
        theirs.gradients(step).sums[ADAPTER] = {name: torch.tensor(each) for name, each in gradients.items()}
        ours.gradients(step).sums[ADAPTER] = gradients
        assert ours.grad_square(step) == pytest.approx(theirs.grad_square(step), rel=1e-12)
        for state in (ours, theirs):
            assert state.update(step=step, learning_rate=optimizer.lr, grad_scale=0.5).finite
    found, expected = (safetensors.numpy.load(state.to_bytes()) for state in (ours, theirs))
    assert found.keys() == expected.keys()
    for key, values in expected.items():
        assert np.abs(found[key] - values).max() <= 1e-5 * np.abs(values).max(), key


def test_muon_does_not_depend_on_the_order_of_its_sums(monkeypatch):
    gradient = np.random.default_rng(0).normal(size=(8, 700)).astype("f4")
    order, rule = np.random.default_rng(1).permutation(700), type("Rule", (), {"momentum": 0.9})
    monkeypatch.setattr(numpy_arithmetic, "sum_of_squares", lambda _: 80.0)  # Its order is fixed.
    on_grid, seen = numpy_arithmetic._on_grid, []
    monkeypatch.setattr(numpy_arithmetic, "_on_grid", lambda values: seen.append(values) or on_grid(values))
    for values in (gradient, gradient[:, order]):
        numpy_arithmetic._muon(values / 2, {"momentum_buffer": np.zeros_like(values)}, 1.0, rule, None)
    for one, other in zip(seen[: len(seen) // 2], seen[len(seen) // 2 :], strict=True):
        assert np.array_equal(one[:, order] if one.shape == gradient.shape else one, other)


def test_squares_of_integers_are_exact_or_at_the_limit():
    numbers = np.rint(np.random.default_rng(0).normal(size=(24, 999)) * 2.0 ** np.arange(6, 30)[:, None]).astype("f4")
    exact = [min(sum(int(each) ** 2 for each in row), 2**53) for row in numbers]
    assert exact[0] < exact[-1] == 2**53
    assert numpy_arithmetic.integer_row_squares(numbers).tolist() == exact


def test_initial_values_are_those_of_peft():
    for name, values in VNodeState.initial(NETWORK, INT8, ADAPTER, training=False).parameters.items():
        unit = values * math.sqrt(values.shape[1])
        if name.endswith(".b"):
            assert not values.any()
        else:
            assert 0.9 < -unit.min() < 1
            assert 0.9 < unit.max() < 1
            assert unit.var() == pytest.approx(1 / 3, rel=0.25)


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_training_begins_from_adapters_of_a_smaller_dtype(dtype):
    weights = {
        name: each.to(dtype)
        for name, each in VNodeState.initial(FLOAT32, INT8, ADAPTER, training=False).parameters.items()
    }
    source = StateObject({f"param.{name}": each for name, each in weights.items()})[:]
    for name, values in VNodeState.begin(NETWORK, INT8, ADAPTER, source, training=True).parameters.items():
        assert values.dtype == np.float32
        assert np.array_equal(values, weights[name].float())


def test_the_cosine_schedule_needs_no_math_library(monkeypatch):
    recipe = replace(INT8, steps=1000, schedule=Cosine(warmup=7, min_lr=1e-6))
    expected = [replace(recipe, lora=None).learning_rate(step) for step in range(1, 1001)]
    monkeypatch.delattr(math, "cos")
    assert [recipe.learning_rate(step) for step in range(1, 1001)] == pytest.approx(expected, rel=1e-12, abs=0)


def test_muon_in_bfloat16_is_refused():
    with pytest.raises(UsageError, match="muon_dtype must be float32 with base_precision int8"):
        replace(INT8, optimizer=replace(Muon(), muon_dtype="bfloat16"))
