"""Initial weights and random masks as torch tensors, from the words of :mod:`dcnr.compute.training.philox`."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from dcnr.compute.training.philox import dropout_kept, stream
from dcnr.ids import VNodeId
from dcnr.model.node_type import ParameterSpec

_CHUNK = 1 << 20
"""Number of normal values that are computed together, which limits the temporary memory to a few times 8 MiB."""


def normal(
    *, seed: int, vnode: VNodeId, parameter: str, shape: tuple[int, ...], std: float, dtype: torch.dtype
) -> Tensor:
    """Normal(0, std) values by the method of Box and Muller (1958) on 53-bit uniforms, rounded once to ``dtype``."""
    values = torch.empty(shape, dtype=dtype)
    flat = values.view(-1)
    generator = stream("weights", seed, vnode, parameter)
    for first in range(0, flat.numel(), _CHUNK):
        count = min(_CHUNK, flat.numel() - first)
        raw = generator.random_raw(count + count % 2)
        uniform = (raw >> np.uint64(11)).astype(np.float64)
        radius = np.sqrt(-2.0 * np.log((uniform[0::2] + 1.0) * 2.0**-53))
        angle = uniform[1::2] * (2.0 * np.pi * 2.0**-53)
        pairs = np.stack([radius * np.cos(angle), radius * np.sin(angle)], axis=1).reshape(-1)[:count] * std
        flat[first : first + count].copy_(torch.from_numpy(pairs))
    return values


def initial(spec: ParameterSpec, *, seed: int, vnode: VNodeId, dtype: torch.dtype) -> Tensor:
    """The initial value of a parameter."""
    match spec.init:
        case "normal":
            return normal(seed=seed, vnode=vnode, parameter=spec.name, shape=spec.shape, std=spec.std, dtype=dtype)
        case "zeros":
            return torch.zeros(spec.shape, dtype=dtype)
        case "ones":
            return torch.ones(spec.shape, dtype=dtype)
        case other:
            raise AssertionError(other)


def dropout_mask(
    *, seed: int, vnode: VNodeId, step: int, first_row: int, shape: tuple[int, ...], rate: float, dtype: torch.dtype
) -> Tensor:
    """Returns a dropout mask [examples, ...] of 0 and 1 / (1 - rate)."""
    mask = torch.empty(shape, dtype=dtype)
    count = int(np.prod(shape[1:], dtype=np.int64))
    kept = np.empty((shape[0], count), dtype=np.bool_)
    for row in range(shape[0]):
        kept[row] = dropout_kept(seed=seed, vnode=vnode, step=step, row=first_row + row, count=count, rate=rate)
    mask.view(-1).copy_(torch.from_numpy(kept).view(-1))
    return mask.mul_(1.0 / (1.0 - rate))


def fixed_pattern(*, seed: int, length: int, rate: float) -> Tensor:
    """Returns a random mask [length, length], True with probability ``rate``. A shorter mask is a corner of a longer one."""
    mask = np.empty((length, length), dtype=np.bool_)
    threshold = np.uint32(int(rate * 2**32))
    for row in range(length):
        words = stream("mask", seed, row).random_raw((length + 1) // 2)
        np.less(words.view(np.uint32)[:length], threshold, out=mask[row])
    pattern = torch.empty((length, length), dtype=torch.bool)
    return pattern.copy_(torch.from_numpy(mask))
