"""Exact dot products of int8 weights with int16 activations by ARM's ``sdot`` and ``smmla``, which only multiply bytes.

An activation is ``256 * high + low`` with two signed bytes. Each byte has its own sums, which are combined at the end. An *octet* is eight
consecutive inputs. A *quad* is a register with four of them for each of four columns.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import product
from typing import Final

from dcnr.compute.kernels.language import I8, I16, I32, Array, Index, Value, concatenate, intrinsic, target, zeros
from dcnr.compute.kernels.target import I8MM

OCTET: Final = 8
REGISTER_BYTES: Final = 16
_LANES: Final = 4
"""Number of int32 sums in a register."""
_BYTE_BITS: Final = 8
_SIGN: Final = 0x80
Octets = Iterable[list[Value]]
"""For each of some consecutive octets, the :func:`operands` of all columns."""


def split(x: Value, order: Sequence[int] = range(OCTET)) -> Value:
    """Returns int16 activations as the target multiplies them with bytes: of each octet the low bytes, then the high ones, in ``order``.

    Without byte dot products, they stay as they are. The high byte would overflow from 32,640 on, beyond the range of quantization.
    """
    if not target().byte_dots:
        return x
    lanes = product(range(0, x.lanes, OCTET), (0, 1), order)
    # A negative low byte borrows from the high one.
    signed = ((x + _SIGN) ^ _SIGN).view(I8)
    return signed.pick(2 * (first + index) + byte for first, byte, index in lanes).view(I16)


def interleave(first: Value, second: Value) -> list[Value]:
    """Returns two registers of bytes, in which the lanes of ``first`` and ``second`` alternate."""
    lanes = [lane // 2 + lane % 2 * first.lanes for lane in range(2 * first.lanes)]
    return [first.pick(half, second).view(I8) for half in (lanes[: first.lanes], lanes[first.lanes :])]


def operands(first: Value, second: Value, rows: int) -> list[Value]:
    """Returns the two registers with which :func:`multiply` multiplies ``rows`` rows by the two quads of an octet."""
    return interleave(first.view(I32), second.view(I32)) if _uses_smmla(rows) else [first, second]


def _uses_smmla(rows: int) -> bool:
    """``smmla`` does the work of two ``sdot``, but needs another shuffle of the weights, which one row does not repay."""
    return target().arm == I8MM and rows > 1


def multiply(octets: Octets, rows: Sequence[Array], first: Index = 0) -> list[Value]:
    """Returns each row's dot products with the columns as int32. ``rows``: from :func:`split`, and read from input ``first`` on."""
    sums: list[list[Value]] = []
    for number, weights in enumerate(octets):
        sums = sums or [[zeros(I32, _LANES)] * len(weights) for _ in rows]
        for row, row_sums in zip(rows, sums, strict=True):
            x = row.load(first + number * OCTET, OCTET).view(I32)
            for index, register in enumerate(weights):
                if _uses_smmla(len(rows)):
                    row_sums[index] = _accumulate("smmla", row_sums[index], register, x)
                    continue
                quad = index % 2
                for byte in (0, 1):
                    own, word = index - quad + byte, x.pick([2 * byte + quad] * _LANES)
                    row_sums[own] = _accumulate("sdot", row_sums[own], register, word)
    return [_totals(row_sums, len(rows)) for row_sums in sums]


def _accumulate(instruction: str, sums: Value, weights: Value, x: Value) -> Value:
    return intrinsic(f"aarch64.neon.{instruction}.v4i32.v16i8", I32, _LANES, sums, weights, x.view(I8))


def _totals(sums: Sequence[Value], rows: int) -> Value:
    """Combines the sums of both bytes. ``sdot`` has them in alternate registers, and ``smmla`` in alternate lanes."""
    totals = []
    for low, high in zip(sums[::2], sums[1::2], strict=True):
        if _uses_smmla(rows):
            low, high = low.pick(range(0, 2 * _LANES, 2), high), low.pick(range(1, 2 * _LANES, 2), high)
        totals.append(low + (high << _BYTE_BITS))
    return concatenate(totals)
