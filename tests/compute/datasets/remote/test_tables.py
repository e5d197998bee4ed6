"""Tables that stay where they are: the data service reads their rows from a web server of the test's own."""

from __future__ import annotations

import asyncio
import hashlib
import io
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from pyarrow import parquet

from dcnr.base.limits import LIMITS, Limits
from dcnr.client import wiring as wiring
from dcnr.client.ports import Prepared, ReadOptions
from dcnr.compute.datasets.remote.addresses import Permission
from dcnr.compute.datasets.remote.buckets import Buckets
from dcnr.compute.datasets.remote.files import Sources
from dcnr.compute.datasets.remote.tables import RemoteTables, chosen_rows
from dcnr.compute.datasets.tables import prepare
from dcnr.errors import CorruptObject, DCNRError, InvalidData, Refused, StoreUnavailable, Unavailable
from dcnr.ids import DatasetId, Sha256
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.model.recipe.origin import BLOCK_BYTES
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session import tokens
from dcnr.runtime.data_service.service import DataService
from dcnr.runtime.store.folder import FolderStore
from tests.compute.datasets.remote.test_files import never
from tests.compute.datasets.remote.web_server import WebServer, web_server

SECRET = b"secret"
ROWS = 20_000
RNG = np.random.default_rng(0)
COLUMNS: dict[str, Any] = {
    "x": RNG.normal(size=ROWS).astype(np.float32),
    "y": RNG.integers(-100, 3, size=ROWS),
    "unused": RNG.normal(size=(ROWS, 25)),
}
QUICK = replace(LIMITS, store_retry_s=0.0, store_request_timeout_s=0.5)


def table(columns: Mapping[str, Any], rows_per_group: int = 10_000) -> bytes:
    out = io.BytesIO()
    values = pyarrow.table({name: value.tolist() if value.ndim > 1 else value for name, value in columns.items()})
    parquet.write_table(values, out, row_group_size=rows_per_group, compression="none", use_dictionary=False)
    return out.getvalue()


BIG = table(COLUMNS)


@pytest.fixture
def server() -> Iterator[WebServer]:
    with web_server(big_parquet=BIG) as web:
        yield web


def prepared(server: WebServer, path: str = "/big.parquet", split: float | None = 0.1) -> Prepared:
    return wiring._prepare(server.url(path), ReadOptions(split=split), lambda *_: None, data_from=(server.host,))


class Service:
    """A data service with its own store, which may read from ``hosts``."""

    def __init__(
        self, folder: Path, *hosts: str, limits: Limits = QUICK, buckets: Callable[[], Buckets] = never
    ) -> None:
        self.store = FolderStore(folder / "store")
        sources = Sources(Permission(hosts=frozenset(hosts)), buckets, limits)
        tables = RemoteTables(sources.read, lambda s: self.store.get(shard_key(Sha256(s))), folder / "tables", limits)
        self.data = DataService(self.store, SECRET, lambda: 0.0, limits, tables=tables)

    async def add(self, data: Prepared) -> str:
        for key, content in data.objects.items():
            await self.data.put_object(key, "", _once(content))
        return await self.data.create_dataset(data.manifest)

    async def rows(self, dataset: str, rows: list[int], *columns: str, split: str = "train") -> list[Any]:
        ref = RowsRef(
            dataset=DatasetId(dataset),
            split=split,
            context=0,
            rows=tuple(rows),
            columns=columns,
            token=tokens.mint(SECRET, f"rows/{dataset}", 100.0),
        )
        return [np.frombuffer(c.data, c.dtype).reshape(c.shape) for c in await self.data.rows(ref)]


async def _once(data: bytes) -> Any:
    yield data


def in_place(data: Prepared) -> Prepared:
    assert data.in_place is not None
    return data.in_place


@pytest.mark.trial
def test_rows_are_those_of_a_copy_and_only_the_necessary_blocks_are_read(server: WebServer, tmp_path: Path) -> None:
    data = prepared(server)
    there, here = in_place(data), Manifest.from_bytes(data.manifest)
    assert sum(map(len, there.objects.values())) < len(BIG) / 2, "only held-out rows and ignored targets are uploaded"

    async def scenario() -> None:
        copied, remote = Service(tmp_path / "a"), Service(tmp_path / "b", server.host)
        server.requests.clear()
        one, other = await copied.add(data), await remote.add(there)
        for split in ("train", "validation"):
            count = here.split(split).count
            chosen = [0, count - 1, *RNG.integers(0, count, size=50).tolist()]
            for names in (["x"], ["y", "x"]):
                expected = await copied.rows(one, chosen, *names, split=split)
                found = await remote.rows(other, chosen, *names, split=split)
                assert [value.tobytes() for value in found] == [value.tobytes() for value in expected]

    asyncio.run(scenario())
    read = 0
    for _, wanted in server.requests:
        start, end = map(int, wanted.removeprefix("bytes=").split("-"))
        assert start % BLOCK_BYTES == 0
        read += end + 1 - start
    assert 0 < read < len(BIG) * 0.8, "the column that nobody wants is most of the file"


@pytest.mark.trial
@pytest.mark.parametrize("split", [0.0, 0.1])
async def test_a_row_group_is_read_once_for_all_its_shards_also_by_the_next_process(
    server: WebServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, split: float
) -> None:
    monkeypatch.setattr(prepare, "SHARD_COLUMN_BYTES", 8000)  # 2,000 rows of 4 bytes, of 10,000 in a row group
    data = prepared(server, split=split)
    there, manifest = in_place(data), Manifest.from_bytes(data.manifest)
    count, shards = manifest.train.count, manifest.train.shards[0]
    assert len(shards) >= 9
    side = np.concatenate([np.frombuffer(data.objects[shard_key(s.sha256)], np.float32) for s in shards])
    limits = replace(QUICK, shard_cache_bytes=1)
    service = Service(tmp_path, server.host, limits=limits)
    dataset = await service.add(there)
    server.requests.clear()
    for row in range(0, count, 500):
        (found,) = await service.rows(dataset, [row], "x")
        assert found == side[row]
    assert len({wanted for _, wanted in server.requests}) == len(server.requests), "nothing is read twice"
    assert server.requests
    server.files.clear()
    (found,) = await Service(tmp_path, limits=limits).rows(dataset, list(range(0, count, 500)), "x")
    assert (found == side[::500]).all()


def misfits(server: WebServer) -> dict[str, Prepared]:
    """Datasets whose column ``y`` cannot be read as their manifests say, although the hashes of all blocks are right."""
    x, y = np.arange(40), np.arange(40) * 3
    server.files["/list.parquet"] = table({"x": x, "y": y.reshape(-1, 1)})
    server.files["/flat.parquet"] = flat = table({"x": x, "y": y})
    lists, plain = (in_place(prepared(server, f"/{name}.parquet", split=0.0)) for name in ("list", "flat"))
    manifest, other = Manifest.from_bytes(lists.manifest), Manifest.from_bytes(plain.manifest)
    assert other.origin is not None
    (file,) = other.origin.train
    page = parquet.read_metadata(io.BytesIO(flat)).row_group(0).column(1).data_page_offset
    server.files["/damaged.parquet"] = damaged = flat[:page] + b"\xff" * 8 + flat[page + 8 :]
    damaged_file = replace(
        file, uri=server.url("/damaged.parquet"), blocks=(Sha256(hashlib.sha256(damaged).hexdigest()),)
    )
    found = {
        "another shape": replace(manifest, origin=other.origin),
        "a damaged page": replace(other, origin=replace(other.origin, train=(damaged_file,))),
    }
    return {name: replace(lists, id=one.id, manifest=one.to_bytes()) for name, one in found.items()}


@pytest.mark.parametrize("fault", ["another shape", "a damaged page"])
def test_every_column_of_a_new_dataset_must_be_readable(server: WebServer, tmp_path: Path, fault: str) -> None:
    data = misfits(server)[fault]
    with pytest.raises(InvalidData, match=r"\.parquet: column 'y' cannot be read as int64"):
        asyncio.run(Service(tmp_path, server.host).add(data))


def test_a_manifest_with_more_rows_than_its_file_is_refused(server: WebServer, tmp_path: Path) -> None:
    server.files["/short.parquet"] = short = table({"x": np.arange(20)})
    server.files["/long.parquet"] = table({"x": np.arange(40)})
    data = in_place(prepared(server, "/long.parquet", split=0.0))
    manifest = Manifest.from_bytes(data.manifest)
    assert manifest.origin is not None
    (file,) = manifest.origin.train
    blocks = (Sha256(hashlib.sha256(short).hexdigest()),)
    file = replace(file, uri=server.url("/short.parquet"), size=len(short), blocks=blocks)
    wrong = replace(manifest, origin=replace(manifest.origin, train=(file,)))
    with pytest.raises(InvalidData, match="column 'x' has fewer rows than the dataset's manifest says"):
        asyncio.run(Service(tmp_path, server.host).add(replace(data, id=wrong.id, manifest=wrong.to_bytes())))


async def test_lists_and_several_files_with_splits_stay_too(server: WebServer, tmp_path: Path) -> None:
    pixels = RNG.integers(0, 255, size=(50, 2, 3))
    server.files["/pixels.parquet"] = table({"pixels": pixels.astype(np.int64)}, 7)
    data = prepared(server, "/pixels.parquet", split=0.0)
    service = Service(tmp_path, server.host)
    dataset = await service.add(in_place(data))
    (found,) = await service.rows(dataset, [49, 0, 13], "pixels")
    assert found.tolist() == pixels[[49, 0, 13]].tolist()


@pytest.mark.trial
async def test_changed_bytes_are_never_served(server: WebServer, tmp_path: Path) -> None:
    """One bit of a value is another: the file is as long as before, and a valid table."""
    data = prepared(server)
    service = Service(tmp_path, server.host, limits=replace(QUICK, shard_cache_bytes=1, table_cache_bytes=1))
    dataset = await service.add(in_place(data))
    place = BIG.index(COLUMNS["y"][1000:1010].tobytes())
    server.files["/big.parquet"] = BIG[:place] + bytes([BIG[place] ^ 1]) + BIG[place + 1 :]
    with pytest.raises(CorruptObject, match=r"/big\.parquet: block \d+ has changed since the dataset was added"):
        await service.rows(dataset, list(range(0, 2000, 100)), "y")
    server.files["/big.parquet"] = BIG + b"more"
    with pytest.raises(CorruptObject, match="has changed"):
        await service.rows(dataset, [0], "y")
    server.files["/big.parquet"] = BIG
    (found,) = await service.rows(dataset, [0], "y")
    assert found.shape == (1,)


@pytest.mark.trial
@pytest.mark.parametrize(
    ("fault", "kind", "cause"),
    [
        (lambda web: web.statuses.update({"/big.parquet": 403}), Refused, "403"),
        (lambda web: web.files.clear(), Refused, "404"),
        (lambda web: web.statuses.update({"/big.parquet": 503}), StoreUnavailable, "503"),
        (lambda web: web.silent.add("/big.parquet"), StoreUnavailable, "no answer in time"),
        (lambda web: web.cut.update({"/big.parquet": 1000}), StoreUnavailable, "1000"),
    ],
    ids=["forbidden", "missing", "broken", "silent", "short"],
)
async def test_failures_are_repeated_and_then_reported(
    server: WebServer, tmp_path: Path, fault: Any, kind: type[DCNRError], cause: str
) -> None:
    data = in_place(prepared(server))
    limits = replace(QUICK, store_request_timeout_s=0.1, shard_cache_bytes=1, table_cache_bytes=1)
    service = Service(tmp_path / "a", server.host, limits=limits)
    dataset = await service.add(data)
    server.requests.clear()
    fault(server)
    # A PNode repeats the request if the store is unavailable.
    with pytest.raises(kind, match=rf"/big\.parquet: .*{cause}"):
        await service.rows(dataset, [0], "y")
    assert len(server.requests) == 3
    # Whoever adds a dataset waits, and learns at once that it is not possible.
    other = Service(tmp_path / "b", server.host, limits=limits)
    with pytest.raises(Refused if kind is Refused else Unavailable, match=rf"/big\.parquet: .*{cause}"):
        await other.add(data)
    assert await other.data.list_datasets() == []


@pytest.mark.trial
def test_a_silent_server_does_not_delay_the_rows_of_others(server: WebServer, tmp_path: Path) -> None:
    patient = replace(QUICK, store_request_timeout_s=60.0, shard_cache_bytes=1, table_cache_bytes=1)

    async def scenario(silent: WebServer) -> None:
        service = Service(tmp_path, server.host, silent.host, limits=patient)
        slow, quick = [await service.add(in_place(prepared(web))) for web in (silent, server)]
        silent.silent.add("/big.parquet")
        waiting = asyncio.create_task(service.rows(slow, [0], "y"))
        assert await asyncio.to_thread(silent.ignoring.wait, 30.0)
        (found,) = await asyncio.wait_for(service.rows(quick, [0], "y"), 30.0)
        assert found.shape == (1,)
        assert not waiting.done()
        silent.closing.set()
        with pytest.raises(StoreUnavailable):
            await waiting

    with web_server(big_parquet=table({name: COLUMNS[name] + 1 for name in ("x", "y")})) as silent:
        asyncio.run(scenario(silent))


def test_a_manifest_cannot_make_the_service_read_from_private_hosts(server: WebServer, tmp_path: Path) -> None:
    data = in_place(prepared(server))
    server.requests.clear()
    with pytest.raises(Refused, match="loopback address: only --data-from"):
        asyncio.run(Service(tmp_path).add(data))
    assert server.requests == []


def test_keys_are_not_used_for_buckets_that_others_name(tmp_path: Path) -> None:
    with pytest.raises(Refused, match=r"--data-from s3://private does"):
        Sources(Permission(), never, LIMITS).read("s3://private/x.parquet", 10, 0, 10)


@pytest.mark.trial
def test_a_table_that_cannot_stay_is_copied(server: WebServer) -> None:
    """A URI with a key, a server that sends no parts, another format, a column that is made of others."""
    assert prepared(server, "/big.parquet?key=secret").in_place is None
    server.files["/x.csv"] = b"x\n1\n2\n"
    assert prepared(server, "/x.csv").in_place is None
    server.files["/ab.parquet"] = table({"x": np.arange(4.0), "b": np.arange(4.0)})
    made = ReadOptions(split=0.0, columns={"x": "x..b"})
    combined = wiring._prepare(server.url("/ab.parquet"), made, lambda *_: None, data_from=(server.host,))
    assert combined.in_place is None
    assert Manifest.from_bytes(combined.manifest).stored[0].shape == (2,)
    server.ranges = False
    assert prepared(server).in_place is None


def test_the_manifest_of_a_table_elsewhere_is_checked(server: WebServer) -> None:
    server.files["/small.parquet"] = table({"x": np.arange(20)})
    data = in_place(prepared(server, "/small.parquet")).manifest
    assert Manifest.from_bytes(data).to_bytes() == data
    for old, new in (
        (b"http://", b"file://"),
        (b"http://", b"http://me:key@"),
        (b".parquet", b".parquet?key=1"),
        (b'"rows":20', b'"rows":21'),
        (b'"block_bytes":1048576', b'"block_bytes":100'),
    ):
        assert old in data
        with pytest.raises(InvalidData, match="dataset manifest"):
            Manifest.from_bytes(data.replace(old, new))


@pytest.mark.trial
@given(
    held=st.lists(st.booleans(), min_size=1, max_size=100),
    side=st.booleans(),
    at_once=st.sampled_from([1, 3, 100]),
    data=st.data(),
)
def test_any_run_of_rows_of_a_side_is_found(held: list[bool], side: bool, at_once: int, data: st.DataObject) -> None:
    places = [row for row, is_held in enumerate(held) if is_held == side]
    assume(places)
    first = data.draw(st.integers(0, len(places) - 1))
    count = data.draw(st.integers(1, len(places) - first))
    begin, chosen = chosen_rows(np.packbits(held, bitorder="little").tobytes(), side, first, count, at_once)
    assert (begin + np.flatnonzero(chosen)).tolist() == places[first : first + count]
