"""How far portable kernels are from torch's own, as JSON: a process of its own, since they are installed for good."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator

from dcnr.compute.training.environment import prepare, variables


def cases(dtype_name: str) -> Iterator[tuple[str, object]]:
    """Everything that is replaced, forward and backward."""
    import torch
    from torch.nn import functional

    dtype = getattr(torch, dtype_name)
    generator = torch.Generator().manual_seed(0)

    def drawn(*shape: int) -> torch.Tensor:
        return torch.randn(*shape, generator=generator).to(dtype)

    source, weight, bias = (drawn(*shape).requires_grad_() for shape in ((2, 40, 64), (96, 64), (96,)))
    for name, found in {
        "linear": functional.linear(source, weight, bias),
        "linear without bias": functional.linear(source, weight),
    }.items():
        yield name, found
        for gradient in torch.autograd.grad(found.float().square().sum(), (source, weight)):
            yield f"gradient of {name}", gradient
    seen = (torch.rand(150, 150, generator=generator) < 0.5) | torch.eye(150, dtype=torch.bool)
    added = torch.where(seen, 0.0, -1e9).to(dtype)
    for name, choices in {
        "attention": {},
        "causal attention": {"is_causal": True},
        "masked attention": {"attn_mask": seen},
        "attention with sums": {"attn_mask": added},
        "scaled attention": {"scale": 0.5},
        "attention with shared keys": {"enable_gqa": True},
    }.items():
        # Heads lie beside each other in memory, as a layer leaves them.
        shared = 2 if "enable_gqa" in choices else 4
        q, k, v = (drawn(2, 150, heads, 32).transpose(1, 2).requires_grad_() for heads in (4, shared, shared))
        found = functional.scaled_dot_product_attention(q, k, v, **choices)  # type: ignore[arg-type]
        yield name, found
        for gradient in torch.autograd.grad(found.float().square().sum(), (q, k, v)):
            yield f"gradient of {name}", gradient
    for name, convolve, lengths, weights, settings in (
        ("conv1d", functional.conv1d, (50,), (6, 4, 5), {"padding": 2}),
        ("conv2d", functional.conv2d, (30, 20), (6, 4, 3, 3), {"padding": 1}),
        ("strided conv2d", functional.conv2d, (31, 20), (6, 4, 3, 2), {"stride": (2, 3), "padding": (2, 0)}),
        ("conv2d of groups", functional.conv2d, (9, 11), (6, 2, 3, 2), {"dilation": (1, 2), "groups": 2}),
        ("conv2d of many rows", functional.conv2d, (40, 40), (2, 4, 9, 9), {}),
        ("conv3d", functional.conv3d, (5, 6, 7), (6, 4, 3, 2, 2), {"stride": 2, "padding": 1}),
        (
            "transposed",
            functional.conv_transpose2d,
            (9, 8),
            (4, 3, 3, 2),
            {"stride": 2, "output_padding": 1, "groups": 2},
        ),
    ):
        images, weight = drawn(4, 4, *lengths).requires_grad_(), drawn(*weights).requires_grad_()
        bias = drawn(6).requires_grad_() if weights[0] != 2 else None
        found = convolve(images, weight, bias, **settings)  # type: ignore[operator]
        yield name, found
        wanted = [images, weight] if bias is None else [images, weight, bias]
        for gradient in torch.autograd.grad(found.float().square().sum(), wanted):
            yield f"gradient of {name}", gradient
    square, row = drawn(64, 64), drawn(64)
    yield "addmm", torch.addmm(row, square, square.T, beta=0.5, alpha=2.0)
    yield "addmm in place", square.clone().addmm_(square.T, square)
    yield "addmm into", torch.addmm(row, square, square, out=torch.empty(64, 64, dtype=dtype))
    yield "product into", torch.mm(square, square, out=torch.empty(2, 64, 64, dtype=dtype)[1])
    yield "many products", torch.bmm(drawn(3, 5, 7), drawn(3, 7, 9))
    yield "expanded product", row.expand(8, 64) @ square
    yield "empty sum", torch.mm(square[:, :0], square[:0])
    yield "sum and many products", torch.baddbmm(drawn(3, 5, 9), drawn(3, 5, 7), drawn(3, 7, 9), alpha=0.5)
    yield "matrix and vector", square @ row
    yield "two vectors", row @ row
    positive = square.abs() + 0.1
    for name in ("cos", "exp", "log", "sin", "sqrt", "tanh"):
        yield name, getattr(torch, name)(positive)
        yield f"{name} in place", getattr(positive.clone(), f"{name}_")()
        yield f"{name} of a transposed matrix", getattr(torch, name)(positive.T)
    yield "logsumexp", torch.logsumexp(square, dim=-1)


def main() -> None:
    import torch

    from dcnr.compute.training import portable

    names = sys.argv[1:]
    before = {name: [(case, found.detach().double()) for case, found in cases(name)] for name in names}  # type: ignore[attr-defined]
    portable.install()
    apart: dict[str, dict[str, float]] = {}
    for name, expected in before.items():
        apart[name] = {}
        for (case, theirs), (_, found) in zip(expected, cases(name), strict=True):
            ours = found.detach().double()  # type: ignore[attr-defined]
            assert ours.shape == theirs.shape, case
            distance = torch.linalg.vector_norm(ours - theirs) / (torch.linalg.vector_norm(theirs) + 1e-30)
            apart[name][case] = max(apart[name].get(case, 0.0), distance.item())
    sys.stdout.write(json.dumps(apart))


if __name__ == "__main__":
    import os

    os.environ.update(variables(1, portable=True))
    prepare(1)
    main()
