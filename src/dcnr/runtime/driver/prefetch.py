"""Prefetches the examples of a PNode's next microbatches: text is small, so a call to the data service has a mostly fixed cost."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.base.limits import Limits
from dcnr.errors import CorruptObject, InvalidData, NotFound
from dcnr.ids import PeerId, sha256_of
from dcnr.model.recipe.rows import RowOrder
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import RowsRef
from dcnr.runtime.driver.ports import ObjectTransfer, TensorTable

BUFFERS_MOST = 8
"""Number of sessions with a prefetch buffer; the least recently used buffer is evicted."""
ROWS_MOST = 1000
"""Most examples in one prefetch: computing the order of so many takes some 10 ms."""
_UNREADABLE = (CorruptObject, InvalidData, NotFound)
"""Errors of a prefetch that may concern only the later examples, so that those that are needed now are read again alone."""


@dataclass(slots=True)
class _RowBuffer:
    """The prefetched examples of one session from one orchestrator."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    row_bytes: int = 0
    """Size of one example, summed over all columns; 0 = not known yet."""
    positions: dict[int, int] = field(default_factory=dict)
    """Row in the prefetch buffer's tensors of each buffered example, by its index in the dataset."""
    columns: tuple[tuple[TensorRef, Any], ...] = ()
    """The prefetched examples: per dataset column, a reference (for shape and dtype; its handle is released) and the tensor."""


class RowPrefetcher:
    """Reads examples through a prefetch buffer of at most ``Limits.rows_ahead_bytes`` per session."""

    def __init__(self, table: TensorTable, limits: Limits) -> None:
        self._table = table
        self._limits = limits
        self._buffers: OrderedDict[tuple[Any, ...], _RowBuffer] = OrderedDict()

    async def rows(
        self, transfer: ObjectTransfer, peer: PeerId, ref: RowsRef, order: RowOrder | None
    ) -> tuple[TensorRef, ...]:
        """Returns one tensor per column for the examples of ``ref``. ``order``: the examples that will be needed next."""
        if order is None or not ref.rows:
            return await transfer.rows(peer, ref)
        buffer = self._buffer(peer, ref, order)
        async with buffer.lock:
            if all(row in buffer.positions for row in ref.rows):
                return self._buffered(buffer, ref.rows)
            if buffer.row_bytes:
                most = min(self._limits.rows_ahead_bytes // buffer.row_bytes, ROWS_MOST)
                microbatches = most // len(ref.rows)
                ahead = order.following((microbatches - 1) * len(ref.rows))
                if ahead and await self._read(buffer, transfer, peer, ref, ahead):
                    return self._buffered(buffer, ref.rows)
            else:
                tensors = await transfer.rows(peer, ref)
                held = [self._table.backend.view(self._table.get(tensor.handle)) for tensor in tensors]
                buffer.row_bytes = max(1, sum(map(len, held)) // len(ref.rows))
                return tensors
        return await transfer.rows(peer, ref)

    def _buffer(self, peer: PeerId, ref: RowsRef, order: RowOrder) -> _RowBuffer:
        key = peer, ref.dataset, ref.split, ref.context, ref.columns, order.seed
        buffer = self._buffers.setdefault(key, _RowBuffer())
        self._buffers.move_to_end(key)
        if len(self._buffers) > BUFFERS_MOST:
            self._buffers.popitem(last=False)
        return buffer

    async def _read(
        self, buffer: _RowBuffer, transfer: ObjectTransfer, peer: PeerId, ref: RowsRef, ahead: Sequence[int]
    ) -> bool:
        """Fill the buffer with the examples of ``ref`` and ``ahead``. Returns False if some of them cannot be read."""
        rows = tuple(dict.fromkeys((*ref.rows, *ahead)))
        try:
            tensors = await transfer.rows(peer, replace(ref, rows=rows))
        except _UNREADABLE:
            return False
        buffer.positions = {row: position for position, row in enumerate(rows)}
        buffer.columns = tuple((tensor, self._table.get(tensor.handle)) for tensor in tensors)
        for tensor in tensors:
            self._table.release(tensor.handle)
        return True

    def _buffered(self, buffer: _RowBuffer, rows: Sequence[int]) -> tuple[TensorRef, ...]:
        return tuple(
            self._select(tensor, whole, [buffer.positions[row] for row in rows]) for tensor, whole in buffer.columns
        )

    def _select(self, tensor: TensorRef, whole: Any, positions: Sequence[int]) -> TensorRef:
        """Copy some examples of a buffered column into a new tensor, as if only they had been read."""
        backend = self._table.backend
        source = backend.view(whole)
        size = len(source) // tensor.shape[0]
        shape = (len(positions), *tensor.shape[1:])
        part = backend.empty(shape, tensor.dtype)
        view = backend.view(part)
        for number, position in enumerate(positions):
            view[number * size : (number + 1) * size] = source[position * size : (position + 1) * size]
        return TensorRef(handle=self._table.put(part), shape=shape, dtype=tensor.dtype, digest=sha256_of(view))
