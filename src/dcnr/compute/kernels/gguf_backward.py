"""The input gradient of a linear layer whose matrix has a GGUF tensor type: how :mod:`dcnr.compute.kernels.linear_backward` gets its tiles."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache

from dcnr.compute.kernels.arithmetic import at_least, at_most, magnitude, widen
from dcnr.compute.kernels.binding import Kernel, kernel
from dcnr.compute.kernels.block_layout import CHUNK, ROWS, PackedBlock
from dcnr.compute.kernels.language import CACHE_LINE_BYTES, F32, I32, Array, Index, Value, Variable, loop, zeros
from dcnr.compute.kernels.linear import BLOCK
from dcnr.compute.kernels.linear_backward import GRADIENTS, Int8Tiles, cost, covers, multiply
from dcnr.model.tensor_types import TensorType
from dcnr.model.weight_formats import GROUP, PANEL, PLANES


@dataclass(frozen=True, slots=True)
class _BlockTiles:
    """The :class:`~dcnr.compute.kernels.linear_backward.Tiles` of a matrix of quantized blocks."""

    kind: TensorType
    weights: Array

    def bounds(self, group: Value, panel: Value) -> Value:
        kind, found = self.kind, Variable(zeros())
        highest = max(kind.codebook, default=2**kind.bits - 1)
        for at in loop(group * GROUP, (group + 1) * GROUP, kind.group):
            scales, offsets = self._affine(panel, at)
            for level in (0, highest):
                found.set(at_least(magnitude(scales * float(level - kind.zero_point) + offsets), found.get()))
        return found.get()

    def columns(self, group: Value, panel: Value, factor: Value) -> Iterator[tuple[Index, Value]]:
        for first in loop(0, GROUP, CHUNK):
            block, inside = self._block(panel, group * GROUP + first)
            for step, pairs in enumerate(block.pairs(inside // CHUNK)):
                if 2 * step % self.kind.group == 0:
                    scales, offsets = (each * factor for each in self._affine(panel, group * GROUP + first + 2 * step))
                words = pairs.view(I32)
                for index, levels in enumerate((words << 16 >> 16, words >> 16)):
                    scaled = levels.cast("sitofp", F32) * scales
                    yield first + 2 * step + index, scaled + offsets if self.kind.has_offset else scaled

    def prefetch(self, group: Value, panel: Value) -> None:
        kind, (block, inside) = self.kind, self._block(panel, group * GROUP)
        input_bytes, size_bytes = ROWS * kind.bits // 8, ROWS * kind.packed_block_bytes
        overhang = CACHE_LINE_BYTES - 1  # An unaligned range reaches into one more cache line.
        if kind.subscales:
            block.prefetch(inside * input_bytes, GROUP * input_bytes + 1)
            block.prefetch(kind.block * input_bytes, size_bytes - kind.block * input_bytes + overhang)
        else:
            block.prefetch(0, GROUP // kind.block * size_bytes + overhang)

    def _block(self, panel: Value, at: Value) -> tuple[PackedBlock, Value]:
        """Returns the block of input ``at`` and the input's index in it. Beyond the matrix, where results are dropped, it is the last one."""
        index = at_most(at // self.kind.block, self.weights.size(2) - 1)
        return PackedBlock(self.kind, self.weights, panel, index), at % self.kind.block

    def _affine(self, panel: Value, at: Value) -> tuple[Value, Value]:
        """Returns the factors and the addends that turn the levels of input ``at``, without their zero point, into weights."""
        kind, (block, inside) = self.kind, self._block(panel, at)
        scales, offsets = block.scales(), block.offsets() if kind.has_offset else zeros()
        if kind.subscales:
            scales *= block.subscales(inside // kind.group).cast("sitofp", F32)
        if kind.subscales and kind.has_offset:
            offsets *= block.suboffsets(inside // kind.group)
        return scales, offsets


@cache
def block_matmul(kind: TensorType) -> Kernel:
    """Returns the kernel ``dx = dy @ weights`` for a quantized tensor type."""

    @kernel(
        units="groups rows",
        cost=cost,
        requires=lambda sizes: covers(sizes) and sizes["width"] == sizes["blocks"] * kind.block,
        **GRADIENTS,
        weights=f"i8[{PLANES}, panels, blocks, {ROWS * kind.packed_block_bytes}]",
        groups="i64",
        columns="f32[2, width]",
        dx="out f32[rows, width]",
    )
    def block_matmul_backward(
        first: Value, end: Value, quantized: Array, affine: Array, weights: Array, groups: Value, columns: Array, dx: Array
    ) -> None:  # fmt: skip
        multiply(first, end, quantized, affine, _BlockTiles(kind, weights), weights.size(1), columns, dx)

    return block_matmul_backward


class _FloatTiles(Int8Tiles):
    """The :class:`~dcnr.compute.kernels.linear_backward.Tiles` of a floating-point matrix, whose scales are 1."""

    def bounds(self, group: Value, panel: Value) -> Value:
        found = Variable(zeros())
        for _, weights in self._columns(group, panel):
            found.set(at_least(magnitude(weights), found.get()))
        return found.get()

    def columns(self, group: Value, panel: Value, factor: Value) -> Iterator[tuple[Index, Value]]:
        return ((index, weights * factor) for index, weights in self._columns(group, panel))

    def _columns(self, group: Value, panel: Value) -> Iterator[tuple[Value, Value]]:
        for index in loop(0, GROUP):
            yield index, widen(self.weights[index % PLANES, panel, group].load(index // PLANES * PANEL, PANEL))


@kernel(
    units="groups rows",
    cost=cost,
    requires=covers,
    **GRADIENTS,
    weights=f"f16|u16|f32[{PLANES}, panels, groups, {BLOCK}]",
    scales=f"f32[panels, groups, {PANEL}]",
    columns="f32[2, width]",
    dx="out f32[rows, width]",
)
def float_matmul(
    first: Value, end: Value, quantized: Array, affine: Array, weights: Array, scales: Array, columns: Array, dx: Array
) -> None:
    """``dx = dy @ weights`` for a matrix in F16, BF16 or F32."""
    multiply(first, end, quantized, affine, _FloatTiles(weights, scales), scales.size(0), columns, dx)
