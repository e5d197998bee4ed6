"""The torch implementation of :class:`dcnr.runtime.driver.ports.TensorBackend`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor

from dcnr.compute.training.tensors import view as view
from dcnr.errors import ComputeError

DTYPES: dict[str, torch.dtype] = {
    "float32": torch.float32,
    "float64": torch.float64,
    "bfloat16": torch.bfloat16,
    "int64": torch.int64,
    "int32": torch.int32,
    "bool": torch.bool,
    "uint8": torch.uint8,
}
"""Torch dtypes by their names in the protocol and in model files."""

NAMES: dict[torch.dtype, str] = {dtype: name for name, dtype in DTYPES.items()}

_SUM_CHUNK = 1 << 16
"""Number of elements converted to float64 at once. A chunk stays in the cache, which is eight times faster (measured)."""


class TorchBackend:
    """Allocates torch tensors and exposes their bytes, for code that must not import torch. Stateless."""

    def empty(self, shape: tuple[int, ...], dtype: str) -> Tensor:
        """A fresh, aligned, contiguous, uninitialised tensor. Raises :class:`ComputeError` for an unknown dtype."""
        if dtype not in DTYPES:
            raise ComputeError(f"unknown dtype {dtype!r}: one of {', '.join(DTYPES)}")
        return torch.empty(shape, dtype=DTYPES[dtype])

    def view(self, tensor: Any) -> memoryview:
        """The tensor's bytes, writable, without a copy; the tensor must be contiguous."""
        return view(tensor)


def canonical(tensor: Tensor) -> Tensor:
    """Returns the tensor contiguous from storage offset 0, the layout that every kernel group gets in every placement.

    With strided or shifted inputs, kernels use other code, which changes bits (measured). The strides of axes of length 1 are normalized
    too, because libraries check them. A tensor that is already canonical is not copied.
    """
    plain = tensor.storage_offset() == 0 and tensor.is_contiguous()
    # In a contiguous tensor only axes of length 1 can have other strides, and most tensors have no such axis.
    if plain and (1 not in tensor.shape or tensor.stride() == contiguous_strides(tensor.shape)):
        return tensor
    return tensor.new_empty(tensor.shape).copy_(tensor)


def sum_of_squares(tensors: Iterable[Tensor]) -> float:
    """Returns the float64 sum of squares of all elements, in tensor order and row-major: the clipping factor depends on that order."""
    total = 0.0
    wide = torch.empty(_SUM_CHUNK, dtype=torch.float64)
    for tensor in tensors:
        flat = canonical(tensor.detach().cpu()).view(-1)
        for first in range(0, flat.numel(), _SUM_CHUNK):
            part = flat[first : first + _SUM_CHUNK]
            terms = wide[: part.numel()].copy_(part)
            total += torch.dot(terms, terms).item()
    return total


def contiguous_strides(shape: Sequence[int]) -> tuple[int, ...]:
    """Row-major strides, as ``torch.empty`` gives them."""
    strides = [1] * len(shape)
    for axis in range(len(shape) - 2, -1, -1):
        strides[axis] = strides[axis + 1] * max(shape[axis + 1], 1)
    return tuple(strides)


def from_array(array: Any) -> Tensor:
    """Copy a numpy array into memory that torch allocated, because numpy's has another alignment."""
    return torch.empty(array.shape, dtype=DTYPES[array.dtype.name]).copy_(torch.from_numpy(array))
