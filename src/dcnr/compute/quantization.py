"""Quantization of gradients and weight updates to integers with a shared scale, so that their sums do not depend on the order.

A scale (``width`` in stored objects) is a power of two, so multiplying and dividing by it is exact. Each row of a matrix has its own.
Rounding is stochastic and unbiased, with random words that depend only on the seed, the step, the microbatch and the names.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import torch
from torch import Tensor

from dcnr.compute import philox
from dcnr.compute.weight_gradients import DeferredMatmul, Gradients, Term
from dcnr.ids import VNodeId
from dcnr.session.recipe import Recipe

_RANGE: Final = 20.0
"""Range of values that quantized gradients cover with the recipe's bits, in multiples of their RMS. Larger ones take more bits."""
_MIN_ROW_SHARE: Final = 2.0**-16
"""Lower bound on the mean square from which a row's scale is chosen, as a fraction of the tensor's mean square."""
_MAX_GROWTH: Final = 4.0
"""Factor by which a quantization scale may grow per step, so that one large gradient does not make the next ones coarse."""
_EXPONENTS: Final = -100, 90
"""Range of the binary exponents of quantization scales. Within it, no scale, inverse or sum leaves the range of float32."""
_CHUNK: Final = 1 << 16
"""Number of elements that are quantized together, to stay in the cache. The random words depend on it, so it must never change."""

_Array = np.ndarray[Any, Any]
_Draw = Callable[[int, int], _Array]
"""Function (first row, count) that returns the random words for the stochastic rounding of a chunk."""


def row_count(shape: Sequence[int]) -> int:
    """Returns the number of quantization scales of a tensor: one per row, or one for a vector."""
    return shape[0] if len(shape) > 1 else 1


class Quantizer:
    """Quantizes the gradients and weight updates of one VNode, and adapts its scales from step to step."""

    def __init__(self, recipe: Recipe, vnode: VNodeId, uses: Sequence[VNodeId], scales: Mapping[str, Tensor]) -> None:
        """``scales`` are the gradient scales by parameter, which are part of the VNode's state. 0 = no gradient has been seen yet."""
        self._recipe, self._vnode, self._scales = recipe, vnode, scales
        self._count = recipe.microbatches * max(len(uses), 1)

    def gradients(self, step: int, scales: Mapping[str, Tensor] | None = None) -> QuantizedGradients:
        """Returns a new accumulator of quantized gradients. ``scales``, if given, are an earlier step's and replace the newest ones."""
        return QuantizedGradients(
            scales={name: self._used(scale) for name, scale in (scales or self._scales).items()},
            count=self._count,
            draw=lambda name, use, microbatch: philox.rounding(
                self._recipe.seed, self._vnode, name, use, step, microbatch
            ),
        )

    def _used(self, scale: Tensor) -> Tensor:
        """Returns the scales to quantize with: an unset scale is replaced by one that covers gradients up to 1."""
        first = math.ldexp(1.0, self._count.bit_length() - 31)
        return torch.where(scale == 0.0, first, scale)

    def update_scales(self, gradients: QuantizedGradients) -> None:
        """Chooses the next step's scales from the mean squares of this step's gradients."""
        for name, squares in gradients.mean_squares().items():
            if (chosen := _choose_scales(squares, self._recipe.gradient_bits)) is not None:
                scale = self._scales[name]
                torch.where(scale == 0.0, chosen, torch.minimum(chosen, scale * _MAX_GROWTH), out=scale)

    def publish(
        self, step: int, name: str, before: Tensor, after: Tensor, *, keep: bool = False
    ) -> QuantizedDelta | None:
        """Rounds new weights ``after``, in place, to ``before`` plus a quantized delta, unless not finite. ``keep``: return the delta."""
        old, change = _rows(before), _rows(after).sub_(_rows(before))
        squares = torch.linalg.vector_norm(change, dim=1, dtype=torch.float64).square_().numpy() / change.shape[1]
        finite, kept = np.isfinite(squares).all(), torch.zeros(change.shape if keep else (0, 0), dtype=torch.int32)
        scale = _choose_scales(squares, self._recipe.gradient_bits) if finite else None
        if scale is not None:
            draw = philox.rounding(self._recipe.seed, self._vnode, name, step)
            for rows, numbers in _quantize(change, scale, draw):
                if keep:
                    kept[rows].copy_(numbers)
                torch.mul(numbers, scale[rows].unsqueeze(1), out=change[rows])
        change.add_(old)
        if not keep or not finite:
            return None
        return QuantizedDelta(numbers=smallest(kept), scale=torch.ones(len(change)) if scale is None else scale)


@dataclass(frozen=True, slots=True, kw_only=True)
class QuantizedDelta:
    """The quantized update of a parameter: integers [rows, columns], and the scale of each row."""

    numbers: Tensor
    scale: Tensor

    def apply(self, parameter: Tensor) -> None:
        """Adds the update to ``parameter`` (in the optimizer's dtype), with the same bits as :meth:`Quantizer.publish` on the updater."""
        old = _rows(parameter)
        for first in range(0, len(old), size := max(_CHUNK // old.shape[1], 1)):
            rows = slice(first, first + size)
            old[rows].add_(self.numbers[rows].to(old.dtype).mul_(self.scale[rows].unsqueeze(1)))


class QuantizedGradients(Gradients):
    """Integer gradient accumulation for one VNode and step: the gradient of each microbatch and use is quantized once, and added."""

    def __init__(self, *, scales: Mapping[str, Tensor], count: int, draw: Callable[[str, VNodeId, int], _Draw]) -> None:
        """``count``: the number of gradients in each sum. ``draw`` gives the random words of (parameter, use, microbatch)."""
        super().__init__()
        self.scales, self._count, self._draw = scales, count, draw
        self.numbers: dict[str, Tensor] = {}
        """Sums of the quantized gradients by parameter, int32 [rows, columns]."""
        self.squares: dict[str, Tensor] = {}
        """Per-row sums of squares of the quantized gradients by parameter, int64 [rows], from which the next scales are chosen."""
        self._columns: dict[str, int] = {}
        self.forms: dict[str, tuple[torch.Size, torch.dtype]] = {}
        """Shape and dtype of each parameter's gradient before quantization."""
        self.finite = True
        most = (2**31 - 1) // count
        # The largest float32 that is not larger, because int32 must hold the sum.
        unused = max(most.bit_length() - 24, 0)
        self._most = most >> unused << unused
        self._square_most = math.ldexp(1.0, 62 - count.bit_length())

    def keep(
        self, microbatch: int, use: VNodeId, name: str, dtype: torch.dtype, total: Tensor | None, terms: Sequence[Term]
    ) -> None:
        if terms:
            self._wait(
                use, DeferredMatmul(microbatch=microbatch, name=name, dtype=dtype, term=_combined_term(total, terms))
            )
        elif total is not None:
            self._add(microbatch, use, name, total)

    def _multiply(self, use: VNodeId, product: DeferredMatmul) -> None:
        self._add(product.microbatch, use, product.name, product.term(None, product.dtype))

    def _add(self, microbatch: int, use: VNodeId, name: str, gradient: Tensor) -> None:
        values = _rows(gradient)
        if name not in self.numbers:
            self.forms[name] = gradient.shape, gradient.dtype
            self.numbers[name] = torch.zeros(values.shape, dtype=torch.int32)
            self.squares[name] = torch.zeros(len(values), dtype=torch.int64)
        sums, squares = self.numbers[name], self.squares[name]
        # If an exception ends this halfway, the sum is of no use.
        finite, self.finite = self.finite, False
        for rows, numbers in _quantize(values, self.scales[name], self._draw(name, use, microbatch)):
            # Integers cannot tell NaN and infinity. A sum is finite only if every term is.
            finite &= math.isfinite(values[rows].sum().item())
            numbers.clamp_(-self._most, self._most)
            sums[rows].add_(numbers.to(torch.int32))
            squares[rows].add_(numbers.square_().sum(1).clamp_(max=self._square_most).to(torch.int64))
        self.finite = finite

    def include(self, other: QuantizedGradients) -> None:
        """Adds another accumulator's sums, which must be of other microbatches."""
        for name, numbers in other.numbers.items():
            self.forms[name] = other.forms[name]
            if name in self.numbers:
                self.numbers[name].add_(numbers)
                self.squares[name].add_(other.squares[name])
            else:
                self.numbers[name] = numbers.to(torch.int32, copy=True)
                self.squares[name] = other.squares[name].clone()
        self.finite &= other.finite

    def shrink(self) -> None:
        """Converts the sums to the smallest integer dtype, to save memory. Nothing can be added afterwards."""
        self.numbers = {name: smallest(numbers) for name, numbers in self.numbers.items()}

    def total(self, uses: Iterable[VNodeId]) -> dict[str, Tensor]:
        """Returns each parameter's dequantized sum over all microbatches and uses, NaN if a gradient was not finite. Consumes the sums."""
        self.multiply()
        total: dict[str, Tensor] = {}
        while self.numbers:
            name, numbers = self.numbers.popitem()
            shape, dtype = self.forms[name]
            self._columns[name] = numbers.shape[1]
            total[name] = numbers.to(dtype).mul_(self.scales[name].unsqueeze(1)).view(shape)
            if not self.finite:
                total[name].fill_(math.nan)
        return total

    def mean_squares(self) -> dict[str, _Array]:
        """Returns the mean square of each row's gradients, by parameter; nothing if they were not finite. Call :meth:`total` first."""
        return {
            name: squares.numpy()
            * np.square(self.scales[name].numpy(), dtype=np.float64)
            / (self._count * self._columns[name])
            for name, squares in self.squares.items()
            if self.finite
        }


def _combined_term(direct: Tensor | None, terms: Sequence[Term]) -> Term:
    """Returns one term for the whole gradient of a use: autograd's part (``direct``) plus the deferred ``terms``."""

    def term(_: Tensor | None, dtype: torch.dtype) -> Tensor:
        total = None if direct is None else direct.clone()
        for each in terms:
            total = each(total, dtype)
        assert total is not None
        return total

    return term


def smallest(numbers: Tensor) -> Tensor:
    """Returns the integers in the smallest dtype that holds them all."""
    low, high = (int(end) for end in numbers.aminmax()) if numbers.numel() else (0, 0)
    for dtype in (torch.int8, torch.int16):
        if torch.iinfo(dtype).min <= low and high <= torch.iinfo(dtype).max:
            return numbers.to(dtype)
    return numbers


def _rows(tensor: Tensor) -> Tensor:
    return tensor.view(row_count(tensor.shape), -1)


def _choose_scales(squares: _Array, bits: int) -> Tensor | None:
    """Returns float32 power-of-two scales for rows with these mean squares; ``None`` if all are zero."""
    # Exactly rounded, so that it does not depend on an order either.
    whole = math.fsum(squares.tolist()) / len(squares)
    if whole == 0.0:
        return None
    # The exponent of a square, halved, is that of the power of two nearest to its root.
    step_per_rms = _RANGE / (2 ** (bits - 1) - 1)
    _, exponents = np.frexp(np.maximum(squares, whole * _MIN_ROW_SHARE) * step_per_rms**2)
    return torch.from_numpy(np.ldexp(np.float32(1.0), (exponents >> 1).clip(*_EXPONENTS)))


def _quantize(values: Tensor, scales: Tensor, draw: _Draw) -> Iterator[tuple[slice, Tensor]]:
    """Yields (rows, integers): ``values`` [rows, columns] quantized with stochastic rounding, in chunks that reuse one buffer.

    Chunks that are all zero are skipped: an embedding has a gradient only for the tokens of the microbatch.
    """
    count, columns = values.shape
    size = min(max(_CHUNK // columns, 1), count)
    inverse = scales.to(values.dtype).reciprocal().unsqueeze(1)
    numbers, noise = (torch.empty((size, columns), dtype=values.dtype) for _ in range(2))
    for first in range(0, count, size):
        rows = slice(first, min(first + size, count))
        here = rows.stop - first
        if not any(end.item() for end in values[rows].aminmax()):  # It takes a seventh of the time of Tensor.any.
            continue
        part = torch.mul(values[rows], inverse[rows], out=numbers[:here])
        drawn = noise[:here].copy_(torch.from_numpy(draw(first, part.numel())).view(here, columns))
        # The noise lies between 2**-17 and 1 - 2**-17, so an integer stays as it is.
        part.add_(drawn.add_(2.0**15 + 0.5), alpha=2.0**-16).floor_()
        yield rows, part
