"""Tensors that are kept for auditors."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.ids import SessionId, Sha256
from dcnr.protocol.machine import Retain, TensorRef
from dcnr.runtime.driver.retaining import Retainer
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.home.home import HomeFolder

SESSION = SessionId("s")


class Recording:
    """A home that says what was written."""

    def __init__(self, home: HomeFolder) -> None:
        self.home = home
        self.written: list[int] = []

    def retain(self, session: SessionId, step: int, sha256: Sha256, data: memoryview) -> None:
        self.written.append(step)
        self.home.retain(session, step, sha256, data)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.home, name)


def test_tensors_whose_steps_are_settled_soon_are_never_written(tmp_path: Path) -> None:
    home = Recording(HomeFolder(tmp_path))

    async def work() -> None:
        table = CountedTable(NumpyBackend())
        retainer = Retainer(home, table)  # type: ignore[arg-type]
        for step in (1, 2, 3):
            handle = table.put(np.full(4, step, dtype=np.float32))
            tensor = TensorRef(handle=handle, shape=(4,), dtype="float32", digest=str(step) * 64)
            retainer.keep(Retain(session=SESSION, step=step, tensor=tensor))
            table.release(handle)
        await retainer.settle(SESSION, 2)
        assert table.live() == 1
        assert await retainer.read(SESSION, Sha256("3" * 64)) == np.full(4, 3, dtype=np.float32).tobytes()
        assert await retainer.read(SESSION, Sha256("1" * 64)) is None
        assert home.written == [3]
        await retainer.settle(SESSION, None)
        assert await retainer.read(SESSION, Sha256("3" * 64)) is None
        assert table.live() == 0
        retainer.stop()

    asyncio.run(work())
    home.close()
