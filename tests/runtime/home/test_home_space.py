"""One disk limit for all files of a home."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.remote.shard_cache import ShardCache
from dcnr.ids import SessionId, Sha256, shared
from dcnr.protocol.session.pieces import Piece
from dcnr.runtime.home.home import HomeFolder, HomeObjects

MIB = 1 << 20
DATA = bytes(MIB)
SESSION = SessionId("a" * 32)
A, B, C, D = (Sha256(digit * 64) for digit in "1234")


@pytest.fixture
def home(tmp_path: Path) -> Iterator[HomeFolder]:
    with closing(HomeFolder(tmp_path / "home")) as folder:
        yield folder


def leave_room_for(home: HomeFolder, files: int) -> None:
    """Sets the limit so that this many files of 1 MiB stay below the high-water mark."""
    home.space.limit_bytes = int((files + 0.2) * MIB / LIMITS.disk_high_water_share)


def receive(home: HomeFolder, session: SessionId, sha256: Sha256, data: bytes = DATA) -> None:
    with home.write_peer_snapshot(session, sha256) as file:
        file.write(data)


def large_files(home: HomeFolder) -> set[str]:
    files = (file for file in home.path.rglob("*") if file.stat().st_size >= MIB)
    return {str(file.relative_to(home.path)).replace(SESSION, "s")[:11] for file in files}


def test_everything_counts_and_the_least_needed_goes_first(home: HomeFolder) -> None:
    for age, sha256 in enumerate((A, B, C)):
        os.utime(home.weights.keep(sha256, DATA), (age, age))
    home.weights.reserve({}, (A,))
    (home.path / "tables").mkdir()
    for name in ("log.jsonl", "log.jsonl.1", f"tables/{D}", "my own.txt"):
        (home.path / name).write_bytes(DATA)
    HomeObjects(home.path).write(SESSION, DATA)  # As a worker process does.
    receive(home, SESSION, A)
    home.retain(SESSION, 1, A, memoryview(DATA))
    scan, evicted = home.scan(), []
    assert (home.space.used_bytes // MIB, scan.session_bytes[SESSION] // MIB) == (9, 3)
    for files in range(8, 0, -1):
        before = large_files(home)
        leave_room_for(home, files)
        assert home.scan().room_bytes // MIB == files - 5
        evicted += before - large_files(home)
    assert evicted == ["serving/222", "serving/333", "log.jsonl.1", "tables/4444"]
    assert home.space.used_bytes // MIB == 5


def test_a_write_evicts_before_it_lands_and_is_refused_if_only_needed_files_are_left(home: HomeFolder) -> None:
    leave_room_for(home, 2)
    home.weights.keep(A, DATA)
    home.weights.reserve({}, ())
    receive(home, SESSION, A)
    receive(home, SESSION, B)
    assert not home.weights.path(A).exists()
    assert not home.scan().refused
    tables = ShardCache(home.path / "tables", 100 * MIB, claim=home.space.claim)
    assert not tables.keep(C, DATA)
    for write in (
        lambda: receive(home, SESSION, C),
        lambda: home.weights.keep(C, DATA),
        lambda: home.weights.write(Piece(sha256=C, offset=MIB, size_bytes=1), b"1"),
    ):
        with pytest.raises(OSError, match=r"the disk limit of 2\.4 MiB has no room"):
            write()
    _, problem, reason_code = home.weights.reserve({C: MIB}, ())
    assert problem.startswith("its disk limit of 2.4 MiB has no room for the model")
    assert reason_code == "disk_limit"
    assert home.weights.spare_bytes() < MIB
    assert (home.scan().refused, large_files(home)) == (True, {"guarded/s/1", "guarded/s/2"})
    home.discard_peer_snapshots(SESSION, frozenset([A]))
    assert tables.keep(C, DATA)


def test_accepted_work_has_the_space_above_the_high_water_mark(home: HomeFolder) -> None:
    home.space.limit_bytes = int(1.1 * MIB)
    with pytest.raises(OSError, match="no room"):
        receive(home, SESSION, A)
    receive(home, shared(SESSION), A)
    with pytest.raises(OSError, match="no room"):
        receive(home, shared(SESSION), B)
    home.retain(SESSION, 1, A, memoryview(DATA))
    assert home.scan().room_bytes < 0
    assert home.retained(SESSION, A) == DATA


def test_hard_links_to_a_store_take_no_space(home: HomeFolder, tmp_path: Path) -> None:
    (tmp_path / f"{A}.safetensors").write_bytes(DATA)
    home.weights.nearby = (tmp_path,)
    leave_room_for(home, 0)
    assert home.weights.reserve({A: MIB}, ()) == ((A,), "", "")
    assert home.scan().room_bytes > 0


def test_the_default_is_half_of_the_disk(home: HomeFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    for free_gib, limit_gib in ((1, 10), (30, 15), (1000, 500)):
        monkeypatch.setattr(shutil, "disk_usage", lambda _, free=free_gib << 30: SimpleNamespace(free=free, total=free))
        assert home.scan().limit_bytes >> 30 == limit_gib


def test_unchanged_folders_are_not_listed_again(home: HomeFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    home.keep_snapshot(SESSION, A, DATA)
    os.utime(home.path / "snapshots" / SESSION, (1, 1))
    home.space.scan()
    listed, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: listed.append(Path(path).name) or scandir(path))
    assert (home.space.scan()[1][SESSION] // MIB, SESSION in listed) == (1, False)
    HomeObjects(home.path).write(SESSION, DATA)
    assert (home.space.scan()[1][SESSION] // MIB, SESSION in listed) == (2, True)
