"""Weights that act as float32 tensors in torch, but stay in their files and dtypes until an operation reads a part of them."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from dcnr.compute.formats.weight_files import Array

_CHUNK_VALUES = 1 << 22
"""Number of a matrix's weights that are converted to float32 at a time."""


def as_tensor(array: Array) -> Tensor:
    """Returns a tensor that shares the memory of ``array``, in which ``uint16`` means bfloat16."""
    with warnings.catch_warnings(action="ignore"):  # Mapped files are read-only, and nothing writes to weights.
        tensor = torch.from_numpy(array)
    return tensor.view(torch.bfloat16) if tensor.dtype == torch.uint16 else tensor


class LazyWeight(Tensor):
    """A float32 tensor whose values ``load`` returns in any dtype. Views, such as one expert's rows, stay lazy. Use it under ``no_grad``."""

    load: Callable[[], Tensor]

    def __new__(cls, like: Tensor, load: Callable[[], Tensor] | None = None) -> LazyWeight:
        """``like``: a tensor of the same shape and strides, which without ``load`` also has the values."""
        weight = Tensor._make_wrapper_subclass(
            cls, like.shape, like.stride(), dtype=torch.float32, device=torch.device("cpu")
        )
        weight.load = load or (lambda: like)
        return weight

    @classmethod
    def __torch_dispatch__(cls, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:  # type: ignore[override]
        if func.is_view or func is torch.ops.aten.embedding.default:
            result = func(*tree_map_only(cls, lambda weight: weight.load(), args), **(kwargs or {}))
            return tree_map_only(Tensor, cls, result) if func.is_view else result.float()
        if func is torch.ops.aten.mm.default and not isinstance(args[0], cls):
            # Products that were kept until the end would lie between the freed chunks, and fragment the heap.
            step, product = max(1, _CHUNK_VALUES // len(args[1])), torch.empty(len(args[0]), args[1].shape[1])
            for chunk, part in zip(args[1].load().split(step, 1), torch.split(product, step, 1), strict=True):
                part.copy_(args[0] @ chunk.float())
            return product
        args, kwargs = tree_map_only(cls, lambda weight: weight.load().float(), (args, kwargs or {}))
        return func(*args, **kwargs)
