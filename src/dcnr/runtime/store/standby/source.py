"""Answers the listings and reads with which a standby copies a store."""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterable
from contextlib import suppress

from dcnr.errors import NotFound, StoreUnavailable
from dcnr.protocol import messages as m
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.layout import HANDOVER

READ_BYTES_MOST = 2 << 20
"""Most bytes of objects in one reply to a standby."""
_BUCKET_KEYS = 128
"""A listing is compared in buckets of about this many keys, so a new object costs a standby some 10 kB, also among 100,000."""
_DIGEST_BYTES = 12
"""Length of the hash of a listing or a bucket. It is short, because a reply has one for each bucket."""


def digest_of(keys: Iterable[str]) -> bytes:
    return hashlib.sha256("\n".join(sorted(keys)).encode()).digest()[:_DIGEST_BYTES]


def in_buckets(keys: Iterable[str], count: int) -> list[list[str]]:
    buckets: list[list[str]] = [[] for _ in range(count)]
    for key in keys:
        buckets[zlib.crc32(key.encode()) % count].append(key)
    return buckets


class Source:
    """The store with the id ``id``, or a standby's mirror of it, as standbys read it."""

    def __init__(self, store: Store, id: str) -> None:
        self._store, self._id = store, id
        self._compared: tuple[bytes, list[list[str]]] = b"", []
        """Digest and buckets of the listing that a standby has last found different, and will ask for keys of."""

    async def answer(self, message: m.ListStore | m.ReadStore) -> m.Message:
        """Raises :class:`~dcnr.errors.StoreError`, also if the standby copies another store."""
        if message.store not in ("", self._id):
            raise StoreUnavailable("another store answers than the one that this standby copies")
        if isinstance(message, m.ReadStore) and HANDOVER in (message.key, *message.ahead):
            raise NotFound(f"{HANDOVER} is only for those who have the bucket's credentials")
        return await (self._list(message) if isinstance(message, m.ListStore) else self._read(message))

    async def _list(self, message: m.ListStore) -> m.StoreListing:
        digest, buckets = self._compared
        if not message.buckets:
            keys = await self._keys(message.prefix)
            if (digest := digest_of(keys)) == message.digest:
                return m.StoreListing(digest=digest)
            self._compared = digest, in_buckets(keys, 1 + len(keys) // _BUCKET_KEYS)
            return m.StoreListing(digest=digest, buckets=tuple(map(digest_of, self._compared[1])))
        if (digest, len(buckets)) != (message.digest, message.bucket_count):  # The standby notices a newer listing.
            keys = await self._keys(message.prefix)
            buckets = in_buckets(keys, min(max(message.bucket_count, 1), READ_BYTES_MOST))
            self._compared = message.digest, buckets
        wanted = (buckets[index % len(buckets)] for index in message.buckets)
        return m.StoreListing(digest=message.digest, keys=tuple(key for bucket in wanted for key in bucket))

    async def _keys(self, prefix: str) -> list[str]:
        """Lists the store without the one key that cannot be read, not even ahead of another."""
        return [key for key in await self._store.list(prefix) if key != HANDOVER]

    async def _read(self, message: m.ReadStore) -> m.StoreObjects:
        store, room = self._store, min(max(message.length, 0), READ_BYTES_MOST)
        size, start = await store.size(message.key), max(message.start, 0)
        data = await store.get(message.key, start, min(room, size - start)) if start < size and room else b""
        objects = [m.StoreObject(key=message.key, size_bytes=size, data=data)]
        for key in message.ahead:
            with suppress(NotFound):
                left = room - len(objects[-1].data)
                # One byte more shows whether it fits. Asking for its size first would double the requests.
                if left <= 0 or len(data := await store.get(key, 0, left + 1)) > left:
                    break
                room = left
                objects.append(m.StoreObject(key=key, size_bytes=len(data), data=data))
        return m.StoreObjects(objects=tuple(objects))
