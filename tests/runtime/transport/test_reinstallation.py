"""A PNode is installed again, and listens at its old address with a new key and certificate. The TLS handshakes are real."""

import asyncio
from pathlib import Path

import pytest

from dcnr.errors import Unreachable
from dcnr.protocol.messages import Introduce
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.codec import to_proto
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.generated import services_pb2
from tests.runtime.transport.community import Member
from tests.runtime.transport.test_snapshot_store import DATA, LIMITS, NOBODY, SESSION, SHA256, TOKEN, Guard, resolved

pytestmark = pytest.mark.portable

AUDITOR, OLD, NEW = (PrivateKey(letter * 32) for letter in (b"a", b"b", b"c"))


async def test_a_changed_certificate_is_recognized_and_named(tmp_path: Path) -> None:
    security = Member(tmp_path, AUDITOR).security
    async with Member(tmp_path, OLD) as old:
        address = old.address
        await (await security.open_channel(address, LIMITS.control_bytes)).close()
    introduce = services_pb2.DESCRIPTOR.services_by_name["Membership"].methods_by_name["Introduce"]
    async with Member(tmp_path, NEW, listen=address):
        channel = await security.open_channel(address, LIMITS.control_bytes)
        with pytest.raises(Unreachable, match="another certificate than before") as raised:
            await transport.call_once(channel, introduce, to_proto(Introduce()), address, LIMITS.dial_timeout_s)
    assert transport.is_other_certificate(raised.value)


@pytest.mark.parametrize("pooled", [True, False], ids=["pooled connection", "only the pin"])
@pytest.mark.parametrize("download", [True, False], ids=["download", "upload"])
async def test_the_first_transfers_with_the_new_pnode_succeed(tmp_path: Path, pooled: bool, download: bool) -> None:
    security = Member(tmp_path, AUDITOR).security
    before, after = [await asyncio.to_thread(Guard, tmp_path / name) for name in ("old", "new")]
    async with (
        DataClient(resolved, LIMITS, channels=security) as first,
        DataClient(resolved, LIMITS, channels=security) as second,
        DataClient(resolved, LIMITS, channels=Member(tmp_path, AUDITOR).security) as unaffected,
    ):
        async with Member(tmp_path, OLD, snapshots=before.shelf) as old:
            address = old.address
            await first.put_object(NOBODY, SESSION, SHA256, before.grant, DATA, address)
        client = first if pooled else second
        async with Member(tmp_path, NEW, listen=address, snapshots=after.shelf) as new:
            if download:
                await unaffected.put_object(NOBODY, SESSION, SHA256, after.grant, DATA, address)
                downloads = (client.get_object(NOBODY, SESSION, SHA256, TOKEN, address) for _ in range(2))
                assert await asyncio.gather(*downloads) == [DATA, DATA]
            else:
                await client.put_object(NOBODY, SESSION, SHA256, after.grant, DATA, address)
                assert await asyncio.to_thread(after.home.peer_snapshot, SESSION, SHA256) == DATA
            assert security.peer_at(address) == new.id


async def test_a_pinned_address_that_stops_answering_does_not_hide_the_next_one(tmp_path: Path) -> None:
    guard = await asyncio.to_thread(Guard, tmp_path / "home")
    async with (
        DataClient(resolved, LIMITS, channels=Member(tmp_path, AUDITOR).security) as client,
        Member(tmp_path, OLD, snapshots=guard.shelf) as second,
    ):
        async with Member(tmp_path, OLD, snapshots=guard.shelf) as first:
            addresses = f"{first.address},{second.address}"
            await client.put_object(NOBODY, SESSION, SHA256, guard.grant, DATA, addresses)
        with pytest.raises(Unreachable):
            await client.get_object(NOBODY, SESSION, SHA256, TOKEN, addresses)
        assert await client.get_object(NOBODY, SESSION, SHA256, TOKEN, addresses) == DATA
