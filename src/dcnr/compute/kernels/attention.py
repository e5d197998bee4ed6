"""The kernels of paged attention: writing new keys and values to the KV cache, and attending to it with an online softmax.

A page has, for each KV head, the keys as PAGE / PANEL panels whose columns are positions, then the values as panels whose columns are
features (:mod:`dcnr.compute.kernels.dots`). The head size is padded with zeros to whole panels. An int16 cache has a scale for each key
and value, and its sums cannot overflow: queries and keys are scaled to a Euclidean length of 32,000, values to at most 32,000, and the
attention weights of a page to a sum of 32,000.

``locations`` has each row's sequence and position, and ``tables`` each sequence's pages. :class:`~dcnr.compute.inference.kv_cache.KVCache` guarantees
that these indexes are in range.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from dcnr.compute.kernels.arithmetic import (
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
from dcnr.compute.kernels.binding import Sizes, blocks, kernel
from dcnr.compute.kernels.dots import Prefetcher, cases, dots, pair_of, step_bytes
from dcnr.compute.kernels.language import (
    BYTES,
    CACHE_LINE_BYTES,
    F32,
    I32,
    I64,
    Array,
    Index,
    Value,
    Variable,
    constant,
    loop,
    prefetch,
    repeat,
    scratch,
    select,
    vector,
    zeros,
)
from dcnr.model.inference_memory import KV_PAGE
from dcnr.model.weight_formats import PANEL

PAGE: Final = KV_PAGE
_QUERIES: Final = 4
"""Most queries, of one or several rows, that read a KV head's page together."""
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
    query_rows, query_heads = scratch(I64, _QUERIES), scratch(I64, _QUERIES)
    weights = [softmax.weights[index] for index in range(_QUERIES)]

    def own(array: Array, query: Index) -> Array:
        return array[query_rows.load(query), query_heads.load(query)]

    def visible(row: Value, number: Value) -> tuple[Value, Value]:
        after = locations[row].load(1) + 1 - number * PAGE
        return at_least(after - window, 0), at_most(after, PAGE)

    # In float32, a weight of zero would not hide a later row's value that is not finite.
    for unit, height in _runs(first, end, locations, window, 1 if cache.kind == F32 else _QUERIES):
        kv_head, top, after = unit // rows, unit % rows, unit + height
        table, (first_page, last_page) = tables[locations[top].load(0)], _pages(locations[top], window)
        next_page, next_head = tables[locations[after % rows].load(0)].load(0), after // rows
        for start in loop(0, height * group, _QUERIES):
            count = at_most(height * group - start, _QUERIES)
            for query in loop(0, count):
                query_rows.store(query, top + (start + query) // group)
                query_heads.store(query, kv_head * group + (start + query) % group)
                softmax.reset(query)
                for at in y.chunks():
                    own(y, query).write(at, zeros())
            vectors = [own(queries, at_most(count - 1, index)) for index in range(_QUERIES)]
            for number in loop(first_page, last_page + 1):
                page, following = table.load(number), table.load(at_most(number + 1, last_page))
                ahead = select(number < last_page, following, next_page), select(number < last_page, kv_head, next_head)
                prefetcher = Prefetcher(Variable(cache[ahead].pointer), step_bytes(cache.kind))
                for offset in range(0, 2 * PAGE, CACHE_LINE_BYTES // BYTES[F32]):
                    prefetch(cache_scales[ahead].address(offset))
                keys, values = cache[page, kv_head, 0], cache[page, kv_head, 1]
                _, length = visible(top + height - 1, number)
                for at in loop(0, length, PANEL):
                    _dots_into(products, at, keys.address(at * padded), vectors, count, padded, prefetcher)
                for query in loop(0, count):
                    factor, seen = own(query_scales, query).load() * scale, visible(query_rows.load(query), number)
                    softmax.add_page(query, products[query], factor, cache_scales[page, kv_head], *seen)
                for at in y.chunks():
                    _dots_into(products, 0, values.address(at * PAGE), weights, count, length, prefetcher)
                    for query in loop(0, count):
                        output, added = own(y, query), products[query].load(0, PANEL) * softmax.scale.load(query)
                        output.write(at, output.read(at) * softmax.decay.load(query) + added)
            for query in loop(0, count):
                output, normalizer = own(y, query), 1.0 / fold(softmax.sums[query].load(0, PANEL))
                for at in y.chunks():
                    output.write(at, output.read(at) * normalizer)


def _pages(location: Array, window: Value) -> tuple[Value, Value]:
    """Returns the numbers of the first and the last page that a row sees."""
    return at_least(location.load(1) + 1 - window, 0) // PAGE, location.load(1) // PAGE


def _runs(first: Value, end: Value, locations: Array, window: Value, most: int) -> Iterator[tuple[Value, Value]]:
    """Loops over runs of at most ``most`` units with consecutive positions that see the same pages. Yields each one's first unit and length."""
    done, rows = Variable(first), locations.size(0)
    with repeat(lambda: done.get() < end):
        top, height = done.get() % rows, Variable(constant(1))
        for offset in loop(1, at_most(at_most(end - done.get(), rows - top), most)):
            a, b = locations[top], locations[top + offset]
            joins = height.get().equals(offset) & b.load(0).equals(a.load(0)) & b.load(1).equals(a.load(1) + offset)
            for page, other in zip(_pages(a, window), _pages(b, window), strict=True):
                joins &= page.equals(other)
            height.add(select(joins, 1, 0))
        yield done.get(), height.get()
        done.add(height.get())


def _dots_into(
    products: Array, at: Index, panel: Value, rows: list[Array], count: Value, length: Value, prefetcher: Prefetcher
) -> None:
    for height in cases(count, range(1, _QUERIES + 1)):
        for index, result in enumerate(dots(Array(panel, rows[0].kind, (1,)), rows[:height], length, prefetcher)):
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
