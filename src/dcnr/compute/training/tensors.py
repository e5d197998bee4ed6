"""What torch tensors and NumPy arrays have in common, for the code that also runs in a process without torch."""

from __future__ import annotations

from typing import Any

import numpy as np

type Tensor = Any
"""A torch tensor or, with an int8 base, a NumPy array. Unless it has bfloat16, ``np.asarray`` views either without a copy."""
Array = np.ndarray[Any, Any]


def dtype_name(tensor: Tensor) -> str:
    return str(tensor.dtype).removeprefix("torch.")


def to_array(tensor: Tensor) -> Array:
    """Returns a tensor as an array: a view, or for bfloat16, which NumPy lacks, a float32 copy."""
    return np.asarray(tensor.float() if dtype_name(tensor) == "bfloat16" else tensor)


def view(tensor: Tensor) -> memoryview:
    """Returns a writable view of a contiguous tensor's bytes, without a copy. The view keeps the tensor's memory alive."""
    if not isinstance(tensor, np.ndarray):
        import torch

        assert tensor.is_contiguous(), "only contiguous tensors have a byte view"
        tensor = tensor.detach().reshape(-1).view(torch.uint8).numpy()
    data: memoryview = tensor.reshape(-1).view(np.uint8).data
    return data
