"""Weights of releases in the store: copied without the optimizer's state, and shared with sessions."""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path

import pytest

from dcnr.base.limits import Limits
from dcnr.errors import NotFound
from dcnr.ids import Sha256
from dcnr.model.state_format import encode_header
from dcnr.protocol.machine import Event, StoreCheck, StoreChecked, StoredWeights, StoreWeights
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.driver.shared_store import SharedStore
from dcnr.runtime.driver.store_effects import StoreEffects
from dcnr.runtime.store.folder import FolderStore

MOMENTUM, WEIGHTS = bytes(range(48)), bytes(range(100, 124))


def a_state() -> bytes:
    return encode_header([("optim.w.momentum", "F64", (3, 2)), ("param.w", "F32", (3, 2))]) + MOMENTUM + WEIGHTS


def sha256_of(data: bytes) -> Sha256:
    return Sha256(hashlib.sha256(data).hexdigest())


def session_key(data: bytes) -> str:
    return f"sessions/s/objects/{sha256_of(data)}.safetensors"


class Signing(FolderStore):
    async def signed_get(self, key: str, valid_s: float) -> str:  # type: ignore[override]
        return f"https://store/{key}"


async def asked(store: SharedStore, effect: StoreWeights | StoreCheck) -> Event:
    events: list[Event] = []
    await StoreEffects(store, Limits(chunk_bytes=7), events.append).ask(effect)
    (event,) = events
    return event


def test_weights_are_copied_without_the_state_of_the_optimizer(tmp_path: Path) -> None:
    store = SharedStore(FolderStore(tmp_path))
    state, weights = a_state(), encode_header([("param.w", "F32", (3, 2))]) + WEIGHTS

    async def scenario() -> None:
        await store.create(session_key(state), state)
        expected = StoredWeights(id=1, sha256=sha256_of(weights), size_bytes=len(weights))
        for _ in range(2):
            assert await asked(store, StoreWeights(id=1, source=session_key(state))) == expected
        assert await store.get(weights_key(expected.sha256)) == weights
        # Those of a release are already what they should be.
        assert await asked(store, StoreWeights(id=1, source=session_key(weights))) == expected

        for data, reason in ((b"", "is not in"), (state[:-1], "is damaged"), (b"12345678", "is not a state object")):
            key = f"sessions/t/objects/{sha256_of(state + data)}.safetensors"
            if data:
                await store.create(key, data)
            event = await asked(store, StoreWeights(id=1, source=key))
            assert isinstance(event, StoredWeights)
            assert reason in event.damaged

    asyncio.run(scenario())


def test_a_session_has_the_weights_of_its_release(tmp_path: Path) -> None:
    store = SharedStore(Signing(tmp_path))
    key, shared, missing = session_key(WEIGHTS), weights_key(sha256_of(WEIGHTS)), session_key(b"missing")

    async def scenario() -> None:
        await store.create(shared, WEIGHTS)
        for _ in range(2):
            assert await store.size(key) == len(WEIGHTS)
            assert await store.get(key, 3, 4) == WEIGHTS[3:7]
            assert await store.sha256(key) == sha256_of(WEIGHTS)
            assert await store.signed_get(key, 1.0) == f"https://store/{shared}"
        checked = await asked(store, StoreCheck(id=2, keys=(key, missing)))
        assert checked == StoreChecked(id=2, damaged={missing: "missing"})
        with pytest.raises(NotFound, match=missing):
            await store.get(missing)
        # Its own object counts when the release is gone.
        await store.delete(shared)
        await store.create(key, WEIGHTS)
        assert await store.get(key) == WEIGHTS

    asyncio.run(scenario())
