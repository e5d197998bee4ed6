"""Attention of new tokens to the KV cache.

A step's rows are split into *spans*: positions of one slot within one block. Each span is one matrix multiplication with the keys of its
whole block and all earlier ones, so a position's result does not depend on how the step was split.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.inference.kernels import QUERY_ROWS, QUERY_ROWS_MOST, SINGLE_THREAD_ELEMENTS, Function
from dcnr.inference.kv_cache import BLOCK, KVCache

_MASKED: Final = float("-inf")


class Span(NamedTuple):
    """Consecutive tokens of one sequence within one KV cache block: ``size`` rows of the batch from ``row`` on, from ``position`` on."""

    slot: int
    row: int
    position: int
    size: int


def _split(span: Span, most: int) -> list[Span]:
    """Splits consecutive tokens of a sequence into pieces of at most ``most``, each of which is one attention matmul."""
    slot, row, position, size = span
    return [Span(slot, row + i, position + i, min(most, size - i)) for i in range(0, size, most)]


class RotaryEmbedding:
    """Rotary position embedding (RoPE), as a table of complex numbers [positions, head size / 2] that grows with the sequences."""

    def __init__(self, make_table: Callable[[int], Tensor]) -> None:
        self._make_table = make_table
        self.rows = self._table = make_table(BLOCK)

    def prepare(self, positions: Tensor, last: int) -> None:
        """Selects the table's rows for a step's ``positions``, of which ``last`` is the highest."""
        if last >= len(self._table):
            self._table = self._make_table(1 << last.bit_length())
        self.rows = self._table[positions].unsqueeze(1)


class AttentionWorkspace:
    """Buffers, masks and views of the KV cache for one step. Layers with the same heads and window use them one after another."""

    def __init__(self, kind: int, heads: int, kv_heads: int, size: int, window: int | None, row_by_row: bool) -> None:
        """``kind``: index of the KV cache's group of layers with these sizes. ``row_by_row``: compute each token by itself."""
        self.kind, self.heads, self.kv_heads, self.size, self.window = kind, heads, kv_heads, size, window
        self._group = heads // kv_heads
        # The threads would divide a single head by its number of rows.
        row_by_row = row_by_row or (kv_heads == 1 and torch.get_num_threads() > 2)
        self._max_span = 1 if row_by_row else max(1, QUERY_ROWS_MOST // self._group)
        self._layout: tuple[int, tuple[tuple[int, int], ...]] = (0, ())
        self._template = torch.empty(0, 0)

    def prepare(self, rows: int, spans: Sequence[Span], kv_cache: KVCache) -> None:
        """Sets up the views and masks for the next step, which has ``rows`` rows including padding."""
        spans = [part for span in spans for part in _split(span, self._max_span)]
        layout = (rows, tuple((span.row, span.size) for span in spans))
        if layout != self._layout:
            self._arrange(*layout)
            self._layout = layout
        into, keys_read, values_read = [], [], []
        self.masks = []
        for span, queries in zip(spans, self.queries, strict=True):
            keys, values = kv_cache.keys[span.slot][self.kind], kv_cache.values[span.slot][self.kind]
            first, last = span.position, span.position + span.size
            block = first // BLOCK * BLOCK
            start = 0 if self.window is None else max(0, block - self.window + 1) // BLOCK * BLOCK
            seen = slice(start, block + BLOCK)
            into.append(keys[..., first:last].permute(0, 3, 1, 2).unbind(0))
            into.append(values[:, :, first:last].transpose(1, 2).unbind(0))
            keys_read.append(keys[..., seen].unbind(0))
            values_read.append(values[:, :, seen].unbind(0))
            self.masks.append(self._mask(block - start, first - block, span.size, queries.shape[1]))
        self.kv_targets = list(zip(*into, strict=True))
        """Per layer, the views of the KV cache into which the new keys and values are written."""
        self.keys, self.values = list(zip(*keys_read, strict=True)), list(zip(*values_read, strict=True))
        """Per layer, the views of the cached keys and values that each sequence's chunk of new tokens (:class:`Span`) attends to."""

    def _arrange(self, rows: int, spans: Sequence[tuple[int, int]]) -> None:
        heads, kv_heads, group, size = self.heads, self.kv_heads, self._group, self.size
        self.qkv = torch.zeros(rows, heads + 2 * kv_heads, size)
        """The projected queries, keys and values of all rows."""
        self.flat = self.qkv.view(rows, -1)
        self.qk_complex: tuple[Tensor, ...] = ()
        if size % 2 == 0:
            pairs = torch.view_as_complex(self.qkv.view(rows, -1, size // 2, 2))[:, : heads + kv_heads]
            self.qk_complex = torch.split(pairs, max(1, SINGLE_THREAD_ELEMENTS // pairs[0].numel()))
        self.output = torch.zeros(rows, heads * size)
        """The concatenated outputs of the heads, before the output projection."""
        self.new_kv: list[Tensor] = []
        self.new_queries: list[Tensor] = []
        self.query_targets: list[Tensor] = []
        self.queries: list[Tensor] = []
        self.results: list[Tensor] = []
        self.result_sources: list[Tensor] = []
        self.result_targets: list[Tensor] = []
        for row, count in spans:
            part = self.qkv[row : row + count]
            self.new_kv += part[:, heads : heads + kv_heads], part[:, heads + kv_heads :]
            self.new_queries.append(part[:, :heads].view(count, kv_heads, group, size))
            padded = -(-count * group // QUERY_ROWS) * QUERY_ROWS
            queries, results = torch.zeros(2, kv_heads, padded, size)
            self.queries.append(queries)
            self.results.append(results)
            into, out = (
                tensor[:, : count * group].view(kv_heads, group, count, size).permute(2, 0, 1, 3)
                for tensor in (queries, results)
            )
            self.query_targets.append(into)
            self.result_sources.append(out)
            self.result_targets.append(self.output[row : row + count].view(count, kv_heads, group, size))

    def _mask(self, before: int, first: int, count: int, padded: int) -> Tensor:
        """The additive mask for ``count`` queries from offset ``first`` of their block on, with ``before`` keys before that block."""
        if before + BLOCK > self._template.shape[1]:
            self._template = _template(2 * before + BLOCK, self.window)
        columns = slice(self._template.shape[1] - BLOCK - before, None)
        if self._group == 1:
            return self._template[first : first + padded, columns]
        part = self._template[first : first + count, columns]
        if count == 1:
            return part.expand(padded, -1)
        mask = torch.zeros(padded, part.shape[1])
        mask[: count * self._group].view(self._group, count, -1).copy_(part)
        return mask


def _template(columns: int, window: int | None) -> Tensor:
    """The causal mask of one block's queries; the block's own keys are the last columns. Rows after the block are for padding."""
    query = torch.arange(BLOCK + QUERY_ROWS).unsqueeze(1)
    key = torch.arange(columns) - (columns - BLOCK)
    masked = key > query
    if window is not None:
        masked |= key <= query - window
    return torch.zeros(masked.shape).masked_fill_(masked & (query < BLOCK), _MASKED)


class Attention:
    """One attention layer on the KV cache. ``layer``: its index among the layers with the same number and size of KV heads."""

    def __init__(
        self,
        workspace: AttentionWorkspace,
        layer: int,
        *,
        projection: Function,
        gain: Tensor | None,
        eps: float,
        rotation: RotaryEmbedding | None,
        scale: float,
        output: Function | None,
    ) -> None:
        self._workspace, self._layer = workspace, layer
        self._projection, self._output = projection, output
        self._gain, self._eps = gain, eps
        self._rotation, self._scale = rotation, scale

    def __call__(self, x: Tensor) -> Tensor:
        shared, layer, scale = self._workspace, self._layer, self._scale
        shared.flat.copy_(self._projection(x))
        if self._gain is not None:
            part = shared.qkv[:, : len(self._gain)]
            torch.mul(functional.rms_norm(part, (shared.size,), None, self._eps), self._gain, out=part)
        if self._rotation is not None:
            first = 0
            for qk_complex in shared.qk_complex:
                qk_complex.mul_(self._rotation.rows[first : first + len(qk_complex)])
                first += len(qk_complex)
        torch._foreach_copy_([*shared.kv_targets[layer], *shared.query_targets], [*shared.new_kv, *shared.new_queries])
        for queries, keys, values, mask, results in zip(
            shared.queries, shared.keys[layer], shared.values[layer], shared.masks, shared.results, strict=True
        ):
            probabilities = torch.softmax(torch.baddbmm(mask, queries, keys, alpha=scale), -1)
            torch.bmm(probabilities, values, out=results)
        torch._foreach_copy_(shared.result_targets, shared.result_sources)
        return shared.output.clone() if self._output is None else self._output(shared.output)
