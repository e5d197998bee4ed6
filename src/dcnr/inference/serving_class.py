"""Probes which kernels are batch-invariant on this machine, and derives the serving class: a hash of their results for fixed inputs."""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.inference.kernels import QUERY_ROWS, QUERY_ROWS_MOST, linear, rows

PRECISIONS: Final = ("fp16", "float32")
"""The precisions in which weights can be served. Everything else is computed in float32."""
_REVISION: Final = 1
"""Revision of the inference arithmetic. Raise it with every change of this package that can change a bit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kernels:
    """The kernels that a process uses. ``alone`` and ``tiled`` are for :func:`~.kernels.linear`, ``padded`` for :func:`~.kernels.rows`.

    Processes with the same ``serving_class`` give the same tokens for the same request. The number of threads is part of it, because it
    changes how long sums are split.
    """

    precision: str
    alone: bool
    padded: bool
    serving_class: str
    tiled: bool = False


@functools.cache
def find_kernels(precision: str) -> Kernels:
    """Finds the fastest batch-invariant kernels, in a tenth of a second. The precision is never changed, because memory is planned for it."""
    assert precision in PRECISIONS
    half = precision == "fp16"
    for padded, tiled in ((False, False), (True, False), (True, True)) if half else ((True, False),):
        try:
            if _batch_invariant(half, padded, tiled):
                digest = _digest(precision, alone=False, tiled=tiled)
                return Kernels(precision=precision, alone=False, padded=padded, tiled=tiled, serving_class=digest)
        except (RuntimeError, AttributeError):
            # Torch was built without the library.
            continue
    digest = _digest(precision, alone=True, tiled=half)
    return Kernels(precision=precision, alone=True, padded=False, tiled=half, serving_class=digest)


def _fixed(*shape: int) -> Tensor:
    """Returns a test input for kernels: numbers from -0.5 to 0.5 that are the same on all machines, and whose sums need rounding."""
    count = torch.Size(shape).numel()
    numbers = torch.arange(count, dtype=torch.int64) * 2654435761 % 16777213
    return (numbers.float() / 2**24 - 0.5).view(shape)


def _is_invariant(function: Callable[[Tensor], Tensor], x: Tensor, counts: tuple[int, ...]) -> bool:
    """Whether a row of the result [.., rows, ..] depends neither on the number of rows nor on its index."""
    results = [function(x.expand(*x.shape[:-2], count, -1).contiguous()) for count in counts]
    return all(torch.equal(result, results[0][..., :1, :].expand_as(result)) for result in results)


def _batch_invariant(half: bool, padded: bool, tiled: bool) -> bool:
    with torch.inference_mode():
        counts = tuple(rows(count, padded) for count in (1, 2, 4, 5, 7, 8, 16, 33, 130))
        for shape in ((520, 768), (128, 3072)):
            matmul = linear(_fixed(*shape), None, half=half, alone=False, tiled=tiled)
            if not _is_invariant(matmul, _fixed(1, shape[1]), counts):
                return False
        counts = (QUERY_ROWS, 2 * QUERY_ROWS, 5 * QUERY_ROWS, QUERY_ROWS_MOST)
        return all(
            _is_invariant(functools.partial(torch.bmm, mat2=_fixed(3, inner, outer)), _fixed(3, 1, inner), counts)
            for inner, outer in ((64, 192), (128, 448), (448, 64), (192, 128))
        )


def _digest(precision: str, *, alone: bool, tiled: bool) -> str:
    settings = f"{_REVISION} {precision} {alone} {torch.get_num_threads()}" + " tiled" * tiled
    digest = hashlib.sha256(settings.encode())
    with torch.inference_mode():
        for result in _results(precision == "fp16", alone, tiled):
            digest.update(result.contiguous().numpy().tobytes())
    return digest.hexdigest()[:12]


def _results(half: bool, alone: bool, tiled: bool) -> Iterator[Tensor]:
    """Yields the results of the decoder's operations for fixed inputs."""
    x = _fixed(6, 768)
    yield linear(_fixed(520, 768), _fixed(520), half=half, alone=alone, tiled=tiled)(x)
    queries = x.view(6, 12, 64).transpose(0, 1)
    yield (probabilities := torch.softmax(queries @ _fixed(12, 64, 192) * 9, -1))
    yield torch.bmm(probabilities, _fixed(12, 192, 64))
    yield functional.layer_norm(x, (768,))
    yield functional.rms_norm(x, (768,), None, 1e-6)
    for function in (functional.gelu, functional.silu, torch.tanh, torch.sigmoid):
        yield function(x * 9)
    yield functional.gelu(x * 9, approximate="tanh")
    turns = torch.view_as_complex(x.view(6, 384, 2))
    yield torch.view_as_real(turns * turns)
    angles = torch.arange(512, dtype=torch.float64)
    yield torch.stack([angles.cos(), angles.sin()]).float()
    yield x.logsumexp(1)
