"""The kernels of paged attention: writing new keys and values to the KV cache, and attending to it with an online softmax.

A page has, for each KV head, the keys as PAGE / PANEL panels whose columns are positions, then the values as panels whose columns are
features (:mod:`dcnr.kernels.dots`). The head size is padded with zeros to whole panels. An int16 cache has a scale for each key
and value, and its sums cannot overflow: queries and keys are scaled to a Euclidean length of 32,000, values to at most 32,000, and the
attention weights of a page to a sum of 32,000.

``locations`` has each row's sequence and position, and ``tables`` each sequence's pages. :class:`~dcnr.inference.kv_cache.KVCache` guarantees
that these indexes are in range.
"""

from __future__ import annotations

import math
from typing import Final

from dcnr.kernels.arithmetic import (
    at_least,
    at_most,
    exp,
    fold,
    int16_scale,
    largest_magnitude,
    sqrt,
    square,
    to_int16,
    total,
)
from dcnr.kernels.binding import Sizes, blocks, kernel
from dcnr.kernels.dots import Prefetcher, cases, dots, pair_of, step_bytes
from dcnr.kernels.language import (
    F32,
    I32,
    Array,
    Value,
    Variable,
    constant,
    loop,
    scratch,
    select,
    vector,
    zeros,
)
from dcnr.model.inference_memory import KV_PAGE
from dcnr.model.weight_formats import PANEL

PAGE: Final = KV_PAGE
_QUERIES: Final = 4
"""Most query heads that read a KV head's page together."""
_TYPICAL_CONTEXT: Final = 2048
_HALVES: Final = range(0, PAGE, PANEL)

_CACHE: Final = {
    "locations": "i64[rows, 2]",
    "tables": "i64[sequences, table]",
    "cache": f"out i16|f32[pages, kv_heads, 2, padded, {PAGE}]",
    "cache_scales": f"out f32[pages, kv_heads, 2, {PAGE}]",
    "queries": "out i16|f32[rows, heads, padded]",
    "query_scales": "out f32[rows, heads]",
}


def _fits(sizes: Sizes) -> bool:
    return sizes["padded"] == PANEL * blocks(sizes["size"], PANEL) and sizes["heads"] % sizes["kv_heads"] == 0


class _Quantized:
    """A head's vector as it is stored: unchanged for float32, otherwise scaled by its length or by its largest element."""

    def __init__(self, x: Array, kind: str, *, by_length: bool) -> None:
        self._x, self._exact = x, kind == F32
        if self._exact:
            self.scale = constant(1.0, F32)
        elif by_length:
            self.scale = int16_scale(sqrt(total(x, lambda at: square(x.read(at)))))
        else:
            self.scale = int16_scale(largest_magnitude(x, x.read))
        self._factor = 1.0 / self.scale

    def chunk(self, at: Value) -> Value:
        return self._x.read(at) if self._exact else to_int16(self._x.read(at) * self._factor)


@kernel(
    units="rows",
    cost=lambda sizes: 200 * sizes["heads"] * sizes["size"],
    requires=_fits,
    q="f32[rows, heads, size]",
    k="f32[rows, kv_heads, size]",
    v="f32[rows, kv_heads, size]",
    **_CACHE,
)
def write_cache(
    first: Value, end: Value, q: Array, k: Array, v: Array, locations: Array, tables: Array, cache: Array, cache_scales: Array,
    queries: Array, query_scales: Array,
) -> None:  # fmt: skip
    """Stores each row's keys and values in its page, and prepares its queries for :func:`attend`."""
    assert queries.kind == cache.kind
    pair, padded = pair_of(cache.kind), queries.size(2)
    for row in loop(first, end):
        position = locations[row].load(1)
        page, offset = tables[locations[row].load(0)].load(position // PAGE), position % PAGE
        for head in loop(0, q.size(1)):
            query = _Quantized(q[row, head], cache.kind, by_length=True)
            query_scales[row].store(head, query.scale)
            for at in q.chunks():
                queries[row, head].store(at, query.chunk(at))
        for head in loop(0, k.size(1)):
            key = _Quantized(k[row, head], cache.kind, by_length=True)
            value = _Quantized(v[row, head], cache.kind, by_length=False)
            cache_scales[page, head, 0].store(offset, key.scale)
            cache_scales[page, head, 1].store(offset, value.scale)
            keys, values, chunk = cache[page, head, 0], cache[page, head, 1], scratch(cache.kind, PANEL)
            for at in k.chunks():
                chunk.store(0, key.chunk(at))
                column = (offset // PANEL * padded + at) * PANEL + offset % PANEL * pair
                for lane in loop(0, PANEL, pair):
                    keys.store(column + lane * PANEL, chunk.load(lane, pair))
                chunk.store(0, value.chunk(at))
                step = at * PAGE + offset // pair * (PANEL * pair) + offset % pair
                for lane in loop(0, PANEL):
                    values.store(step + lane * pair, chunk.load(lane))


@kernel(
    units="kv_heads rows",
    cost=lambda sizes: 2 * _TYPICAL_CONTEXT * sizes["heads"] * sizes["size"],
    requires=lambda sizes: _fits(sizes) and sizes["window"] > 0,
    **_CACHE,
    scale="f32",
    window="i64",
    y="out f32[rows, heads, size]",
)
def attend(
    first: Value, end: Value, locations: Array, tables: Array, cache: Array, cache_scales: Array, queries: Array, query_scales: Array,
    scale: Value, window: Value, y: Array,
) -> None:  # fmt: skip
    """Causal attention to the newest ``window`` positions. A unit is the query heads of one row that share a KV head."""
    assert queries.kind == cache.kind
    rows, group, padded = y.size(0), y.size(1) // cache.size(1), queries.size(2)
    softmax, products = _OnlineSoftmax(cache.kind), scratch(F32, _QUERIES, PAGE)
    for unit in loop(first, end):
        kv_head, row = unit // rows, unit % rows
        table, position = tables[locations[row].load(0)], locations[row].load(1)
        oldest, last_page = at_least(position + 1 - window, 0), position // PAGE
        next_unit = cache[tables[locations[(unit + 1) % rows].load(0)].load(0), (unit + 1) // rows].pointer
        for head in loop(kv_head * group, (kv_head + 1) * group, _QUERIES):
            count = at_most((kv_head + 1) * group - head, _QUERIES)
            for query in loop(0, count):
                softmax.reset(query)
                for at in y.chunks():
                    y[row, head + query].write(at, zeros())
            for number in loop(oldest // PAGE, last_page + 1):
                page, following = table.load(number), table.load(at_most(number + 1, last_page))
                ahead = select(number < last_page, cache[following, kv_head].pointer, next_unit)
                prefetcher = Prefetcher(Variable(ahead), step_bytes(cache.kind))
                visible = at_least(oldest - number * PAGE, 0), at_most(position + 1 - number * PAGE, PAGE)
                own = Array(queries[row, head].pointer, queries.kind, (count, padded))
                for at in loop(0, visible[1], PANEL):
                    _dots_into(products, at, cache[page, kv_head, 0].address(at * padded), own, padded, prefetcher)
                for query in loop(0, count):
                    factor = query_scales[row].load(head + query) * scale
                    softmax.add_page(query, products[query], factor, cache_scales[page, kv_head], *visible)
                weights = Array(softmax.weights.pointer, cache.kind, (count, PAGE))
                for at in y.chunks():
                    _dots_into(products, 0, cache[page, kv_head, 1].address(at * PAGE), weights, visible[1], prefetcher)
                    for query in loop(0, count):
                        before = y[row, head + query].read(at) * softmax.decay.load(query)
                        y[row, head + query].write(
                            at, before + products[query].load(0, PANEL) * softmax.scale.load(query)
                        )
            for query in loop(0, count):
                normalizer = 1.0 / fold(softmax.sums[query].load(0, PANEL))
                for at in y.chunks():
                    y[row, head + query].write(at, y[row, head + query].read(at) * normalizer)


def _dots_into(
    products: Array, at: Value | int, panel: Value, rows: Array, length: Value, prefetcher: Prefetcher
) -> None:
    for count in cases(rows.size(0), range(1, _QUERIES + 1)):
        results = dots(Array(panel, rows.kind, (1,)), [rows[index] for index in range(count)], length, prefetcher)
        for index, result in enumerate(results):
            products[index].store(at, result)


class _OnlineSoftmax:
    """The softmax of a few queries over one page after another (Milakov and Gimelshein, 2018)."""

    def __init__(self, kind: str) -> None:
        self._maximum = scratch(F32, _QUERIES)
        self.sums = scratch(F32, _QUERIES, PANEL)
        """The softmax's denominator so far, lane by lane."""
        self.weights, self.scale = scratch(kind, _QUERIES, PAGE), scratch(F32, _QUERIES)
        """The newest page's attention weights times the scales of its values, and their quantization scale."""
        self.decay = scratch(F32, _QUERIES)
        """The factor by which the newest page has reduced the weights of all earlier ones."""

    def reset(self, query: Value) -> None:
        self._maximum.store(query, constant(-math.inf, F32))
        self.sums[query].store(0, zeros())

    def add_page(self, query: Value, products: Array, factor: Value, scales: Array, first: Value, end: Value) -> None:
        """Takes a query's dot products with a page's keys, of which it sees those from ``first`` to ``end``."""
        lanes = [vector(range(at, at + PANEL), I32) for at in _HALVES]
        seen = [(half >= first.cast("trunc", I32)) & (half < end.cast("trunc", I32)) for half in lanes]
        scores = [
            select(mask, products.load(at, PANEL) * (scales[0].load(at, PANEL) * factor), -math.inf)
            for at, mask in zip(_HALVES, seen, strict=True)
        ]
        before = self._maximum.load(query)
        maximum = at_least(before, fold(at_least(*scores), at_least))
        decay, weights = exp(before - maximum), [exp(half - maximum) for half in scores]
        self._maximum.store(query, maximum)
        self.decay.store(query, decay)
        self.sums[query].store(0, self.sums[query].load(0, PANEL) * decay + (weights[0] + weights[1]))
        scale = constant(1.0, F32)
        if self.weights.kind != F32:
            weights = [
                select(mask, half * scales[1].load(at, PANEL), 0.0)
                for at, mask, half in zip(_HALVES, seen, weights, strict=True)
            ]
            scale = int16_scale(fold(weights[0] + weights[1]))
            factor = 1.0 / scale
            weights = [to_int16(half * factor) for half in weights]
        self.scale.store(query, scale)
        for at, half in zip(_HALVES, weights, strict=True):
            self.weights[query].store(at, half)
