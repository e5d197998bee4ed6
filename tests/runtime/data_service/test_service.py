"""The data service over a real folder store."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from numpy.typing import NDArray

from dcnr.base.limits import Limits
from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.compute.datasets.tables.prepare import prepare_columns
from dcnr.compute.datasets.text import prepare_text
from dcnr.errors import (
    CorruptObject,
    InvalidData,
    NotFound,
    Refused,
    StoreError,
    StoreUnavailable,
    Unreachable,
    WireError,
)
from dcnr.ids import DatasetId, PeerId, SessionId, Sha256
from dcnr.model.recipe.dataset import (
    Column,
    Manifest,
    Shard,
    Split,
    TokenizerRef,
    manifest_key,
    shard_key,
    tokenizer_key,
)
from dcnr.protocol.machine import Event, ObjectRefused
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session import tokens
from dcnr.runtime.data_service.rows import PAGE_BYTES
from dcnr.runtime.data_service.service import DataService
from dcnr.runtime.driver.ports import ColumnData
from dcnr.runtime.store.folder import FolderStore

SECRET = b"0123456789abcdef"
TEXT = "\n".join(f"line {n} of some text, which goes on" for n in range(600))


class CountingStore(FolderStore):
    """Notes what is read."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.reads: list[tuple[str, int, int | None]] = []

    def get_now(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        self.reads.append((key, start, length))
        return super().get_now(key, start, length)


@pytest.fixture
def store(tmp_path: Path) -> CountingStore:
    return CountingStore(tmp_path / "store")


@pytest.fixture
def service(store: CountingStore) -> DataService:
    return DataService(store, SECRET, lambda: 100.0)


@pytest.fixture
def text(tmp_path: Path) -> PreparedDataset:
    (tmp_path / "a.txt").write_text(TEXT)
    return prepare_text(tmp_path / "a.txt", tokenizer="bpe:300", name="lines", split=0.1)


async def chunks_of(data: bytes, size: int = 1 << 20) -> AsyncIterator[bytes]:
    for start in range(0, len(data), size):
        yield data[start : start + size]


async def put(service: DataService, key: str, token: str, data: bytes) -> None:
    await service.put_object(key, token, chunks_of(data))


async def get(service: DataService, key: str, token: str) -> bytes:
    size, chunks = await service.get_object(key, token)
    data = b"".join([chunk async for chunk in chunks])
    assert len(data) == size
    return data


async def upload(service: DataService, prepared: PreparedDataset) -> str:
    for key, data in prepared.objects.items():
        await put(service, key, "", data)
    return await service.create_dataset(prepared.manifest)


def rows_ref(
    dataset: str,
    rows: Sequence[int],
    *,
    context: int = 0,
    columns: Sequence[str] = ("tokens", "targets"),
    split: str = "train",
    token: str | None = None,
) -> RowsRef:
    return RowsRef(
        dataset=DatasetId(dataset),
        split=split,
        context=context,
        rows=tuple(rows),
        columns=tuple(columns),
        token=tokens.mint(SECRET, f"rows/{dataset}", 200.0) if token is None else token,
    )


def array(column: ColumnData) -> NDArray[np.generic]:
    return np.frombuffer(column.data, dtype=np.dtype(column.dtype)).reshape(column.shape)


def stream(prepared: PreparedDataset, split: str) -> NDArray[np.generic]:
    manifest = Manifest.from_bytes(prepared.manifest)
    shards = manifest.split(split).shards[0]
    return np.frombuffer(b"".join(prepared.objects[shard_key(s.sha256)] for s in shards), dtype="<u2")


def raw_text(values: NDArray[np.generic], shard_tokens: int, dtype: str = "uint16") -> PreparedDataset:
    """A text dataset of given tokens, with shards of a given size."""
    objects = {tokenizer_key(hashlib.sha256(b"{}").hexdigest()): b"{}"}
    shards = []
    for start in range(0, len(values), shard_tokens):
        data = values[start : start + shard_tokens].astype(np.dtype(dtype).newbyteorder("<")).tobytes()
        sha256 = hashlib.sha256(data).hexdigest()
        objects[shard_key(sha256)] = data
        shards.append(Shard(sha256=Sha256(sha256), count=min(shard_tokens, len(values) - start)))
    manifest = Manifest(
        name="raw",
        kind="text",
        stored=(Column(name="tokens", dtype=dtype, shape=()),),
        train=Split(count=len(values), shards=(tuple(shards),)),
        validation=Split(count=0, shards=((),)),
        tokenizer=TokenizerRef(kind="file", sha256=Sha256(hashlib.sha256(b"{}").hexdigest()), vocab=70_000),
        text_sha256="0" * 64,
    )
    return PreparedDataset(id=manifest.id, manifest=manifest.to_bytes(), objects=objects)


class TestTextRows:
    async def test_rows_are_slices_of_the_stream(self, service: DataService, text: PreparedDataset) -> None:
        dataset = await upload(service, text)
        assert dataset == text.id
        for split in ("train", "validation"):
            whole = stream(text, split)
            total = Manifest.from_bytes(text.manifest).rows(split, 16)
            assert total == (len(whole) - 1) // 16 > 2
            rows = [total - 1, 0, 2, 0]
            got = await service.rows(rows_ref(dataset, rows, context=16, split=split))
            assert [(c.name, c.shape, c.dtype) for c in got] == [
                ("tokens", (4, 16), "int64"),
                ("targets", (4, 16), "int64"),
            ]
            for line, row in enumerate(rows):
                assert array(got[0])[line].tolist() == whole[row * 16 : row * 16 + 16].tolist()
                assert array(got[1])[line].tolist() == whole[row * 16 + 1 : row * 16 + 17].tolist()

    async def test_columns_come_in_the_order_asked_for(self, service: DataService, text: PreparedDataset) -> None:
        dataset = await upload(service, text)
        both = await service.rows(rows_ref(dataset, [1], context=8))
        turned = await service.rows(rows_ref(dataset, [1], context=8, columns=["targets", "tokens"]))
        assert turned == [both[1], both[0]]
        assert await service.rows(rows_ref(dataset, [1], context=8, columns=["targets"])) == [both[1]]

    @pytest.mark.trial
    @settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
    @given(data=st.data())
    def test_any_stream_shards_context_and_cache(self, tmp_path: Path, data: st.DataObject) -> None:
        length = data.draw(st.integers(2, 400_000), label="length")
        dtype = data.draw(st.sampled_from(["uint16", "uint32"]), label="dtype")
        shard_tokens = data.draw(st.integers(max(1, length // 7), length), label="shard")
        context = data.draw(st.integers(1, min(length - 1, 150_000)), label="context")
        values = np.arange(length) * 31 % (65_536 if dtype == "uint16" else 69_997)
        prepared = raw_text(values, shard_tokens, dtype)
        total = (length - 1) // context
        rows = data.draw(st.lists(st.integers(0, total - 1), min_size=1, max_size=4), label="rows")
        limits = Limits(shard_cache_bytes=data.draw(st.sampled_from([1, 2 * PAGE_BYTES, 32 << 20]), label="cache"))

        async def scenario() -> None:
            service = DataService(FolderStore(tmp_path / "shared"), SECRET, lambda: 100.0, limits)
            dataset = await upload(service, prepared)
            for _ in range(2):
                got = await service.rows(rows_ref(dataset, rows, context=context))
                assert array(got[0]).tolist() == [values[r * context : (r + 1) * context].tolist() for r in rows]
                assert array(got[1]).tolist() == [
                    values[r * context + 1 : (r + 1) * context + 1].tolist() for r in rows
                ]

        asyncio.run(scenario())

    async def test_only_the_needed_ranges_are_read(self, store: CountingStore) -> None:
        values = np.arange(2_000_000) % 60_000
        prepared = raw_text(values, 1_000_000)
        service = DataService(store, SECRET, lambda: 100.0, Limits(shard_cache_bytes=PAGE_BYTES))
        dataset = await upload(service, prepared)
        shards = [shard_key(s.sha256) for s in Manifest.from_bytes(prepared.manifest).train.shards[0]]
        await service.rows(rows_ref(dataset, [5], context=100))
        assert store.reads[-1] == (shards[0], 0, None)
        store.reads.clear()
        await service.rows(rows_ref(dataset, [5], context=100))
        await service.rows(rows_ref(dataset, [6], context=100))
        assert store.reads == []
        store.reads.clear()
        await service.rows(rows_ref(dataset, [5000], context=100))
        assert store.reads == [(shards[0], 1_000_000 // PAGE_BYTES * PAGE_BYTES, PAGE_BYTES)]

    async def test_a_name_that_is_not_there_is_the_first_column(
        self, service: DataService, text: PreparedDataset
    ) -> None:
        dataset = await upload(service, text)
        asked = await service.rows(rows_ref(dataset, [3], context=8, columns=["embedder", "targets", "tokens"]))
        assert [column.name for column in asked] == ["embedder", "targets", "tokens"]
        assert asked[0].data == asked[2].data != asked[1].data

    @pytest.mark.parametrize(
        ("change", "reason"),
        [
            ({"rows": [10**9]}, "no row 1000000000"),
            ({"rows": [-1]}, "no row -1"),
            ({"rows": []}, "no rows"),
            ({"rows": [0], "context": 0}, "context of at least 1"),
            ({"rows": [0], "split": "test"}, "no split 'test'"),
        ],
    )
    async def test_a_missing_object_is_refused(
        self, service: DataService, text: PreparedDataset, change: dict[str, object], reason: str
    ) -> None:
        dataset = await upload(service, text)
        with pytest.raises(InvalidData, match=reason):
            await service.rows(rows_ref(dataset, **({"context": 16} | change)))  # type: ignore[arg-type]


class TestColumnRows:
    @pytest.mark.trial
    async def test_named_arrays_come_back(self, service: DataService) -> None:
        rng = np.random.default_rng(0)
        # Rows of 400 kB make shards of 20 rows.
        x, y = rng.normal(size=(50, 100, 500)), rng.integers(0, 9, size=50).astype(np.int32)
        held = rng.normal(size=(3, 100, 500))
        prepared = prepare_columns({"x": x, "y": y}, name="arrays", validation={"x": held, "y": y[:3]})
        dataset = await upload(service, prepared)
        rows = [49, 0, 20, 19]
        got = await service.rows(rows_ref(dataset, rows, columns=["y", "x"]))
        assert [(c.shape, c.dtype) for c in got] == [((4,), "int64"), ((4, 100, 500), "float64")]
        assert array(got[0]).tolist() == y[rows].tolist()
        assert np.array_equal(array(got[1]), x[rows])
        got = await service.rows(rows_ref(dataset, [2], columns=["x"], split="validation"))
        assert np.array_equal(array(got[0]), held[2:])
        with pytest.raises(InvalidData, match="no context"):
            await service.rows(rows_ref(dataset, [0], columns=["x"], context=4))


class TestTokens:
    async def test_rows_need_the_datasets_own_token(self, service: DataService, text: PreparedDataset) -> None:
        dataset = await upload(service, text)
        another_dataset = tokens.mint(SECRET, "rows/" + "0" * 64, 200.0)
        expired = tokens.mint(SECRET, f"rows/{dataset}", 99.0)
        another_secret = tokens.mint(b"x" * 16, f"rows/{dataset}", 200.0)
        for token in (another_dataset, expired, another_secret, ""):
            with pytest.raises(Refused):
                await service.rows(rows_ref(dataset, [0], context=8, token=token))

    async def test_state_objects_need_a_token_of_their_session_and_right(self, service: DataService) -> None:
        data = b"state"
        key = f"sessions/s1/objects/{hashlib.sha256(data).hexdigest()}.safetensors"
        read, write = (tokens.mint(SECRET, f"objects/s1/{right}", 200.0) for right in ("read", "write"))
        other = tokens.mint(SECRET, "objects/s2/write", 200.0)
        for token in (read, other, ""):
            with pytest.raises(Refused):
                await put(service, key, token, data)
        await put(service, key, write, data)
        await put(service, key, write, data)
        for token in (write, other, ""):
            with pytest.raises(Refused):
                await get(service, key, token)
        assert await get(service, key, read) == data

    @pytest.mark.parametrize(
        "key",
        [
            "store.json",
            "sessions/s1/record.json",
            "sessions/s1/log/00000000000000000001",
            "sessions/s1/../s2/objects/" + "0" * 64 + ".safetensors",
            "datasets/shards/../../store.json",
            "datasets/" + "0" * 64 + "/manifest.json",
            "datasets/shards/" + "0" * 63 + ".bin",
            "datasets/shards/" + "0" * 64 + ".bin\n",
        ],
    )
    async def test_nothing_else_in_the_store_is_given_out(self, service: DataService, key: str) -> None:
        token = tokens.mint(SECRET, "objects/s1/read", 200.0)
        with pytest.raises(Refused, match="not an object of the data service"):
            await get(service, key, token)
        with pytest.raises(Refused, match="not an object of the data service"):
            await put(service, key, token, b"")


class TestDamage:
    def test_the_writer_of_a_state_with_another_hash_or_size_is_named(self, store: CountingStore) -> None:
        """Errors of the store and of the connection name nobody."""
        events: list[Event] = []
        service = DataService(store, SECRET, lambda: 100.0, Limits(object_bytes=10), refused=events.append)
        session, peer = SessionId("s1"), PeerId("a" * 32)
        token = tokens.mint(SECRET, tokens.writing(session, peer), 200.0)

        async def broken() -> AsyncIterator[bytes]:
            yield b"sta"
            raise Unreachable("the connection broke")

        async def scenario() -> None:
            right, long = (
                f"sessions/s1/objects/{hashlib.sha256(data).hexdigest()}.safetensors" for data in (b"state", b"x" * 11)
            )
            with pytest.raises(Unreachable):
                await service.put_object(right, token, broken())
            with pytest.raises(Refused):
                await put(service, right, "", b"state")
            assert events == []
            with pytest.raises(CorruptObject):
                await put(service, right, token, b"stale")
            with pytest.raises(InvalidData):
                await put(service, long, token, b"x" * 11)
            await put(service, right, token, b"state")

        asyncio.run(scenario())
        assert [(event.session, event.peer) for event in events if isinstance(event, ObjectRefused)] == [
            (session, peer)
        ] * 2

    async def test_a_tampered_shard_is_named(self, store: CountingStore, text: PreparedDataset) -> None:
        dataset = await upload(DataService(store, SECRET, lambda: 100.0), text)
        shard = Manifest.from_bytes(text.manifest).train.shards[0][0].sha256
        path = store.root / shard_key(shard)
        whole = path.read_bytes()
        for damaged in (whole[:-1] + bytes([whole[-1] ^ 1]), whole[:-2], b""):
            path.write_bytes(damaged)
            fresh = DataService(store, SECRET, lambda: 100.0)
            with pytest.raises(CorruptObject, match=shard):
                await fresh.rows(rows_ref(dataset, [0], context=8))
            with pytest.raises(CorruptObject, match=shard):
                await get(fresh, shard_key(shard), "")
            with pytest.raises((CorruptObject, InvalidData), match=shard):
                await fresh.create_dataset(text.manifest)
        await upload(fresh, text)
        assert path.read_bytes() == whole
        assert len(await fresh.rows(rows_ref(dataset, [0], context=8))) == 2

    async def test_a_missing_shard_is_named(self, store: CountingStore, text: PreparedDataset) -> None:
        dataset = await upload(DataService(store, SECRET, lambda: 100.0), text)
        shard = Manifest.from_bytes(text.manifest).train.shards[0][0].sha256
        await store.delete(shard_key(shard))
        with pytest.raises(NotFound, match=shard):
            await DataService(store, SECRET, lambda: 100.0).rows(rows_ref(dataset, [0], context=8))

    async def test_a_tampered_state_object_is_refused_and_mended_by_an_upload(
        self, store: CountingStore, service: DataService
    ) -> None:
        data = b"state" * 1000
        key = f"sessions/s1/objects/{hashlib.sha256(data).hexdigest()}.safetensors"
        read, write = (tokens.mint(SECRET, f"objects/s1/{right}", 200.0) for right in ("read", "write"))
        await put(service, key, write, data)
        (store.root / key).write_bytes(data[:-1])
        with pytest.raises(CorruptObject, match=key):
            await get(service, key, read)
        await put(service, key, write, data)
        assert await get(service, key, read) == data

    async def test_an_upload_that_comes_late_to_mend_deletes_nothing_whole(
        self, store: CountingStore, service: DataService
    ) -> None:
        """It found the object damaged before another upload mended it, and what it brings is damaged as well."""
        data = b"state" * 1000
        key = f"sessions/s1/objects/{hashlib.sha256(data).hexdigest()}.safetensors"
        read, write = (tokens.mint(SECRET, f"objects/s1/{right}", 200.0) for right in ("read", "write"))
        deleting, both_have_read, mended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        real_get, real_delete = store.get, store.delete

        async def get_late(key: str, start: int = 0, length: int | None = None) -> bytes:
            found = await real_get(key, start, length)
            if deleting.is_set() and not found:  # The second upload has read all of the damaged object.
                both_have_read.set()
                await mended.wait()
            return found

        async def delete_late(key: str) -> None:
            deleting.set()
            await both_have_read.wait()
            await real_delete(key)

        await put(service, key, write, data)
        (store.root / key).write_bytes(data[:-1])
        store.get, store.delete = get_late, delete_late  # type: ignore[method-assign]
        good = asyncio.create_task(put(service, key, write, data))
        await deleting.wait()
        bad = asyncio.create_task(put(service, key, write, b"x" * len(data)))
        await good
        mended.set()
        await bad  # The object is whole by now, so the upload's bytes are not read.
        assert await get(service, key, read) == data

    @pytest.mark.parametrize("size", [0, 1, 9, 10, 11, 20, 95])
    async def test_an_object_comes_in_chunks_and_its_damage_with_the_last(
        self, store: CountingStore, size: int
    ) -> None:
        service = DataService(store, SECRET, lambda: 100.0, Limits(object_chunk_bytes=10))
        data = bytes(range(size))
        key = shard_key(hashlib.sha256(data).hexdigest())
        await put(service, key, "", data)
        found, chunks = await service.get_object(key, "")
        assert (found, [len(chunk) async for chunk in chunks]) == (
            size,
            [10] * (size // 10) + [size % 10] * (size % 10 > 0),
        )
        (store.root / key).write_bytes(b"x" * 25)
        found, chunks = await service.get_object(key, "")
        assert found == 25
        assert [await anext(chunks) for _ in range(3)] == [b"x" * 10, b"x" * 10, b"x" * 5]
        with pytest.raises(CorruptObject, match=f"{key} is damaged.*add the data again"):
            await anext(chunks)
        assert {length for _, _, length in store.reads} == {10}

    @pytest.mark.parametrize("start", [1, 10, 24, 25])
    async def test_an_object_is_read_from_an_offset(self, store: CountingStore, start: int) -> None:
        service = DataService(store, SECRET, lambda: 100.0, Limits(object_chunk_bytes=10))
        data = bytes(range(25))
        key = shard_key(hashlib.sha256(data).hexdigest())
        await put(service, key, "", data)
        size, chunks = await service.get_object(key, "", start)
        assert (size, b"".join([chunk async for chunk in chunks])) == (25, data[start:])

    async def test_an_upload_that_breaks_off_leaves_nothing_and_a_whole_object_alone(
        self, store: CountingStore, service: DataService
    ) -> None:
        async def broken() -> AsyncIterator[bytes]:
            yield b"st"
            raise WireError("the client is gone")

        key = shard_key(hashlib.sha256(b"state").hexdigest())
        with pytest.raises(WireError, match="gone"):
            await service.put_object(key, "", broken())
        assert store.list_now("datasets/") == []
        await put(service, key, "", b"state")
        await service.put_object(key, "", broken())  # Not read: the object is there.
        assert await get(service, key, "") == b"state"

    async def test_uploads_of_one_object_at_once_all_succeed(self, store: CountingStore, service: DataService) -> None:
        data = bytes(range(256)) * 10_000
        key = shard_key(hashlib.sha256(data).hexdigest())
        await asyncio.gather(*(service.put_object(key, "", chunks_of(data, 100_000)) for _ in range(8)))
        assert await get(service, key, "") == data

    async def test_an_upload_that_is_not_its_name_is_refused(self, store: CountingStore, service: DataService) -> None:
        key = shard_key("0" * 64)
        with pytest.raises(CorruptObject, match=key):
            await put(service, key, "", b"something")
        assert store.list_now("datasets/") == []

    async def test_a_shard_beyond_the_limit_is_refused(self, store: CountingStore) -> None:
        service = DataService(store, SECRET, lambda: 100.0, Limits(shard_bytes=10))
        key = shard_key(hashlib.sha256(b"x" * 11).hexdigest())
        chunks = chunks_of(b"x" * 100, 6)
        with pytest.raises(InvalidData, match=f"{key} has more than 10 bytes"):
            await service.put_object(key, "", chunks)
        assert sum([len(chunk) async for chunk in chunks]) == 100 - 12, "nothing was read beyond the limit"
        assert store.list_now("datasets/") == []


class TestDatasets:
    async def test_every_shard_must_be_there(
        self, store: CountingStore, service: DataService, text: PreparedDataset
    ) -> None:
        for missing in text.objects:
            for key, data in text.objects.items():
                if key != missing:
                    await put(service, key, "", data)
            with pytest.raises(InvalidData, match=missing):
                await service.create_dataset(text.manifest)
            assert await service.list_datasets() == []
            for key in text.objects:
                await store.delete(key)

    async def test_uploaded_shards_are_not_read_again(
        self, store: CountingStore, service: DataService, text: PreparedDataset
    ) -> None:
        for _ in range(2):  # The second time, they exist.
            for key, data in text.objects.items():
                await put(service, key, "", data)
            store.reads.clear()
            await service.create_dataset(text.manifest)
            assert not [key for key, _, _ in store.reads if key.endswith(".bin")]

    async def test_checks_that_take_longer_than_a_call_go_on_with_the_next(
        self, store: CountingStore, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """As after a restart, when the orchestrator has seen none of the shards."""
        monkeypatch.setattr("dcnr.runtime.data_service.service.SHARDS_AT_ONCE", 1)
        prepared = raw_text(np.arange(12), 1)
        moments = itertools.count(0, 10)
        service = DataService(store, SECRET, lambda: float(next(moments)))
        for key, data in prepared.objects.items():
            await store.create(key, data)
        for checked in (3, 6, 9):
            with pytest.raises(StoreUnavailable, match=f"{checked} of 12 shards are checked: repeat the request"):
                await service.create_dataset(prepared.manifest)
        await service.create_dataset(prepared.manifest)
        whole = [key for key, start, _ in store.reads if key.endswith(".bin") and start == 0]
        assert len(whole) == len(set(whole)) == 12

    async def test_a_shard_of_another_size_is_refused(self, service: DataService) -> None:
        prepared = prepare_columns({"x": np.zeros((4, 2))}, name="a")
        # The same shard, said to have rows of half the size.
        manifest = Manifest.from_bytes(prepared.manifest)
        shard = manifest.train.shards[0][0]
        wrong = Manifest(
            name="a",
            kind="columns",
            stored=(Column(name="x", dtype="float64", shape=()),),
            train=Split(count=4, shards=((shard,),)),
            validation=manifest.validation,
        )
        await upload(service, prepared)
        with pytest.raises(InvalidData, match="64 bytes, expected 32"):
            await service.create_dataset(wrong.to_bytes())

    async def test_tokens_outside_the_vocabulary_are_refused(self, service: DataService) -> None:
        prepared = raw_text(np.array([1, 70_000, 2]), 10, "uint32")
        with pytest.raises(InvalidData, match="token 70000"):
            await upload(service, prepared)

    async def test_a_token_outside_the_vocabulary_may_be_in_any_chunk(self, service: DataService) -> None:
        prepared = raw_text(np.array([1, 2, 70_000, 3, 4, 5]), 10, "uint32")
        for key, data in prepared.objects.items():
            await service.put_object(key, "", chunks_of(data, 8))
        with pytest.raises(InvalidData, match="token 70000"):
            await service.create_dataset(prepared.manifest)

    @pytest.mark.parametrize("manifest", [b"", b"{}", b"null", b"[" * 100_000, b"\xff", b'{"format":2}'])
    async def test_malformed_manifests_are_refused(self, service: DataService, manifest: bytes) -> None:
        with pytest.raises(InvalidData):
            await service.create_dataset(manifest)

    async def test_they_are_found_by_id_prefix_and_newest_of_a_name(
        self, store: CountingStore, service: DataService
    ) -> None:
        made = [prepare_columns({"x": np.full((2, n + 1), n)}, name="same") for n in range(3)]
        ids = [await upload(service, prepared) for prepared in made]
        assert [d for d, _ in await service.list_datasets()] == ids
        assert await service.get_dataset(ids[0]) == (ids[0], made[0].manifest)
        assert await service.get_dataset(ids[1][:12]) == (ids[1], made[1].manifest)
        assert (await service.get_dataset("same"))[0] == ids[2]
        with pytest.raises(NotFound, match="nothing"):
            await service.get_dataset("nothing")
        with pytest.raises(NotFound):
            await service.get_dataset("")
        with pytest.raises(NotFound, match="0" * 64):
            await service.get_dataset("0" * 64)

        # Added again, the first is the newest; added twice in a row changes nothing.
        for _ in range(2):
            assert await upload(service, made[0]) == ids[0]
        assert [d for d, _ in await service.list_datasets()] == [ids[1], ids[2], ids[0]]
        assert len(await store.list("datasets/added/")) == 4

        assert await service.delete_dataset("same") == ids[0]
        assert [d for d, _ in await service.list_datasets()] == ids[1:]
        assert (await service.get_dataset("same"))[0] == ids[2]
        with pytest.raises(NotFound):
            await service.rows(rows_ref(ids[0], [0], columns=["x"]))
        with pytest.raises(NotFound):
            await service.delete_dataset(ids[0])
        assert await upload(service, made[0]) == ids[0]
        assert (await service.get_dataset("same"))[0] == ids[0]

    async def test_deleted_data_leave_nothing_that_another_dataset_does_not_name(
        self, store: CountingStore, service: DataService, text: PreparedDataset
    ) -> None:
        shared, own = np.arange(6.0), np.arange(6)
        one = await upload(service, prepare_columns({"x": shared, "y": own}, name="one"))
        two = await upload(service, prepare_columns({"x": shared}, name="two"))
        await upload(service, text)
        both = await store.list("datasets/shards/")
        assert await service.delete_dataset("one") == one
        assert [d for d, _ in await service.list_datasets()] == [two, text.id]
        gone = set(both) - set(await store.list("datasets/shards/"))
        assert gone == {shard_key(hashlib.sha256(own.tobytes()).hexdigest())}
        assert array((await service.rows(rows_ref(two, [5], columns=["x"])))[0]).tolist() == [5.0]
        await service.delete_dataset(two)
        await service.delete_dataset(text.id)
        # A tokenizer outlives its text: what was trained on it is asked in its tokens.
        reference = Manifest.from_bytes(text.manifest).tokenizer
        assert reference is not None
        assert await store.list("datasets/shards/") == [tokenizer_key(reference.sha256)]

    async def test_the_page_cache_drops_the_shards_of_a_deleted_dataset(
        self, store: CountingStore, service: DataService
    ) -> None:
        prepared = prepare_columns({"x": np.arange(6.0)}, name="one")
        for _ in range(2):
            dataset = await upload(service, prepared)
            store.reads.clear()
            await service.rows(rows_ref(dataset, [5], columns=["x"]))
            assert [(start, length) for key, start, length in store.reads if "shards/" in key] == [(0, None)]
            await service.delete_dataset(dataset)

    async def test_data_that_a_session_reads_are_not_deleted(self, store: CountingStore, text: PreparedDataset) -> None:
        readers = {text.id: ["s1", "s2"]}

        async def unfinished(dataset: str) -> list[str]:
            return readers.get(dataset, [])

        service = DataService(store, SECRET, lambda: 100.0, unfinished=unfinished)
        await upload(service, text)
        other = await upload(service, prepare_columns({"x": np.arange(3)}, name="other"))
        with pytest.raises(
            Refused, match=rf"{text.id[:12]} is in use by unfinished sessions \(s1, s2\).*dcnr session stop s1"
        ):
            await service.delete_dataset("lines")
        assert await service.rows(rows_ref(text.id, [0], context=8))
        assert await service.delete_dataset("other") == other
        del readers[text.id]
        assert await service.delete_dataset("lines") == text.id

    async def test_an_ambiguous_prefix_is_refused(self, service: DataService) -> None:
        ids = [await upload(service, prepare_columns({"x": np.full(2, n)}, name=f"n{n}")) for n in range(17)]
        first = next(c for c in "0123456789abcdef" if sum(i.startswith(c) for i in ids) > 1)
        with pytest.raises(InvalidData, match="several"):
            await service.get_dataset(first)

    async def test_a_damaged_manifest_says_so_hides_nothing_else_and_can_be_deleted_or_mended(
        self, store: CountingStore
    ) -> None:
        good, bad = (prepare_columns({"x": np.full(2, n)}, name=f"n{n}") for n in range(2))
        for prepared in (good, bad):
            await upload(DataService(store, SECRET, lambda: 100.0), prepared)
        (store.root / manifest_key(bad.id)).write_bytes(bad.manifest[:-5])
        fresh = DataService(store, SECRET, lambda: 100.0)
        assert [d for d, _ in await fresh.list_datasets()] == [good.id]
        with pytest.raises(CorruptObject, match=bad.id):
            await fresh.get_dataset(bad.id)
        await upload(fresh, bad)
        assert await fresh.get_dataset(bad.id) == (bad.id, bad.manifest)
        (store.root / manifest_key(bad.id)).write_bytes(b"")
        fresh = DataService(store, SECRET, lambda: 100.0)
        assert await fresh.delete_dataset(bad.id) == bad.id
        with pytest.raises(NotFound):
            await fresh.get_dataset(bad.id)

    async def test_two_services_add_at_once(self, tmp_path: Path) -> None:
        services = [DataService(FolderStore(tmp_path / "s"), SECRET, lambda: 100.0) for _ in range(2)]
        made = [prepare_columns({"x": np.full(2, n)}, name=f"n{n}") for n in range(8)]
        ids = await asyncio.gather(*(upload(services[n % 2], prepared) for n, prepared in enumerate(made)))
        assert sorted(d for d, _ in await services[0].list_datasets()) == sorted(ids)

    async def test_ids_that_are_no_ids(self, service: DataService) -> None:
        with pytest.raises((InvalidData, StoreError)):
            await service.rows(rows_ref("../../x", [0], columns=["x"]))


async def test_evidence_is_found_by_the_beginning_of_its_id(store: CountingStore) -> None:
    service = DataService(store, SECRET, lambda: 0.0)
    for id in ("a" * 64, "ab" * 32):
        await store.create(f"community/evidence/{id}/{id}.json", id.encode())
    await store.create(f"community/evidence/{1:020d}", b"")
    await store.create(f"community/evidence/{'c' * 64}/{'d' * 64}.bin", b"being copied")
    assert await service.get_evidence("ab") == b"ab" * 32
    with pytest.raises(InvalidData, match="ambiguous"):
        await service.get_evidence("a")
    for unknown in ("", "c", "0000"):
        with pytest.raises(NotFound, match="dcnr nodes"):
            await service.get_evidence(unknown)
