"""The torch arithmetic of a linear layer with a frozen weight and LoRA adapters."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.compute.library import Linear
from dcnr.model.catalogue.lora import Adapter


def adapted_linears(adapter: Adapter, own: Mapping[str, Tensor]) -> dict[str, Linear]:
    """Returns the linear layer of each matrix that ``adapter`` adapts, by name. ``own`` are the parameters of the adapter's VNode."""
    return {matrix: partial(_linear, adapter, own, matrix) for matrix in adapter.adapted}


def _linear(
    adapter: Adapter, own: Mapping[str, Tensor], matrix: str, x: Tensor, weight: Tensor, bias: Tensor | None
) -> Tensor:
    parts = [part for part in adapter.parts if part.matrix == matrix]
    rows = [slice(part.first, part.first + part.rows) for part in parts]
    matrices = [own[name] for part in parts for name in (part.a, part.b)]
    if matrices[0].dim() == 3:
        return _per_microbatch(functional.linear(x, weight, bias), x, adapter.scale, rows, matrices)
    made: Tensor = _AdaptedLinear.apply(x, weight, bias, adapter.scale, rows, *matrices)
    return made


def _per_microbatch(result: Tensor, x: Tensor, scale: float, rows: list[slice], matrices: list[Tensor]) -> Tensor:
    """Adds the adapters to a layer's ``result`` for several concatenated microbatches. The first axis of ``matrices`` has a copy for each,
    so that each gets a gradient of its own."""
    batched = x.reshape(len(matrices[0]), -1, x.shape[-1])
    for part, a, b in zip(rows, matrices[::2], matrices[1::2], strict=True):
        added = torch.bmm(torch.bmm(batched, a.mT) * scale, b).view(*x.shape[:-1], -1)
        result = result + functional.pad(added, (part.start, result.shape[-1] - part.stop))
    return result


class _AdaptedLinear(torch.autograd.Function):
    """Computes ``linear(x, weight, bias)``, and adds ``scale * x @ a.T @ b`` to the outputs ``rows`` for each pair (a, b) of ``matrices``.

    The adapters' products are accumulated in place, so they cost no further pass over the activations or their gradients.
    """

    @staticmethod
    def forward(
        ctx: Any, x: Tensor, weight: Tensor, bias: Tensor | None, scale: float, rows: list[slice], *matrices: Tensor
    ) -> Tensor:
        flat = x.reshape(-1, x.shape[-1])
        result = functional.linear(flat, weight, bias)
        hidden = [torch.mm(flat, a.t()).mul_(scale) for a in matrices[::2]]
        for part, low, b in zip(rows, hidden, matrices[1::2], strict=True):
            result[:, part].addmm_(low, b)
        ctx.save_for_backward(flat, weight, *matrices)
        ctx.hidden, ctx.rows, ctx.scale, ctx.shape = hidden, rows, scale, x.shape
        return result.view(*x.shape[:-1], -1)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, ...]:
        flat, weight, *matrices = ctx.saved_tensors
        grad = grads[0].reshape(len(flat), -1)
        of_x = torch.mm(grad, weight) if ctx.needs_input_grad[0] else None
        of_matrices = []
        for part, low, a, b in zip(ctx.rows, ctx.hidden, matrices[::2], matrices[1::2], strict=True):
            of_low = torch.mm(grad[:, part], b.t()).mul_(ctx.scale)
            of_matrices += [torch.mm(of_low.t(), flat), torch.mm(low.t(), grad[:, part])]
            if of_x is not None:
                of_x.addmm_(of_low, a)
        return None if of_x is None else of_x.view(ctx.shape), None, None, None, None, *of_matrices
