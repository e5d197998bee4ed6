"""Floating-point functions for kernels, built only from operations that IEEE 754 defines exactly. No math library is called."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Sequence
from typing import Final

from dcnr.compute.kernels.language import (
    BF16,
    F16,
    F32,
    F64,
    I8,
    I16,
    I32,
    I64,
    LANES,
    Array,
    Value,
    Variable,
    constant,
    intrinsic,
    select,
    target,
    vector,
    zeros,
)

INT16_RANGE: Final = 32_000.0
"""The magnitude to which values are scaled for int16, with room for rounding."""
LEAST_SCALE: Final = 1e-18
"""Lower bound of quantization scales. It keeps zero out of divisions, and the product of two scales a normal number."""
_ROUND: Final = 1.5 * 2**23
"""Adding this to a float32 leaves the nearest integer in the low bits."""
_LN2_HIGH: Final = 355 / 512
"""The first bits of ln 2, whose products with small integers are exact."""
_LN2: Final = 0.6931471805599453
_SQRT_HALF_BITS: Final = 0x3F3504F3
_EXP_RANGE: Final = (-60.0, 80.0)
_ERFC: Final = (0.3275911, (1.061405429, -1.453152027, 1.421413741, -0.284496736, 0.254829592, 0.0))
"""Abramowitz and Stegun, formula 7.1.26, whose error is below 1.5e-7."""
_MANTISSA_BITS: Final = 23
_WITHOUT_SIGN: Final = 0x7FFFFFFF
"""Mask of all bits of a float32 but its sign."""


def at_least(x: Value, bound: Value | float) -> Value:
    """The larger of two values. A NaN in ``x`` stays."""
    return select(x < bound, bound, x)


def at_most(x: Value, bound: Value | float) -> Value:
    return select(x > bound, bound, x)


def fold(x: Value, combine: Callable[[Value, Value], Value] = operator.add) -> Value:
    """Reduces a vector to a scalar in a fixed order: its halves are combined until one lane is left."""
    while x.lanes > 2:
        half = x.lanes // 2
        x = combine(x.pick(range(half)), x.pick(range(half, 2 * half)))
    return combine(x[0], x[1])


def total(x: Array, term: Callable[[Value], Value]) -> Value:
    """The sum of ``term(at)`` over the chunks of ``x``, in a fixed order."""
    sums = Variable(zeros())
    for at in x.chunks():
        sums.add(term(at))
    return fold(sums.get())


def dot(a: Array, b: Array) -> Value:
    return total(a, lambda at: a.read(at) * b.read(at))


def largest(x: Array) -> Value:
    """The largest element of ``x``."""
    found = Variable(constant(-math.inf, F32).splat(LANES))
    for at in x.chunks():
        found.set(at_least(found.get(), select(x.inside(at), x.read(at), -math.inf)))
    return fold(found.get(), at_least)


def largest_magnitude(x: Array, term: Callable[[Value], Value]) -> Value:
    """The largest absolute value of ``term(at)`` over the chunks of ``x``. Bits are compared as integers, so that a NaN wins."""
    found = Variable(zeros(I32))
    for at in x.chunks():
        found.set(at_least(found.get(), term(at).view(I32) & _WITHOUT_SIGN))
    return fold(found.get(), at_least).view(F32)


def sqrt(x: Value) -> Value:
    return intrinsic("sqrt.f32", F32, 1, x)


def square(x: Value) -> Value:
    return x * x


def magnitude(x: Value) -> Value:
    return (x.view(I32) & _WITHOUT_SIGN).view(F32)


def look_up(table: Sequence[int], codes: Value) -> Value:
    """Returns the entries for a register of int16 ``codes`` from a table of 16 unsigned bytes, of which the first is 0."""
    assert table[0] == 0, "the high byte of each code selects it"
    if shuffle := target().byte_shuffle:
        indexes = codes.view(I8)
        entries = vector(list(table) * (indexes.lanes // len(table)), I8)
        return intrinsic(shuffle, I8, indexes.lanes, entries, indexes).view(I16)
    found = [constant(entry, I16) for entry in table]
    for bit in (1, 2, 4, 8):
        clear = (codes & bit).equals(0)
        found = [select(clear, low, high) for low, high in zip(found[::2], found[1::2], strict=True)]
    return found[0]


def int16_scale(magnitude: Value) -> Value:
    """The quantization scale that maps ``magnitude`` to :data:`INT16_RANGE`."""
    return at_least(magnitude / INT16_RANGE, LEAST_SCALE)


def to_int16(x: Value) -> Value:
    """Rounds to the nearest integer, ties to even."""
    return (x + _ROUND).view(I32).cast("trunc", I16)


def _polynomial(x: Value, coefficients: Sequence[float]) -> Value:
    result = constant(coefficients[0], F32)
    for coefficient in coefficients[1:]:
        result = result * x + coefficient
    return result


def exp(x: Value) -> Value:
    """e to the power of ``x``, within 3e-7 of its size: a power of two times a Taylor polynomial. It is 0 below -60, and saturates at 80."""
    least, most = _EXP_RANGE
    clamped = at_most(at_least(x, least), most)
    shifted = clamped * (1 / _LN2) + _ROUND
    power = shifted - _ROUND
    rest = clamped - power * _LN2_HIGH - power * (_LN2 - _LN2_HIGH)
    series = _polynomial(rest, [1 / math.factorial(order) for order in range(6, -1, -1)])
    return select(x < least, 0.0, series * ((shifted.view(I32) + 127) << _MANTISSA_BITS).view(F32))


def log(x: Value) -> Value:
    """The natural logarithm of a positive normal number: its binary exponent, and the series of 2 artanh for the rest. A NaN stays."""
    exponent = (x.view(I32) - _SQRT_HALF_BITS) >> _MANTISSA_BITS
    rest = (x.view(I32) - (exponent << _MANTISSA_BITS)).view(F32)
    ratio = (rest - 1.0) / (rest + 1.0)
    series = ratio * _polynomial(square(ratio), [2 / order for order in range(9, 0, -2)])
    return exponent.cast("sitofp", F32) * _LN2 + series + 0.0 * x


def sigmoid(x: Value) -> Value:
    return select(x < _EXP_RANGE[0], 0.0, 1.0 / (1.0 + exp(0.0 - x)))


def normal_cdf(x: Value) -> Value:
    step, coefficients = _ERFC
    z = select(x < 0.0, 0.0 - x, x) * math.sqrt(0.5)
    tail = 0.5 * _polynomial(1.0 / (1.0 + step * z), coefficients) * exp(0.0 - z * z)
    return select(x < 0.0, tail, 1.0 - tail)


def widen(x: Value) -> Value:
    """Converts finite fp16 and bfloat16 values to float32, exactly."""
    if x.kind == BF16:
        return (x.view(I16).cast("zext", I32) << 16).view(F32)
    if x.kind != F16:
        return x
    if target().fma:
        return x.cast("fpext", F32)
    bits = x.view(I16).cast("zext", I32)
    magnitude = bits & 0x7FFF
    normal, subnormal = ((magnitude << 13) + (112 << 23)).view(F32), magnitude.cast("sitofp", F32) * 2.0**-24
    return (select(magnitude < 0x400, subnormal, normal).view(I32) | (bits & 0x8000) << 16).view(F32)


def fma(a: Value, b: Value, c: Value) -> Value:
    """``a * b + c`` for float32 vectors, rounded once. Without the instruction, the float64 sum is rounded to odd, which makes the second
    rounding harmless (Boldo and Melquiond, 2008)."""
    if target().fma:
        return intrinsic(f"fma.v{a.lanes}f32", F32, a.lanes, a, b, c)
    product, addend = a.cast("fpext", F64) * b.cast("fpext", F64), c.cast("fpext", F64)
    rounded = product + addend
    part = rounded - product
    # Knuth's error of the sum, with the sign that says whether the exact sum is further from zero.
    beyond = ((product - (rounded - part)) + (addend - part)) * rounded
    too_far, inexact = beyond < 0.0, (beyond < 0.0) | (beyond > 0.0)
    odd = (rounded.view(I64) + too_far.cast("sext", I64)) | inexact.cast("zext", I64)
    return odd.view(F64).cast("fptrunc", F32)
