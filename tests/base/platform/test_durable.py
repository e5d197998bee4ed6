"""Durable writes: what is synced, in which order, and what a failure leaves."""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from pathlib import Path

import pytest

from dcnr.base.platform import durable, files
from tests import file_systems
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401


def test_bytes_then_name_then_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trace: list[str] = []
    replace = os.replace

    def traced_replace(source: Path, target: Path) -> None:
        trace.append(f"name {target.name}")
        replace(source, target)

    monkeypatch.setattr(files, "sync_file", lambda descriptor: trace.append(f"sync {os.fstat(descriptor).st_size > 0}"))
    monkeypatch.setattr(durable, "sync_folder", lambda folder: trace.append(f"folder {folder.name}"))
    monkeypatch.setattr(os, "replace", traced_replace)
    (tmp_path / "home").mkdir()
    durable.replace_durably(tmp_path / "home" / "fence.json", b"1")
    assert trace == ["sync True", "name fence.json", "folder home"]


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
def test_a_failure_leaves_what_was_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    durable.replace_durably(tmp_path / "a", b"old")

    def fail(descriptor: int) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match=os.strerror(code)):
        durable.replace_durably(tmp_path / "a", b"new")
    assert (tmp_path / "a").read_bytes() == b"old"
    assert os.listdir(tmp_path) == ["a"]


def test_macos_is_told_to_empty_the_drives_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[tuple[int, int]] = []
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda descriptor, command: asked.append((descriptor, command)))
    monkeypatch.setattr(os, "fsync", lambda descriptor: pytest.fail("once is enough"))
    files.sync_file(7)
    assert asked == [(7, 51)]


def test_a_file_system_that_cannot_empty_the_drives_cache_gets_an_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(descriptor: int, command: int) -> None:
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))

    synced: list[int] = []
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", refuse)
    monkeypatch.setattr(os, "fsync", synced.append)
    files.sync_file(7)
    assert synced == [7]


def test_a_missing_ability_of_a_file_system_is_reported_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    file_systems.shared_folder(monkeypatch)
    for data in (b"1", b"2"):
        durable.replace_durably(tmp_path / "a", data)
        assert (tmp_path / "a").read_bytes() == data
    file_systems.without_locks(monkeypatch)
    with open(tmp_path / "a", "r+b") as file:
        assert not durable.lock(file.fileno(), tmp_path / "a")
        assert not durable.lock(file.fileno(), tmp_path / "a", wait=True)
    power, locks = caplog.messages
    assert power == f"the file system of {tmp_path} does not promise that new files survive a power failure"
    assert "has no locks" in locks
