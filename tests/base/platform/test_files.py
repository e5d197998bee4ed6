"""Locks, private files, names, paths and text on the system that runs the tests."""

import ctypes
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from contextlib import chdir
from pathlib import Path

import pytest

from dcnr.base.platform import durable, files
from dcnr.cli.parsing import read_invite
from dcnr.community.membership.invite import Invite
from dcnr.errors import AlreadyExists, NotFound, StoreError, Unavailable, UsageError
from dcnr.ids import sha256_of
from dcnr.pnode.process import settings
from dcnr.runtime.driver.keys import open_api_keys, open_key, open_secret
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.home.home_lock import named_user, user_of
from dcnr.runtime.home.home_space import HomeSpace
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.opening import folder_of, mirror_url
from tests.sources import ROOT

pytestmark = pytest.mark.portable
on_windows = pytest.mark.windows(reason="only Windows has it")
DATA = b"line\r\nline\n\x1a end"
"""A descriptor in text mode would change it."""


def test_a_lock_excludes_others_but_lets_them_read(tmp_path):
    path = tmp_path / "lock"
    path.write_bytes(DATA)
    with durable.open_file(path, "r+b") as second:
        with durable.open_file(path, "r+b") as first:
            assert durable.lock(first.fileno(), path)
            with pytest.raises(BlockingIOError):
                durable.lock(second.fileno(), path)
            assert files.read_at(second.fileno(), 100, 2) == DATA[2:]
        assert durable.lock(second.fileno(), path, wait=True)


def test_a_home_is_free_when_its_process_was_killed(tmp_path):
    program = (
        "import os, sys; from pathlib import Path; from dcnr.runtime.home.home import HomeFolder; "
        "home = HomeFolder(Path(sys.argv[1])); print(os.getpid(), flush=True); sys.stdin.read(); os._exit(9)"
    )
    with subprocess.Popen([sys.executable, "-c", program, tmp_path], stdin=-1, stdout=-1) as child:
        pid = int(child.stdout.readline())
        assert user_of(tmp_path) == named_user(tmp_path) == pid
        with pytest.raises(Unavailable, match=f"in use by process {pid}"):
            HomeFolder(tmp_path)
    home = HomeFolder(tmp_path)
    assert home.incarnation.boot == 2
    home.close()


def test_a_home_of_another_system_keeps_its_identity(tmp_path):
    home = HomeFolder(tmp_path)
    home.close()
    (tmp_path / "lock").write_bytes(f"{os.getpid():<31}\nthe start in the words of another system\n".encode())
    assert named_user(tmp_path) == 0
    moved = HomeFolder(tmp_path)
    assert (moved.peer, moved.key.key) == (home.peer, home.key.key)
    moved.close()


def test_files_and_folders_are_flushed_without_a_warning(tmp_path, caplog):
    for data in (b"old", DATA):
        durable.replace_durably(tmp_path / "file", data)
    assert ((tmp_path / "file").read_bytes(), os.listdir(tmp_path), caplog.messages) == (DATA, ["file"], [])
    assert (files.limitations(tmp_path), files.is_own(tmp_path / "file")) == ([], True)


def access_list(path):
    """The access control list of a file, in Windows' notation."""
    descriptor, text, advapi32 = ctypes.create_string_buffer(4096), ctypes.c_wchar_p(), ctypes.windll.advapi32
    assert advapi32.GetFileSecurityW(str(path), 4, descriptor, len(descriptor), ctypes.byref(ctypes.c_ulong()))
    assert advapi32.ConvertSecurityDescriptorToStringSecurityDescriptorW(descriptor, 1, 4, ctypes.byref(text), None)
    return text.value


def test_only_the_owner_has_access_to_keys_and_settings(tmp_path):
    open_key(tmp_path / "key")
    open_api_keys(tmp_path / "api-keys")
    settings.save(tmp_path, {})
    for _ in range(2):
        files.make_private_folder(tmp_path / "kernels")
    assert len(os.listdir(tmp_path)) == 4
    for path in tmp_path.iterdir():
        if sys.platform == "win32":
            # Wine derives the list from a mode, and adds the system itself.
            allowed = set(re.findall(r"\(A;[^)]*;([^;)]+)\)", access_list(path))) - {"SY"}
            assert len(allowed) == 1
            assert re.fullmatch(r"LA|S-1-(5-21|12-1)-[-\d]+", allowed.pop())
        else:
            assert path.stat().st_mode & 0o777 == (0o700 if path.is_dir() else 0o600)


def test_weights_that_are_linked_from_a_store_take_no_space(tmp_path):
    (tmp_path / "serving").mkdir()
    (tmp_path / "stored").write_bytes(bytes(1 << 20))
    os.link(tmp_path / "stored", tmp_path / "serving" / f"{sha256_of(b'')}.safetensors")
    space = HomeSpace(tmp_path)
    space.scan()
    assert space.used_bytes < 1 << 20


# --- names and paths ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "name"),
    [("NUL", "_NUL"), ("con.csv", "_con.csv"), ("a.", "a_"), ("::1-80", "__1-80"), ("a\\b?.txt", "a_b_.txt")],
)
def test_reserved_names_are_replaced(text, name):
    assert (durable.portable_name(text), durable.portable_name(name)) == (name, name)


@pytest.mark.parametrize("name", ["NUL", "aux.json", "dot.", "..", "a\\b", "c:d"])
def test_a_peer_cannot_name_a_device_in_a_home(tmp_path, name):
    home = HomeFolder(tmp_path)
    with pytest.raises(ValueError, match="not a valid name"):
        home.keep_snapshot(name, sha256_of(DATA), DATA)
    home.close()


@pytest.mark.parametrize(
    "store", sorted((ROOT / "tests" / "released").glob("store-*.tar.gz")), ids=lambda path: path.name
)
def test_the_keys_of_released_stores_are_names_on_every_system(store):
    with tarfile.open(store) as archive:
        keys = [name.removeprefix("./") for name in archive.getnames() if name != "."]
    assert len({key.lower() for key in keys}) == len(keys) > 10
    assert all(durable.portable_name(part) == part for key in keys for part in key.split("/"))


def test_a_store_takes_the_longest_key_and_tells_folders_from_objects(tmp_path):
    store, key = FolderStore(tmp_path), "/".join(["k" * 199] * 3)
    store.create_now(key, DATA)
    with pytest.raises(AlreadyExists):
        store.create_now(key, b"")
    for missing in ("k" * 199, f"{key}/below", "NUL"):
        with pytest.raises(NotFound):
            store.get_now(missing)
    assert (store.list_now(""), store.get_now(key), store.url) == ([key], DATA, tmp_path.as_uri())
    store.delete_now(key)


def test_a_store_is_found_by_its_path_and_by_its_url(tmp_path):
    folder = tmp_path / "ein Ordner für #1"
    assert folder_of(str(folder)) == folder_of(folder.as_uri()) == folder
    assert mirror_url(str(folder), str(tmp_path / "store")) == folder.as_uri()
    with pytest.raises(StoreError, match="three slashes"):
        folder_of("file://C:/store")


@on_windows
def test_shares_and_long_paths_have_their_spellings():
    share = Path(r"\\server\share\store")
    assert folder_of(share.as_uri()) == share
    assert str(files.long_path(share)) == r"\\?\UNC\server\share\store"
    prefixed = files.long_path(Path("C:/a/../b"))
    assert str(prefixed) == str(files.long_path(prefixed)) == r"\\?\C:\b"
    assert [len(str(files.long_path(Path("C:/b"), room))) for room in (243, 244)] == [4, 8]


def test_a_folder_is_deleted_when_another_program_has_closed_its_file(tmp_path):
    (folder := tmp_path / "service").mkdir()
    with open(folder / "log", "wb") as log:

        def remove_then_close(name):
            with log:
                shutil.rmtree(name)

        attempts = iter((remove_then_close, shutil.rmtree))
        files.retrying(lambda name: next(attempts)(name), folder)
    assert not folder.exists()


# --- text --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_may_be_saved_by_notepad_and_powershell(tmp_path, monkeypatch, encoding):
    def saved(name, text):
        (tmp_path / name).write_bytes(f"{text}\n".replace("\n", "\r\n").encode(encoding))
        return tmp_path / name

    invite = Invite(community="c" * 64, addresses=("host:1",), join_key="a" * 32)
    assert read_invite(str(saved("invite.txt", invite))) == invite
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(saved("piped", invite).read_bytes())))
    assert read_invite("-") == invite
    assert open_api_keys(saved("keys", "first\n# für Jörg\nsecond")) == (("first", "second"), False)
    secret = open_secret(tmp_path / "secret")
    assert open_secret(saved("secret", secret)) == secret
    saved(settings.SETTINGS, json.dumps({"name": "Jörg"}, ensure_ascii=False))
    assert settings.load(tmp_path) == {"name": "Jörg"}


@pytest.mark.parametrize("quoted", ["'{}'", '"{}"', "‘{}’", " “{}” "])
def test_an_invite_may_keep_its_quotes(quoted):
    invite = Invite(community="ab" * 32, addresses=("example.org:50050",), join_key="key")
    assert read_invite(quoted.format(invite)) == invite


def test_a_missing_file_with_an_invite_is_named(tmp_path):
    with pytest.raises(UsageError, match=r"found 'invite\.txt', which is no file either"), chdir(tmp_path):
        read_invite("invite.txt")


@on_windows
def test_redirected_streams_are_utf8():
    program = "from dcnr.base.platform import files; files.use_utf8_streams(); print(input().upper())"
    variables = os.environ | {"PYTHONUTF8": "0", "PYTHONIOENCODING": ""}
    line = "\ufeffjörg → ω\r\n".encode()
    done = subprocess.run([sys.executable, "-c", program], input=line, capture_output=True, env=variables, check=True)
    assert done.stdout == "JÖRG → Ω\n".encode()
