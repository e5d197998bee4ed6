"""What a volunteer types on a machine that has joined a community."""

from __future__ import annotations

import asyncio
import math
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from dcnr.cli.connection import find_network
from dcnr.cli.join import _check_loopback
from dcnr.cli.main import app
from dcnr.cli.service import lifecycle
from dcnr.community.membership.community import COMMUNITY
from dcnr.community.membership.invite import Invite
from dcnr.errors import Unreachable
from dcnr.pnode.process.settings import PAUSED
from dcnr.runtime.process.state import joined_home
from tests.runtime.transport.community import ORCHESTRATOR, Member

ID = "c" * 64


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    joined_home().mkdir(parents=True)
    (joined_home() / COMMUNITY).write_text(f'{{"community": "{ID}", "addresses": ["h:1", "i:2"], "charters": []}}')
    return joined_home()


def test_commands_use_the_community_that_the_machine_has_joined(home: Path) -> None:
    assert find_network(None) == f"dcnr://{ID}@h:1,i:2"
    (home / COMMUNITY).unlink()
    with pytest.raises(Unreachable, match="has joined no community"):
        find_network(None)


def test_a_pause_ends_when_the_machine_leaves(home: Path) -> None:
    assert CliRunner().invoke(app, ["pause"]).exit_code == 0
    assert (home / PAUSED).exists()
    assert CliRunner().invoke(app, ["leave"]).output == f"left community {ID[:12]}\n"
    assert not (home / PAUSED).exists()
    assert not (home / COMMUNITY).exists()


STUBBORN = """
import signal, sys, time
from pathlib import Path
from typing import Any
from dcnr.runtime.home.home import HomeFolder
signal.signal(signal.SIGTERM, lambda *_: None)
folder = HomeFolder(Path(sys.argv[1]))
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.mark.trial
def test_a_machine_leaves_only_when_its_process_has_ended(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "STOP_S", 0.1)
    leave = ["leave"]
    command = [sys.executable, "-c", STUBBORN, str(home)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        refused = CliRunner().invoke(app, leave)
        assert refused.exit_code != 0
        assert f"process {process.pid} has not ended yet: try again" in refused.output
    assert (home / COMMUNITY).exists()
    assert "left community cccccccccccc" in CliRunner().invoke(app, leave).output
    assert not (home / COMMUNITY).exists()


def test_limits_of_a_volunteer_hold_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[dict[str, Any]] = []
    monkeypatch.setattr("dcnr.pnode.process.main.run_pnode", lambda **options: started.append(options))

    def join(*options: str) -> tuple[object, ...]:
        result = CliRunner().invoke(app, ["join", *options])
        assert result.exit_code == 0, result.output
        found = started.pop()
        return found["memory_bytes"], found["listen"], found["relay"], found["up_bytes_per_s"]

    assert join("--memory", "2GiB", "--listen", "0.0.0.0:7001", "--relay") == (2 << 30, "0.0.0.0:7001", True, math.inf)
    assert join() == (2 << 30, "0.0.0.0:7001", True, math.inf)
    assert join("--memory", "1GiB", "--up", "1M") == (1 << 30, "0.0.0.0:7001", True, 1 << 20)
    assert join() == (1 << 30, "0.0.0.0:7001", True, 1 << 20)
    assert join("--defaults", "--memory", "3GiB") == (3 << 30, None, False, math.inf)
    assert join() == (3 << 30, None, False, math.inf)


def test_options_that_are_wrong_are_not_kept(home: Path) -> None:
    assert CliRunner().invoke(app, ["join", "--memory", "lots"]).exit_code == 2
    assert not (home / "join.json").exists()


def test_an_invite_may_be_in_a_file_or_come_from_standard_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Then its key is not among the arguments of the process, which everybody on the machine can read."""
    joined: list[Invite] = []
    monkeypatch.setattr("dcnr.pnode.process.main.run_pnode", lambda **options: joined.append(options["invite"]))
    invite = Invite(community=ID, addresses=("h:1",), join_key="secret")
    (tmp_path / "invite.txt").write_text(f"{invite}\n")
    for text, typed in ((str(invite), None), (str(tmp_path / "invite.txt"), None), ("-", f"{invite}\n")):
        assert CliRunner().invoke(app, ["join", text], input=typed).exit_code == 0
    assert joined == [invite] * 3


async def test_a_loopback_invite_is_refused_at_the_port_for_local_commands(tmp_path: Path) -> None:
    async with Member(tmp_path, ORCHESTRATOR, commands="127.0.0.1:0") as orchestrator:
        plain, encrypted = orchestrator.hub.commands, orchestrator.address
        for addresses in ((encrypted,), (plain, encrypted), (plain, "192.168.7.2:50050")):
            await asyncio.to_thread(_check_loopback, Invite(community="c" * 64, addresses=addresses))
        words = ["join", str(Invite(community="c" * 64, addresses=(plain,))), "--home", str(tmp_path / "home")]
        result = await asyncio.to_thread(CliRunner().invoke, app, words)
    assert (result.exit_code, "means this machine" in result.stderr) == (2, True)
