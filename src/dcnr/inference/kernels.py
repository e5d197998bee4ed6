"""Batch-invariant kernels: their result for a row does not depend on the other rows.

A completion must not change with the rest of the batch, nor when its KV cache is recomputed in other prefill chunks. Libraries
choose their code by the number of rows, and each code rounds differently. What is known about torch 2.13 on x86 CPUs:

- fbgemm's matmul with fp16 weights has one result for all numbers of rows with AVX-512. With AVX2, whose tiles have 6 rows, a remainder
  of 1 or 2 rows has another one.
- oneDNN's matmul in float32 has one result from 2 rows on. That of MKL, which torch takes otherwise, depends on the number.
- MKL's batched matmuls, which attention uses, have one result for multiples of 6 rows up to 66. A matmul that is alone in its batch is
  divided otherwise by more than two threads.
- Functions such as ``exp`` have other code for what is left over at the end of a tensor, or of a thread's share of it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import torch
from torch import Tensor
from torch.nn import functional

Function = Callable[[Tensor], Tensor]

QUERY_ROWS: Final = 6
QUERY_ROWS_MOST: Final = 66
"""Attention gets a multiple of ``QUERY_ROWS`` query rows, and at most this many unless a single position has more."""
FP16_MAX: Final = 65504.0
"""The largest number in fp16."""
_VECTOR: Final = 32
"""Number of float32 elements that torch's SIMD loops take at a time: two AVX-512 registers. A remainder rounds differently."""
SINGLE_THREAD_ELEMENTS: Final = 16384
"""Largest number of elements for which torch computes an elementwise function in one thread."""

_TILE: Final = 1 << 19
"""Number of weights that are converted from fp16 at a time: as float32, they stay in the CPU's cache."""

_half: Any = torch.ops.quantized
_float: Any = torch.ops.mkldnn


def rows(count: int, padded: bool) -> int:
    """The number of rows, with padding, for a step of ``count`` tokens. ``padded``: whether this machine's kernels need padding."""
    return count + (0, 2, 1, 0, 0, 0)[count % 6] if padded else count


def linear(weight: Tensor, bias: Tensor | None, *, half: bool, alone: bool, tiled: bool = False) -> Function:
    """Returns a batch-invariant ``x @ weight.T + bias`` for float32 ``x`` [n, k], with fp16 weights if ``half`` and none overflows.

    ``alone``: compute row by row, where no kernel is batch-invariant. ``tiled``: convert fp16 weights tile by tile for the float32 kernel,
    on machines without fbgemm, such as ARM.
    """
    weight = weight.float().contiguous()
    bias = None if bias is None else bias.float()
    matmul = _by_rows if alone else _by_batch
    if not half or float(weight.abs().max()) > FP16_MAX:
        return lambda x: matmul(x, weight, bias)
    if not tiled:
        packed, fbgemm = _half.linear_prepack_fp16(weight, bias), _half.linear_dynamic_fp16
        return lambda x: fbgemm(x, packed)
    count = max(_VECTOR, _TILE // weight.shape[1] // _VECTOR * _VECTOR)
    tiles = torch.split(weight.half(), count)
    return _tiled(matmul, tiles, [None for _ in tiles] if bias is None else torch.split(bias, count))


def _tiled(matmul: Callable[..., Tensor], tiles: Sequence[Tensor], biases: Sequence[Tensor | None]) -> Function:
    return lambda x: torch.cat([matmul(x, tile.float(), bias) for tile, bias in zip(tiles, biases, strict=True)], dim=1)


def _by_rows(x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    return torch.cat([functional.linear(row, weight, bias) for row in torch.split(x, 1)])


def _by_batch(x: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    # A single row would have another result.
    padded = x if len(x) > 1 else x.expand(2, -1).contiguous()
    result: Tensor = _float._linear_pointwise(padded, weight, bias, "none", [], "")
    return result[: len(x)]


def elementwise(function: Function) -> Function:
    """Wraps an elementwise ``function`` of tensors [n, ..] so that an element's result does not depend on its index."""

    def whole(x: Tensor) -> Tensor:
        if x.numel() <= SINGLE_THREAD_ELEMENTS and x.shape[-1] % _VECTOR == 0:
            return function(x)
        width = x.shape[-1]
        x = functional.pad(x, (0, -width % _VECTOR)).contiguous()
        count = max(1, SINGLE_THREAD_ELEMENTS // x[0].numel())
        return torch.cat([function(part) for part in torch.split(x, count)])[..., :width].contiguous()

    return whole
