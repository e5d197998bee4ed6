"""The operations on weights and gradients whose bits depend on the library: initial values, sums and the optimizers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from dcnr.compute.training import numpy_arithmetic
from dcnr.compute.training.tensors import Array, Tensor
from dcnr.compute.training.update_rules import UpdateRule
from dcnr.ids import VNodeId
from dcnr.model.model import Model
from dcnr.model.node_type import ParameterSpec
from dcnr.model.recipe.recipe import Optimizer

OptimizerStep = Callable[[Mapping[str, Tensor], Mapping[str, Tensor], float], None]
"""A function of (parameters, gradients, learning rate) that updates the parameters in place. Both are by name, in the wide dtype."""


class Arithmetic(Protocol):
    """The interface of the modules :mod:`~dcnr.compute.training.torch_arithmetic` and :mod:`~dcnr.compute.training.numpy_arithmetic`."""

    def empty(self, shape: tuple[int, ...], dtype: str) -> Tensor: ...

    def from_bytes(self, data: memoryview, stored: str, shape: tuple[int, ...], dtype: str) -> Tensor:
        """Returns a new tensor of ``dtype`` with the values in ``data``, whose dtype is ``stored``."""

    def cast(self, tensor: Tensor, dtype: str) -> Tensor:
        """Returns the tensor itself if it has ``dtype``, and otherwise a converted copy."""

    def initial(self, spec: ParameterSpec, seed: int, vnode: VNodeId) -> Tensor: ...

    def is_finite(self, tensor: Tensor) -> bool: ...

    def sum_of_squares(self, tensors: Iterable[Tensor]) -> float: ...

    def row_squares(self, values: Array) -> Array:
        """Returns the float64 sum of squares of each row."""

    def integer_row_squares(self, numbers: Array) -> Array:
        """Returns the sum of squares of each row of floats that are integers, which it may overwrite."""

    def optimizer(self, slots: Mapping[UpdateRule, dict[str, Tensor]], chosen: Optimizer) -> OptimizerStep:
        """Returns the optimizer step of one VNode. ``slots``: the optimizer's state of each parameter, which it changes in place."""


def arithmetic_of(model: Model) -> Arithmetic:
    """Returns the arithmetic that trains a model. Only a model without an int8 base imports torch."""
    if model.int8_base:
        return numpy_arithmetic
    from dcnr.compute.training import torch_arithmetic

    return torch_arithmetic
