"""The weights of a VNode after one step, as microbatches read them."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor

from dcnr.compute.quantization import Rounding, WholeGradients
from dcnr.compute.weight_gradients import Gradients


class Published:
    """It shares the memory of the tensors, and is valid until they are changed in place. Threads can share it."""

    def __init__(self, weights: Mapping[str, Tensor], widths: Mapping[str, Tensor], rounding: Rounding | None) -> None:
        """Both by parameter. ``widths``: of the gradients, if they are rounded."""
        # Unlike `detach`, this does not tell autograd when the original gets other memory and is changed there.
        self.weights = {name: tensor.data for name, tensor in weights.items()}
        self.widths = {name: tensor.data for name, tensor in widths.items()}
        self._rounding = rounding
        self._cast: dict[tuple[str, torch.dtype], Tensor] = {}

    def weight(self, name: str, dtype: torch.dtype) -> Tensor:
        """A parameter in the dtype of a kernel. It is cast once, for all microbatches and nodes."""
        parameter = self.weights[name]
        if parameter.dtype == dtype:
            return parameter
        if (name, dtype) not in self._cast:
            self._cast[name, dtype] = parameter.to(dtype)
        return self._cast[name, dtype]

    def gradients(self, step: int) -> Gradients:
        """New sums for microbatches of a step that reads these weights."""
        return Gradients() if self._rounding is None else self.whole_gradients(step)

    def whole_gradients(self, step: int) -> WholeGradients:
        """The same, if gradients are rounded."""
        assert self._rounding is not None
        return self._rounding.gradients(step, self.widths)
