"""What an orchestrator learns about the space in its store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from dcnr.errors import AlreadyExists, StoreFull
from dcnr.ids import SessionId, Sha256
from dcnr.protocol.machine import Event, StoreSpace
from dcnr.runtime.driver.store_space import SpaceWatch
from dcnr.runtime.store.folder import FolderStore
from tests.contracts.store_contract import Stream, sha256_of


class SmallStore(FolderStore):
    """Has room for objects of up to ``room`` bytes."""

    room = 1

    async def create(self, key: str, data: bytes) -> None:
        if len(data) > self.room:
            raise StoreFull("no space")
        await super().create(key, data)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        if self.room < 100:
            raise StoreFull("no space")
        await super().create_from(key, chunks, sha256)


def test_a_refused_object_is_reported_until_it_is_accepted(tmp_path: Path) -> None:
    told: list[Event] = []
    small = SmallStore(tmp_path)
    store = SpaceWatch(small, told.append)
    name = sha256_of(b"weights")
    full, free = (StoreSpace(session=SessionId("a"), reason=reason) for reason in ("no space", ""))

    async def scenario() -> None:
        for key in ("sessions/a/log/1", "networks/n/definition.json"):
            with pytest.raises(StoreFull):
                await store.create(key, b"long")
        assert told == [full], "who adds a network gets the error"
        await store.create("sessions/a/log/2", b"1")
        assert told == [full], "room for a small object is no room for the other"
        with pytest.raises(StoreFull):
            await store.create_from(f"sessions/a/objects/{name}", Stream(b"weights"), name)
        small.room = 100
        await store.create("sessions/a/log/1", b"long")
        assert told == [full, full], "a newer object waits"
        await store.create_from(f"sessions/a/objects/{name}", Stream(b"weights"), name)
        with pytest.raises(AlreadyExists):
            await store.create("sessions/a/log/1", b"long")
        assert told == [full, full, free]

    asyncio.run(scenario())
