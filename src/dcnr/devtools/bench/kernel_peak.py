"""Measures the peak rate of the native kernels' integer multiplications: their inner loop alone, on data in the CPU's L1 cache."""

from __future__ import annotations

import time

import numpy as np

from dcnr.compute.kernels.binding import aligned, kernel
from dcnr.compute.kernels.dots import Prefetcher, dots, most_rows
from dcnr.compute.kernels.language import Array, Value, Variable, loop
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import NATIVE, find_target
from dcnr.model.weight_formats import PANEL

_LENGTH = 256
"""Length of each dot product."""
_LINES = 24
"""Number of input vectors that one unit of work multiplies by the panel: a multiple of every target's tile height."""
_ROWS = 20_000
"""Units of work in a round."""
_ROUNDS = 60


@kernel(
    units="rows",
    cost=lambda sizes: _LINES * _LENGTH * PANEL,
    panel=f"i16[1, {_LENGTH * PANEL}]",
    lines=f"i16[{_LINES}, {_LENGTH}]",
    y=f"out f32[rows, {PANEL}]",
)
def _multiply(first: Value, end: Value, panel: Array, lines: Array, y: Array) -> None:
    for row in loop(first, end):
        for top in loop(0, _LINES, most_rows()):
            tile = [lines[top + line] for line in range(most_rows())]
            for products in dots(panel, tile, _LENGTH, Prefetcher(Variable(panel.pointer), 0)):
                y[row].store(0, products)


def peak_macs(threads: int, target_name: str = NATIVE) -> float:
    """Returns the multiplications per second of the fastest of some rounds."""
    target = find_target(target_name)
    panel, lines = aligned((1, _LENGTH * PANEL), np.int16), aligned((_LINES, _LENGTH), np.int16)
    call = _multiply.bind(target, panel=panel, lines=lines, y=aligned((_ROWS, PANEL), np.float32))
    program = Program([call], _ROWS, threads, target)

    def seconds() -> float:
        begun = time.perf_counter()
        program(_ROWS)
        return time.perf_counter() - begun

    return _ROWS * _LINES * _LENGTH * PANEL / min(seconds() for _ in range(_ROUNDS))
