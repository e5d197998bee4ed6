"""Which network a command talks to."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from dcnr.cli.connection import find_network, leave_note, running_networks, up_note
from dcnr.errors import Unreachable
from dcnr.runtime.process.state import state_folder
from tests import file_systems


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def test_a_given_address_beats_the_note() -> None:
    with up_note("127.0.0.1:1", Path("home")):
        assert find_network("127.0.0.1:2") == "127.0.0.1:2"
        assert find_network(None) == "127.0.0.1:1"


def test_the_note_lasts_as_long_as_its_network() -> None:
    with up_note("127.0.0.1:1", Path("home")):
        (note,) = running_networks()
        assert note.pid == os.getpid()
        assert note.home == Path("home").resolve()
    with pytest.raises(Unreachable):
        find_network(None)


def test_the_note_may_be_on_nfs(monkeypatch: pytest.MonkeyPatch) -> None:
    file_systems.nfs(monkeypatch)
    with up_note("127.0.0.1:1", Path("home")):
        assert find_network(None) == "127.0.0.1:1"


def test_the_note_of_another_version_is_read() -> None:
    """It has the time of day at which the process started."""
    with up_note("127.0.0.1:1", Path("home")):
        path = state_folder() / "up.json"
        note = json.loads(path.read_text())
        del note["process_started"]
        path.write_text(json.dumps(note | {"process_created": psutil.Process().create_time()}))
        assert find_network(None) == "127.0.0.1:1"
        path.write_text(json.dumps(note | {"process_created": psutil.Process().create_time() - 5}))
        assert running_networks() == []


RUNNING = """
import sys
from pathlib import Path
from dcnr.cli.connection import up_note
with up_note(sys.argv[1], Path(sys.argv[1])):
    print(flush=True)
    sys.stdin.read()
"""


@contextmanager
def running(address: str) -> Iterator[subprocess.Popen[bytes]]:
    """Another process that runs a network, until its standard input is closed."""
    command = [sys.executable, "-c", RUNNING, address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process


@pytest.mark.trial
@pytest.mark.parametrize("killed", [False, True], ids=["ended", "killed"])
def test_the_first_network_is_found_again_after_the_second(killed: bool) -> None:
    with running("127.0.0.1:1"):
        with running("127.0.0.1:2") as second:
            assert find_network(None) == "127.0.0.1:2"
            if killed:
                second.kill()
        assert find_network(None) == "127.0.0.1:1"
        with running("127.0.0.1:3"):
            assert [note.address for note in running_networks()] == ["127.0.0.1:3", "127.0.0.1:1"]
    assert not (state_folder() / "up.json").exists()


def test_a_command_waits_for_a_network_that_is_starting(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = []

    def pause() -> None:
        assert running_networks() == []
        pauses.append("")
        if len(pauses) == 3:
            leave_note("127.0.0.1:1", Path("home"))

    monkeypatch.setattr("dcnr.cli.connection._pause", pause)
    with up_note("", Path("home")):
        assert find_network(None) == "127.0.0.1:1"
    said = f"waiting for the network that process {os.getpid()} is starting\n"
    assert (len(pauses), capsys.readouterr().err) == (3, said)
    assert not (state_folder() / "up.json").exists()


def test_a_start_that_takes_too_long_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dcnr.cli.connection.START_MOST_S", 0.0)
    with up_note("", Path("home")), pytest.raises(Unreachable, match="no network is ready"):
        find_network(None)


def test_a_running_network_is_used_while_another_one_starts() -> None:
    with running("127.0.0.1:1"), up_note("", Path("home")):
        assert find_network(None) == "127.0.0.1:1"


@pytest.mark.trial
def test_the_second_network_stays_when_the_first_ends() -> None:
    with running("127.0.0.1:1") as first, running("127.0.0.1:2"):
        first.communicate()
        assert [note.address for note in running_networks()] == ["127.0.0.1:2"]


@pytest.mark.trial
def test_the_newest_of_several_networks_is_used_and_all_are_listed(capsys: pytest.CaptureFixture[str]) -> None:
    with running("127.0.0.1:1") as first:
        find_network(None)
        assert capsys.readouterr().err == "", "one network needs no remark"
        with running("127.0.0.1:2") as second:
            find_network("127.0.0.1:1")
            assert capsys.readouterr().err == "", "the user has chosen"
            find_network(None)
            out, said = capsys.readouterr()
    assert out == ""
    headline, *listed = said.splitlines()
    assert "runs 2 networks on this machine" in headline
    assert "--network" in headline
    assert listed == [
        f"  127.0.0.1:2  (home {Path('127.0.0.1:2').resolve()}, process {second.pid})",
        f"  127.0.0.1:1  (home {Path('127.0.0.1:1').resolve()}, process {first.pid})",
    ]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{}",
        "[1]",
        '{"address": "a:1", "pid": 999999999, "process_created": 0, "home": "/"}',
        # This process, but another start of it: the number was used again after a kill.
        json.dumps({"address": "a:1", "pid": os.getpid(), "process_created": 1.0, "home": "/"}),
        json.dumps({"address": "a:1", "pid": os.getpid(), "process_started": "another", "home": "/"}),
    ],
    ids=["empty", "no fields", "no object", "gone", "used again by time of day", "used again"],
)
def test_a_stale_or_broken_note_is_ignored(text: str) -> None:
    state_folder().mkdir(parents=True)
    (state_folder() / "up.json").write_text(text)
    assert running_networks() == []
