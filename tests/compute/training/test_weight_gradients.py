"""Weight gradients that are multiplied apart from backward: the values of autograd, whatever the time at which it happens."""

from __future__ import annotations

import pytest
import torch
from torch import Tensor
from torch.nn import functional

from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.weight_gradients import DeferringFunctional
from dcnr.ids import VNodeId

USE = VNodeId("use")


def _backward(microbatches: int, made: Gradients | None, dtype: torch.dtype = torch.float64) -> dict[str, Tensor]:
    """Gradients of a small chain whose one weight is also read directly, with convolutions in between; with ``made`` through it, else by autograd alone."""
    random = torch.Generator().manual_seed(0)
    tokens = torch.randint(7, (microbatches, 3, 5), generator=random)
    values = {
        "table": torch.randn(7, 4, generator=random, dtype=dtype),
        "weight": torch.randn(4, 4, generator=random, dtype=dtype),
        "bias": torch.randn(4, generator=random, dtype=dtype),
        "sequence": torch.randn(5, 5, 3, generator=random, dtype=dtype),
        "image": torch.randn(2, 1, 3, 1, generator=random, dtype=dtype),
        "shift": torch.randn(2, generator=random, dtype=dtype),
    }
    plain: dict[str, Tensor] = {}
    for microbatch in range(microbatches):
        leaves = {name: value.detach().requires_grad_() for name, value in values.items()}
        library = DeferringFunctional() if made is not None else functional
        terms = {name: library.watch(leaf) for name, leaf in leaves.items()} if made is not None else {}
        hidden = library.embedding(tokens[microbatch], leaves["table"])
        hidden = library.linear(hidden, leaves["weight"], leaves["bias"]).tanh()
        hidden = library.conv1d(hidden, leaves["sequence"], padding=1).tanh()
        hidden = library.conv1d(hidden, leaves["sequence"], padding="same").tanh()
        images = library.conv2d(hidden.unsqueeze(1), leaves["image"], leaves["shift"], (2, 1), (1, 0)).tanh()
        hidden = images.flatten(1, 2)
        hidden = library.linear(hidden, leaves["weight"]) + hidden @ leaves["weight"]
        hidden.square().sum().backward()
        for name, leaf in leaves.items():
            if made is not None:
                made.keep(microbatch, USE, name, torch.promote_types(dtype, torch.float32), None, terms[name])
            if leaf.grad is not None:
                sums = plain if made is None else made.sums.setdefault(USE, {})
                sums[name] = leaf.grad if microbatch == 0 else sums[name] + leaf.grad
    return plain


def test_the_values_are_those_of_autograd() -> None:
    made = Gradients()
    expected = _backward(4, None)
    _backward(4, made)
    assert made.oldest() == 0
    found = made.total([USE])
    assert made.oldest() is None
    assert found.keys() == expected.keys()
    for name, value in expected.items():
        torch.testing.assert_close(found[name], value)


def test_the_time_of_multiplying_reaches_no_bit() -> None:
    late, early = Gradients(), Gradients()
    _backward(5, late, torch.float32)
    _backward(5, early, torch.float32)
    for _ in range(7):
        assert early.multiply_one()
    assert (early.oldest() or 0) > (late.oldest() or 0)
    one, other = late.total([USE]), early.total([USE])
    assert all(torch.equal(one[name], other[name]) for name in one)


def test_sums_of_bfloat16_are_float32() -> None:
    made = Gradients()
    _backward(3, made, torch.bfloat16)
    expected, found = _backward(3, None, torch.bfloat16), made.total([USE])
    assert found["table"].dtype == torch.float32
    torch.testing.assert_close(found["table"], expected["table"].float(), rtol=0.05, atol=0.5)


def test_a_product_that_torch_refuses_keeps_waiting() -> None:
    made = Gradients()

    def refuse(total: Tensor | None, dtype: torch.dtype) -> Tensor:
        raise RuntimeError("no memory")

    made.keep(0, USE, "weight", torch.float32, None, [refuse])
    for _ in range(2):
        with pytest.raises(RuntimeError, match="no memory"):
            made.multiply_one()
    assert made.oldest() == 0
