"""The throttle stops and continues real processes. `dcnr bench idle` measures the share that it keeps."""

import asyncio
import math
import os
import subprocess
import sys

import psutil
import pytest

from dcnr.protocol.machine import Computed, Throttled
from dcnr.runtime.driver.worker import ThreadWorker
from dcnr.runtime.home.throttle import Throttle
from tests.waiting import until

SPIN = [sys.executable, "-S", "-c", "while True: pass"]


def test_a_worker_process_and_the_compute_thread_wait_while_the_budget_is_used_up():
    asyncio.run(throttled())  # Not a coroutine test, in which reading /proc counts as blocking.


async def throttled():
    class Echo:
        def execute(self, task):
            return task

    throttle, events = Throttle(), asyncio.Queue()
    child = throttle.track(await asyncio.to_thread(subprocess.Popen, SPIN))
    process, worker = psutil.Process(child.pid), ThreadWorker(Echo(), gate=throttle.gate)
    worker.start(asyncio.get_running_loop(), events.put_nowait)
    running = asyncio.create_task(throttle.run())
    try:
        throttle.limit(1e-6)
        await asyncio.to_thread(until, lambda: process.status() == psutil.STATUS_STOPPED)
        worker.submit(1, "result")
        assert isinstance(await events.get(), Throttled)
        throttle.limit(math.inf)
        while isinstance(event := await events.get(), Throttled):
            pass
        assert event == Computed(task=1, result="result")
        await asyncio.to_thread(until, lambda: process.status() == psutil.STATUS_RUNNING)
    finally:
        running.cancel()
        child.kill()
        await asyncio.to_thread(child.wait)
        await asyncio.to_thread(worker.stop, 10)
    throttle.processor_time()  # It closes the files of ended processes.


def test_a_workers_child_is_measured_but_never_suspended():
    throttle = Throttle()
    with subprocess.Popen(SPIN) as child:
        try:
            throttle.measure(child.pid)
            until(lambda: throttle.processor_time()[0] > os.times().user + 0.05)
            throttle._hold(True, True)
            used_s = psutil.Process(child.pid).cpu_times().user
            until(lambda: psutil.Process(child.pid).cpu_times().user > used_s + 0.05)
        finally:
            child.kill()


def test_a_pause_stops_only_training_and_outlasts_a_budget():
    asyncio.run(paused_and_throttled())


async def paused_and_throttled():
    async def until_stopped(*expected):
        def stopped():
            return tuple(psutil.Process(child.pid).status() == psutil.STATUS_STOPPED for child in (training, serving))

        await asyncio.to_thread(until, lambda: stopped() == expected)

    throttle, pausable = Throttle(), True
    training = throttle.track(await asyncio.to_thread(subprocess.Popen, SPIN), lambda: pausable)
    serving = throttle.track(await asyncio.to_thread(subprocess.Popen, SPIN))
    running = asyncio.create_task(throttle.run())
    try:
        throttle.pause_training(True)
        await until_stopped(True, False)
        throttle.limit(1e-6)
        await until_stopped(True, True)
        throttle.pause_training(False)
        assert not throttle.gate.is_set()
        throttle.pause_training(True)
        throttle.limit(math.inf)
        await until_stopped(True, False)
        assert not throttle.gate.is_set()
        pausable = False  # It has got a task for which others wait.
        throttle.pause_training(True)
        await until_stopped(False, False)
    finally:
        running.cancel()
        for child in (training, serving):
            child.kill()
            await asyncio.to_thread(child.wait)
    throttle.processor_time()


THROTTLING = """
import asyncio, sys, types
from dcnr.runtime.home.throttle import Throttle
async def main():
    throttle = Throttle()
    throttle.track(types.SimpleNamespace(pid=int(sys.argv[1])))
    throttle.limit(1e-6)
    await throttle.run()
asyncio.run(main())
"""


@pytest.mark.trial
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, only its own children are continued")
def test_a_stopped_worker_process_continues_when_its_pnode_is_killed():
    with subprocess.Popen(SPIN) as child, subprocess.Popen([sys.executable, "-c", THROTTLING, str(child.pid)]) as pnode:
        try:
            until(lambda: psutil.Process(child.pid).status() == psutil.STATUS_STOPPED)
            pnode.kill()
            until(lambda: psutil.Process(child.pid).status() == psutil.STATUS_RUNNING)
        finally:
            pnode.kill()
            child.kill()
