"""Keeps the tensors that a PNode has received on disk, so that auditors can recompute its steps, until no audit can need them.

A dedicated thread writes them in order, so that they delay neither fences nor snapshots. Writes are batched, because waking the thread for
each tensor would cost more than the write.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging

from dcnr.ids import SessionId, Sha256
from dcnr.protocol.machine import Retain
from dcnr.runtime.driver.ports import Home
from dcnr.runtime.driver.tensors import CountedTable

logger = logging.getLogger(__name__)

PAUSE_S = 1.0
"""Longest time for which a tensor that is kept for auditors waits in memory, to be written to disk in a batch with others."""
BATCH_BYTES = 16 << 20
"""Bytes of tensors for auditors in memory from which they are written to disk at once, without waiting for more."""

_Tensor = tuple[Retain, memoryview]
_RETAINING_BYTES = 256 << 20
"""Most bytes of tensors for auditors that wait in memory for the disk. More are dropped, and those steps cannot be
audited."""


class Retainer:
    """Batched background writer of the received tensors that are kept for auditors. Call it on the loop's thread."""

    def __init__(self, home: Home, table: CountedTable) -> None:
        self._home = home
        self._table = table
        self._loop = asyncio.get_running_loop()
        self._thread = concurrent.futures.ThreadPoolExecutor(1, "retained")
        self._unwritten: list[_Tensor] = []
        self._bytes = 0
        """Total size of the tensors for auditors that are not on disk yet. Beyond ``_RETAINING_BYTES``, new ones are dropped."""
        self._timer: asyncio.TimerHandle | None = None

    def keep(self, effect: Retain) -> None:
        handle = effect.tensor.handle
        data = self._table.backend.view(self._table.get(handle))
        if self._bytes + len(data) > _RETAINING_BYTES:
            logger.warning("the disk is too slow to keep received tensors for auditors")
            return
        self._bytes += len(data)
        self._table.hold(handle)
        self._unwritten.append((effect, data))
        if self._bytes >= BATCH_BYTES:
            self.flush()
        elif self._timer is None:
            self._timer = self._loop.call_later(PAUSE_S, self.flush)

    def flush(self) -> None:
        """Submit the pending batch to the writer thread, so that all later operations of that thread see it."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._unwritten:
            batch, self._unwritten = self._unwritten, []
            written = self._loop.run_in_executor(self._thread, self._write, batch)
            written.add_done_callback(lambda _: self._release(batch))

    def _write(self, batch: list[_Tensor]) -> None:
        failed = set()
        for effect, data in batch:
            assert effect.tensor.digest is not None
            try:
                self._home.retain(effect.session, effect.step, Sha256(effect.tensor.digest), data)
            except OSError as error:
                if (effect.session, effect.step) not in failed:
                    logger.warning("step %d of session %s cannot be audited: %s", effect.step, effect.session, error)
                failed.add((effect.session, effect.step))

    def _release(self, batch: list[_Tensor]) -> None:
        for effect, data in batch:
            self._bytes -= len(data)
            self._table.release(effect.tensor.handle)

    async def settle(self, session: SessionId, step: int | None) -> None:
        """Delete the tensors that were kept for audits of the session's steps up to ``step``, written or not; ``None`` = all."""
        waiting, self._unwritten = self._unwritten, []
        for effect, data in waiting:
            if effect.session == session and (step is None or effect.step <= step):
                self._release([(effect, data)])
            else:
                self._unwritten.append((effect, data))
        await self._loop.run_in_executor(self._thread, self._home.settle, session, step)

    async def read(self, session: SessionId, sha256: Sha256) -> bytes | None:
        self.flush()
        return await self._loop.run_in_executor(self._thread, self._home.retained, session, sha256)

    def stop(self) -> None:
        """Stop the writer thread. Call it when no tensor is used any more."""
        if self._timer is not None:
            self._timer.cancel()
        self._thread.shutdown(wait=True, cancel_futures=True)
