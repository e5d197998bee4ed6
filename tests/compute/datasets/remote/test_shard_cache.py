"""The folder for parts of tables, on disks whose free space the tests choose."""

from __future__ import annotations

import errno
import hashlib
import os
from pathlib import Path

import pytest

from dcnr.compute.datasets.remote.shard_cache import ShardCache
from dcnr.ids import Sha256

NAMES = [Sha256(letter * 64) for letter in "abc"]


class Disk:
    """A disk with ``size`` bytes for the folder and ``others``."""

    def __init__(self, path: Path, size: int) -> None:
        self.path = path
        self.size = size
        self.others = 0

    def free(self, _: Path) -> int:
        return self.size - self.others - sum(len(file.read_bytes()) for file in self.path.iterdir())


def names(path: Path) -> list[str]:
    return sorted(file.name for file in path.iterdir())


def test_the_folder_for_shards_has_a_limit(tmp_path: Path) -> None:
    folder = ShardCache(tmp_path / "kept", 10)
    names = [Sha256(letter * 64) for letter in "abc"]
    folder.keep(names[0], b"0123")
    folder.keep(names[1], b"4567")
    assert folder.read(names[0], 1, 2) == b"12"
    folder.keep(names[2], b"89ab")
    assert [folder.read(name, 0, None) for name in names] == [b"0123", None, b"89ab"]
    assert sorted(path.name for path in (tmp_path / "kept").iterdir()) == [names[0], names[2]]


def test_the_folder_uses_a_share_of_the_free_space_only(tmp_path: Path) -> None:
    path = tmp_path / "kept"
    disk = Disk(path, 40)
    folder = ShardCache(path, 1000, 0.25, disk.free)
    for name in NAMES:
        folder.keep(name, b"0123")
    assert names(path) == NAMES[1:], "10 bytes are allowed"
    disk.others = 20
    assert folder.read(NAMES[2], 0, None) == b"0123"
    assert names(path) == NAMES[2:], "5 bytes are allowed"
    disk.others = 30
    folder.keep(NAMES[0], b"4567")
    assert names(path) == []
    assert folder.read(NAMES[0], 1, 2) == b"56", "the newest shard stays in memory"
    disk.others = 0
    folder.keep(NAMES[1], b"89ab")
    assert [folder.read(name, 0, None) for name in NAMES] == [None, b"89ab", None]


@pytest.mark.parametrize("others", [0, 10])
def test_a_full_disk_gets_space_from_older_shards_and_has_no_incomplete_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    """The disk seems to have space, as with a quota."""
    path = tmp_path / "kept"
    disk = Disk(path, 10)
    folder = ShardCache(path, 1000, 1.0, lambda _: 1000)
    write = Path.write_bytes

    def write_bytes(file: Path, data: bytes) -> int:
        space = disk.free(path)
        write(file, data[: max(0, space)])
        if len(data) > space:
            raise OSError(errno.ENOSPC, "No space left on device")
        return len(data)

    monkeypatch.setattr(Path, "write_bytes", write_bytes)
    folder.keep(NAMES[0], b"0123")
    folder.keep(NAMES[1], b"4567")
    disk.others = others
    folder.keep(NAMES[2], b"89ab")
    assert names(path) == ([] if others else NAMES[1:])
    assert folder.read(NAMES[2], 0, None) == b"89ab"


def test_the_next_process_finds_shards_and_uses_no_damaged_one(tmp_path: Path) -> None:
    path = tmp_path / "kept"
    contents = [b"0123", b"4567", b"89ab"]
    shards = {Sha256(hashlib.sha256(content).hexdigest()): content for content in contents}
    before = ShardCache(path, 100)
    for age, (name, content) in enumerate(shards.items()):
        assert before.keep(name, content)
        os.utime(path / name, (age, age))
    (path / f"{NAMES[0]}.part").write_bytes(b"01")
    _, damaged, newest = shards
    (path / damaged).write_bytes(b"4568")
    after = ShardCache(path, 10)
    assert names(path) == sorted([damaged, newest]), "10 bytes are allowed now"
    assert [after.read(name, 1, 2) for name in shards] == [None, None, b"9a"]
    after.keep(damaged, b"4567")
    assert after.read(damaged, 0, None) == b"4567"
