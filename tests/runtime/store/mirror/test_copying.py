"""What reaches a mirror, and what leaves it."""

from __future__ import annotations

import asyncio
import shutil
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.trust import evidence
from dcnr.errors import StoreUnavailable, UsageError
from dcnr.model.graph import json_bytes
from dcnr.model.recipe import dataset
from dcnr.protocol.session import release
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.protocol.session.log import Kind, log_key
from dcnr.runtime.data_service.service import DataService
from dcnr.runtime.store.mirror.checking import check
from dcnr.runtime.store.mirror.mirror import Mirror
from dcnr.runtime.store.opening import mirror_url, open_store
from dcnr.runtime.store.replication import markers
from tests.runtime.store.mirror.stores import OPEN, Session, add_dataset, add_release, copied, pair, path, sha256


async def test_everything_that_lasts_is_copied_and_no_hint(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    await add_dataset(store, "d", b"rows")
    await (await Session(store).begin()).commit(1, 2, 3)
    for key in ("charter/00000000000000000001", "community/members/a", "community/excluded/00000000000000000001"):
        await store.create(key, b"{}")
    passing = ["orchestrators/a/beat", "sessions/audit-1/objects/x", dataset.shard_key("0" * 64)]
    for key in passing:
        await store.put_hint(key, b"1")
    assert await copied(store, mirror) == []
    own, copy = [{key for key in await each.list("") if not key.startswith("lineage/")} for each in (store, mirror)]
    assert {key for key in own - copy if not key.endswith("/log/HEAD")} == set(passing)
    assert [key for key in copy if key.endswith("HEAD") or await mirror.get(key) != await store.get(key)] == [
        "store.json"
    ]


async def test_a_checkpoint_stays_until_two_newer_ones_are_complete(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    session = await Session(store).begin()
    await session.commit(1, 2)
    await copied(store, mirror)
    await session.commit(3, 4)
    path(store, session.state(4)).write_bytes(b"rotten")
    assert await copied(store, mirror) == [f"session {session.id[:12]}: {session.state(4)} is damaged in the store"]
    assert await session.steps_in(mirror) == [2, 3]
    assert not path(mirror, log_key(session.id, session.session_state.last - 1)).exists(), (
        "the commit waits for its objects"
    )
    await session.append(Kind.INVALIDATE, step=4)
    await session.commit(5)
    assert await copied(store, mirror) == []
    assert await session.steps_in(mirror) == [3, 5]
    await session.append(Kind.DROP, step=3)
    assert await copied(store, mirror) == []
    assert await session.steps_in(mirror) == [3, 5], "the store has dropped it, but only one newer one is complete"


async def test_the_newest_commit_is_copied_first_and_held_meanwhile(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    await (await Session(store).begin()).commit(1, 2, 3)
    held = []
    await copied(store, mirror, lambda session, step: held.append(step))
    assert held == [3, 0, 2, 0]


async def test_what_the_store_loses_stays_in_the_mirror(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    await add_dataset(store, "d", b"rows")
    await (await Session(store).begin()).commit(1, 2)
    await copied(store, mirror)
    before = await mirror.list("")
    for key in await store.list(""):
        if key != IDENTITY_KEY:
            await store.delete(key)
            await copied(store, mirror)
    shutil.rmtree(tmp_path / "store")
    with pytest.raises(StoreUnavailable):
        await copied(store, mirror)
    assert await mirror.list("") == before


async def test_a_log_that_went_on_after_it_lost_entries_is_not_mixed_with_its_copy(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    session = await Session(store).begin()
    before = session.session_state
    await session.commit(1)
    await copied(store, mirror)
    await store.delete(key := log_key(session.id, 2))
    session.session_state = before
    await session.commit(2, 3)
    assert await copied(store, mirror) == [f"session {session.id[:12]}: {key} is different from its copy"]
    assert (await mirror.list(f"sessions/{session.id}/log/"))[-1] == key
    assert 1 in await session.steps_in(mirror)


async def test_deleted_sessions_datasets_and_releases_leave_the_mirror(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    first, _ = await add_dataset(store, "first", b"own1", b"both"), await add_dataset(store, "second", b"both")
    session = await Session(store).begin()
    await session.commit(1)
    made = await add_release(store, b"weights")
    assert await copied(store, mirror) == []
    assert len(await mirror.list("releases/")) == 3
    await DataService(store, b"s" * 32, lambda: 0.0).delete_dataset(first)
    await session.append(Kind.DELETE)
    await store.create(release.entry_key(2), json_bytes({"do": "delete", "release": made}))
    assert await copied(store, mirror) == []
    assert await mirror.list("datasets/shards/") == [dataset.shard_key(sha256(b"both"))]
    assert await mirror.list("releases/") == [release.entry_key(1), release.entry_key(2)]
    assert await mirror.list("sessions/") == [log_key(session.id, n) for n in (1, 2, 3)]


async def test_a_training_record_leaves_the_mirror_only_after_the_store_has_deleted_its_release(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    made = await add_release(store, b"weights")
    await store.create(key := release.training_key(made), b"{}")
    assert await copied(store, mirror) == []
    await store.delete(key)
    assert await copied(store, mirror) == []
    assert await mirror.list(release.TRAINING_RECORDS) == [key]
    await store.create(release.entry_key(2), json_bytes({"do": "delete", "release": made}))
    assert await copied(store, mirror) == []
    assert await mirror.list(release.TRAINING_RECORDS) == []


async def test_a_mirror_that_is_away_says_why_and_catches_up(tmp_path: Path) -> None:
    store, copy = await pair(tmp_path)
    (tmp_path / "mirror").rename(tmp_path / "unplugged")
    source = markers.PrimaryStore(url=store.url, stores=await markers.stores_of(store))
    limits = replace(LIMITS, mirror_interval_s=0.02, mirror_wait_s=0.1)
    told: list[str] = []
    mirror = Mirror(
        store=store,
        source=source,
        url=copy.url,
        open=OPEN,
        limits=limits,
        post=print,
        unix_s=lambda: 5e8,
        tell=told.append,
    )
    await mirror.reach(create=False)
    stopped = f"the mirror gets nothing for now: there is no store at {copy.url}"
    assert told == [stopped]
    copying = asyncio.create_task(mirror.run())
    await store.create("community/members/a", b"key")
    async with asyncio.timeout(60):
        while not (state := await mirror.caught_up("community")).problem:
            pass
        assert (state.behind_s, state.problem) == (-1, f"there is no store at {copy.url}")
        (tmp_path / "unplugged").rename(tmp_path / "mirror")
        while (await mirror.caught_up("community")).behind_s or len(told) < 2:
            pass
    assert told == [stopped, "the mirror gets copies again"]
    assert await copy.get("community/members/a") == b"key"
    copying.cancel()


async def test_a_mirror_that_hangs_takes_no_thread_of_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, _ = await pair(tmp_path)
    mirror, answers = await OPEN(str(tmp_path / "mirror"), False), threading.Event()
    monkeypatch.setattr(mirror, "get_now", lambda *_: answers.wait(60))
    hanging = asyncio.gather(*(mirror.get(IDENTITY_KEY) for _ in range(40)))
    await asyncio.sleep(0)
    try:
        async with asyncio.timeout(30):
            await store.create("charter/1", b"{}")
    finally:
        answers.set()
    assert all(await hanging)


async def test_only_an_empty_place_apart_from_the_store_becomes_a_mirror(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    other = await open_store(str(tmp_path / "other"), {})
    source = markers.PrimaryStore(url=other.url, stores=await markers.stores_of(other))
    with pytest.raises(UsageError, match="If that one is lost, continue it with --store"):
        await markers.claim(mirror, source)
    with pytest.raises(UsageError, match="contents of its own"):
        await markers.claim(store, source)
    (tmp_path / "link").symlink_to(tmp_path / "other")
    with pytest.raises(UsageError, match="is the store itself"):
        await markers.claim(await OPEN(str(tmp_path / "link"), True), source)
    wrong = ("ftp://host/x", "s3://X", "", "me@host:/backup", f"{tmp_path}/other/store.json")
    for given in (store.url, f"{tmp_path}/store/copy", str(tmp_path), *wrong):
        with pytest.raises(UsageError, match="--mirror"):
            mirror_url(given, str(tmp_path / "store"))
    assert (mirror_url("none", store.url), mirror_url(f"{tmp_path}/store2/", store.url)) == ("", f"{store.url}2")


async def test_a_damaged_release_is_a_problem_until_it_is_repaired_and_copied(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    await add_release(store, b"weights")
    key = release.weights_key(sha256(b"weights"))
    path(store, key).write_bytes(b"rotten")
    for _ in range(2):
        assert await copied(store, mirror) == [f"{key} is damaged in the store"]
    path(store, key).write_bytes(b"weights")
    assert await copied(store, mirror) == []
    assert await mirror.list("releases/") == await store.list("releases/")


async def test_evidence_leaves_the_mirror_when_newer_evidence_replaces_it_and_is_checked(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)

    async def keep(number: int, data: bytes) -> str:
        entry = json_bytes([sha256(data), LIMITS.evidence_bytes // 2])
        await store.create(f"{evidence.PREFIX}{number:020d}", entry)
        await store.create(key := evidence.exhibit_key(sha256(data), sha256(data)), data)
        assert await copied(store, mirror) == []
        return key

    first, second = await keep(1, b"first"), await keep(2, b"second")
    for key in (first, second):
        await store.delete(key)
    third = await keep(3, b"third")
    assert [path(mirror, key).exists() for key in (first, second, third)] == [False, True, True]
    path(store, third).write_bytes(b"rotten")
    assert [(found.key, found.has_copy) for found in await check(store, mirror)] == [(third, True)]


async def test_the_base_of_an_adapter_is_mirrored_checked_and_kept(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    key = release.description_key(await add_release(store, b"weights"))
    base = release.Release.from_bytes(await store.get(key))
    weights = {**base.weights, "v_lora": release.WeightsObject(sha256=sha256(b"own"), size_bytes=3)}
    adapter = replace(base, name="tuned", weights=weights, origin=release.derived_origin(base, adapter=True))
    await store.create(release.weights_key(sha256(b"own")), b"own")
    await store.create(release.description_key(adapter.id), adapter.to_bytes())
    await store.create(
        release.entry_key(2), json_bytes({"do": "add", "release": adapter.id, "unix_s": 0, "base": base.id})
    )
    # Only an orchestrator of an earlier version does this. Now nothing but the adapter refers to the base.
    await store.create(release.entry_key(3), json_bytes({"do": "delete", "release": base.id}))
    assert await copied(store, mirror) == []
    assert await mirror.list("releases/") == await store.list("releases/")
    lost = (key, release.weights_key(sha256(b"weights")))
    for each in lost:
        await store.delete(each)
    named = "release 'r', the base of the adapter 'tuned'"
    found = {one.key: (one.problem, one.has_copy, one.part_of) for one in await check(store, mirror)}
    assert found == dict.fromkeys(lost, ("missing", True, named))
