"""Deferred weight gradients, as in zero-bubble pipelining (Qi et al., 2023).

The previous pipeline stage waits for the gradients of activations, but those of weights are needed only at the end of the step. So backward
keeps the two factors of each weight gradient, and the compute thread multiplies them when it is idle. The results are summed in the order
of microbatches, so the time of the computation does not change a bit.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import torch
from torch import Tensor
from torch.nn import functional
from torch.nn import grad as gradients

from dcnr.compute.training.gradients import Term

_Sizes = int | Sequence[int]
"""A convolution's stride, padding or dilation: one number for all axes, or one for each."""
_CONVOLUTION_GRADIENTS: Final[dict[int, tuple[Callable[..., Tensor], Callable[..., Tensor]]]] = {
    3: (gradients.conv1d_input, gradients.conv1d_weight),
    4: (gradients.conv2d_input, gradients.conv2d_weight),
}
"""Functions for a convolution's input gradient and weight gradient, by the number of the weight's axes."""


class DeferringFunctional:
    """A substitute for ``torch.nn.functional`` whose linear, embedding and convolution layers defer the gradients of watched weights.

    Each forward pass creates one. Other uses of a watched weight get their gradient from autograd.
    """

    def __init__(self) -> None:
        self._terms: dict[int, list[Term]] = {}
        self._parameters: set[int] = set()
        """Storage addresses of the parameters that this forward pass reads. One that is a deferred gradient's input must be copied."""

    def __getattr__(self, name: str) -> Any:
        return getattr(functional, name)

    def read(self, parameter: Tensor) -> None:
        """Registers a parameter, so that it is copied if it becomes a deferred factor. The caller must keep it as long as this object."""
        self._parameters.add(memory_of(parameter))

    def watch(self, weight: Tensor) -> list[Term]:
        """Defers a weight's gradients, and returns the list that backward puts them in. The caller must keep ``weight`` alive as long."""
        return self._terms.setdefault(id(weight), [])

    def linear(self, x: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
        terms = self._terms.get(id(weight))
        if terms is None:
            return functional.linear(x, weight, bias)
        if memory_of(x) in self._parameters:
            # An update may change the parameter before the product is computed.
            x = x.clone()
        made: Tensor = _Linear.apply(x, weight, bias, terms)
        return made

    def embedding(self, indexes: Tensor, weight: Tensor, *more: Any, **options: Any) -> Tensor:
        terms = self._terms.get(id(weight))
        if terms is None or more or options:
            return functional.embedding(indexes, weight, *more, **options)
        made: Tensor = _Embedding.apply(indexes, weight, terms)
        return made

    def conv1d(self, *given: Any, **options: Any) -> Tensor:
        return self._convolve(functional.conv1d, *given, **options)

    def conv2d(self, *given: Any, **options: Any) -> Tensor:
        return self._convolve(functional.conv2d, *given, **options)

    def _convolve(
        self,
        convolve: Callable[..., Tensor],
        input: Tensor,
        weight: Tensor,
        bias: Tensor | None = None,
        stride: _Sizes = 1,
        padding: _Sizes | str = 0,
        dilation: _Sizes = 1,
        groups: int = 1,
    ) -> Tensor:
        terms = self._terms.get(id(weight))
        # torch.nn.grad knows neither words for a padding nor an input without rows.
        if terms is None or isinstance(padding, str) or input.dim() != weight.dim():
            return convolve(input, weight, bias, stride, padding, dilation, groups)
        x = input.clone() if memory_of(input) in self._parameters else input
        settings = (stride, padding, dilation, groups)
        made: Tensor = _Convolution.apply(x, weight, bias, terms, convolve, settings)
        return made


def memory_of(tensor: Tensor) -> int:
    """The address of a tensor's memory, which its views share."""
    return tensor.untyped_storage().data_ptr()


class _Linear(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor, weight: Tensor, bias: Tensor | None, terms: list[Term]) -> Tensor:
        ctx.save_for_backward(x, weight)
        ctx.terms = terms
        return functional.linear(x, weight, bias)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, None, Tensor | None, None]:
        x, weight = ctx.saved_tensors
        needs_x, needs_weight, needs_bias, _ = ctx.needs_input_grad
        grad = grads[0]
        rows = grad.reshape(-1, grad.shape[-1])
        if needs_weight:
            # Detached, because the history of ``x`` would keep all earlier layers in memory.
            columns = x.detach().reshape(-1, x.shape[-1])

            def term(total: Tensor | None, dtype: torch.dtype) -> Tensor:
                if total is None:
                    return torch.mm(rows.t(), columns).to(dtype)
                if dtype == rows.dtype:
                    return total.addmm_(rows.t(), columns)
                return total.add_(torch.mm(rows.t(), columns))

            ctx.terms.append(term)
        return (
            torch.mm(rows, weight).view(x.shape) if needs_x else None,
            None,
            rows.sum(0) if needs_bias else None,
            None,
        )


class _Convolution(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any,
        x: Tensor,
        weight: Tensor,
        bias: Tensor | None,
        terms: list[Term],
        convolve: Callable[..., Tensor],
        settings: tuple[Any, ...],
    ) -> Tensor:
        ctx.save_for_backward(x, weight)
        ctx.terms, ctx.settings = terms, settings
        return convolve(x, weight, bias, *settings)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, None, Tensor | None, None, None, None]:
        x, weight = ctx.saved_tensors
        needs_x, needs_weight, needs_bias, *_ = ctx.needs_input_grad
        grad, settings = grads[0], ctx.settings
        of_x, of_weight = _CONVOLUTION_GRADIENTS[weight.dim()]
        if needs_weight:
            source, shape = x.detach(), weight.shape

            def term(total: Tensor | None, dtype: torch.dtype) -> Tensor:
                made = of_weight(source, shape, grad, *settings)
                return made.to(dtype) if total is None else total.add_(made)

            ctx.terms.append(term)
        return (
            of_x(x.shape, weight, grad, *settings) if needs_x else None,
            None,
            grad.sum((0, *range(2, grad.dim()))) if needs_bias else None,
            None,
            None,
            None,
        )


class _Embedding(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, indexes: Tensor, weight: Tensor, terms: list[Term]) -> Tensor:
        ctx.save_for_backward(indexes)
        ctx.shape = weight.shape
        ctx.terms = terms
        return functional.embedding(indexes, weight)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[None, None, None]:
        (indexes,) = ctx.saved_tensors
        shape, places, rows = ctx.shape, indexes.reshape(-1), grads[0].reshape(-1, ctx.shape[1])

        def term(total: Tensor | None, dtype: torch.dtype) -> Tensor:
            if total is None:
                total = rows.new_zeros(shape, dtype=dtype)
            return total.index_add_(0, places, rows.to(dtype))

        ctx.terms.append(term)
        return None, None, None
