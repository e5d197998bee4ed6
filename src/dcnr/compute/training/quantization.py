"""Quantization of gradients and weight updates to integers with a shared scale, so that their sums do not depend on the order.

A scale (``width`` in stored objects) is a power of two, so multiplying and dividing by it is exact. Each row of a matrix has its own.
Rounding is stochastic and unbiased, with random words that depend only on the seed, the step, the microbatch and the names.
It works on NumPy views of the tensors. Only sums, whose order matters, are left to the model's :class:`~dcnr.compute.training.arithmetic.Arithmetic`.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import numpy as np

from dcnr.compute.training import philox
from dcnr.compute.training.arithmetic import Arithmetic
from dcnr.compute.training.gradients import DeferredMatmul, Gradients, Term
from dcnr.compute.training.tensors import Array, Tensor
from dcnr.ids import VNodeId
from dcnr.model.recipe.recipe import Recipe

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

_Draw = Callable[[int, int], Array]
"""Function (first row, count) that returns the random words for the stochastic rounding of a chunk."""


def row_count(shape: Sequence[int]) -> int:
    """Returns the number of quantization scales of a tensor: one per row, or one for a vector."""
    return shape[0] if len(shape) > 1 else 1


class Quantizer:
    """Quantizes the gradients and weight updates of one VNode, and adapts its scales from step to step."""

    def __init__(
        self,
        recipe: Recipe,
        vnode: VNodeId,
        uses: Sequence[VNodeId],
        scales: Mapping[str, Tensor],
        arithmetic: Arithmetic,
    ) -> None:
        """``scales`` are the gradient scales by parameter, which are part of the VNode's state. 0 = no gradient has been seen yet."""
        self._recipe, self._vnode, self._scales, self._arithmetic = recipe, vnode, scales, arithmetic
        self._count = recipe.microbatches * max(len(uses), 1)

    def gradients(self, step: int, scales: Mapping[str, Tensor] | None = None) -> QuantizedGradients:
        """Returns a new accumulator of quantized gradients. ``scales``, if given, are an earlier step's and replace the newest ones."""
        return QuantizedGradients(
            scales={name: self._used(np.asarray(scale)) for name, scale in (scales or self._scales).items()},
            count=self._count,
            arithmetic=self._arithmetic,
            draw=lambda name, use, microbatch: philox.rounding(
                self._recipe.seed, self._vnode, name, use, step, microbatch
            ),
        )

    def _used(self, scale: Array) -> Array:
        """Returns the scales to quantize with: an unset scale is replaced by one that covers gradients up to 1."""
        first = math.ldexp(1.0, self._count.bit_length() - 31)
        return np.where(scale == 0.0, np.float32(first), scale)

    def update_scales(self, gradients: QuantizedGradients) -> None:
        """Chooses the next step's scales from the mean squares of this step's gradients."""
        for name, squares in gradients.mean_squares().items():
            if (chosen := _choose_scales(squares, self._recipe.gradient_bits)) is not None:
                scale = np.asarray(self._scales[name])
                largest = scale * _MAX_GROWTH
                bounded = np.minimum(chosen, largest)
                scale[:] = np.where(scale == 0.0, chosen, bounded)

    def publish(
        self, step: int, name: str, before: Tensor, after: Tensor, *, keep: bool = False
    ) -> QuantizedDelta | None:
        """Rounds new weights ``after``, in place, to ``before`` plus a quantized delta, unless not finite. ``keep``: return the delta."""
        old, change = _rows(before), _rows(after)
        change -= old
        squares = self._arithmetic.row_squares(change) / change.shape[1]
        finite, kept = np.isfinite(squares).all(), np.zeros(change.shape if keep else (0, 0), np.int32)
        scale = _choose_scales(squares, self._recipe.update_bits) if finite else None
        if scale is not None:
            draw = philox.rounding(self._recipe.seed, self._vnode, name, step)
            for rows, numbers in _quantize(change, scale, draw):
                if keep:
                    kept[rows] = numbers
                row_scales, rounded = scale[rows, None], change[rows]
                np.multiply(numbers, row_scales, out=rounded)
        change += old
        if not keep or not finite:
            return None
        return QuantizedDelta(
            numbers=smallest(kept), scale=np.ones(len(change), np.float32) if scale is None else scale
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class QuantizedDelta:
    """The quantized update of a parameter: integers [rows, columns], and the scale of each row."""

    numbers: Array
    scale: Array

    def apply(self, parameter: Tensor) -> None:
        """Adds the update to ``parameter`` (in the optimizer's dtype), with the same bits as :meth:`Quantizer.publish` on the updater."""
        old = _rows(parameter)
        for first in range(0, len(old), size := max(_CHUNK // old.shape[1], 1)):
            rows = slice(first, first + size)
            weights, numbers, row_scales = old[rows], self.numbers[rows].astype(old.dtype), self.scale[rows, None]
            weights += numbers * row_scales


class QuantizedGradients(Gradients):
    """Integer gradient accumulation for one VNode and step: the gradient of each microbatch and use is quantized once, and added."""

    def __init__(
        self,
        *,
        scales: Mapping[str, Array],
        count: int,
        arithmetic: Arithmetic,
        draw: Callable[[str, VNodeId, int], _Draw],
    ) -> None:
        """``count``: the number of gradients in each sum. ``draw`` gives the random words of (parameter, use, microbatch)."""
        super().__init__()
        self.scales, self._count, self._arithmetic, self._draw = scales, count, arithmetic, draw
        self.numbers: dict[str, Array] = {}
        """Sums of the quantized gradients by parameter, int32 [rows, columns]."""
        self.squares: dict[str, Array] = {}
        """Per-row sums of squares of the quantized gradients by parameter, int64 [rows], from which the next scales are chosen."""
        self._columns: dict[str, int] = {}
        self.forms: dict[str, tuple[tuple[int, ...], str]] = {}
        """Shape and dtype of each parameter's gradient before quantization."""
        self.finite = True
        most = (2**31 - 1) // count
        # The largest float32 that is not larger, because int32 must hold the sum.
        unused = max(most.bit_length() - 24, 0)
        self._most = float(most >> unused << unused)
        self._square_most = math.ldexp(1.0, 62 - count.bit_length())

    def keep(
        self, microbatch: int, use: VNodeId, name: str, dtype: Any, total: Tensor | None, terms: Sequence[Term]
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
            self.forms[name] = tuple(gradient.shape), f"float{8 * values.itemsize}"
            self.numbers[name] = np.zeros(values.shape, np.int32)
            self.squares[name] = np.zeros(len(values), np.int64)
        sums, squares = self.numbers[name], self.squares[name]
        # If an exception ends this halfway, the sum is of no use.
        finite, self.finite = self.finite, False
        with np.errstate(all="ignore"):
            for rows, numbers in _quantize(values, self.scales[name], self._draw(name, use, microbatch)):
                # Integers cannot tell NaN and infinity, and what a cast makes of them depends on the CPU.
                if not self._arithmetic.is_finite(values[rows]):
                    return
                sums[rows] += numbers.clip(-self._most, self._most, out=numbers).astype(np.int32)
                of_rows = self._arithmetic.integer_row_squares(numbers)
                squares[rows] += np.minimum(of_rows, self._square_most).astype(np.int64)
        self.finite = finite

    def include(self, other: QuantizedGradients) -> None:
        """Adds another accumulator's sums, which must be of other microbatches."""
        for name, numbers in other.numbers.items():
            self._include(name, other.forms[name], numbers, other.squares[name])
        self.finite &= other.finite

    def _include(self, name: str, form: tuple[tuple[int, ...], str], numbers: Array, squares: Array) -> None:
        self.forms[name] = form
        if name in self.numbers:
            self.numbers[name] += numbers
            self.squares[name] += squares
        else:
            self.numbers[name] = numbers.astype(np.int32)
            self.squares[name] = squares.copy()

    def shrink(self) -> None:
        """Converts the sums to the smallest integer dtype, to save memory. Nothing can be added afterwards."""
        self.numbers = {name: smallest(numbers) for name, numbers in self.numbers.items()}

    def total(self, uses: Iterable[VNodeId]) -> dict[str, Tensor]:
        """Returns each parameter's dequantized sum over all microbatches and uses, NaN if a gradient was not finite. Consumes the sums."""
        self.multiply()
        total: dict[str, Tensor] = {}
        while self.numbers:
            name, numbers = self.numbers.popitem()
            self._columns[name] = numbers.shape[1]
            total[name] = self._arithmetic.empty(*self.forms[name])
            values = _rows(total[name])
            values[:] = numbers if self.finite else math.nan
            values *= self.scales[name][:, None]
        return total

    def mean_squares(self) -> dict[str, Array]:
        """Returns the mean square of each row's gradients, by parameter; nothing if they were not finite. Call :meth:`total` first."""
        return {
            name: squares * np.square(self.scales[name], dtype=np.float64) / (self._count * self._columns[name])
            for name, squares in self.squares.items()
            if self.finite
        }


class SmallGradient(NamedTuple):
    """The float32 gradient [rows, columns] of the parameter ``name`` in one use, and its accumulator."""

    into: QuantizedGradients
    use: VNodeId
    name: str
    values: Array


def add_stacked(microbatch: int, gradients: Iterable[SmallGradient]) -> None:
    """Has the result of :meth:`QuantizedGradients.keep` for each gradient, but quantizes those of one shape a chunk at a time.

    With the hundreds of small matrices of LoRA adapters, calling NumPy takes longer than computing.
    """
    alike = defaultdict(list)
    for each in gradients:
        alike[each.values.shape, each.into._count].append(each)
    for (shape, _), members in alike.items():
        per_chunk = max(_CHUNK // math.prod(shape), 1)
        while stack := members[:per_chunk]:
            del members[:per_chunk]  # The integers of the next stack can take the memory of this one.
            if len(stack) == 1 or not _add_stack(microbatch, stack):
                for into, use, name, values in stack:
                    into._add(microbatch, use, name, values)


def _add_stack(microbatch: int, stack: Sequence[SmallGradient]) -> bool:
    """Quantizes gradients that fit into one chunk together, each with its own noise. Returns False, and adds nothing, unless all are finite."""
    noise = np.concatenate([into._draw(name, use, microbatch)(0, values.size) for into, use, name, values in stack])
    joint = QuantizedGradients(
        scales={"": np.concatenate([each.into.scales[each.name] for each in stack])},
        count=stack[0].into._count,
        arithmetic=stack[0].into._arithmetic,
        draw=lambda *_: lambda *_: noise,
    )
    joint._add(microbatch, stack[0].use, "", np.concatenate([each.values for each in stack]))
    if joint.finite:
        shape = len(stack), *stack[0].values.shape
        numbers, squares = joint.numbers[""].reshape(shape), joint.squares[""].reshape(shape[:2])
        for index, each in enumerate(stack):
            each.into._include(each.name, (each.values.shape, "float32"), numbers[index], squares[index])
    return joint.finite


def _combined_term(direct: Tensor | None, terms: Sequence[Term]) -> Term:
    """Returns one term for the whole gradient of a use: autograd's part (``direct``) plus the deferred ``terms``."""

    def term(_: Tensor | None, dtype: Any) -> Tensor:
        total = None if direct is None else direct.clone()
        for each in terms:
            total = each(total, dtype)
        assert total is not None
        return total

    return term


def smallest(numbers: Array) -> Array:
    """Returns the integers in the smallest dtype that holds them all."""
    low, high = int(numbers.min(initial=0)), int(numbers.max(initial=0))
    for dtype, limit in ((np.int8, 1 << 7), (np.int16, 1 << 15)):
        if -limit <= low and high < limit:
            return numbers.astype(dtype, copy=False)
    return numbers


def _rows(tensor: Tensor) -> Array:
    return np.asarray(tensor).reshape(row_count(tensor.shape), -1)


def _choose_scales(squares: Array, bits: int) -> Array | None:
    """Returns float32 power-of-two scales for rows with these mean squares; ``None`` if all are zero."""
    # Exactly rounded, so that it does not depend on an order either.
    whole = math.fsum(squares.tolist()) / len(squares)
    if whole == 0.0:
        return None
    # The exponent of a square, halved, is that of the power of two nearest to its root.
    step_per_rms = _RANGE / (2 ** (bits - 1) - 1)
    _, exponents = np.frexp(np.maximum(squares, whole * _MIN_ROW_SHARE) * (step_per_rms * step_per_rms))
    scales: Array = np.ldexp(np.float32(1.0), (exponents >> 1).clip(*_EXPONENTS))
    return scales


def _quantize(values: Array, scales: Array, draw: _Draw) -> Iterator[tuple[slice, Array]]:
    """Yields (rows, integers): ``values`` [rows, columns] quantized with stochastic rounding, in chunks that reuse one buffer.

    Chunks that are all zero are skipped: an embedding has a gradient only for the tokens of the microbatch.
    """
    count, columns = values.shape
    size = min(max(_CHUNK // columns, 1), count)
    inverse = 1.0 / scales.astype(values.dtype)[:, None]
    numbers, noise = np.empty((2, size, columns), values.dtype)
    for first in range(0, count, size):
        rows = slice(first, min(first + size, count))
        here = rows.stop - first
        if not (values[rows].max() or values[rows].min()):  # It is faster than `any`.
            continue
        chunk, factors, part, drawn = values[rows], inverse[rows], numbers[:here], noise[:here]
        np.multiply(chunk, factors, out=part)
        drawn[:] = draw(first, part.size).reshape(here, columns)
        # The noise lies between 2**-17 and 1 - 2**-17, so an integer stays as it is.
        drawn += 2**15 + 0.5
        drawn *= 1 / 2**16
        part += drawn
        yield rows, np.floor(part, out=part)
