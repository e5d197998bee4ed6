"""The blocking client's loop in a thread: it can be closed twice, left in the middle, and collected anywhere."""

from __future__ import annotations

import _thread
import asyncio
import itertools
import socket
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager, suppress

import grpc
import pytest

from dcnr.base.platform.loop_thread import LoopThread
from dcnr.base.platform.windows import waits as windows_waits
from dcnr.errors import UsageError

IDLE = grpc.ChannelConnectivity.IDLE


async def numbers() -> AsyncIterator[int]:
    for number in range(3):
        yield number


async def one() -> int:
    return 1


def test_a_closed_loop_says_so_and_closes_again() -> None:
    loop = LoopThread()
    assert loop.run(one()) == 1
    assert list(loop.iterate(numbers())) == [0, 1, 2]
    loop.stop()
    loop.stop()
    with pytest.raises(UsageError, match="this client is closed"):
        loop.run(one())


@contextmanager
def interrupted_at(moment: int) -> Iterator[None]:
    """Raises KeyboardInterrupt in this thread at the nth place where Python handles signals: a call, or the return of a C function."""
    moments = itertools.count()

    def profile(_frame: object, event: str, _argument: object) -> None:
        if event in ("call", "c_return") and next(moments) == moment:
            raise KeyboardInterrupt

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


@pytest.mark.timeout(30)
def test_ctrl_c_at_any_moment_of_a_call_leaves_the_loop_running() -> None:
    loop = LoopThread()
    for moment in itertools.count():
        with closing(one()) as work:
            try:
                with interrupted_at(moment):
                    loop.run(work)
                break
            except KeyboardInterrupt:
                assert loop.run(one()) == 1
    loop.stop()
    assert moment > 10


def test_late_results_of_a_closed_client_do_not_disturb_an_open_one(caplog: pytest.LogCaptureFixture) -> None:
    async def watched(port: int) -> grpc.aio.Channel:
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
        with suppress(TimeoutError):  # gRPC goes on watching it.
            await asyncio.wait_for(channel.wait_for_state_change(IDLE), 0.01)
        return channel

    async def connect(late: grpc.aio.Channel, own: grpc.aio.Channel) -> None:
        for channel in (late, own):
            channel.get_state(try_to_connect=True)
        asyncio.get_running_loop().call_soon(int, "a real error")
        await own.wait_for_state_change(IDLE)
        for channel in (late, own):
            await channel.close()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        loops = leaving, staying = LoopThread(), LoopThread()
        channels = [loop.run(watched(silent.getsockname()[1])) for loop in loops]
        leaving.stop()
        staying.run(connect(*channels))
        staying.stop()
    reported = [record for record in caplog.records if record.message.startswith("Exception in callback")]
    assert [type(record.exc_info[1]) for record in reported] == [ValueError]


def test_an_iterator_that_is_collected_on_the_loops_thread_does_not_wait_for_itself() -> None:
    loop = LoopThread()
    reading = loop.iterate(numbers())
    assert next(reading) == 0
    closed = threading.Event()

    async def collect() -> None:
        reading.close()
        closed.set()

    loop.run(collect())
    assert closed.is_set()
    loop.stop()


@pytest.mark.trial
def test_a_program_that_ends_with_a_half_read_iterator_ends() -> None:
    script = (
        "from tests.client.test_blocking import numbers\n"
        "from dcnr.client.blocking import LoopThread\n"
        "reading = LoopThread().iterate(numbers())\n"
        "print(next(reading))\n"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (0, "0\n"), done.stderr


FORKED = """
import multiprocessing
from dcnr.client.blocking import LoopThread
from dcnr.errors import UsageError

async def nothing():
    return "worked"

def tried(make):
    try:
        return make().run(nothing())
    except UsageError as error:
        return str(error)

def ask(name, make):
    with multiprocessing.get_context("fork").Pool(1) as pool:
        print(name, pool.apply(tried, (make,)))

def first():
    return loop

loop = LoopThread()
ask("inherited:", first)
ask("new:", LoopThread)
loop.stop()
ask("after the end:", LoopThread)
"""


@pytest.mark.trial
def test_a_forked_process_is_told_why_no_client_works() -> None:
    done = subprocess.run([sys.executable, "-c", FORKED], capture_output=True, text=True, timeout=60)
    inherited, new, after = done.stdout.splitlines()
    for line in (inherited, new):
        assert "forked while a client of DCNR was open" in line, done.stderr
    assert after == "after the end: worked"


@pytest.mark.timeout(20)
def test_on_windows_a_call_ends_although_its_loop_has_missed_a_wake_up(monkeypatch):
    monkeypatch.setattr("dcnr.base.platform.loop_thread.waits", windows_waits)

    async def miss_a_wake_up():
        loop = asyncio.get_running_loop()
        result = loop.create_future()
        # Unlike call_soon_threadsafe, call_soon does not wake the loop.
        threading.Timer(0.1, loop.call_soon, (result.set_result, "done")).start()
        return await result

    thread = LoopThread()
    try:
        assert thread.run(miss_a_wake_up()) == "done"
    finally:
        thread.stop()


@pytest.mark.timeout(20)
def test_on_windows_ctrl_c_interrupts_a_call(monkeypatch):
    monkeypatch.setattr("dcnr.base.platform.loop_thread.waits", windows_waits)

    async def hang():
        # Like Ctrl-C on Windows, interrupt_main does not end a wait for a lock.
        threading.Timer(0.1, _thread.interrupt_main).start()
        await asyncio.Event().wait()

    thread = LoopThread()
    try:
        with pytest.raises(KeyboardInterrupt):
            thread.run(hang())
    finally:
        thread.stop()
