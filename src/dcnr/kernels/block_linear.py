"""The kernels of a linear layer whose matrix has a quantized GGUF type (:mod:`dcnr.kernels.block_layout`).

The sum of a block's integer products, times their subscales, is exact in int32: a subscale times a level is at most 4,096, and a span of
activations has a Euclidean length of at most 32,000, so the Cauchy-Schwarz inequality bounds it. Therefore a few tokens can read the
packed codes directly, and more tokens a tile of unpacked ones, with the same bits.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from itertools import chain
from typing import Final

from dcnr.kernels.arithmetic import at_least, at_most, fma, fold, int16_scale, largest_magnitude, sqrt, square, to_int16
from dcnr.kernels.binding import Kernel, blocks, kernel
from dcnr.kernels.block_layout import CHUNK, ROWS, PackedBlock
from dcnr.kernels.dots import Prefetcher, RegisterSums, cases, dots, most_rows, registers_per_row, row_word
from dcnr.kernels.language import (
    F32,
    I16,
    I32,
    LANES,
    Array,
    Index,
    Value,
    Variable,
    concatenate,
    constant,
    loop,
    repeat,
    scratch,
    select,
    target,
    when,
    zeros,
)
from dcnr.kernels.linear import PLANES
from dcnr.model.tensor_types import TensorType
from dcnr.model.weight_formats import PANEL

SPAN: Final = 256
"""Number of inputs that are unpacked together: the largest block."""
_SMALL_GROUP: Final = 16
"""Number of weights that share a subscale in Q6_K. In all other types, a whole chunk does."""
SUMS: Final = SPAN // _SMALL_GROUP + SPAN // CHUNK
"""Number of sums of a span's activations: one for every 16, and then one for every 32."""
_TOKENS: Final = 264
"""Number of tokens that use a tile before it is made again. It does not influence the result."""
_PREFETCH_BYTES: Final = 1536
"""Distance at which each plane is prefetched."""
assert CHUNK == LANES


@kernel(
    units="rows",
    cost=lambda sizes: 40 * sizes["width"],
    requires=lambda sizes: sizes["spans"] == blocks(sizes["width"], SPAN) and sizes["width"] % CHUNK == 0,
    x="f32[rows, width]",
    y=f"out i16[spans, rows, {SPAN}]",
    sums=f"out f32[spans, rows, {SUMS}]",
    scales="out f32[rows]",
)
def quantize(first: Value, end: Value, x: Array, y: Array, sums: Array, scales: Array) -> None:
    """Rounds rows to int16, with the scale that gives the longest span of each a Euclidean length of 32,000. ``sums``: see :data:`SUMS`."""
    for row in loop(first, end):
        source = x[row]
        unit = int16_scale(largest_magnitude(source, source.read))  # Squares of the unscaled row could overflow.
        longest, factor = Variable(constant(0.0, F32)), 1.0 / unit
        for span in loop(0, y.size(0)):
            squares = Variable(zeros())
            for at in loop(span * SPAN, at_most((span + 1) * SPAN, x.size(1)), CHUNK):
                squares.add(square(source.load(at, CHUNK) * factor))
            longest.set(at_least(fold(squares.get()), longest.get()))
        scale = at_least(unit * int16_scale(sqrt(longest.get())), unit)
        scales.store(row, scale)
        factor = 1.0 / scale
        for at in source.chunks():
            span, chunk = at // SPAN, at % SPAN // CHUNK
            rounded = to_int16(source.load(at, CHUNK) * factor)
            y[span, row].store(chunk * CHUNK, rounded)
            halves = range(_SMALL_GROUP), range(_SMALL_GROUP, CHUNK)
            low, high = (fold(rounded.pick(half).cast("sext", I32)) for half in halves)
            for index, total in ((2 * chunk, low), (2 * chunk + 1, high), (SPAN // _SMALL_GROUP + chunk, low + high)):
                sums[span, row].store(index, total.cast("sitofp", F32))


@cache
def matmul(kind: TensorType) -> Kernel:
    """Returns the kernel ``y = x @ weights.T + bias`` for a tensor type, and rows from :func:`quantize`. A unit is a panel of outputs."""

    @kernel(
        units="panels",
        cost=lambda sizes: sizes["blocks"] * kind.block * sizes["outputs"],
        requires=lambda sizes: (
            (sizes["panels"], sizes["spans"])
            == (blocks(sizes["outputs"], PANEL), blocks(sizes["blocks"] * kind.block, SPAN))
        ),
        x=f"i16[spans, rows, {SPAN}]",
        sums=f"f32[spans, rows, {SUMS}]",
        scales="f32[rows]",
        weights=f"i8[{PLANES}, panels, blocks, {ROWS * kind.packed_block_bytes}]",
        bias=f"f32[panels, {PANEL}]",
        y="out f32[rows, outputs]",
    )
    def block_matmul(
        first: Value, end: Value, x: Array, sums: Array, scales: Array, weights: Array, bias: Array, y: Array
    ) -> None:
        totals = scratch(F32, _TOKENS, PANEL)
        for top in loop(0, y.size(0), _TOKENS):
            rows = at_most(y.size(0) - top, _TOKENS)
            for panel in loop(first, end):
                for row in loop(0, rows):
                    totals[row].store(0, zeros())
                for span in loop(0, x.size(0)):
                    start = PackedBlock(kind, weights, panel, span * (SPAN // kind.block))
                    count = at_most(weights.size(2) - start.index, SPAN // kind.block)
                    operands = start, count, x[span].rows(top, top + rows), sums[span].rows(top, top + rows), totals
                    with when(rows <= _few(kind)):
                        _add_few_rows(*operands)
                    with when(rows > _few(kind)):
                        _add_rows(*operands)
                for row in loop(0, rows):
                    result = totals[row].load(0, PANEL) * scales.load(top + row) + bias[panel].load(0, PANEL)
                    y[top + row].write(panel * PANEL, result)

    return block_matmul


def _has_nibbles(kind: TensorType) -> bool:
    """Whether a type's levels are its 4-bit codes, which are the cheapest to unpack."""
    return kind.bits == 4 and not kind.codebook


def _few(kind: TensorType) -> int:
    """Returns the number of tokens up to which a tile of unpacked weights does not pay."""
    return 4 if _has_nibbles(kind) else 2


def _add_few_rows(first: PackedBlock, count: Value, x: Array, sums: Array, totals: Array) -> None:
    """Adds the products of a few tokens with the ``count`` blocks of a span to ``totals``. The codes are unpacked in registers."""
    kind, rows, chunks = first.kind, x.size(0), first.kind.block // CHUNK
    chunk_bytes, products = ROWS * kind.packed_block_bytes // chunks, scratch(I32, _few(kind), PANEL)
    for index in loop(0, count):
        block = replace(first, index=first.index + index)
        for height in cases(rows, range(1, _few(kind) + 1)):
            for line in range(height):
                products[line].store(0, zeros(I32))
            for chunk in loop(0, chunks):
                block.prefetch(_PREFETCH_BYTES + chunk * chunk_bytes, chunk_bytes)
                inputs = [Array(x[line].address(index * kind.block + chunk * CHUNK), I16, ()) for line in range(height)]
                for number in range(CHUNK // kind.group):
                    group = chunk * (CHUNK // kind.group) + number
                    for line, product in enumerate(_group_products(block, chunk, number, inputs)):
                        if kind.zero_point:
                            product -= _sum_of(kind, sums[line], index, group).cast("fptosi", I32) * kind.zero_point
                        if kind.subscales:
                            product *= block.subscales(group)
                        products[line].store(0, products[line].load(0, PANEL) + product)
        factors = _factors(block)
        for row in loop(0, rows):
            _add_block(kind, totals[row], products[row].load(0, PANEL).cast("sitofp", F32), factors, sums[row], index)


def _group_products(block: PackedBlock, chunk: Value, number: int, rows: Sequence[Array]) -> list[Value]:
    """Returns, for each token's chunk in ``rows``, its dot products with the levels of that chunk's group ``number``, as int32 [PANEL]."""
    kind, columns, registers = block.kind, target().vector_bytes // 4, registers_per_row(len(rows))
    steps = range(number * kind.group // 2, (number + 1) * kind.group // 2)
    # A word's inner nibbles are only masked, and their sums are shifted afterwards, as in Horner's method. That saves an instruction each.
    raised = {step: (0, 4, 8, 0)[step % 4] if _has_nibbles(kind) else 0 for step in steps}
    results: list[list[Value]] = [[] for _ in rows]
    for first in range(0, PANEL, registers * columns):
        sums = [[RegisterSums(I32) for _ in range(registers)] for _ in rows]
        for bits in sorted(set(raised.values()), reverse=True):
            for step in (step for step in steps if raised[step] == bits):
                levels = [block.levels(chunk, step, first + at * columns, bits) for at in range(registers)]
                for row, row_sums in zip(rows, sums, strict=True):
                    word = row_word(row, step)
                    for part, register in zip(levels, row_sums, strict=True):
                        register.add(part, word)
            if bits:
                for register in chain(*sums):
                    register.shift_down(4)
        for result, row_sums in zip(results, sums, strict=True):
            result += (register.totals() for register in row_sums)
    return [concatenate(result) for result in results]


def _add_rows(first: PackedBlock, count: Value, x: Array, sums: Array, totals: Array) -> None:
    """Adds the products of several tokens with the ``count`` blocks of a span to ``totals``, through a tile of int16 weights."""
    kind, rows, height = first.kind, x.size(0), most_rows()
    per_span = SPAN // kind.block
    rounds = kind.block // (2 * PLANES)
    fields = 2 + kind.subscales if kind.has_offset else 1  # As many as `_factors` returns.
    tile, factors = scratch(I16, per_span, PLANES, rounds, 2 * PANEL), scratch(F32, per_span, fields, PANEL)
    for index in loop(0, count):
        block = replace(first, index=first.index + index)
        _unpack(block, tile[index])
        for field, factor in enumerate(_factors(block)):
            factors[index, field].store(0, factor)
    # The next span is prefetched evenly while this one is multiplied.
    all_rounds, following = (rows + (height - 1)) // height * rounds, first.weights[0, first.panel, first.index + count]
    pace = (all_rounds + (ROWS * kind.packed_block_bytes - 1)) // all_rounds
    prefetcher = Prefetcher(Variable(following.pointer), pace, first.weights.step)
    products, done = scratch(F32, height, PANEL), Variable(constant(0))
    with repeat(lambda: done.get() < rows):
        row = done.get()
        taken = select(rows - row < height, at_most(rows - row, 4), height)
        for index in loop(0, count):
            for lines in cases(taken, sorted({1, 2, 3, 4, height})):
                starts = [Array(x[row + line].address(index * kind.block), I16, ()) for line in range(lines)]
                for line, product in enumerate(dots(tile[index], starts, kind.block, prefetcher)):
                    products[line].store(0, product)
            for at in loop(0, taken):
                stored = [factors[index, field].load(0, PANEL) for field in range(fields)]
                _add_block(kind, totals[row + at], products[at].load(0, PANEL), stored, sums[row + at], index)
        done.add(taken)


def _unpack(block: PackedBlock, tile: Array) -> None:
    """Writes a block's levels, without their zero point and times their subscales, to ``tile``, as the planes of a panel of int16."""
    kind = block.kind
    for chunk in loop(0, kind.block // CHUNK):
        for step, pairs in enumerate(block.pairs(chunk)):
            if kind.subscales and 2 * step % kind.group == 0:
                subscales = block.subscales((chunk * CHUNK + 2 * step) // kind.group, I16)
                subscales = subscales.pick(lane // 2 for lane in range(2 * PANEL))
            place = tile[step % PLANES, chunk * (CHUNK // (2 * PLANES)) + step // PLANES]
            place.store(0, pairs * subscales if kind.subscales else pairs)


def _factors(block: PackedBlock) -> list[Value]:
    """Returns a block's scales, and if it has them, its offsets and the suboffsets of each group, all as float32 [PANEL]."""
    if not block.kind.has_offset:
        return [block.scales()]
    return [block.scales(), block.offsets(), *map(block.suboffsets, range(block.kind.subscales))]


def _sum_of(kind: TensorType, sums: Array, index: Value, group: Index) -> Value:
    """Returns the sum of the activations that meet a group of block number ``index`` of a span."""
    first = 0 if kind.group == _SMALL_GROUP else SPAN // _SMALL_GROUP
    return sums.load(first + index * (kind.block // kind.group) + group)


def _add_block(
    kind: TensorType, total: Array, products: Value, factors: Sequence[Value], sums: Array, index: Value
) -> None:
    """Adds one token's integer ``products`` with a block, times the scales, and the offsets' share, to ``total``."""
    result = products * factors[0]
    if kind.has_offset:
        weighted = zeros() if kind.subscales else _sum_of(kind, sums, index, 0)
        for group, suboffsets in enumerate(factors[2:]):
            # The product is exact in float32, so FMA gives the same bits as the two operations.
            own = _sum_of(kind, sums, index, group).splat(PANEL)
            weighted = fma(suboffsets, own, weighted) if target().fma else suboffsets * own + weighted
        result += weighted * factors[1]
    total.store(0, total.load(0, PANEL) + result)
