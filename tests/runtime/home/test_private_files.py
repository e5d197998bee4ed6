"""Other accounts can read no file of a home, whichever version has written it."""

import os
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

import dcnr
from dcnr.cli.service.detached import Detached
from dcnr.gateway.answers.search.database import transaction
from dcnr.gateway.https.lan import LanHttps
from dcnr.runtime.home import logs
from dcnr.runtime.home.private_files import protect_home
from dcnr.runtime.local.supervisor import LocalNetwork
from dcnr.runtime.process.lifecycle import process_in
from dcnr.runtime.process.state import protect_user_folders
from dcnr.runtime.store.folder import FolderStore
from tests import released, small_qwen3

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="it reads modes")


@pytest.fixture(autouse=True)
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def open_to_others(folder):
    paths = folder, *folder.rglob("*")
    return sorted(str(path.relative_to(folder)) for path in paths if path.lstat().st_mode & 0o077)


@pytest.fixture
def old_machines(tmp_path):
    """The state folders of a community of 0.6.0, in which all is open."""
    released.unpack(released.FOLDER / "community-1ac66107.tar.xz", tmp_path)
    for path in tmp_path.rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)
    return tmp_path


def test_old_homes_are_closed_wherever_they_are(old_machines):
    for home in ("ana/dcnr/joined", "server/dcnr/orchestrator", "server/dcnr/gateway"):
        protect_home(old_machines / home)
        assert open_to_others(old_machines / home) == []


def test_the_keys_of_a_copied_homes_certificates_are_closed(tmp_path):
    LanHttps(tmp_path, community=True).root("", "127.0.0.1")
    for path in (tmp_path, *tmp_path.rglob("*")):
        path.chmod(0o755)
    protect_home(tmp_path)
    assert open_to_others(tmp_path) == []


def test_an_old_state_folder_and_cache_are_closed(old_machines, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(old_machines / "server"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(old_machines / "ben"))
    protect_user_folders()
    assert open_to_others(old_machines / "server" / "dcnr") == open_to_others(old_machines / "ben" / "dcnr") == []


def test_open_files_in_closed_folders_are_closed_when_a_process_starts(old_machines, monkeypatch):
    for folder in filter(Path.is_dir, old_machines.rglob("*")):
        folder.chmod(0o700)
    monkeypatch.setenv("XDG_STATE_HOME", str(old_machines / "server"))
    monkeypatch.setattr(logs, "configure", lambda *arguments, **options: None)
    with process_in(home := old_machines / "ana/dcnr/joined"):
        assert open_to_others(home) == open_to_others(old_machines / "server" / "dcnr") == []


async def test_what_a_command_writes_is_closed_whatever_its_umask(tmp_path, monkeypatch):
    monkeypatch.setattr("subprocess.Popen", lambda *arguments, **options: None)
    await FolderStore(tmp_path / "store").create("people/text", b"text")
    (service := tmp_path / "service").mkdir()
    Detached().start(SimpleNamespace(file=service / "service.json", program=["true"]))
    with transaction(tmp_path / "search" / "index.sqlite") as index:
        index.executescript("PRAGMA journal_mode = WAL; CREATE TABLE passages (text)")
        files = {path.name: path.stat().st_mode & 0o077 for path in tmp_path.rglob("*") if path.is_file()}
    assert {"text", "output.log", "index.sqlite", "index.sqlite-wal"} <= files.keys()
    assert not any(files.values())


def test_an_old_store_outside_of_a_home_is_closed(old_machines):
    store = old_machines / "server/dcnr/orchestrator/store"
    FolderStore(store)
    assert set(open_to_others(store)) <= {".", "probe"}


def test_the_users_own_files_in_a_home_and_behind_its_links_stay_as_they_are(tmp_path):
    (tmp_path / "serving").mkdir()
    for name in ("notes.txt", "log.jsonl"):
        (tmp_path / name).touch()
    (tmp_path / "serving" / "link").symlink_to(tmp_path / "notes.txt")
    tmp_path.chmod(0o755)
    protect_home(tmp_path)
    assert open_to_others(tmp_path) == [".", "notes.txt", "serving/link"]


@pytest.mark.trial
def test_a_network_that_has_served_leaves_nothing_open(tmp_path):
    from dcnr.compute.formats import read_pretrained

    model, home = read_pretrained(small_qwen3.write(tmp_path / "model")), tmp_path / "network"
    with LocalNetwork(home, 1, gateway=("--listen", "127.0.0.1:0")) as local, dcnr.connect(local.address) as net:
        net.add_release(model, name="base")
        assert "".join(net.generate("base", "Hi", 2, 0.0, 1.0, 1))
    assert list(home.glob("*/serving/*"))
    assert open_to_others(home) == []
