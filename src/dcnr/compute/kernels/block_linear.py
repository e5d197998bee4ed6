"""The kernels of a linear layer whose matrix has a quantized GGUF type (:mod:`dcnr.compute.kernels.block_layout`).

The sum of a block's integer products, times their subscales, is exact in int32: a subscale times a level is at most 4,096, and a span of
activations has a Euclidean length of at most 32,000, so the Cauchy-Schwarz inequality bounds it. Therefore a few tokens can read the
packed codes directly, and more tokens a tile of unpacked ones, with the same bits.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from typing import Final

from dcnr.compute.kernels import byte_dots
from dcnr.compute.kernels.arithmetic import (
    at_least,
    at_most,
    fma,
    fold,
    int16_scale,
    largest_magnitude,
    sqrt,
    square,
    to_int16,
)
from dcnr.compute.kernels.binding import Kernel, blocks, kernel
from dcnr.compute.kernels.block_layout import CHUNK, OCTET_ORDER, ROWS, PackedBlock, Steps, has_nibbles
from dcnr.compute.kernels.dots import RegisterSums, add_step, cases, most_rows, registers_per_row, row_tiles
from dcnr.compute.kernels.language import (
    F32,
    I8,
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
    moved,
    prefetch,
    scratch,
    target,
    when,
    zeros,
)
from dcnr.model.tensor_types import TensorType
from dcnr.model.weight_formats import PANEL, PLANES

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
_UNSCALED_TOKENS: Final = 2
"""Number of tokens up to which it is cheaper to apply zero point and subscales to their sums than to the levels."""
_REGISTERS: Final = 2
"""Number of registers with sums of each token, if there are more tokens."""
_ROUND: Final = 4
"""Number of a tile's steps between two prefetches."""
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
            y[span, row].store(chunk * CHUNK, byte_dots.split(rounded, OCTET_ORDER))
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


def _few(kind: TensorType) -> int:
    """Returns the number of tokens up to which codes are unpacked in registers. Each number has its own code, which takes time to compile."""
    return most_rows() if kind.name == "Q4_K" else 4


def _add_few_rows(first: PackedBlock, count: Value, x: Array, sums: Array, totals: Array) -> None:
    """Adds the products of a few tokens with the ``count`` blocks of a span to ``totals``. The codes are unpacked in registers."""
    kind, rows, products = first.kind, x.size(0), scratch(I32, _few(first.kind), PANEL)
    for index in loop(0, count):
        block = replace(first, index=first.index + index)
        for height in cases(rows, range(1, _few(kind) + 1)):
            inputs = _inputs(x, height, index * kind.block)
            if target().byte_dots:
                registers = registers_per_row(max(height, 2))  # With more, unpacking would run out of registers.
                for column, part in block.parts(registers * target().vector_bytes // 4):
                    _multiply_bytes(part, partial(_unpacked_bytes, part, height), inputs, products, column)
            elif height <= _UNSCALED_TOKENS or (has_nibbles(kind) and not target().x86):
                _multiply_levels(block, inputs, sums, index, products)
            else:
                for column, part in block.parts(_width()):
                    _multiply(_unpacked(part), inputs, products, column)
        _add_block(kind, totals.rows(0, rows), products, _factors(block), sums, index)


def _inputs(x: Array, height: int, first: Value) -> list[Array]:
    """Returns the activations of the first ``height`` tokens, from input ``first`` of their span on."""
    return [Array(x[line].address(first), I16, ()) for line in range(height)]


def _width() -> int:
    """Returns the number of a panel's outputs that :func:`_multiply` computes."""
    return _REGISTERS * target().vector_bytes // 4


def _unpacked(block: PackedBlock) -> Steps:
    """Loops over a block's integer weights, and prefetches the blocks that follow."""
    groups = block.kind.block // block.kind.group
    group_bytes = ROWS * block.kind.packed_block_bytes // groups
    for group in loop(0, groups):
        lines = block.lines(_PREFETCH_BYTES + group * group_bytes, group_bytes)
        for step in block.integers(group):
            if lines:  # One at a time, because a burst of prefetches stalls the multiplications.
                prefetch(lines.pop(0))
            yield step
        for line in lines:
            prefetch(line)


def _multiply(steps: Steps, rows: Sequence[Array], products: Array, column: Value) -> None:
    """Stores the dot products of ``rows`` with a block's integer weights in ``products``, for :func:`_width` outputs from ``column`` on."""
    sums = [[RegisterSums(I32) for _ in range(_REGISTERS)] for _ in rows]
    for step, weights in steps:
        add_step(sums, weights, rows, step)
    for line, row_sums in enumerate(sums):
        products[line].store(column, concatenate([register.totals() for register in row_sums]))


def _unpacked_bytes(block: PackedBlock, rows: int, group: Value) -> byte_dots.Octets:
    """Returns a group's levels for ``rows`` tokens, and prefetches the blocks that follow."""
    group_bytes = ROWS * block.kind.packed_block_bytes * block.kind.group // block.kind.block
    block.prefetch(_PREFETCH_BYTES + group * group_bytes, group_bytes)
    return block.octets(group, rows)


def _multiply_bytes(
    block: PackedBlock,
    levels: Callable[[Value], byte_dots.Octets],
    rows: Sequence[Array],
    products: Array,
    column: Value,
) -> None:
    """Computes what :func:`_multiply` does from the ``levels`` of each group. Integer weights exceed a byte, so the sums get the subscales."""
    kind = block.kind
    for line in range(len(rows) if kind.subscales else 0):
        products[line].store(column, zeros(I32, block.width))
    for group in loop(0, kind.block // kind.group):
        results = byte_dots.multiply(levels(group), rows, group * kind.group)
        if kind.subscales:
            subscales = block.subscales(group)
            results = [products[line].load(column, block.width) + dot * subscales for line, dot in enumerate(results)]
        for line, result in enumerate(results):
            products[line].store(column, result)


def _multiply_levels(block: PackedBlock, rows: Sequence[Array], sums: Array, index: Value, products: Array) -> None:
    """Computes what :func:`_multiply` does for a whole panel, but applies zero point and subscales to each group's sums, not to its levels."""
    kind, chunks = block.kind, block.kind.block // CHUNK
    chunk_bytes = ROWS * kind.packed_block_bytes // chunks
    for line in range(len(rows)):
        products[line].store(0, zeros(I32))
    for chunk in loop(0, chunks):
        block.prefetch(_PREFETCH_BYTES + chunk * chunk_bytes, chunk_bytes)
        inputs = [Array(row.address(chunk * CHUNK), I16, ()) for row in rows]
        for number in range(CHUNK // kind.group):
            group = chunk * (CHUNK // kind.group) + number
            unscaled = _group_products(block, chunk, number, inputs)
            subscales = block.subscales(group) if kind.subscales else 1
            for line, product in enumerate(unscaled):
                if kind.zero_point:
                    product -= _sum_of(kind, sums[line], index, group).cast("fptosi", I32) * kind.zero_point
                products[line].store(0, products[line].load(0, PANEL) + product * subscales)


def _group_products(block: PackedBlock, chunk: Value, number: int, rows: Sequence[Array]) -> list[Value]:
    """Returns, for each token's chunk in ``rows``, its dot products with the levels of that chunk's group ``number``, as int32 [PANEL]."""
    kind, columns, registers = block.kind, target().vector_bytes // 4, registers_per_row(len(rows))
    steps = range(number * kind.group // 2, (number + 1) * kind.group // 2)
    # A word's inner nibbles are only masked, and their sums are shifted afterwards, as in Horner's method. That saves an instruction each.
    raised = {step: (0, 4, 8, 0)[step % 4] if has_nibbles(kind) else 0 for step in steps}
    results: list[list[Value]] = [[] for _ in rows]
    # A register within one plane is loaded by the instruction that masks it. A wider one has to be put together.
    words = block.words(chunk * kind.bits, keep=columns > ROWS)
    for first in range(0, len(words), registers):
        sums = [[RegisterSums(I32) for _ in range(registers)] for _ in rows]
        for bits in sorted(set(raised.values()), reverse=True):
            for step in (step for step in steps if raised[step] == bits):
                add_step(
                    sums, [block.levels(each, step, bits) for each in words[first : first + registers]], rows, step
                )
            if bits:
                for register in chain(*sums):
                    register.shift_down(4)
        for result, row_sums in zip(results, sums, strict=True):
            result += (register.totals() for register in row_sums)
    return [concatenate(result) for result in results]


def _add_rows(first: PackedBlock, count: Value, x: Array, sums: Array, totals: Array) -> None:
    """Adds the products of several tokens with the ``count`` blocks of a span to ``totals``, through a tile of unpacked weights."""
    kind, rows, most = first.kind, x.size(0), most_rows()
    per_span, width, lanes = SPAN // kind.block, _width(), target().vector_bytes // 2
    fields = 2 + kind.subscales if kind.has_offset else 1  # As many as `_factors` returns.
    tile = scratch(I16, per_span, PANEL // width, kind.block // 2, 2 * width)
    factors, products = scratch(F32, per_span, fields, PANEL), scratch(I32, most, PANEL)
    for index in loop(0, count):
        block = replace(first, index=first.index + index)
        _unpack(block, tile[index])
        for field, factor in enumerate(_factors(block)):
            factors[index, field].store(0, factor)
    # The next span is prefetched evenly while this one is multiplied.
    rounds = (rows + (most - 1)) // most * (PANEL // width * kind.block // (2 * _ROUND))
    pace = (rounds + (ROWS * kind.packed_block_bytes - 1)) // rounds
    ahead = Variable(first.weights[0, first.panel, first.index + count].pointer)
    distances = [plane * first.weights.step for plane in range(PLANES)]

    def prefetch_rounds(passed: int) -> None:
        for distance in distances:
            prefetch(moved(ahead.get(), distance))
        ahead.set(moved(ahead.get(), pace * passed))

    def stored_bytes(part: Array, group: Value) -> byte_dots.Octets:
        prefetch_rounds(kind.group // (2 * _ROUND))
        octets, size = _byte_tile(kind, part)[group], byte_dots.REGISTER_BYTES
        for number in range(kind.group // byte_dots.OCTET):
            yield [octets[number].load(at, size) for at in range(0, byte_dots.OCTET * width, size)]

    def stored(part: Array) -> Steps:
        for start in loop(0, kind.block // 2, _ROUND):
            prefetch_rounds(1)
            for step in (start + offset for offset in range(_ROUND)):
                yield step, [part[step].load(at, lanes) for at in range(0, 2 * width, lanes)]

    for row, taken in row_tiles(rows, most):
        for index in loop(0, count):
            for height in cases(taken, range((most + 1) // 2, most + 1)):
                inputs = _inputs(x.rows(row, rows), height, index * kind.block)
                if target().byte_dots:
                    for column, part in replace(first, index=first.index + index).parts(width):
                        levels = partial(stored_bytes, tile[index, column // width])
                        _multiply_bytes(part, levels, inputs, products, column)
                else:
                    for number in loop(0, PANEL // width):
                        _multiply(stored(tile[index, number]), inputs, products, number * width)
            own = [factors[index, field].load(0, PANEL) for field in range(fields)]
            _add_block(kind, totals.rows(row, row + taken), products, own, sums.rows(row, rows), index)


def _unpack(block: PackedBlock, tile: Array) -> None:
    """Writes a block's integer weights to ``tile``, in the order in which :func:`_multiply` reads them; or levels for :func:`_multiply_bytes`."""
    for column, part in block.parts(_width()):
        for group in loop(0, block.kind.block // block.kind.group):
            if target().byte_dots:
                for number, weights in enumerate(part.octets(group, most_rows())):
                    _byte_tile(block.kind, tile[column // _width()])[group, number].store(0, concatenate(weights))
            else:
                for step, weights in part.integers(group):
                    tile[column // _width(), step].store(0, concatenate(weights))


def _byte_tile(kind: TensorType, part: Array) -> Array:
    """Views the first half of a tile's part as int8 [groups, octets, bytes]."""
    shape = kind.block // kind.group, kind.group // byte_dots.OCTET, byte_dots.OCTET * _width()
    return Array(part.pointer, I8, shape)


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
    kind: TensorType, totals: Array, products: Array, factors: Sequence[Value], sums: Array, index: Value
) -> None:
    """Adds each token's integer ``products`` with a block, times the scales, and the offsets' share, to its row of ``totals``."""
    for row in loop(0, totals.size(0)):
        result = products[row].load(0, PANEL).cast("sitofp", F32) * factors[0]
        if kind.has_offset:
            weighted = zeros() if kind.subscales else _sum_of(kind, sums[row], index, 0)
            for group, suboffsets in enumerate(factors[2:]):
                # The product is exact in float32, so FMA gives the same bits as the two operations.
                own = _sum_of(kind, sums[row], index, group).splat(PANEL)
                weighted = fma(suboffsets, own, weighted) if target().fma else suboffsets * own + weighted
            result += weighted * factors[1]
        totals[row].store(0, totals[row].load(0, PANEL) + result)
