"""Fan-out of a tensor to several consumers, with a fixed order of gradient sums, so that placement does not change bits."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from dcnr.compute.training.backend import canonical


class _FanOut(torch.autograd.Function):
    """Copies a tensor for each consumer. Backward sums the consumers' gradients in their order."""

    @staticmethod
    def forward(ctx: Any, tensor: Tensor, crossing: tuple[bool, ...]) -> tuple[Tensor, ...]:
        ctx.set_materialize_grads(False)
        ctx.crossing = crossing
        source = canonical(tensor) if any(crossing) else tensor
        return tuple(source.view_as(source) for _ in crossing)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor | None) -> tuple[Tensor | None, None]:
        total: Tensor | None = None
        own = False
        for grad, crosses in zip(grads, ctx.crossing, strict=True):
            if grad is None:  # This consumer reaches no loss.
                continue
            term = canonical(grad) if crosses else grad
            if total is None:
                total = term
            else:
                total = total.add_(term) if own else total + term
                own = True
        return total, None


def fan_out(tensor: Tensor, crossing: tuple[bool, ...]) -> tuple[Tensor, ...]:
    """One copy of ``tensor`` (a view, no memory) per consumer, in the order in which their gradients are summed.

    ``crossing``: per consumer, whether it belongs to another kernel group; there the tensor and its gradient are made
    canonical (:func:`~dcnr.compute.training.backend.canonical`), as if they had been sent to another PNode. Autograd alone sums
    gradients in the order of execution, which differs between one segment and two.
    """
    if not tensor.requires_grad or not torch.is_grad_enabled():
        source = canonical(tensor) if any(crossing) else tensor
        return (source,) * len(crossing)
    if len(crossing) == 1 and not crossing[0]:
        return (tensor,)
    outputs: tuple[Tensor, ...] = _FanOut.apply(tensor, crossing)
    return outputs
