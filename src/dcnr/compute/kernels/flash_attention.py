"""Attention over whole sequences as in FlashAttention-2 (Dao, 2023), without stored scores: causal for training, bidirectional for encoders.

The rows are sequences that follow each other. ``locations`` has the length of each row's sequence, and its position. A unit of work is a
*block*: one head of up to LANES consecutive positions, one in each lane, beside which the other positions are streamed. The backward pass
has one kernel whose blocks are queries and one whose blocks are keys, so that no two threads add to the same gradient.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from dcnr.compute.kernels.arithmetic import at_least, at_most, dot, exp, log
from dcnr.compute.kernels.binding import Kernel, kernel
from dcnr.compute.kernels.language import (
    F32,
    I32,
    LANES,
    Array,
    Value,
    Variable,
    loop,
    scratch,
    select,
    sized_scratch,
    target,
    vector,
    when,
    zeros,
)
from dcnr.compute.kernels.tiles import gemm, transpose
from dcnr.model.int8_base import LARGEST_HEAD

_CHUNK: Final = 96
"""Number of positions that are streamed at a time. The online softmax depends on it."""
_TYPICAL_LENGTH: Final = 256
"""Sequence length that the kernels' cost estimate assumes."""
_LOWEST: Final = -3e38
"""The maximum of no scores. It is finite, so that a chunk that lies outside a query's window gives no NaN."""


def _attention(units: str, **signature: str) -> Callable[[Callable[..., None]], Kernel]:
    return kernel(
        units=units,
        cost=lambda sizes: 4 * _TYPICAL_LENGTH * sizes["heads"] * sizes["size"],
        requires=lambda sizes: (
            sizes["heads"] % sizes["kv_heads"] == 0 and sizes["size"] <= LARGEST_HEAD and 0 < sizes["window"] < 2**31
        ),
        q="f32[rows, heads, size]",
        k="f32[rows, kv_heads, size]",
        v="f32[rows, kv_heads, size]",
        locations="i64[rows, 2]",
        scale="f32",
        window="i64",
        **signature,
    )


def _widths() -> tuple[int]:
    return (32 if target().vector_bytes == 64 else 16,)


@dataclass(frozen=True, slots=True)
class _Block:
    """The rows ``top`` to ``bottom`` of the sequence that has the rows ``first`` to ``end``. A *panel* holds them as [features, lanes]."""

    first: Value
    top: Value
    bottom: Value
    end: Value

    def load(self, panel: Array, x: Array, head: Value) -> None:
        rows = scratch(F32, LANES, LANES)
        for at in x.chunks():
            for lane in loop(0, LANES):
                rows[lane].store(0, x[self.row(lane), head].read(at))
            transpose(panel.rows(at, at + LANES), rows)

    def store(self, panel: Array, x: Array, head: Value, factors: Value) -> None:
        """Writes a panel, times each lane's factor, to the rows of ``x``."""
        rows, by_lane = scratch(F32, LANES, LANES), scratch(F32, LANES)
        by_lane.store(0, factors.splat(LANES))
        for at in x.chunks():
            transpose(rows, Array(panel[at].pointer, F32, (LANES, LANES)))
            for lane in loop(0, self.bottom - self.top):
                x[self.top + lane, head].write(at, rows[lane].load(0, LANES) * by_lane.load(lane))

    def row(self, lane: Value) -> Value:
        """The row in a lane. Spare lanes repeat the last one."""
        return at_most(self.top + lane, self.bottom - 1)

    def per_lane(self, x: Array, head: Value) -> Value:
        """Loads one head's element of ``x`` [rows, heads] for each lane."""
        values = scratch(F32, LANES)
        for lane in loop(0, LANES):
            values.store(lane, x[self.row(lane)].load(head))
        return values.load(0, LANES)

    def ahead_of(self, row: Value) -> Value:
        """The number of positions by which each lane comes after ``row``."""
        return vector(range(LANES), I32) + (self.top - row).cast("trunc", I32)

    def keys(self, window: Value, *, causal: bool = True) -> Iterator[tuple[Value, Value]]:
        """Loops over the rows that this block's queries see, in chunks of (first row, count)."""
        end = self.bottom if causal else at_most(self.bottom - 1 + window, self.end)
        return _chunks(at_least(self.top + 1 - window, self.first), end)

    def queries(self, window: Value) -> Iterator[tuple[Value, Value]]:
        """Loops over the rows that see this block's keys, in chunks of (first row, count)."""
        return _chunks(self.top, at_most(self.bottom - 1 + window, self.end))


def _chunks(first: Value, end: Value) -> Iterator[tuple[Value, Value]]:
    for row in loop(first, end, _CHUNK):
        yield row, at_most(end - row, _CHUNK)


def _blocks(first: Value, end: Value, locations: Array) -> Iterator[tuple[Value, _Block]]:
    """Loops over the (head, block) whose first row is among the units. Wrong ``locations`` cannot lead beyond the rows."""
    rows = locations.size(0)
    for unit in loop(first, end):
        row = unit % rows
        length, position = locations[row].load(0), at_most(at_least(locations[row].load(1), 0), row)
        with when((position % LANES).equals(0)):
            stop = at_most(at_least(row - position + length, row + 1), rows)
            yield unit // rows, _Block(row - position, row, at_most(row + LANES, stop), stop)


def _panels(count: int, size: Value) -> list[Array]:
    return [sized_scratch(F32, (size + (LANES - 1)) // LANES * LANES, LANES) for _ in range(count)]


def _clear(*panels: Array) -> None:
    for panel in panels:
        for feature in loop(0, panel.size(0)):
            panel[feature].store(0, zeros())


def _streamed(x: Array, head: Value, row: Value, count: Value) -> Array:
    """Views one head of ``count`` rows as a matrix [rows, features]."""
    return Array(x[row, head].pointer, F32, (count, x.size(2)), x.step)


def _dot(products: Array, rows: Array, panel: Array) -> None:
    """Writes the dot products of ``rows`` with the lanes of a panel."""
    gemm(products.rows(0, rows.size(0)), rows, panel, rows.size(1), _widths())


def _mix(panel: Array, rows: Array, weights: Array) -> None:
    """Adds ``rows``, each times its ``weights`` [rows, lanes], to the lanes of a panel."""
    gemm(panel.rows(0, rows.size(1)), rows, weights, rows.size(0), _widths(), transposed=True, add=True)


def _masked(scores: Value, distance: Value, window: Value) -> Value:
    """Replaces scores by minus infinity unless the query comes ``distance`` positions after the key within the window."""
    return select((distance >= 0) & (distance < window.cast("trunc", I32)), scores, -math.inf)


def _attend(
    blocks: Iterator[tuple[Value, _Block]], q: Array, k: Array, v: Array, scale: Value, window: Value, y: Array,
    log_sums: Array | None, *, causal: bool,
) -> None:  # fmt: skip
    (queries, mixed), scores = _panels(2, q.size(2)), scratch(F32, _CHUNK, LANES)
    for head, block in blocks:
        kv_head = head // (q.size(1) // k.size(1))
        block.load(queries, q, head)
        _clear(mixed)
        maximum, sums = Variable(zeros() + _LOWEST), Variable(zeros())
        for row, count in block.keys(window, causal=causal):
            _dot(scores, _streamed(k, kv_head, row, count), queries)
            before = maximum.get()
            for key in loop(0, count):
                distance = block.ahead_of(row + key)
                distance = distance if causal else at_least(distance, 0 - distance)
                visible = _masked(scores[key].load(0, LANES) * scale, distance, window)
                scores[key].store(0, visible)
                maximum.set(at_least(visible, maximum.get()))
            decay = exp(before - maximum.get())
            sums.set(sums.get() * decay)
            for key in loop(0, count):
                weights = exp(scores[key].load(0, LANES) - maximum.get())
                scores[key].store(0, weights)
                sums.add(weights)
            for feature in loop(0, q.size(2)):
                mixed[feature].store(0, mixed[feature].load(0, LANES) * decay)
            _mix(mixed, _streamed(v, kv_head, row, count), scores)
        block.store(mixed, y, head, 1.0 / sums.get())
        if log_sums is not None:
            scores.store(0, maximum.get() + log(sums.get()))
            for lane in loop(0, block.bottom - block.top):
                log_sums[block.top + lane].store(head, scores.load(lane))


@_attention("heads rows", y="out f32[rows, heads, size]", log_sums="out f32[rows, heads]")
def forward(
    first: Value, end: Value, q: Array, k: Array, v: Array, locations: Array, scale: Value, window: Value, y: Array, log_sums: Array
) -> None:  # fmt: skip
    """Attends to the newest ``window`` positions with an online softmax. ``log_sums`` gets the log-sum-exp of each query's scores."""
    _attend(_blocks(first, end, locations), q, k, v, scale, window, y, log_sums, causal=True)


@_attention("heads rows", y="out f32[rows, heads, size]")
def bidirectional(
    first: Value, end: Value, q: Array, k: Array, v: Array, locations: Array, scale: Value, window: Value, y: Array
) -> None:
    """Attends to the positions on both sides that are less than ``window`` away."""
    _attend(_blocks(first, end, locations), q, k, v, scale, window, y, None, causal=False)


def _softmax_backward(scores: Array, slopes: Array, masked: Value, log_sum: Value, mean: Value) -> None:
    """Replaces a line of ``scores`` by the attention weights, and the weights' gradients ``slopes`` by those of the scores."""
    weights = exp(masked - log_sum)
    scores.store(0, weights)
    slopes.store(0, weights * (slopes.load(0, LANES) - mean))


_GIVEN: Final = {"log_sums": "f32[rows, heads]", "dy": "f32[rows, heads, size]"}


@_attention(
    "heads rows", **_GIVEN, y="f32[rows, heads, size]", means="out f32[rows, heads]", dq="out f32[rows, heads, size]"
)
def backward_queries(
    first: Value, end: Value, q: Array, k: Array, v: Array, locations: Array, scale: Value, window: Value, log_sums: Array, dy: Array,
    y: Array, means: Array, dq: Array,
) -> None:  # fmt: skip
    """Computes the gradient of the queries. ``means`` gets the weighted mean of the gradients of each query's attention weights."""
    queries, given, gradient = _panels(3, q.size(2))
    scores, slopes = scratch(F32, _CHUNK, LANES), scratch(F32, _CHUNK, LANES)
    for head, block in _blocks(first, end, locations):
        kv_head = head // (q.size(1) // k.size(1))
        block.load(queries, q, head)
        block.load(given, dy, head)
        _clear(gradient)
        for row in loop(block.top, block.bottom):
            means[row].store(head, dot(y[row, head], dy[row, head]))
        log_sum, mean = block.per_lane(log_sums, head), block.per_lane(means, head)
        for row, count in block.keys(window):
            keys = _streamed(k, kv_head, row, count)
            _dot(scores, keys, queries)
            _dot(slopes, _streamed(v, kv_head, row, count), given)
            for key in loop(0, count):
                masked = _masked(scores[key].load(0, LANES) * scale, block.ahead_of(row + key), window)
                _softmax_backward(scores[key], slopes[key], masked, log_sum, mean)
            _mix(gradient, keys, slopes)
        block.store(gradient, dq, head, scale)


@_attention(
    "kv_heads rows",
    **_GIVEN,
    means="f32[rows, heads]",
    dk="out f32[rows, kv_heads, size]",
    dv="out f32[rows, kv_heads, size]",
)
def backward_keys(
    first: Value, end: Value, q: Array, k: Array, v: Array, locations: Array, scale: Value, window: Value, log_sums: Array, dy: Array,
    means: Array, dk: Array, dv: Array,
) -> None:  # fmt: skip
    """Computes the gradients of the keys and values, after :func:`backward_queries`."""
    keys, values, of_keys, of_values = _panels(4, q.size(2))
    scores, slopes, group = scratch(F32, _CHUNK, LANES), scratch(F32, _CHUNK, LANES), q.size(1) // k.size(1)
    for kv_head, block in _blocks(first, end, locations):
        block.load(keys, k, kv_head)
        block.load(values, v, kv_head)
        _clear(of_keys, of_values)
        for head in loop(kv_head * group, (kv_head + 1) * group):
            for row, count in block.queries(window):
                queries, given = _streamed(q, head, row, count), _streamed(dy, head, row, count)
                _dot(scores, queries, keys)
                _dot(slopes, given, values)
                for query in loop(0, count):
                    masked = _masked(scores[query].load(0, LANES) * scale, 0 - block.ahead_of(row + query), window)
                    log_sum, mean = log_sums[row + query].load(head), means[row + query].load(head)
                    _softmax_backward(scores[query], slopes[query], masked, log_sum, mean)
                _mix(of_keys, queries, slopes)
                _mix(of_values, given, scores)
        block.store(of_keys, dk, kv_head, scale)
        block.store(of_values, dv, kv_head, zeros() + 1.0)
