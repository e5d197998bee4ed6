"""A standby's mirror as its state machine and its data service see it."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence

from dcnr.community.people.log import SNAPSHOTS
from dcnr.errors import StoreUnavailable
from dcnr.ids import Sha256
from dcnr.model.graph import json_bytes
from dcnr.protocol.session import release, standby
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.driver.shared_store import SharedStore
from dcnr.runtime.store.replication.objects import first


class ServedMirror(ForwardingStore):
    """Refuses all writes but those of the standby's own objects, and has the release log as far as the mirror has its ``current``. The
    mirror's own copy of that log may be behind, because each entry follows the release that it names, whether or not that is current."""

    def __init__(self, mirror: Store) -> None:
        super().__init__(SharedStore(mirror))
        self.release_log: dict[str, bytes] = {}
        """The entries of the store's release log by key, in order."""

    async def open(self) -> None:
        """Reads the newest saved release log."""
        if keys := await self._store.list(standby.RELEASE_LOG):
            entries = json.loads(await self._store.get(keys[-1]))
            self._set([entry.encode("latin-1") for entry in entries])

    async def show(self, entries: Sequence[bytes]) -> None:
        """Saves and shows a longer or shorter release log. It is one object, because an earlier entry may make a release current that is missing."""
        key = f"{standby.RELEASE_LOG}{len(entries):020d}"
        await first(self._store, key, json_bytes([entry.decode("latin-1") for entry in entries]))
        self._set(entries)
        for other in await self._store.list(standby.RELEASE_LOG):
            if other != key:
                await self._store.delete(other)

    def _set(self, entries: Sequence[bytes]) -> None:
        self.release_log = {release.entry_key(number): entry for number, entry in enumerate(entries, 1)}

    async def size(self, key: str) -> int:
        return len(self.release_log[key]) if key in self.release_log else await super().size(key)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        if key in self.release_log:
            return self.release_log[key][start:][:length]
        return await super().get(key, start, length)

    async def create(self, key: str, data: bytes) -> None:
        await super().create(_own(key), data)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        await super().create_from(_own(key), chunks, sha256)

    async def put_hint(self, key: str, data: bytes) -> None:
        await super().put_hint(_own(key), data)

    async def delete(self, key: str) -> None:
        await super().delete(_own(key))


def _own(key: str) -> str:
    if not key.startswith((standby.PREFIX, SNAPSHOTS)):
        raise StoreUnavailable(f"this is a standby, which does not write {key}: the community's store is needed")
    return key
