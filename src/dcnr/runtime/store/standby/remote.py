"""A store on another machine, which a standby reads by calls to its orchestrator (:mod:`dcnr.runtime.store.standby.source`)."""

from __future__ import annotations

import asyncio
import bisect
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from itertools import batched
from typing import Any, NoReturn

from dcnr.errors import StoreError
from dcnr.ids import Sha256, sha256_of
from dcnr.protocol import messages as m
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.layout import LARGE
from dcnr.runtime.store.standby.source import READ_BYTES_MOST, digest_of, in_buckets

Call = Callable[[m.Message], Awaitable[Any]]
"""Makes a unary call and returns its reply. Raises :class:`~dcnr.errors.DCNRError`."""

_READ_BYTES_LEAST = 16 << 10
"""Size of the first read, and the least one to which reads shrink on a slow connection."""
_READ_S = 0.5
"""Time that one read should take, so that people's requests on the same connection do not wait long behind it."""
_AHEAD = 64
"""Most small objects that one read brings along, which saves a round trip for each."""
_BUCKETS = 8
"""Buckets of keys in one reply: about 100 kB."""
_ELAPSED_LEAST_S = 1e-6
"""Least duration that is assumed for a read, because a coarse clock may measure none."""


def in_epoch(message: m.Message, epoch: str) -> m.Message:
    """Binds a listing or read to one start of the orchestrator, and leaves other requests as they are."""
    return replace(message, epoch=epoch) if isinstance(message, m.ListStore | m.ReadStore) else message


class RemoteStore:
    """A read-only :class:`~dcnr.runtime.driver.ports.Store` with the id ``id``, for one task. ``mirror`` has the keys that need not be listed again
    after a restart. ``pacer`` limits the download rate, and ``turn`` is awaited before each read."""

    def __init__(
        self, call: Call, id: str, mirror: Store, pacer: Pacer, turn: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        self.url = id
        self._call, self._mirror, self._pacer, self._turn = call, mirror, pacer, turn
        self._listings: dict[str, tuple[bytes, list[str]]] = {}
        self._new: list[str] = []
        """The keys of the small objects that are expected to be read, ascending."""
        self._read: dict[str, m.StoreObject] = {}
        """Cache of the objects that the last read at offset 0 has returned, because copying one asks for its size, its hash and its bytes."""
        self._read_bytes = _READ_BYTES_LEAST

    def expect(self, keys: Iterable[str]) -> None:
        """Announces the objects that will be read in ascending order, so that each call brings many of the small ones."""
        self._new = sorted(key for key in keys if not key.endswith(LARGE))

    async def size(self, key: str) -> int:
        return (await self._object(key, 0)).size_bytes

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        data = bytearray()
        while length is None or len(data) < length:
            piece = await self._object(key, start + len(data))
            data += piece.data
            if start + len(data) >= piece.size_bytes or not piece.data:
                break
        return bytes(data[:length])

    async def piece(self, key: str, start: int) -> bytes:
        """Reads as many bytes of an object as one call should carry."""
        return (await self._object(key, start)).data

    async def sha256(self, key: str) -> Sha256:
        """Hashes an object in memory. Large ones have their hash in their keys, so copying does not ask for it."""
        return sha256_of(await self.get(key))

    async def _object(self, key: str, start: int) -> m.StoreObject:
        if not start and key in self._read:
            return self._read[key]
        if self._turn is not None:
            await self._turn()
        at, now = bisect.bisect(self._new, key), asyncio.get_running_loop().time
        ahead = self._new[at : at + _AHEAD] if not start and self._new[at - 1 : at] == [key] else ()
        began = now()
        message = m.ReadStore(store=self.url, key=key, start=start, length=self._read_bytes, ahead=tuple(ahead))
        objects: tuple[m.StoreObject, ...] = (await self._call(message)).objects
        size = sum(len(one.data) for one in objects)
        await self._pacer.take(size)
        if 2 * size > self._read_bytes:
            fitting = int(size * _READ_S / max(now() - began, _ELAPSED_LEAST_S))
            self._read_bytes = min(max(fitting, _READ_BYTES_LEAST), 2 * self._read_bytes, READ_BYTES_MOST)
        if not start:
            self._read = {one.key: one for one in objects}
        return objects[0]

    async def signed_get(self, key: str, valid_s: float) -> None:
        """Returns ``None``: a standby has no presigned URLs."""

    async def _write(self, key: str, *content: Any, **more: Any) -> NoReturn:
        raise StoreError(f"{key}: a standby does not write the store")

    create = create_from = put_hint = delete = _write

    async def list(self, prefix: str) -> list[str]:
        # This method must be the last one, because its name hides the type ``list``.
        self._read = {}
        if prefix not in self._listings:
            copied = await self._mirror.list(prefix)
            self._listings[prefix] = digest_of(copied), copied
        digest, known = self._listings[prefix]
        listing: m.StoreListing = await self._call(m.ListStore(store=self.url, prefix=prefix, digest=digest))
        if not (count := len(listing.buckets)):
            return known
        buckets = in_buckets(known, count)
        changed = [index for index in range(count) if digest_of(buckets[index]) != listing.buckets[index]]
        keys = set(known).difference(*(buckets[index] for index in changed))
        for wanted in batched(changed, _BUCKETS, strict=False):
            message = m.ListStore(
                store=self.url, prefix=prefix, digest=listing.digest, buckets=wanted, bucket_count=count
            )
            found = (await self._call(message)).keys
            keys.update(found)
            await self._pacer.take(sum(map(len, found)))
        self._listings[prefix] = digest_of(keys), sorted(keys)
        if self._listings[prefix][0] != listing.digest:
            # Some buckets are newer than others, so an entry may be listed without the text that it names.
            keys = set(await self.list(prefix))
        self.expect(keys.difference(known))
        return self._listings[prefix][1]
