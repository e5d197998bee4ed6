"""Text is encoded by the workers of a Dask cluster on this machine, and gives the same dataset."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dcnr.compute.datasets.text import prepare_text, workers
from dcnr.errors import InvalidData, Unavailable, Unreachable

pytestmark = pytest.mark.trial


CLUSTER = """
import sys
from distributed import LocalCluster
if __name__ == "__main__":
    common = dict(threads_per_worker=1, processes=False, protocol="tcp", host="127.0.0.1", dashboard_address=None)
    with LocalCluster(n_workers=2, **common) as cluster, LocalCluster(n_workers=0, **common) as empty:
        print(cluster.scheduler_address, empty.scheduler_address, flush=True)
        sys.stdin.read()
"""
"""Two clusters in one process, the second without workers. Ends with its standard input."""


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    script = tmp_path_factory.mktemp("cluster") / "cluster.py"
    script.write_text(CLUSTER)
    with subprocess.Popen(
        [sys.executable, script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        yield process.stdout.readline().split()
        assert process.stdin is not None
        process.stdin.close()
        process.wait(30)


@pytest.fixture
def cluster(clusters: list[str]) -> str:
    return clusters[0]


@pytest.fixture
def records(tmp_path: Path) -> Path:
    path = tmp_path / "records.jsonl"
    lines = (json.dumps({"text": f"record {n}: " + "grüße aus dem netz " * (n % 40)}) for n in range(2000))
    path.write_text("\n".join(lines))
    return path


@pytest.mark.parametrize("tokenizer", ["bpe:300", "bytes"])
def test_the_shards_are_those_of_one_machine(cluster: str, records: Path, tokenizer: str) -> None:
    here = prepare_text(records, tokenizer=tokenizer)
    there = prepare_text(records, tokenizer=tokenizer, dask=cluster)
    assert there.manifest == here.manifest
    assert dict(there.objects) == dict(here.objects)


def test_an_error_of_the_data_is_the_same(cluster: str, records: Path, tmp_path: Path) -> None:
    file = tmp_path / "lower.json"
    tokenizer = json.loads(dict(prepare_text(records).objects)[_tokenizer_key(records)])
    tokenizer["normalizer"] = {"type": "Lowercase"}
    file.write_text(json.dumps(tokenizer))
    records.write_text(json.dumps({"text": "Upper" * 100}) + "\n" + json.dumps({"text": "lower" * 100}))
    with pytest.raises(InvalidData, match="does not preserve text") as local:
        prepare_text(records, tokenizer=str(file))
    with pytest.raises(InvalidData) as remote:
        prepare_text(records, tokenizer=str(file), dask=cluster)
    assert str(remote.value) == str(local.value)


def _tokenizer_key(records: Path) -> str:
    return next(key for key in prepare_text(records).objects if key.endswith(".json"))


def test_a_cluster_that_cannot_be_used_is_named(
    clusters: list[str], records: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, empty = clusters
    monkeypatch.setattr(workers, "CONNECT_S", 1.0)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # It is this test's, and nobody listens there.
        with pytest.raises(Unreachable, match=r"Dask scheduler tcp://127.* does not answer: .* after 1 s"):
            prepare_text(records, dask=f"tcp://127.0.0.1:{silent.getsockname()[1]}")
    monkeypatch.setattr(workers, "version", lambda package: "9")
    with pytest.raises(Unavailable, match="expected 9 as on this machine"):
        prepare_text(records, dask=cluster)
    monkeypatch.undo()
    with pytest.raises(Unavailable, match="has no workers"):
        prepare_text(records, dask=empty)
