"""A PNode gives its objects only to a caller that may read them now, whatever tokens that has."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.trust.readers import GUEST, PUBLIC_DATA, TRUSTED, Reader
from dcnr.errors import Refused
from dcnr.ids import PeerId, SessionId, sha256_of, shared
from dcnr.protocol import messages as m
from dcnr.protocol.session.pieces import cut, piece_token
from dcnr.runtime.data_service.snapshot_store import SnapshotStore
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.transport.grpc import server as server_module
from dcnr.runtime.transport.grpc.data_client import DataClient
from tests.runtime.transport.community import Member

SESSION, STATE, TOKEN = SessionId("session"), b"weights", "the session's token"
SHA256 = sha256_of(STATE)
ANAS = Reader(person="ana")


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbors:
    """A PNode with a state, a gradient shard and cached weights, and a caller that has their tokens."""

    holder: Member
    store: SnapshotStore
    caller: PeerId
    client: DataClient

    def announce(self, readers: dict[str, Reader], *sessions: m.SessionPrivacy) -> None:
        machines = tuple(m.MachineStanding(subject=subject, reader=reader) for subject, reader in readers.items())
        self.holder.community.peer_reads.hear(PeerId("owner"), m.ReadRights(machines=machines, sessions=sessions))

    async def state(self, session: SessionId = SESSION) -> bytes:
        return await self.client.get_object(self.holder.id, session, SHA256, TOKEN, self.holder.address)

    async def piece(self, token: str) -> bytes:
        (piece,) = cut(SHA256, len(STATE), len(STATE))
        return await self.client.get_piece(self.holder.id, piece, SHA256, token, self.holder.address)


@pytest.fixture(params=["ReadObject", "GetObject"], autouse=True)
def either_call(request, monkeypatch) -> None:
    """A client falls back to ``GetObject`` if ``ReadObject`` ends without a reason."""

    async def ended(requests, context) -> None:
        await context.abort(grpc.StatusCode.INTERNAL, "")

    if request.param == "GetObject":
        methods = server_module._object_methods
        monkeypatch.setattr(server_module, "_object_methods", lambda *given: methods(*given) | {"ReadObject": ended})


@asynccontextmanager
async def two_pnodes(tmp_path: Path) -> AsyncIterator[Neighbors]:
    home = HomeFolder(tmp_path / "home")
    store = SnapshotStore(home, LIMITS)
    home.weights.keep(SHA256, STATE)
    for session in (SESSION, shared(SESSION)):
        store.admit(session, TOKEN)
        with home.write_peer_snapshot(session, SHA256) as file:
            file.write(STATE)
    async with (
        Member(tmp_path, PrivateKey(b"a" * 32), snapshots=store) as holder,
        Member(tmp_path, PrivateKey(b"b" * 32)) as caller,
        DataClient(resolve=lambda peer: None, table=caller.table, limits=LIMITS, channels=caller.security) as client,
    ):
        yield Neighbors(holder=holder, store=store, caller=caller.id, client=client)


@pytest.mark.parametrize("session", [SESSION, shared(SESSION)])
async def test_a_machine_that_has_become_a_guests_only_reads_public_sessions(tmp_path, session) -> None:
    async with two_pnodes(tmp_path) as neighbors:
        neighbors.announce({neighbors.caller: ANAS})
        assert await neighbors.state(session) == STATE
        neighbors.announce({})
        with pytest.raises(Refused, match="may not read"):
            await neighbors.state(session)
        neighbors.announce({}, m.SessionPrivacy(session=SESSION, privacy=PUBLIC_DATA))
        assert await neighbors.state(session) == STATE


async def test_a_machine_that_has_lost_its_trust_only_gets_public_pieces(tmp_path) -> None:
    async with two_pnodes(tmp_path) as neighbors:
        private = piece_token(neighbors.store.secret, SHA256)
        neighbors.announce({"invite": TRUSTED})
        assert await neighbors.piece(private) == STATE
        neighbors.announce({"invite": TRUSTED, neighbors.caller: GUEST})
        with pytest.raises(Refused, match="may not read"):
            await neighbors.piece(private)
        with pytest.raises(Refused, match="was not issued"):
            await neighbors.piece(private.replace("|", "/public|", 1))
        assert await neighbors.piece(piece_token(neighbors.store.secret, SHA256, public=True)) == STATE
