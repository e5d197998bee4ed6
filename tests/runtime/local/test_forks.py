"""Forked processes: what they are told, how they end, and what a killed server costs."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from dcnr.base.platform.children import ChildProcess
from dcnr.base.platform.forks import NUMBER
from dcnr.runtime.local.forks import ORCHESTRATOR, PNODE, ForkServers, _key, can_fork
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401

pytestmark = [
    pytest.mark.plain_processes,
    pytest.mark.skipif(not can_fork(), reason="this system has no descriptors of processes"),
]

# A module that is run in the forked processes. `show` prints what it sees, `end` ends as it is told, `wait` waits for its input to close.
MODULE = """
import atexit, json, os, signal, sys, threading
def main():
    match sys.argv[1:]:
        case ["show", name]:
            print(json.dumps([os.environ.get(name), os.getcwd(), os.getcwd() in sys.path or '' in sys.path, os.getpgid(0) == os.getpid(), sys.orig_argv[1:]]), flush=True)
            print("to the log", file=sys.stderr)
        case ["end", code]:
            sys.exit(int(code))
        case ["leave", what]:
            atexit.register(print, "handler", end="")
            if what == "thread":
                threading.Thread(target=lambda: (threading.main_thread().join(), print("thread"))).start()
            sys.exit("message" if what == "message" else 0)
        case ["again", name]:
            from dcnr.runtime.local.forks import FORK_SERVERS
            os.environ[name] = "inner"
            process = FORK_SERVERS.popen_alike("forked_in_a_test", ["show", name], dict(os.environ), sys.stderr)
            print(process.stdout.readline().decode(), type(process).__name__, process.wait(20), flush=True)
        case ["wait"]:
            print("waiting", flush=True)
            sys.stdin.read()

if __name__ == "__main__":
    main()
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("forked")
    (folder / "forked_in_a_test.py").write_text(MODULE)
    # A server stops loading at the first module that fails. That saves seconds for each of the servers here.
    (folder / "grpc.py").write_text("raise ImportError")
    return folder


@pytest.fixture(scope="module")
def servers():
    servers = ForkServers()
    with servers.hold():
        yield servers


def start(servers: ForkServers, folder: Path, *arguments: str, **variables: str) -> ChildProcess:
    environment = {**os.environ, "PYTHONPATH": str(folder), **variables}
    with open(folder / "log", "w") as log:
        return servers.popen("forked_in_a_test", arguments, environment, log, ORCHESTRATOR)


def end(process: ChildProcess) -> int:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.close()
    process.stdout.close()
    return process.wait(20)


@pytest.mark.trial
def test_a_forked_process_is_like_a_program(servers: ForkServers, folder: Path, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    here = str(tmp_path.resolve())
    process = start(servers, folder, "show", "DCNR_WORD", DCNR_WORD="grün")
    shown = json.loads(process.stdout.readline())
    assert shown == ["grün", here, False, True, ["-P", "-m", "forked_in_a_test", "show", "DCNR_WORD"]]
    assert end(process) == 0
    assert process.poll() == process.returncode == 0
    assert (folder / "log").read_text() == "to the log\n"
    again = start(servers, folder, "show", "DCNR_WORD")
    assert json.loads(again.stdout.readline())[0] is None
    assert end(again) == 0


@pytest.mark.trial
def test_a_python_without_functions_for_descriptors_of_processes_forks(servers, folder, monkeypatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    assert can_fork.__wrapped__()
    process = start(servers, folder, "wait")
    process.kill()
    assert end(process) == -signal.SIGKILL


@pytest.mark.trial
def test_a_forked_process_can_have_others_forked(servers: ForkServers, folder: Path) -> None:
    for word in ("one", "two"):
        process = start(servers, folder, "again", "DCNR_WORD", DCNR_WORD=word)
        shown = process.stdout.read().decode()
        assert shown.startswith('["inner", ')
        assert shown.endswith(" Forked 0\n")
        assert end(process) == 0


def test_how_a_process_ended_is_known(servers: ForkServers, folder: Path) -> None:
    assert end(start(servers, folder, "end", "3")) == 3
    process = start(servers, folder, "wait")
    assert process.stdout.readline() == b"waiting\n"
    assert " ".join(psutil.Process(process.pid).cmdline()).strip().endswith(" -m forked_in_a_test wait")
    assert process.poll() is None
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.01)
    process.terminate()
    assert end(process) == -signal.SIGTERM
    process.kill()  # It has ended, so nothing happens.
    assert process.returncode == -signal.SIGTERM


@pytest.mark.parametrize(
    ("what", "expected"),
    [
        ("nothing", (b"handler", 0, "")),
        ("thread", (b"thread\nhandler", 0, "")),
        ("message", (b"handler", 1, "message\n")),
    ],
)
def test_a_forked_process_ends_like_a_program(servers, folder, what, expected):
    process = start(servers, folder, "leave", what)
    assert (process.stdout.read(), end(process), (folder / "log").read_text()) == expected


@pytest.mark.trial
def test_after_a_killed_server_its_processes_go_on_and_new_ones_start(folder: Path) -> None:
    servers = ForkServers()
    with servers.hold():
        process = start(servers, folder, "wait")
        assert process.stdout.readline() == b"waiting\n"
        server = psutil.Process(process.pid).parent()
        server.kill()
        assert process.poll() is None
        assert end(start(servers, folder, "end", "3")) == 3
        assert process.poll() is None
        process.stdin.close()
        assert end(process) == -signal.SIGKILL, "nobody knows the real code"
    assert not [p for p in psutil.Process().children() if p.pid == server.pid and p.is_running()]


@pytest.mark.trial
def test_a_variable_that_libraries_may_read_needs_another_server(servers: ForkServers, folder: Path) -> None:
    first, same, other = (
        start(servers, folder, "wait", **variables)
        for variables in ({"DCNR_DEBUG": "1"}, {"DCNR_DEBUG": "0"}, {"LANG": "C.UTF-8", "LC_ALL": "C"})
    )
    assert [process.stdout.readline() for process in (first, same, other)] == [b"waiting\n"] * 3
    parents = [psutil.Process(process.pid).ppid() for process in (first, same, other)]
    assert parents[0] == parents[1] != parents[2]
    assert [end(process) for process in (first, same, other)] == [0, 0, 0]


def test_whoever_recomputes_uses_the_servers_of_a_local_network(tmp_path: Path) -> None:
    """Each server takes seconds to load torch."""
    assert _key(os.environ, PNODE) == _key(LocalNetwork(tmp_path, 1)._environment(), PNODE)


@pytest.mark.trial
def test_a_server_waits_for_nobody_who_has_gone(servers: ForkServers, folder: Path) -> None:
    """A parent that is killed while the server loads its code has asked already."""
    server = servers._server({**os.environ, "PYTHONPATH": str(folder), "LANG": "C"}, ORCHESTRATOR)
    process = server._process
    request = b'{"module": "forked_in_a_test", "arguments": ["wait"], "environment": {}, "folder": ""}'
    with open(os.devnull, "r+b") as nothing, server._control as control:
        socket.send_fds(control, [NUMBER.pack(len(request))], [nothing.fileno()] * 4)
        control.sendall(request)
    assert process.wait(60) == 0
    servers._servers = {key: other for key, other in servers._servers.items() if other is not server}


def test_a_deleted_folder_is_no_hindrance(servers: ForkServers, folder: Path, tmp_path: Path, monkeypatch) -> None:
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    assert end(start(servers, folder, "end", "3")) == 3


def test_a_system_that_cannot_fork_starts_programs(servers: ForkServers, folder: Path, monkeypatch) -> None:
    monkeypatch.setattr("dcnr.runtime.local.forks.can_fork", lambda: False)
    process = start(servers, folder, "end", "3")
    assert process.args[:4] == [sys.executable, "-P", "-m", "forked_in_a_test"]
    assert end(process) == 3
