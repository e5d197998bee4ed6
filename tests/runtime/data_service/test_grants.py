"""A PNode stores what the session's owner has granted, and nothing else."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import Refused, Unavailable
from dcnr.ids import SessionId, Sha256, shared
from dcnr.protocol.session.grants import READ_ONLY, STEPS_VALID, Grant
from dcnr.protocol.session.log import object_key
from dcnr.runtime.data_service.snapshot_store import SnapshotStore
from dcnr.runtime.home.home import HomeFolder

SESSION = SessionId("a" * 32)
SHARDS = shared(SESSION)
TOKEN = f"marks/{SESSION}{READ_ONLY}|1|mac"
SIZE = 16 << 10


def hash_of(data: bytes) -> Sha256:
    return Sha256(hashlib.sha256(data).hexdigest())


class Receiver:
    def __init__(self, home: HomeFolder) -> None:
        self.home, self.store = home, SnapshotStore(home, LIMITS)
        for name in (SESSION, SHARDS):
            self.store.admit(name, TOKEN)

    def grant(self, data: bytes, **changes: Any) -> str:
        grant = Grant(session=SHARDS, instance=1, step=1, sender="x", sha256=hash_of(data), size_bytes=len(data))
        return replace(grant, **changes).token(self.store.secret)

    async def put(self, data: bytes, token: str, session: SessionId = SHARDS) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            for start in range(0, len(data), 4096):
                yield data[start : start + 4096]

        await self.store.put_object(object_key(session, hash_of(data)), token, chunks())

    async def stall(self, data: bytes, token: str) -> asyncio.Task[None]:
        """Starts an upload that never ends, and returns when its first bytes are written."""
        written = asyncio.Event()

        async def chunks() -> AsyncIterator[bytes]:
            yield data[:100]
            written.set()
            await asyncio.Event().wait()

        task = asyncio.create_task(self.store.put_object(object_key(SHARDS, hash_of(data)), token, chunks()))
        await written.wait()
        return task

    def files(self) -> list[Path]:
        return list(self.home.path.glob("guarded/*/*"))


@pytest.fixture
def receiver(tmp_path: Path) -> Iterator[Receiver]:
    with closing(HomeFolder(tmp_path)) as home:
        yield Receiver(home)


async def test_only_the_granted_shard_is_stored(receiver: Receiver) -> None:
    shard, junk = os.urandom(SIZE), os.urandom(SIZE)
    granted = receiver.grant(shard)
    forged = Grant.of(receiver.grant(junk), receiver.store.secret).token(b"another secret")
    for token in (TOKEN, granted, forged, receiver.grant(junk, size_bytes=SIZE - 1)):
        with pytest.raises(Refused):
            await receiver.put(junk, token)
    with pytest.raises(Refused, match="another object"):
        await receiver.put(shard, granted, SESSION)
    assert receiver.files() == []
    await receiver.put(shard, granted)
    assert (await receiver.store.get_object(object_key(SHARDS, hash_of(shard)), TOKEN))[0] == SIZE
    with pytest.raises(Refused):
        await receiver.store.get_object(object_key(SHARDS, hash_of(shard)), granted)


@pytest.mark.parametrize(("objects", "size_bytes"), [(2, 9 * SIZE), (9, 2 * SIZE)])
async def test_a_host_stores_no_more_states_than_it_has(receiver: Receiver, objects: int, size_bytes: int) -> None:
    token = receiver.grant(b"", session=SESSION, sha256="", objects=objects, size_bytes=size_bytes)
    states = [os.urandom(SIZE) for _ in range(3)]
    for state in (*states[:2], states[0]):
        await receiver.put(state, token, SESSION)
    with pytest.raises(Refused, match="exceeds its grant"):
        await receiver.put(states[2], token, SESSION)
    assert len(receiver.files()) == 2


async def test_old_grants_cannot_be_replayed_and_their_shards_are_deleted(receiver: Receiver) -> None:
    shards = [os.urandom(SIZE) for _ in range(10)]
    for step, shard in enumerate(shards):
        await receiver.put(shard, receiver.grant(shard, step=step))
    assert {file.stem for file in receiver.files()} == set(map(hash_of, shards[-1 - STEPS_VALID :]))
    with pytest.raises(Refused, match="expired"):
        await receiver.put(shards[0], receiver.grant(shards[0], step=0))
    await receiver.put(shards[0], receiver.grant(shards[0], step=0, instance=2))  # After a rollback.


async def test_stalled_uploads_delay_nobody_else_and_end_with_their_grants(receiver: Receiver) -> None:
    junk, shard = [os.urandom(SIZE) for _ in range(16)], os.urandom(SIZE)
    first = await receiver.stall(junk[0], receiver.grant(junk[0]))
    stalled = [await receiver.stall(each, receiver.grant(each)) for each in junk]
    with pytest.raises(Refused, match="replaced"):
        await first
    await receiver.put(shard, receiver.grant(shard, sender="honest"))
    assert len(receiver.files()) == 17
    await receiver.put(shard, receiver.grant(shard, step=2 + STEPS_VALID))
    assert {type(error) for error in await asyncio.gather(*stalled, return_exceptions=True)} == {Refused}
    assert [file.stem for file in receiver.files()] == [hash_of(shard)]


async def test_no_token_of_a_session_allows_uploads(receiver: Receiver) -> None:
    receiver.store.admit(SHARDS, token := TOKEN.replace(READ_ONLY, ""))
    with pytest.raises(Refused, match="has ordered no upload"):
        await receiver.put(os.urandom(SIZE), token)
    assert receiver.files() == []


@pytest.mark.parametrize("size_bytes", [1, SIZE])
async def test_the_disk_limit_stops_concurrent_uploads(receiver: Receiver, size_bytes: int) -> None:
    receiver.home.space.limit_bytes = limit_bytes = 160 << 10
    shards = [bytes([number]) * size_bytes for number in range(60)]
    uploads = (receiver.put(shard, receiver.grant(shard)) for shard in shards)
    outcomes = await asyncio.gather(*uploads, return_exceptions=True)
    assert {type(outcome) for outcome in outcomes} - {type(None)} == {Unavailable}
    assert len(receiver.files()) == outcomes.count(None)
    assert len(receiver.files()) * max(size_bytes, 4096) < limit_bytes
    receiver.home.discard_peer_snapshots(SHARDS, frozenset())
    shard = os.urandom(SIZE)
    await receiver.put(shard, receiver.grant(shard))
