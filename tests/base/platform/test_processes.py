"""Stop requests, restarts, orphans, priorities and sandbox limits behave alike on every system."""

import contextlib
import os
import socket
import subprocess
import sys
import textwrap

import psutil
import pytest

from dcnr.base.platform import machine, processes, sandbox
from tests.portable import UNDER_WINE
from tests.waiting import until

pytestmark = pytest.mark.portable
windows_only = pytest.mark.windows(reason="a mechanism of Windows")
"""Wine ignores the memory limits of jobs, and passes no priority class on."""

PRELUDE = """
import asyncio, os, subprocess, sys, threading
from dcnr.base.platform import processes, sandbox
def say(*words):
    print(*words, flush=True)
def idle():
    while True:
        threading.Event().wait(0.05)
"""
HANDOVER = """
async def main():
    stopped = asyncio.Event()
    processes.on_stop_in(asyncio.get_running_loop(), lambda _: stopped.set(), once=True)
    say(os.getpid())
    await stopped.wait()
    say("handing over")
    await asyncio.to_thread(sys.stdin.readline)
    say("handed over")
asyncio.run(main())
"""


@contextlib.contextmanager
def running(program):
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(program)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, text=True, **pipes, **processes.child_options()) as process:
        try:
            yield process
        finally:
            process.kill()


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.parametrize("start", ["", "processes.allow_replacing()"], ids=["direct", "replaceable"])
def test_a_stop_request_lets_a_process_hand_over(start):
    with running(start + HANDOVER) as process:
        assert int(process.stdout.readline()) == processes.program_pid(process.pid)
        processes.request_stop(process.pid)
        assert process.stdout.readline() == "handing over\n"
        assert (process.communicate("\n")[0], process.returncode) == ("handed over\n", 0)


def test_a_second_request_ends_it_at_once():
    with running(HANDOVER) as process:
        process.stdout.readline()
        processes.request_stop(process.pid)
        assert process.stdout.readline() == "handing over\n"
        processes.request_stop(process.pid)
        assert process.wait() != 0
        assert process.stdout.read() == ""
    with pytest.raises(ProcessLookupError):
        processes.request_stop(process.pid)


def test_a_suspended_process_gets_the_request():
    with running(HANDOVER) as process:
        process.stdout.readline()
        psutil.Process(process.pid).suspend()
        processes.request_stop(process.pid)
        assert process.stdout.readline() == "handing over\n"


@windows_only
@pytest.mark.parametrize("start", ["", "processes.allow_replacing()"], ids=["direct", "replaceable"])
def test_the_end_of_a_session_waits_for_the_handover_although_the_parent_asks_too(start):
    """The test sends the messages that Windows sends at logoff and shutdown."""
    import ctypes
    from concurrent.futures import ThreadPoolExecutor
    from ctypes.wintypes import DWORD

    user32 = ctypes.windll.user32

    def window_of(pid):
        window, owner = 0, DWORD()
        while window := user32.FindWindowExW(None, window, None, "DCNR"):
            user32.GetWindowThreadProcessId(window, ctypes.byref(owner))
            if owner.value == pid and user32.SendMessageW(window, 0x11, 0, 0):  # WM_QUERYENDSESSION: it agrees.
                return window
        return 0

    with ThreadPoolExecutor() as pool, running(start + HANDOVER) as process:
        pid = int(process.stdout.readline())
        until(lambda: window_of(pid))
        window = window_of(pid)
        user32.SendMessageW(window, 0x16, 0, 0)  # WM_ENDSESSION: the logoff was canceled.
        ending = pool.submit(user32.SendMessageW, window, 0x16, 1, 0)
        assert process.stdout.readline() == "handing over\n"
        processes.request_stop(process.pid)
        assert not ending.done()
        assert (process.communicate("\n")[0], process.returncode) == ("handed over\n", 0)


@pytest.mark.trial
def test_a_replaced_program_keeps_its_streams_and_gives_the_parent_the_last_exit_code():
    program = """
        processes.allow_replacing()
        say(start := os.environ.get("START", ""), len(__import__("psutil").Process().parents()))
        if len(start) < 2:
            processes.replace([sys.executable, *sys.orig_argv[1:]], os.environ | {"START": start + "x"})
        sys.exit(int(input()))
    """
    with running(program) as process:
        lines = process.communicate("7\n")[0].splitlines()
    depth = lines[0].strip()  # No chain of waiting parents grows.
    assert (lines, process.returncode) == ([f" {depth}", f"x {depth}", f"xx {depth}"], 7)


@pytest.mark.parametrize("suspended", [False, True])
@pytest.mark.parametrize("start", ["", "processes.allow_replacing()"], ids=["direct", "replaceable"])
def test_no_child_outlives_a_killed_parent(start, suspended, tmp_path):
    (tmp_path / "worker.py").write_text(
        "from dcnr.runtime.process.child import end_with_parent\nend_with_parent()\nimport numpy, time\nprint(flush=True)\ntime.sleep(600)"
    )
    program = f"""
        {start}
        from dcnr.base.platform import children
        path = os.pathsep.join(({str(tmp_path)!r}, os.environ.get("PYTHONPATH", "")))
        child = children.start("worker", (), os.environ | {{"PYTHONPATH": path}})
        child.stdout.readline()
        say(child.pid)
        idle()
    """
    with running(program) as process:
        worker = int(process.stdout.readline())
        if suspended:
            psutil.Process(worker).suspend()
        assert not has_ended(worker)
        process.kill()
        until(lambda: has_ended(worker))


def test_children_have_the_low_priority_of_their_parent():
    program = """
        processes.lower_priority()
        processes.lower_thread_priority()
        exec(show := "import psutil; print(int(psutil.Process().nice()), flush=True)")
        subprocess.run([sys.executable, "-c", show], stdout=sys.stdout)
    """
    with running(program) as process:
        own, inherited = map(int, process.communicate()[0].split())
    assert own == psutil.BELOW_NORMAL_PRIORITY_CLASS if sys.platform == "win32" else own >= 10
    assert inherited == own or UNDER_WINE


@pytest.mark.trial
@pytest.mark.parametrize("work", ["while True: pass", "9 ** int('9' * 9)"], ids=["loop", "holding the GIL"])
def test_the_cpu_time_limit_ends_a_computation_but_not_a_wait_or_what_follows(work):
    program = f"""
        with sandbox.cpu_time_limit(0.1, system_time=True):
            threading.Event().wait(0.3)
        sum(range(10**7))
        say("alive")
        with sandbox.cpu_time_limit(0.1, system_time=False):
            {work}
    """
    with running(program) as process:
        assert process.communicate()[0] == "alive\n"
    assert sandbox.timed_out(process.returncode)


@pytest.mark.skipif(sys.platform == "darwin" or UNDER_WINE, reason="macOS and Wine ignore the limit")
def test_the_memory_limit_refuses_a_large_allocation():
    program = """
        sandbox.limit_memory(500 << 20)
        bytearray(100 << 20)
        try:
            bytearray(600 << 20)
        except MemoryError:
            say("refused")
    """
    with running(program) as process:
        assert process.communicate()[0] == "refused\n"


@windows_only
def test_the_limits_of_a_job_are_where_windows_reads_them():
    """The offsets are those of ``JOBOBJECT_EXTENDED_LIMIT_INFORMATION`` in winnt.h, for 64 bits."""
    import ctypes

    from dcnr.base.platform.windows.jobs import _Limits

    assert (_Limits.flags.offset, _Limits.process_memory_bytes.offset, ctypes.sizeof(_Limits)) == (16, 112, 144)


@windows_only
def test_the_machine_is_kept_awake_only_while_that_is_on():
    import ctypes

    from dcnr.base.platform import sleep

    def requires_system():
        return ctypes.windll.kernel32.SetThreadExecutionState(0x80000000) & 1  # It returns the previous state.

    inhibitor = sleep.SleepInhibitor()
    inhibitor.turn(True)
    assert (requires_system(), inhibitor.problem) == (1, "")
    inhibitor.turn(True)
    inhibitor.turn(False)
    assert not requires_system()


def test_a_port_with_a_listener_is_not_bound_again():
    with socket.socket() as first, socket.socket() as second:
        machine.allow_rebinding(first)
        first.bind(("127.0.0.1", 0))
        first.listen()
        machine.allow_rebinding(second)
        with pytest.raises(OSError):
            second.bind(first.getsockname())


def test_a_write_to_a_closed_pipe_is_told_from_other_errors(tmp_path):
    reader, writer = os.pipe()
    os.close(reader)
    with pytest.raises(OSError) as closed:
        os.write(writer, b"x")
    os.close(writer)
    with pytest.raises(OSError) as missing:
        (tmp_path / "missing" / "?").read_bytes()
    assert (processes.is_broken_pipe(closed.value), processes.is_broken_pipe(missing.value)) == (True, False)


@windows_only
async def test_a_server_outlives_a_connection_that_is_reset_before_it_is_accepted(monkeypatch):
    """Wine accepts such a connection, so a stand-in fails as ``AcceptEx`` does."""
    import asyncio

    loop = asyncio.get_running_loop()
    accept, errors = asyncio.IocpProactor.accept, [OSError(22, "The network name is no longer available", None, 64)]

    def failing_once(proactor, listener):
        if not errors:
            return accept(proactor, listener)
        (failed := loop.create_future()).set_exception(errors.pop())
        return failed

    monkeypatch.setattr(asyncio.IocpProactor, "accept", failing_once)
    machine.keep_accepting(loop)
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        assert (await reader.read(), errors) == (b"", [])
        writer.close()
