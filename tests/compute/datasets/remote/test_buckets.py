"""Objects in a bucket, on a real S3 server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
import obstore
import pytest
from obstore.store import S3Store

from dcnr.base.limits import LIMITS
from dcnr.client import wiring as wiring
from dcnr.client.ports import ReadOptions
from dcnr.compute.datasets.remote.buckets import Buckets
from dcnr.errors import CorruptObject, Refused, UsageError
from dcnr.model.recipe.dataset import Manifest
from tests.compute.datasets.remote.test_files import saved_with_splits
from tests.compute.datasets.remote.test_tables import Service, in_place, table
from tests.s3_server import S3Server

CONTENT = bytes(range(256)) * 10_000


@pytest.fixture
def bucket(s3: S3Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    for name, value in s3.environment.items():
        monkeypatch.setenv(name, value)
    name = s3.new_bucket()
    store = S3Store(name, endpoint=s3.environment["AWS_ENDPOINT_URL"], client_options={"allow_http": True})
    objects = {
        "one.bin": CONTENT,
        "some/b.csv": b"x\n3\n4\n",
        "some/a.csv": b"x\n1\n2\n",
        "some/.hidden": b"x",
        "some/no": b"",
    }
    for key, data in objects.items():
        obstore.put(store, key, data)
    return name


def test_an_object_and_a_folder_of_objects(s3: S3Server, bucket: str) -> None:
    buckets = Buckets(s3.environment, LIMITS)
    (one,) = buckets.open(f"s3://{bucket}/one.bin")
    assert (one.uri, one.name, one.size) == (f"s3://{bucket}/one.bin", "one.bin", len(CONTENT))
    assert b"".join(one.chunks()) == CONTENT
    assert one.read(1000, 300) == CONTENT[1000:1300]
    for folder in ("some", "some/"):
        assert [source.name for source in buckets.open(f"s3://{bucket}/{folder}")] == ["a.csv", "b.csv"]


def test_a_folder_of_tables_becomes_one_dataset(bucket: str) -> None:
    data = wiring._prepare(f"s3://{bucket}/some", ReadOptions(split=0.0), lambda *_: None)
    manifest = Manifest.from_bytes(data.manifest)
    assert (manifest.name, manifest.train.count) == ("some", 4)


def test_a_saved_dataset_is_the_same_in_a_bucket(s3: S3Server, bucket: str, tmp_path: Path) -> None:
    saved_with_splits(tmp_path / "numbers")
    store = S3Store(bucket, endpoint=s3.environment["AWS_ENDPOINT_URL"], client_options={"allow_http": True})
    for path in (path for path in tmp_path.rglob("*") if path.is_file()):
        obstore.put(store, path.relative_to(tmp_path).as_posix(), path.read_bytes())
    for folder in ("numbers", "numbers/train"):
        there = wiring._prepare(f"s3://{bucket}/{folder}", ReadOptions(), lambda *_: None)
        assert there.manifest == wiring._prepare(tmp_path / folder, ReadOptions(), lambda *_: None).manifest


def test_objects_with_similar_names_are_all_read(s3: S3Server, bucket: str) -> None:
    store = S3Store(bucket, endpoint=s3.environment["AWS_ENDPOINT_URL"], client_options={"allow_http": True})
    for number in range(3):
        obstore.put(store, f"long/{number}/{number}{'x' * 250}.csv", b"x\n%d\n" % number)
    data = wiring._prepare(f"s3://{bucket}/long", ReadOptions(split=0.0), lambda *_: None)
    assert Manifest.from_bytes(data.manifest).train.count == 3


def test_missing_objects_buckets_and_permissions_are_errors_with_uri_and_cause(s3: S3Server, bucket: str) -> None:
    buckets = Buckets(s3.environment, LIMITS)
    with pytest.raises(Refused, match=rf"s3://{bucket}/other: the bucket has no object of this name"):
        buckets.open(f"s3://{bucket}/other")
    with pytest.raises(Refused, match=r"s3://no-such-bucket/x: .*does not exist"):
        buckets.open("s3://no-such-bucket/x")
    # Without keys, nothing is signed, and nobody is asked for keys.
    server = {"AWS_ENDPOINT_URL": s3.environment["AWS_ENDPOINT_URL"]}
    with pytest.raises(Refused, match=r"/one\.bin: .*403.*set AWS_ACCESS_KEY_ID"):
        Buckets(server, LIMITS).open(f"s3://{bucket}/one.bin")


def test_an_object_that_changed_is_an_error(s3: S3Server, bucket: str) -> None:
    (one,) = Buckets(s3.environment, LIMITS).open(f"s3://{bucket}/one.bin")
    store = S3Store(bucket, endpoint=s3.environment["AWS_ENDPOINT_URL"], client_options={"allow_http": True})
    obstore.put(store, "one.bin", CONTENT[::-1])
    with pytest.raises(CorruptObject, match=r"/one\.bin: the object has changed"):
        list(one.chunks())


async def test_a_table_in_a_bucket_stays_there_if_the_orchestrator_may_use_its_keys(
    s3: S3Server, bucket: str, tmp_path: Path
) -> None:
    store = S3Store(bucket, endpoint=s3.environment["AWS_ENDPOINT_URL"], client_options={"allow_http": True})
    obstore.put(store, "my tables/x.parquet", table({"x": np.arange(100)}, 10))
    data = wiring._prepare(f"s3://{bucket}/my tables/x.parquet", ReadOptions(split=0.0), lambda *_: None)

    def buckets() -> Buckets:
        return Buckets(s3.environment, LIMITS)

    service = Service(tmp_path / "a", f"s3://{bucket}", buckets=buckets)
    dataset = await service.add(in_place(data))
    assert (await service.rows(dataset, [99, 3], "x"))[0].tolist() == [99, 3]
    with pytest.raises(Refused, match=f"--data-from s3://{bucket} does"):
        await Service(tmp_path / "b", buckets=buckets).add(in_place(data))


@pytest.mark.parametrize("uri", ["s3://", "s3:///x", "s3://No_Bucket/x", "s3://user:key@bucket/x"])
def test_invalid_uris_are_refused(uri: str) -> None:
    with pytest.raises(UsageError, match="expected s3://BUCKET/NAME"):
        Buckets({}, LIMITS).open(uri)
