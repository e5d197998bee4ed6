"""Rows are read ahead without a difference in what a microbatch gets."""

from __future__ import annotations

import asyncio
import hashlib
from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from dcnr.base.limits import Limits
from dcnr.errors import CorruptObject
from dcnr.ids import DatasetId, PeerId
from dcnr.model.recipe.rows import RowOrder, microbatch_rows
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import RowsRef
from dcnr.runtime.driver.prefetch import RowPrefetcher
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend

TOTAL, BATCH, ROWS, STEPS, SEED = 50, 6, 3, 20, 4
WIDTH = 4
"""Numbers in a row of each column."""
OWNER = PeerId("o")


class Service:
    """A data service whose rows are made of their numbers."""

    def __init__(self, table: CountedTable) -> None:
        self.table = table
        self.asked: list[tuple[int, ...]] = []
        self.damaged: set[int] = set()

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]:
        self.asked.append(ref.rows)
        await asyncio.sleep(0)
        if self.damaged & set(ref.rows):
            raise CorruptObject("a shard is damaged")
        return tuple(self._column(ref, number) for number in range(len(ref.columns)))

    def _column(self, ref: RowsRef, number: int) -> TensorRef:
        values = self.table.backend.empty((len(ref.rows), WIDTH), "int64")
        values[:] = np.array(ref.rows)[:, None] * 10 + number + 1000 * (ref.split == "validation")
        digest = hashlib.sha256(values.tobytes()).hexdigest()
        return TensorRef(handle=self.table.put(values), shape=values.shape, dtype="int64", digest=digest)


class Reader:
    """Asks for the rows of microbatches as a PNode does."""

    def __init__(self, ahead_bytes: int) -> None:
        self.table = CountedTable(NumpyBackend())
        self.service: Any = Service(self.table)
        self.ahead = RowPrefetcher(self.table, Limits(rows_ahead_bytes=ahead_bytes))

    async def read(self, step: int, microbatch: int, *, ordered: bool = True, split: str = "train") -> None:
        """Read a microbatch and compare it with what the service gives for it alone."""
        rows = microbatch_rows(step=step, microbatch=microbatch, batch_size=BATCH, rows=ROWS, total=TOTAL, seed=SEED)
        ref = RowsRef(
            dataset=DatasetId("d"), split=split, context=0, rows=rows, columns=("tokens", "targets"), token="t"
        )
        order = RowOrder(total=TOTAL, seed=SEED, batch_size=BATCH, rows=ROWS, steps=STEPS)
        found = await self.ahead.rows(self.service, OWNER, ref, order.after(step, microbatch) if ordered else None)
        alone = await Service(self.table).rows(OWNER, ref)
        for ours, theirs in zip(found, alone, strict=True):
            assert replace(ours, handle=theirs.handle) == theirs
            assert np.array_equal(self.table.get(ours.handle), self.table.get(theirs.handle))
        for tensor in (*found, *alone):
            self.table.release(tensor.handle)


def test_rows_of_later_microbatches_come_with_one_call() -> None:
    reader = Reader(ahead_bytes=8 * ROWS * WIDTH * 8 * 2)

    async def main() -> None:
        for step in range(1, STEPS + 1):
            await asyncio.gather(*(reader.read(step, microbatch) for microbatch in range(BATCH // ROWS)))

    asyncio.run(main())
    microbatches = STEPS * BATCH // ROWS
    assert [len(rows) for rows in reader.service.asked[:2]] == [ROWS, 8 * ROWS], (
        "the size of a row is known after the first"
    )
    assert len(reader.service.asked) == 1 + -(-(microbatches - 1) // 8)
    assert reader.table.live() == 0


def test_large_rows_are_read_when_they_are_needed() -> None:
    reader = Reader(ahead_bytes=2 * ROWS * WIDTH * 8 * 2 - 1)

    async def main() -> None:
        for step in range(1, 5):
            await reader.read(step, 0)
        await reader.read(1, 0, ordered=False)

    asyncio.run(main())
    assert [len(rows) for rows in reader.service.asked] == [ROWS] * 5


def test_rows_of_one_split_are_not_those_of_the_other() -> None:
    reader = Reader(ahead_bytes=1 << 20)

    async def main() -> None:
        for step in (1, 2, 3):
            for split in ("train", "validation"):
                await reader.read(step, 0, split=split)

    asyncio.run(main())


def test_rows_that_are_not_needed_yet_fail_when_they_are() -> None:
    reader = Reader(ahead_bytes=1 << 20)
    later = microbatch_rows(step=3, microbatch=0, batch_size=BATCH, rows=ROWS, total=TOTAL, seed=SEED)
    reader.service.damaged = {later[0]}

    async def main() -> None:
        for microbatch in range(4):
            await reader.read(1 + microbatch // 2, microbatch % 2)
        with pytest.raises(CorruptObject, match="damaged"):
            await reader.read(3, 0)

    asyncio.run(main())
    assert reader.table.live() == 0
