"""Stores in folders, with sessions that no PNode has computed."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from functools import partial
from pathlib import Path

from dcnr.ids import Incarnation
from dcnr.model.graph import json_bytes
from dcnr.model.recipe import dataset
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session import release
from dcnr.protocol.session.checkpoint import CheckpointManifest, StoredState
from dcnr.protocol.session.log import (
    Author,
    Entry,
    Kind,
    SessionState,
    apply_entry,
    log_key,
    manifest_key,
    object_key,
    record_key,
)
from dcnr.protocol.session.record import InitialCheckpoint, Record
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.opening import open_other, open_store
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.copying import Copier

OPEN = partial(open_other, {})
AUTHOR = Author(peer="a" * 32, incarnation=Incarnation(boot=1, nonce="n"))


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


async def pair(folder: Path) -> tuple[Store, Store]:
    """A store and its empty mirror."""
    store, mirror = [await open_store(str(folder / name), {}) for name in ("store", "mirror")]
    await markers.claim(mirror, markers.PrimaryStore(url=store.url, stores=await markers.stores_of(store)))
    await markers.remember(store, mirror.url)
    return store, mirror


async def copied(store: Store, mirror: Store, hold=lambda session, step: None) -> list[str]:
    """One round. Returns its problems."""
    copier = Copier(store, mirror, (*layout.COMMUNITY, *layout.WORK), hold)
    return await copier.round(await copier.listed())


def path(store: Store, key: str) -> Path:
    return store.root / key


async def add_dataset(store: Store, name: str, *shards: bytes) -> str:
    """One column for each shard."""
    split = dataset.Split(count=1, shards=tuple((dataset.Shard(sha256=sha256(data), count=1),) for data in shards))
    columns = tuple(dataset.Column(name=f"c{n}", dtype="float32", shape=()) for n in range(len(shards)))
    described = dataset.Manifest(name=name, kind="columns", stored=columns, train=split, validation=split)
    for data in shards:
        await store.put_hint(dataset.shard_key(sha256(data)), data)
    await store.create(dataset.manifest_key(described.id), described.to_bytes())
    return described.id


async def add_release(store: Store, weights: bytes) -> str:
    """The first one of a store."""
    stored = {"v": release.WeightsObject(sha256=sha256(weights), size_bytes=len(weights))}
    made = release.Release(name="r", network=sha256(b"{}"), network_name="m", weights=stored)
    await store.put_hint(f"networks/{made.network}/definition.json", b"{}")
    await store.create(release.weights_key(sha256(weights)), weights)
    await store.create(release.description_key(made.id), made.to_bytes())
    await store.create(release.entry_key(1), json_bytes({"do": "add", "release": made.id, "unix_s": 0}))
    return made.id


class Session:
    """Writes what an orchestrator would."""

    def __init__(self, store: Store, name: str = "run") -> None:
        self._store = store
        self.record = Record(
            network=sha256(b"{}"), network_name="m", dataset="d" * 64, tokenizer="", context=0, rows_train=1, rows_validation=0,
            valid_targets_per_row=0, recipe=Recipe(steps=10), groups=(), catalogue="", created_unix_s=0.0, nonce=name, name=name,
        )  # fmt: skip
        self.id = self.record.id
        self.session_state = SessionState()

    async def begin(self) -> Session:
        await self._store.put_hint(f"networks/{self.record.network}/definition.json", b"{}")
        await self._store.create(record_key(self.id), self.record.to_bytes())
        await self.append(Kind.ACQUIRE, folded=SessionState(status="running").to_json())
        return self

    async def start_from(self, weights: bytes) -> Session:
        """Begins with the weights of a release, which the session does not store itself."""
        states = {"v": StoredState(sha256=sha256(weights), size_bytes=len(weights), version=0, instance=1)}
        manifest = CheckpointManifest(step=0, states=states, losses=(), previous=None)
        self.record = replace(self.record, init=InitialCheckpoint(session="r" * 64, step=0, manifest=manifest.sha256))
        self.id = self.record.id
        await self._store.create(manifest_key(self.id, manifest.sha256), manifest.to_bytes())
        return await self.begin()

    async def append(self, kind: Kind, **body: object) -> None:
        entry = Entry(index=self.session_state.last + 1, kind=kind, author=AUTHOR, epoch=1, nonce="e", body=body)
        await self._store.create(log_key(self.id, entry.index), entry.to_bytes())
        await self._store.put_hint(f"sessions/{self.id}/log/HEAD", str(entry.index).encode())
        self.session_state = apply_entry(self.session_state, entry)

    def state(self, step: int) -> str:
        return object_key(self.id, sha256(f"state {step}".encode()))

    async def commit(self, *steps: int) -> None:
        """Each drops the commit before the newest two."""
        for step in steps:
            data = f"state {step}".encode()
            states = {"v": StoredState(sha256=sha256(data), size_bytes=len(data), version=step, instance=1)}
            manifest = CheckpointManifest(
                step=step, states=states, losses=((step, 1.0),), previous=self.session_state.newest().manifest
            )
            await self._store.create(self.state(step), data)
            await self._store.create(manifest_key(self.id, manifest.sha256), manifest.to_bytes())
            await self.append(Kind.COMMIT, step=step, manifest=manifest.sha256)
            for old in self.session_state.commits[:-2]:
                await self.append(Kind.DROP, step=old.step)
                await self._store.delete(self.state(old.step))

    async def steps_in(self, store: Store) -> list[int]:
        """Those whose states a store has."""
        keys = await store.list(f"sessions/{self.id}/objects/")
        return [step for step in range(20) if self.state(step) in keys]
