"""The weights of a VNode after one step, as microbatches read them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.quantization import QuantizedGradients, Quantizer
from dcnr.compute.training.tensors import Tensor


class PublishedWeights:
    """Read-only view of a VNode's weights and quantization scales, valid until they are changed in place. Threads can share it."""

    def __init__(
        self,
        weights: Mapping[str, Tensor],
        scales: Mapping[str, Tensor],
        quantizer: Quantizer | None,
        packed: Any = None,
    ) -> None:
        """``weights`` and ``scales`` are keyed by parameter. ``scales`` is empty unless gradients are quantized. A frozen VNode of an int8
        base has no ``weights``, but what its engine has ``packed``."""
        self.weights, self.scales, self.packed = weights, scales, packed
        self._quantizer = quantizer
        self._cast: dict[tuple[str, Any], Tensor] = {}

    def __call__(self, name: str, dtype: Any) -> Tensor:
        """Returns a parameter in the torch dtype of a kernel. It is cast once, for all microbatches and nodes."""
        parameter = self.weights[name]
        if parameter.dtype == dtype:
            return parameter
        if (name, dtype) not in self._cast:
            self._cast[name, dtype] = parameter.to(dtype)
        return self._cast[name, dtype]

    def gradients(self, step: int) -> Gradients:
        """Returns a new gradient accumulator for a step that reads these weights."""
        return Gradients() if self._quantizer is None else self.quantized_gradients(step)

    def quantized_gradients(self, step: int) -> QuantizedGradients:
        """Returns a new accumulator of quantized gradients. The recipe must quantize them."""
        assert self._quantizer is not None
        return self._quantizer.gradients(step, self.scales)
