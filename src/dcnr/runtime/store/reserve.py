"""A reserve on the disk of a community's store, so that withdrawals, removals and the clean-up can be logged when that disk is full."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from dcnr.errors import StoreFull
from dcnr.protocol.machine import DiskFull, Event
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.folder import FULL_ERRNOS

RESERVE = ".reserve"
"""Name of the ballast file in the store's folder. Listings, mirrors and backups leave it out."""
_RESERVE_BYTES = 8 << 20
"""Room for about 2,000 log entries, each of which takes a block of 4 KiB."""
_DISK_SHARE = 1 / 16
"""Largest share of a small disk that the reserve takes."""
_OVERHEAD_BYTES = 32 << 10
"""Space that a new object may need beyond its bytes: the rest of its last block, and blocks of new folders."""
_START_SHARE = 1 / 8
"""Share of the reserve that a regular refill leaves free on the disk, for a process that starts."""
_REFILL_BYTES = 4 << 10
_CHECK_S = 0.5
_DECISIONS = re.compile(
    r"people/|charter/|community/(excluded|certificates)/|releases/(log|deleted-encoders)/|datasets/deleted/"
    r"|sessions/[^/]+/log/|orchestrators/|probe/"
)
"""Matches the keys that may use the reserve: logs of decisions, tombstones and leases. Data, audits and snapshots wait for space."""


class ReservedStore(ForwardingStore):
    """A :class:`~dcnr.runtime.driver.ports.Store` wrapper that keeps a ballast file in the store's ``folder``, and shortens it by what a decision
    needs. The disk counts as full from the moment at which it has less free space than that file should have."""

    def __init__(self, store: Store, folder: Path) -> None:
        super().__init__(store)
        self._file = folder / RESERVE
        self._lock = asyncio.Lock()
        """Keeps a refill from taking back the space that was freed for a write."""

    async def create(self, key: str, data: bytes) -> None:
        await self._write(self._store.create, key, data)

    async def put_hint(self, key: str, data: bytes) -> None:
        await self._write(self._store.put_hint, key, data)

    async def _write(self, write: Callable[[str, bytes], Awaitable[None]], key: str, data: bytes) -> None:
        try:
            await write(key, data)
        except StoreFull:
            if not _DECISIONS.match(key):
                raise
            async with self._lock:
                await asyncio.to_thread(self._shorten, len(data) + _OVERHEAD_BYTES)
                try:
                    await write(key, data)
                finally:  # Whatever has filled the disk would take the rest.
                    await asyncio.to_thread(self._refill)

    async def watch(self, post: Callable[[Event], None]) -> None:
        """Refills the reserve, and posts whether the disk is full whenever that changes, until this is canceled."""
        was_full = False
        while True:
            async with self._lock:
                is_full = await asyncio.to_thread(self._refill, _START_SHARE)
            if is_full != was_full:
                was_full = is_full
                post(DiskFull(is_full=is_full))
            await asyncio.sleep(_CHECK_S)

    def _shorten(self, size_bytes: int) -> None:
        with suppress(OSError):
            os.truncate(self._file, max(self._file.stat().st_size - size_bytes, 0))

    def _refill(self, free_share: float = 0.0) -> bool:
        """Brings the ballast file to its size as far as there is space, and returns whether the disk is full. ``free_share`` of that
        size stays free on the disk."""
        try:
            wanted_bytes = _wanted_bytes(self._file.parent)
            room_bytes = shutil.disk_usage(self._file.parent).free - free_share * wanted_bytes
            with self._file.open("ab", buffering=0) as file:
                size_bytes = min(wanted_bytes, file.tell() + room_bytes)
                while file.tell() < size_bytes:
                    file.write(os.urandom(_REFILL_BYTES))  # A file system with compression would store no zeros.
            return shutil.disk_usage(self._file.parent).free < wanted_bytes
        except OSError as error:  # After any other error, the store reports what is wrong.
            return error.errno in FULL_ERRNOS


def release_if_full(folder: Path) -> None:
    """Frees as much of the reserve of the store in ``folder`` as the start of a process lacks. Half of it stays for decisions."""
    with suppress(OSError):
        wanted_bytes, size_bytes = _wanted_bytes(folder), (folder / RESERVE).stat().st_size
        missing_bytes = int(_START_SHARE * wanted_bytes) - shutil.disk_usage(folder).free
        if (kept_bytes := max(size_bytes - missing_bytes, wanted_bytes // 2)) < size_bytes:
            os.truncate(folder / RESERVE, kept_bytes)


def _wanted_bytes(folder: Path) -> int:
    return min(_RESERVE_BYTES, int(_DISK_SHARE * shutil.disk_usage(folder).total))
