import hashlib
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from dcnr.community.membership.identity import peer_of
from dcnr.errors import Unavailable
from dcnr.ids import SessionId, Sha256
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.home.home_cleanup import SOCKETS
from dcnr.runtime.home.home_lock import user_of
from tests import file_systems

SESSION = SessionId("0123abc")
DATA = b"weights"
SHA256 = Sha256(hashlib.sha256(DATA).hexdigest())


def test_the_name_stays_and_every_start_counts(tmp_path: Path) -> None:
    first = HomeFolder(tmp_path / "home")
    first.close()
    second = HomeFolder(tmp_path / "home")
    second.close()
    assert second.peer == first.peer
    assert first.peer == peer_of(first.key.key)
    assert (first.incarnation.boot, second.incarnation.boot) == (1, 2)
    assert first.incarnation.nonce != second.incarnation.nonce


def test_only_the_owner_can_read_the_key(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    assert home.certificate.chain.startswith(b"-----BEGIN CERTIFICATE")
    for name in ("key", "certificate.pem"):
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600


def test_a_home_of_the_first_release_keeps_its_id_and_gets_a_key(tmp_path: Path) -> None:
    (tmp_path / "peer_id").write_text("0123456789abcdef0123456789abcdef")
    (tmp_path / "boot").write_text("7")
    first = HomeFolder(tmp_path)
    first.close()
    second = HomeFolder(tmp_path)
    assert first.peer == second.peer == "0123456789abcdef0123456789abcdef"
    assert first.key.key == second.key.key
    assert second.incarnation.boot == 9


def test_a_lost_key_is_not_replaced_silently(tmp_path: Path) -> None:
    HomeFolder(tmp_path).close()
    (tmp_path / "key").unlink()
    with pytest.raises(Unavailable, match=r"`key` .* is missing: restore it"):
        HomeFolder(tmp_path)


def test_a_home_from_a_backup_goes_on_above_the_known_start(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    home.continue_above(9)
    home.close()
    assert home.incarnation.boot == 10
    assert HomeFolder(tmp_path).incarnation.boot == 11


def test_a_second_process_is_refused_by_the_first_ones_pid(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    script = "import sys; from pathlib import Path; from dcnr.runtime.home.home import HomeFolder; HomeFolder(Path(sys.argv[1]))"
    second = subprocess.run([sys.executable, "-c", script, str(tmp_path)], capture_output=True, text=True, timeout=60)
    assert second.returncode == 1
    assert f"is in use by process {os.getpid()}" in second.stderr
    home.close()
    assert HomeFolder(tmp_path).incarnation.boot == 2, "a refused start counts no boot"


@pytest.mark.parametrize("place", [file_systems.nfs, file_systems.without_locks, file_systems.shared_folder])
def test_a_home_may_be_on_any_file_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: Callable[[pytest.MonkeyPatch], None]
) -> None:
    place(monkeypatch)
    home = HomeFolder(tmp_path)
    home.persist("fence.json", b"one")
    assert home.key
    assert user_of(tmp_path) == os.getpid()
    os.utime(tmp_path / "lock", (0, 0))  # The clock was wrong when the process started.
    assert user_of(tmp_path) == os.getpid()
    home.close()
    assert user_of(tmp_path) == 0


def test_a_killed_process_leaves_no_sockets(tmp_path: Path) -> None:
    HomeFolder(tmp_path).close()
    (tmp_path / SOCKETS).mkdir()
    (tmp_path / SOCKETS / "1").touch()
    HomeFolder(tmp_path).close()
    assert not (tmp_path / SOCKETS).exists()


def test_a_damaged_boot_counter_is_not_counted_anew(tmp_path: Path) -> None:
    HomeFolder(tmp_path).close()
    (tmp_path / "boot").write_text("garbage")
    with pytest.raises(Unavailable, match="cannot be used"):
        HomeFolder(tmp_path)


def test_a_persisted_file_is_complete_after_a_restart(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    assert home.load("fence.json") is None
    home.persist("fence.json", b"one")
    home.persist("fence.json", b"two")
    assert home.load("fence.json") == b"two"
    assert not list(tmp_path.glob(".fence*")), "no temporary file is left"


def test_a_failed_write_leaves_the_old_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home = HomeFolder(tmp_path)
    home.persist("fence.json", b"one")

    def full(_: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        home.persist("fence.json", b"two")
    assert home.load("fence.json") == b"one"
    assert not list(tmp_path.glob(".fence*"))


@pytest.mark.parametrize(
    "key", ["../x", "a/b", "", ".hidden", "lock", "boot", "peer_id", "snapshots", "guarded", "a\0b"]
)
def test_names_cannot_leave_the_home_or_overwrite_its_own(tmp_path: Path, key: str) -> None:
    home = HomeFolder(tmp_path)
    with pytest.raises(ValueError, match="name"):
        home.persist(key, b"")
    if key not in ("lock", "boot", "peer_id", "snapshots", "guarded"):
        with pytest.raises(ValueError, match="not a valid name"):
            home.keep_snapshot(SessionId(key), SHA256, DATA)


def test_snapshots_are_kept_checked_and_discarded(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    other = Sha256(hashlib.sha256(b"other").hexdigest())
    assert home.snapshot(SESSION, SHA256) is None
    home.keep_snapshot(SESSION, SHA256, DATA)
    home.keep_snapshot(SESSION, other, b"other")
    home.discard_snapshots(SESSION, frozenset([SHA256]))
    assert home.snapshot(SESSION, SHA256) == DATA
    assert home.snapshot(SESSION, other) is None
    home.discard_snapshots(SESSION, frozenset())
    assert not (tmp_path / "snapshots" / SESSION).exists()


def test_a_damaged_snapshot_is_deleted(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    home.keep_snapshot(SESSION, SHA256, DATA)
    path = tmp_path / "snapshots" / SESSION / f"{SHA256}.safetensors"
    path.write_bytes(b"weight5")
    file = home.open_snapshot(SESSION, SHA256)
    assert file is not None
    assert (len(file), file[:], file[2:4], file[6:20]) == (7, b"weight5", b"ig", b"5"), "whoever takes it hashes it"
    assert home.snapshot(SESSION, SHA256) is None
    assert not path.exists()


def test_objects_kept_for_others_lie_apart_and_are_checked(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    other = Sha256(hashlib.sha256(b"other").hexdigest())
    assert home.peer_snapshot(SESSION, SHA256) is None
    with home.write_peer_snapshot(SESSION, SHA256) as file:
        file.write(DATA)
    with home.write_peer_snapshot(SESSION, other) as file:
        file.write(b"other")
    home.keep_snapshot(SESSION, other, b"other")
    assert home.snapshot(SESSION, SHA256) is None
    home.discard_peer_snapshots(SESSION, frozenset([SHA256]))
    assert home.peer_snapshot(SESSION, SHA256) == DATA
    assert home.peer_snapshot(SESSION, other) is None
    assert home.snapshot(SESSION, other) == b"other"
    path = tmp_path / "guarded" / SESSION / f"{SHA256}.safetensors"
    path.write_bytes(DATA + b"!")
    assert home.peer_snapshot(SESSION, SHA256) is None
    assert not path.exists()
    home.discard_peer_snapshots(SESSION, frozenset())
    assert not path.parent.exists()
    home.discard_snapshots(SESSION, frozenset([other]))
    assert home.snapshot(SESSION, other) == b"other"


@pytest.mark.parametrize("name", ["../x", "a/b", "", ".hidden", "a\0b"])
def test_objects_kept_for_others_cannot_leave_their_folder(tmp_path: Path, name: str) -> None:
    home = HomeFolder(tmp_path)
    with pytest.raises(ValueError, match="name"), home.write_peer_snapshot(SessionId(name), SHA256) as file:
        file.write(DATA)
    with pytest.raises(ValueError, match="name"), home.write_peer_snapshot(SESSION, Sha256(name)) as file:
        file.write(DATA)


def test_tensors_of_one_session_leave_room_for_those_of_others(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path, retained_most=8)
    one, other, data = SessionId("one"), SessionId("other"), memoryview(b"12345678")
    home.retain(one, 1, Sha256("a"), data)
    home.retain(other, 1, Sha256("a"), data)
    with pytest.raises(OSError, match="more than 8 bytes"):
        home.retain(one, 2, Sha256("b"), data)
    home.settle(one, 1)
    home.retain(one, 2, Sha256("b"), data)
    home.settle(one, None)
    assert home.retained(one, Sha256("b")) is None
    assert home.retained(other, Sha256("a")) == data
    home.close()
