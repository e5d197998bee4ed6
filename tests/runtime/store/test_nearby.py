"""A PNode beside the store: states go there directly, and through the data service if that fails."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import UsageError
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.protocol.session.log import object_key, record_key
from dcnr.runtime.store.nearby import NearbyTransfer, open_nearby
from dcnr.runtime.store.opening import open_store

OWNER, SESSION = PeerId("o"), SessionId("s")
STATE = b"state" * 1_000_000
NAME = Sha256(hashlib.sha256(STATE).hexdigest())


class Service:
    """Notes what it is asked for."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def get_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, address: str = ""
    ) -> bytes:
        self.asked.append(f"get {address}".strip())
        return STATE

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: Any, address: str = ""
    ) -> None:
        self.asked.append(f"put {address}".strip())


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """The store of a network with one session."""
    store = asyncio.run(open_store(str(tmp_path / "store"), {}))
    asyncio.run(store.create(record_key(SESSION), b"{}"))
    return tmp_path / "store"


def put(folder: Path, session: SessionId = SESSION, address: str = "") -> list[str]:
    """What the service was asked for."""
    service = Service()
    transfer = NearbyTransfer(service, open_nearby(str(folder)), LIMITS)  # type: ignore[arg-type]
    asyncio.run(transfer.put_object(OWNER, session, NAME, "token", STATE, address))
    return service.asked


def get(folder: Path, address: str = "") -> list[str]:
    service = Service()
    transfer = NearbyTransfer(service, open_nearby(str(folder)), LIMITS)  # type: ignore[arg-type]
    assert asyncio.run(transfer.get_object(OWNER, SESSION, NAME, "token", address)) == STATE
    return service.asked


def test_a_state_is_written_and_read_without_the_service(folder: Path) -> None:
    assert put(folder) == []
    assert (folder / object_key(SESSION, NAME)).read_bytes() == STATE
    assert put(folder) == [], "it exists"
    assert get(folder) == []


def test_missing_and_damaged_objects_come_through_the_service_which_repairs_them(folder: Path) -> None:
    assert get(folder) == ["get"]
    assert put(folder) == []
    (folder / object_key(SESSION, NAME)).write_bytes(STATE[:-1])
    assert get(folder) == ["get"]
    assert put(folder) == ["put"]


def test_the_store_of_another_network_gets_nothing(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert put(folder, SessionId("elsewhere")) == ["put"]
    assert "which is not the store of their session" in caplog.text
    assert not (folder / "sessions" / "elsewhere").exists()


def test_states_for_another_pnode_go_there(folder: Path) -> None:
    assert put(folder, address="pnode:1") == ["put pnode:1"]
    assert get(folder, address="pnode:1") == ["get pnode:1"]


def test_a_folder_that_goes_away_is_not_made_anew(folder: Path) -> None:
    service = Service()
    transfer = NearbyTransfer(service, open_nearby(str(folder)), LIMITS)  # type: ignore[arg-type]
    shutil.rmtree(folder)
    asyncio.run(transfer.put_object(OWNER, SESSION, NAME, "token", STATE))
    assert service.asked == ["put"]
    assert not folder.exists()


def test_the_store_of_another_user_gets_nothing(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The orchestrator could not write into the folders that this process creates."""
    user = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: user + 1)
    assert put(folder) == ["put"]
    assert not (folder / object_key(SESSION, NAME)).parent.exists()


def test_a_bucket_is_refused() -> None:
    with pytest.raises(UsageError, match="a PNode can only use a folder on its machine"):
        open_nearby("s3://bucket/prefix")


def test_a_folder_without_a_store_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="there is no store in this folder"):
        open_nearby(str(tmp_path / "typo"))
    assert not (tmp_path / "typo").exists()
