"""Attention of new positions to the cached ones.

The rows of a step are cut into *pieces*: positions of one slot within one block. Each piece is one product with the block's keys and
all earlier ones, whatever else is computed, so a position's result does not depend on the piece.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.inference.kernels import ALONE, QUERY_ROWS, QUERY_ROWS_MOST, Function
from dcnr.inference.kv_cache import BLOCK, Caches

_HIDDEN: Final = float("-inf")


class Piece(NamedTuple):
    """``size`` rows of a step from ``row`` on: positions of ``slot`` from ``position`` on."""

    slot: int
    row: int
    position: int
    size: int


def _cut(piece: Piece, most: int) -> list[Piece]:
    """Pieces of at most ``most`` rows."""
    slot, row, position, size = piece
    return [Piece(slot, row + i, position + i, min(most, size - i)) for i in range(0, size, most)]


class Rotation:
    """Rotary positions, as complex numbers [positions, size / 2]."""

    def __init__(self, table: Tensor) -> None:
        self._table = table
        self.rows: Tensor = table

    def prepare(self, positions: Tensor) -> None:
        self.rows = self._table[positions].unsqueeze(1)


class Reading:
    """What attentions with the same heads and window share in a step: memory for queries and results, masks, views of the caches.

    All layers use the same memory, one after another.
    """

    def __init__(self, kind: int, heads: int, narrow: int, size: int, window: int | None, alone: bool) -> None:
        """``kind``: position among the kinds of the caches. ``narrow``: number of heads of keys and values. ``alone``: each position by
        itself."""
        self.kind, self.heads, self.narrow, self.size, self.window = kind, heads, narrow, size, window
        self._group = heads // narrow
        # The threads would divide a single head by its number of rows.
        alone = alone or (narrow == 1 and torch.get_num_threads() > 2)
        self._most = 1 if alone else max(1, QUERY_ROWS_MOST // self._group)
        self._layout: tuple[int, tuple[tuple[int, int], ...]] = (0, ())
        self._template = torch.empty(0, 0)

    def prepare(self, rows: int, pieces: Sequence[Piece], caches: Caches) -> None:
        """For the next step, of ``rows`` rows with padding."""
        pieces = [part for piece in pieces for part in _cut(piece, self._most)]
        layout = (rows, tuple((piece.row, piece.size) for piece in pieces))
        if layout != self._layout:
            self._arrange(*layout)
            self._layout = layout
        into, keys_read, values_read = [], [], []
        self.masks = []
        for piece, queries in zip(pieces, self.queries, strict=True):
            keys, values = caches.keys[piece.slot][self.kind], caches.values[piece.slot][self.kind]
            first, last = piece.position, piece.position + piece.size
            block = first // BLOCK * BLOCK
            start = 0 if self.window is None else max(0, block - self.window + 1) // BLOCK * BLOCK
            seen = slice(start, block + BLOCK)
            into.append(keys[..., first:last].permute(0, 3, 1, 2).unbind(0))
            into.append(values[:, :, first:last].transpose(1, 2).unbind(0))
            keys_read.append(keys[..., seen].unbind(0))
            values_read.append(values[:, :, seen].unbind(0))
            self.masks.append(self._mask(block - start, first - block, piece.size, queries.shape[1]))
        self.into = list(zip(*into, strict=True))
        """Per layer, where the caches take keys and values."""
        self.keys, self.values = list(zip(*keys_read, strict=True)), list(zip(*values_read, strict=True))
        """Per layer and piece."""

    def _arrange(self, rows: int, pieces: Sequence[tuple[int, int]]) -> None:
        heads, narrow, group, size = self.heads, self.narrow, self._group, self.size
        self.mixture = torch.zeros(rows, heads + 2 * narrow, size)
        """Queries, keys and values."""
        self.flat = self.mixture.view(rows, -1)
        self.turned: tuple[Tensor, ...] = ()
        if size % 2 == 0:
            pairs = torch.view_as_complex(self.mixture.view(rows, heads + 2 * narrow, size // 2, 2))[
                :, : heads + narrow
            ]
            self.turned = torch.split(pairs, max(1, ALONE // pairs[0].numel()))
        self.mixed = torch.zeros(rows, heads * size)
        """What the heads found."""
        self.taken: list[Tensor] = []
        self.asked: list[Tensor] = []
        self.asking: list[Tensor] = []
        self.queries: list[Tensor] = []
        self.found: list[Tensor] = []
        self.given: list[Tensor] = []
        self.giving: list[Tensor] = []
        for row, count in pieces:
            part = self.mixture[row : row + count]
            self.taken += part[:, heads : heads + narrow], part[:, heads + narrow :]
            self.asked.append(part[:, :heads].view(count, narrow, group, size))
            padded = -(-count * group // QUERY_ROWS) * QUERY_ROWS
            queries, found = torch.zeros(2, narrow, padded, size)
            self.queries.append(queries)
            self.found.append(found)
            into, out = (
                tensor[:, : count * group].view(narrow, group, count, size).permute(2, 0, 1, 3)
                for tensor in (queries, found)
            )
            self.asking.append(into)
            self.given.append(out)
            self.giving.append(self.mixed[row : row + count].view(count, narrow, group, size))

    def _mask(self, before: int, first: int, count: int, padded: int) -> Tensor:
        """0 for the keys that a query sees, for queries from ``first`` in their block on, and ``before`` keys before the block."""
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
    """Masks of a block's queries for the block, in the last columns, and the keys before. Rows after the block are for padding."""
    query = torch.arange(BLOCK + QUERY_ROWS).unsqueeze(1)
    key = torch.arange(columns) - (columns - BLOCK)
    hidden = key > query
    if window is not None:
        hidden |= key <= query - window
    return torch.zeros(hidden.shape).masked_fill_(hidden & (query < BLOCK), _HIDDEN)


class Attention:
    """One node. ``layer``: its position among the attentions of its kind."""

    def __init__(
        self,
        reading: Reading,
        layer: int,
        *,
        projection: Function,
        gain: Tensor | None,
        eps: float,
        rotation: Rotation | None,
        scale: float,
        output: Function | None,
    ) -> None:
        self._reading, self._layer = reading, layer
        self._projection, self._output = projection, output
        self._gain, self._eps = gain, eps
        self._rotation, self._scale = rotation, scale

    def __call__(self, x: Tensor) -> Tensor:
        shared, layer, scale = self._reading, self._layer, self._scale
        shared.flat.copy_(self._projection(x))
        if self._gain is not None:
            part = shared.mixture[:, : len(self._gain)]
            torch.mul(functional.rms_norm(part, (shared.size,), None, self._eps), self._gain, out=part)
        if self._rotation is not None:
            first = 0
            for turned in shared.turned:
                turned.mul_(self._rotation.rows[first : first + len(turned)])
                first += len(turned)
        torch._foreach_copy_([*shared.into[layer], *shared.asking], [*shared.taken, *shared.asked])
        for queries, keys, values, mask, found in zip(
            shared.queries, shared.keys[layer], shared.values[layer], shared.masks, shared.found, strict=True
        ):
            shares = torch.softmax(torch.baddbmm(mask, queries, keys, alpha=scale), -1)
            torch.bmm(shares, values, out=found)
        torch._foreach_copy_(shared.giving, shared.given)
        return shared.mixed.clone() if self._output is None else self._output(shared.mixed)
