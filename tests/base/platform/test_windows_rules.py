"""Stores, homes and caches under the rules of Windows' file systems, which a stand-in enforces on Linux."""

import asyncio
import json
import logging
import mmap
import os
import sys
from pathlib import Path

import numpy as np
import pytest

import dcnr
from dcnr.base.platform import durable, files
from dcnr.compute.formats import hub_cache
from dcnr.compute.kernels.packing import CacheFile, load_matrices
from dcnr.errors import AlreadyExists, NotFound, StoreUnavailable, Unavailable
from dcnr.ids import sha256_of
from dcnr.pnode.process import settings
from dcnr.protocol.session.pieces import Piece
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.home.home import HomeFolder, HomeObjects
from dcnr.runtime.home.home_lock import user_of
from dcnr.runtime.home.logs import LogFile
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.opening import open_store
from tests.base.platform import windows_rules
from tests.contracts.store_contract import StoreContract
from tests.released import FOLDER, unpack

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the stand-in reads /proc")
SESSION = "0123456789abcdef" * 2
DATA = b"line\r\nline\n\x1a"
SHA256 = sha256_of(DATA)


@pytest.fixture
def rules(tmp_path):
    (tmp_path / "c").mkdir()
    with windows_rules.enforced(tmp_path / "c") as rules:
        yield rules
    assert rules.noted("violations") == []


@pytest.fixture
def root(rules):
    return Path(rules.root)


@pytest.fixture
def impatient(rules):
    """Files that stay held are given up without a wait."""
    rules.module._PAUSES_S = (0,) * 8


def mapped(path):
    with open(path, "rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)


def test_the_stand_in_refuses_what_windows_refuses(tmp_path):
    with windows_rules.enforced(tmp_path) as rules:
        old, new = tmp_path / "old", tmp_path / "new"
        for path in (old, new):
            path.write_bytes(DATA)
        with pytest.raises(PermissionError):
            new.unlink()
        for path in (old, new):
            os.utime(path, (0, 0))
        for holder in (mapped, open, durable.open_file):
            with holder(old), pytest.raises(PermissionError):
                new.replace(old)
        for holder in (mapped, open):
            with holder(old), pytest.raises(PermissionError):
                old.unlink()
        with durable.open_file(old):
            old.unlink()
        for name in ("NUL.txt", "dot.", "NEW"):
            (tmp_path / name).touch()
        with pytest.raises(FileNotFoundError):
            (tmp_path / ("x" * 250)).touch()
    assert len(rules.noted("violations")) == 4


@pytest.mark.trial(long=True)
class TestStore(StoreContract):
    @pytest.fixture
    def store(self, root):
        return asyncio.run(open_store(str(root / "store"), {}))


@pytest.mark.trial
@pytest.mark.parametrize("file_system", ["NTFS", "exFAT"])
def test_an_entry_is_created_once_and_flushed_before_its_folder(rules, root, file_system):
    rules.file_system = file_system
    store = asyncio.run(open_store(str(root), {}))  # Its probe lets writers race for a name.
    store.create_now("log/1", DATA)
    assert [Path(path).parent.name for path in rules.flushed[-2:]] == [".tmp", root.name]
    with pytest.raises(AlreadyExists):
        store.create_now("log/1", b"other")
    with pytest.raises(NotFound):
        store.get_now("log")
    store.delete_now("log")
    assert (store.get_now("log/1"), os.listdir(root / ".tmp")) == (DATA, [])


def test_the_longest_key_works(root):
    store, key = FolderStore(root), "/".join(["k" * 199] * 4)
    store.create_now(key, DATA)
    store.put_hint_now(key, b"hint")
    assert (store.list_now("k"), store.get_now(key)) == ([key], b"hint")
    store.delete_now(key)
    assert store.list_now("k") == []


@pytest.mark.usefixtures("impatient")
def test_a_lease_is_replaced_as_soon_as_its_reader_has_finished(rules, root, monkeypatch):
    store = FolderStore(root)
    store.put_hint_now("beat", b"1")
    with open(root / "beat", "rb") as reader:
        with pytest.raises(StoreUnavailable, match="beat"):
            store.put_hint_now("beat", b"2")
        assert (store.get_now("beat"), os.listdir(root / ".tmp")) == (b"1", [])
        replace, attempts = os.replace, []

        def counted(*paths):
            attempts.append(paths)
            if len(attempts) == 5:
                reader.close()
            replace(*paths)

        monkeypatch.setattr(os, "replace", counted)
        store.put_hint_now("beat", b"3")
    assert store.get_now("beat") == b"3"


def test_a_start_removes_the_files_of_dead_writers_only(root):
    with FolderStore(root)._temporary_file() as running:
        (root / ".tmp" / "left").touch()
        FolderStore(root)
        assert os.listdir(root / ".tmp") == [Path(running.name).name]


@pytest.mark.parametrize("file_system", ["NTFS", "exFAT"])
def test_a_home_with_a_long_path_has_one_user_and_private_secrets(rules, root, file_system):
    rules.file_system = file_system
    path = root / ("h" * (220 - len(str(root))))
    home = HomeFolder(path)
    settings.save(path, {})
    assert (user_of(path), open_key(path / "key").key) == (os.getpid(), home.key.key)
    with pytest.raises(Unavailable, match=f"in use by process {os.getpid()}"):
        HomeFolder(path)
    assert {(path / name).stat().st_mode & 0o777 for name in ("key", settings.SETTINGS)} == {0o600}
    assert HomeObjects(path).write(SESSION, DATA) == SHA256
    assert home.snapshot(SESSION, SHA256) == DATA
    home.delete(SESSION, [SHA256], own=True)
    assert home.snapshot(SESSION, SHA256) is None
    home.close()
    assert (user_of(path), list(path.glob(".*"))) == (0, [])


def test_a_snapshot_can_be_kept_again_and_deleted_during_its_upload(root):
    home = HomeFolder(root)
    home.keep_snapshot(SESSION, SHA256, DATA)
    upload = home.open_snapshot(SESSION, SHA256)
    home.keep_snapshot(SESSION, SHA256, DATA)
    home.discard_snapshots(SESSION, frozenset({"0" * 64}))
    assert (upload[2:], os.listdir(root / "snapshots" / SESSION)) == (DATA[2:], [])
    upload.close()
    home.close()


def test_mapped_weights_stay_until_their_process_lets_go_and_hinder_nothing(root):
    home = HomeFolder(root)
    weights, other = home.weights, sha256_of(b"other")
    for age, (sha256, data) in enumerate({SHA256: DATA, other: b"other"}.items()):
        os.utime(weights.keep(sha256, data), (age, age))
    with mapped(weights.path(SHA256)):
        weights.keep(SHA256, DATA)
        weights.write(Piece(sha256=SHA256, offset=0, size_bytes=len(DATA)), DATA)
        weights.install(SHA256)
        home.evict([SHA256])
        weights.limit_bytes = len(DATA)
        assert weights.reserve({}, ()) == ((SHA256,), "", "")
    home.evict([SHA256])
    assert os.listdir(root / "serving") == []
    home.close()


def test_damaged_packed_weights_are_written_again(root, caplog):
    sources, cache = {"matrix": [np.ones((32, 32), np.float32)]}, CacheFile(root / "packed")
    load_matrices(sources, "fp16", cache)
    whole = cache.path.read_bytes()
    cache.path.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    load_matrices(sources, "fp16", cache)
    assert (cache.path.read_bytes(), caplog.messages) == (whole, [])


def test_a_log_loses_nothing_while_a_reader_keeps_it_from_rotating(root):
    log = LogFile(root / "log", maxBytes=4, backupCount=2)
    with open(root / "log", "rb") as reader:
        for number in range(4):
            log.emit(logging.makeLogRecord({"msg": f"é {number}"}))
        assert reader.read().decode() == "é 0\né 1\né 2\né 3\n"
    os.utime(root / "log", (0, 0))
    log.emit(logging.makeLogRecord({"msg": "later"}))
    log.close()
    assert (root / "log").read_bytes() == b"later\n"


@pytest.mark.parametrize(("file_system", "links"), [("NTFS", 2), ("exFAT", 1)])
def test_a_download_needs_no_symbolic_links(rules, root, monkeypatch, file_system, links):
    def refuse(*paths):
        raise windows_rules.failure(22, 1314)

    rules.file_system = file_system
    monkeypatch.setattr(os, "symlink", refuse)
    (root / "blob").write_bytes(DATA)
    hub_cache.link(root / "blob", root / "snapshot" / "file")
    assert ((root / "snapshot" / "file").read_bytes(), (root / "blob").stat().st_nlink) == (DATA, links)


@pytest.mark.parametrize(
    ("file_system", "lacks"),
    [("NTFS", []), ("exFAT", ["access rights", "journal"]), ("FAT32", ["access rights", "journal", "4 GB"])],
)
def test_what_a_file_system_lacks_is_told(rules, root, file_system, lacks):
    rules.file_system = file_system
    for what, sentence in zip(lacks, files.limitations(root), strict=True):
        assert what in sentence
        assert f"{root} ({file_system})" in sentence


@pytest.mark.trial(long=True)
@pytest.mark.timeout(200)
def test_a_network_trains_serves_mirrors_and_exports(rules, root, monkeypatch):
    from typer.testing import CliRunner

    from dcnr.cli.main import app

    monkeypatch.setenv(windows_rules.VARIABLE, rules.root)
    unpack(FOLDER / "store-ad64d92.tar.gz", root / "store")
    _, suspended = json.loads((FOLDER / "store-ad64d92.json").read_text())
    local = LocalNetwork(
        root / "home", 2, store=str(root / "store"), orchestrator_setup=OrchestratorSetup(mirror=str(root / "mirror"))
    )
    with local, dcnr.connect(local.address) as client:
        run = client.session(suspended)
        run.resume()
        assert next(event.step for event in run.events(14) if isinstance(event, dcnr.StepDone)) == 15
        run.stop()
        assert "".join(client.generate("current", "<|im_start|>user\n7+1", 12, 0.0, 1.0, 1))
        for _ in range(2):
            export = ["model", "export-hf", "club-v1", str(root / "model"), "--force", "--network", local.address]
            result = CliRunner().invoke(app, export)
            assert result.exit_code == 0, result.output
    assert any("/home/" in line for line in rules.noted("refusals")), "the processes have followed the rules"
    assert not [
        log
        for log in root.glob("home/*/*.*")
        if log.suffix in (".log", ".jsonl") and "Windows error" in log.read_text()
    ]
