"""States from PNode to PNode, over a real socket: two calls of the data service and no other one."""

from __future__ import annotations

import asyncio
import hashlib
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from dcnr.base.limits import Limits
from dcnr.errors import CorruptObject, NotFound, Refused, Unavailable, Unreachable
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.protocol.session.grants import Grant
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.data_service.snapshot_store import SnapshotStore
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.server import serve
from tests.runtime.transport.peers import Peer

SESSION, TOKEN = SessionId("s" * 32), "the session's"
DATA = bytes(range(256)) * 5000
SHA256 = Sha256(hashlib.sha256(DATA).hexdigest())
NOBODY = PeerId("whom nobody resolves")
LIMITS = Limits(transfer_timeout_s=20.0)


class Guard:
    """A PNode, as far as it serves others."""

    def __init__(self, path: Path) -> None:
        self.home = HomeFolder(path)
        self.shelf = SnapshotStore(self.home, LIMITS)
        self.shelf.admit(SESSION, TOKEN)
        grant = Grant(session=SESSION, instance=1, step=1, sender="x", objects=1000, size_bytes=1 << 30)
        self.grant = grant.token(self.shelf.secret)
        self.address = ""
        self.asked = 0


def resolved(peer: PeerId) -> str:
    raise AssertionError(f"{peer}: the address was given")


@asynccontextmanager
async def serving(path: Path) -> AsyncIterator[tuple[Guard, DataClient]]:
    guard = await asyncio.to_thread(Guard, path)
    hub = Peer("a").hub
    server = await serve("127.0.0.1:0", hub, None, None, guard.shelf)
    guard.address = server.address
    try:
        async with DataClient(resolved, LIMITS) as client:
            yield guard, client
    finally:
        await hub.stop()


async def test_a_state_is_put_and_got(tmp_path: Path) -> None:
    async with serving(tmp_path) as (guard, client):
        await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA, guard.address)
        assert await asyncio.to_thread(guard.home.peer_snapshot, SESSION, SHA256) == DATA
        await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA, guard.address)  # Once more is no error.
        assert await client.get_object(NOBODY, SESSION, SHA256, TOKEN, guard.address) == DATA


@pytest.mark.trial
async def test_states_that_have_to_wait_hold_up_no_other_one(tmp_path: Path) -> None:
    """They come over one connection, which limits what is in transfer."""
    async with serving(tmp_path) as (guard, client):
        states = [number.to_bytes(2) + DATA for number in range(30)]
        hashes = [Sha256(hashlib.sha256(state).hexdigest()) for state in states]
        async with asyncio.timeout(20), asyncio.TaskGroup() as uploads:
            for sha256, state in zip(hashes, states, strict=True):
                uploads.create_task(client.put_object(NOBODY, SESSION, sha256, guard.grant, state, guard.address))
        found = [await asyncio.to_thread(guard.home.peer_snapshot, SESSION, sha256) for sha256 in hashes]
        assert found == states


async def test_states_leave_no_faster_than_the_owner_allows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In both directions that they leave by, together. Every chunk waits for its turn."""
    pacer, waited_for = Pacer(20 * len(DATA)), list[int]()
    take = pacer.take

    async def counted(size: int) -> None:
        await take(size)
        waited_for.append(size)

    monkeypatch.setattr(pacer, "take", counted)
    async with serving(tmp_path) as (guard, client):
        client._pacer = guard.shelf._pacer = pacer
        await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA, guard.address)
        assert sum(waited_for) == len(DATA)
        assert await client.get_object(NOBODY, SESSION, SHA256, TOKEN, guard.address) == DATA
        assert sum(waited_for) == 2 * len(DATA)
        assert max(waited_for) <= LIMITS.object_chunk_bytes


async def test_refusals_come_back_with_their_reasons(tmp_path: Path) -> None:
    async with serving(tmp_path) as (guard, client):
        with pytest.raises(NotFound, match="not stored here"):
            await client.get_object(NOBODY, SESSION, SHA256, TOKEN, guard.address)
        with pytest.raises(Refused, match="token is not valid"):
            await client.get_object(NOBODY, SESSION, SHA256, "another", guard.address)
        with pytest.raises(Refused, match="token is not valid"):
            await client.put_object(NOBODY, SESSION, SHA256, "another", DATA, guard.address)
        with pytest.raises(CorruptObject):
            await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA[1:], guard.address)
        assert await asyncio.to_thread(guard.home.peer_snapshot, SESSION, SHA256) is None


async def test_a_full_disk_is_told_after_one_try(tmp_path: Path) -> None:
    """An orchestrator would be asked again until the deadline; who keeps states for others is not worth the wait."""
    async with serving(tmp_path) as (guard, client):

        def full(session: SessionId, sha256: Sha256) -> None:
            guard.asked += 1
            raise OSError(28, "No space left on device")

        guard.home.write_peer_snapshot = full  # type: ignore[method-assign]
        with pytest.raises(Unavailable, match="No space left"):
            await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA, guard.address)
        assert guard.asked == 1


async def test_an_object_that_cannot_be_read_any_more_ends_its_upload(tmp_path: Path) -> None:
    class Damaged:
        """The file of a disk that fails behind the first bytes."""

        def __len__(self) -> int:
            return len(DATA)

        def __getitem__(self, part: slice, /) -> bytes:
            if part.start:
                raise OSError(5, "Input/output error")
            return DATA[part]

    async with serving(tmp_path) as (guard, client):
        with pytest.raises(OSError, match="Input/output error"):
            await client.put_object(NOBODY, SESSION, SHA256, guard.grant, Damaged(), guard.address)
        await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA, guard.address)
        assert await asyncio.to_thread(guard.home.peer_snapshot, SESSION, SHA256) == DATA


async def test_where_nobody_listens_there_is_no_second_try(tmp_path: Path) -> None:
    async with serving(tmp_path) as (_guard, client):
        tries = 0
        real = client._connected

        def counted(address: str) -> Any:
            nonlocal tries
            tries += 1
            return real(address)

        client._connected = counted  # type: ignore[method-assign]
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{taken.getsockname()[1]}"
            with pytest.raises(Unreachable):
                await client.put_object(NOBODY, SESSION, SHA256, TOKEN, DATA, address)
            with pytest.raises(Unreachable):
                await client.get_object(NOBODY, SESSION, SHA256, TOKEN, address)
        assert tries == 2


@pytest.mark.parametrize("service", ["Data", "Orchestrator", "Membership"])
async def test_a_pnode_answers_nothing_else(tmp_path: Path, service: str) -> None:
    async with serving(tmp_path) as (guard, _client):
        descriptor = services_pb2.DESCRIPTOR.services_by_name[service]
        served = {"GetObject", "ReadObject", "SendObject"}
        found = set()
        async with grpc.aio.insecure_channel(guard.address) as channel:
            for method in descriptor.methods:
                path = f"/{descriptor.full_name}/{method.name}"
                if method.client_streaming:
                    call: Any = channel.stream_unary(path)(iter([b""]))
                elif method.server_streaming:
                    call = channel.unary_stream(path)(b"")
                else:
                    call = channel.unary_unary(path)(b"")
                if await call.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    found.add(method.name)
        assert found == (served if service == "Data" else set())
