"""A worker that hangs is found, and a slow one gets the time that it needs."""

import asyncio
import os
import subprocess
import sys
import threading
from dataclasses import replace
from itertools import count

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import ComputeError
from dcnr.protocol.machine import HUNG, Computed, Throttled, WorkerActive
from dcnr.runtime.driver import worker as worker_module
from dcnr.runtime.driver.watchdog import Backoff, Watchdog, WatchedExecutor
from dcnr.runtime.driver.worker import ThreadWorker
from dcnr.runtime.process import compute_child

IMPATIENT = replace(LIMITS, worker_check_s=0.02, worker_idle_s=2.0, worker_idle_cpu_s=0.005)
"""For real processes. One that works gets a tick of the CPU within this time, also on a busy machine."""


def run(watchdog, kind, seconds, cpu_share):
    """A task that needs so long. Returns when and why the worker is replaced, or ``None``."""
    for second in range(1, int(seconds) + 1):
        if reason := watchdog.check([kind], second * cpu_share):
            return second, reason
    watchdog.finished(kind)
    return None


@pytest.mark.parametrize("background", [0.0, 0.002])
def test_a_stopped_or_deadlocked_worker_hangs(background):
    found = run(Watchdog(LIMITS, Backoff()), "a", 1000, background)
    assert found == (LIMITS.worker_idle_s, f"{HUNG}: it used no CPU time for 30 s")


def test_a_spinning_worker_hangs_when_it_is_far_slower_than_ever():
    watchdog = Watchdog(LIMITS, Backoff())
    assert run(watchdog, "a", 0, 1.0) is None
    assert run(watchdog, "a", 1000, 1.0) == (LIMITS.worker_result_s, f"{HUNG}: it returned no result for 120 s")


def test_a_slow_worker_is_left_alone():
    watchdog = Watchdog(LIMITS, Backoff())
    assert run(watchdog, "open", 1, 1.0) is None
    assert run(watchdog, "microbatch", 1800, 1.0) is None
    assert run(watchdog, "microbatch", 50 * 1800, 0.02) is None, "other programs have taken the CPU"


def test_a_worker_without_tasks_or_one_that_waits_for_a_member_does_not_hang():
    watchdog = Watchdog(LIMITS, Backoff())
    assert not any(watchdog.check([], 0.0) for _ in range(10_000))
    assert not any(watchdog.blocked() or watchdog.check(["a"], 0.0) for _ in range(1000))


@pytest.mark.parametrize(("seconds", "cpu_share", "kills"), [(5 * 3600, 1.0, 3), (1000, 0.001, 2)])
def test_a_machine_that_is_too_slow_for_the_timeouts_is_not_killed_in_a_loop(seconds, cpu_share, kills):
    backoff = Backoff()
    assert next(n for n in count() if run(Watchdog(LIMITS, backoff), "a", seconds, cpu_share) is None) == kills


def test_the_timeouts_return_to_normal_when_a_worker_has_run_for_long():
    watchdog = Watchdog(LIMITS, backoff := Backoff(4))
    for factor in (4, 1):
        assert not any(run(watchdog, "a", 10, 1.0) for _ in range(int(LIMITS.worker_proven_s) // 4))
        assert backoff.factor == factor


def test_a_hang_of_one_thread_is_found_in_a_member_of_a_group():
    class Blocked:
        def execute(self, task):
            task.wait()

    limits = replace(IMPATIENT, worker_idle_s=0.1, worker_idle_cpu_s=1000.0)  # Other tests may have left threads.
    watched, release = WatchedExecutor(Blocked(), lambda task: "a", limits, Backoff()), threading.Event()
    threading.Thread(target=watched.execute, args=(release,)).start()
    try:
        assert watched.wait_for_hang().startswith(HUNG)
    finally:
        release.set()


async def test_the_compute_thread_says_when_a_long_task_uses_the_cpu_or_is_paused(monkeypatch):
    monkeypatch.setattr(worker_module, "LIMITS", IMPATIENT)
    events, enough = asyncio.Queue(), threading.Event()

    class Spinning:
        def execute(self, task):
            while not enough.is_set():
                pass

    paused = threading.Event()
    worker = ThreadWorker(Spinning(), paused=paused.is_set)
    worker.start(asyncio.get_running_loop(), events.put_nowait)
    worker.submit(1, "task")
    try:
        assert await asyncio.wait_for(events.get(), 60) == WorkerActive()
        paused.set()
        async with asyncio.timeout(60):
            while await events.get() != Throttled(seconds=IMPATIENT.worker_check_s):
                pass
    finally:
        enough.set()
    while not isinstance(await events.get(), Computed):
        pass
    worker.stop(60)


@pytest.mark.trial
def test_a_restart_keeps_the_command_and_doubles_the_timeouts(tmp_path):
    (tmp_path / "program.py").write_text(
        "import os, sys; from dcnr.runtime.process.lifecycle import Restart\n"
        "restart = Restart(); print(restart.factor, sys.argv[1], os.environ.get('CHANGED'))\n"
        "os.environ['CHANGED'] = 'yes'\n"
        "if restart.factor < 4: restart()\n"
    )
    printed = subprocess.check_output([sys.executable, tmp_path / "program.py", "x"], text=True)
    assert printed.splitlines() == ["1 x None", "2 x None", "4 x None"]


def test_a_recomputing_child_that_hangs_ends_its_command(tmp_path, monkeypatch):
    (tmp_path / "stops.py").write_text("import os, signal; os.kill(os.getpid(), signal.SIGSTOP)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(compute_child, "LIMITS", replace(IMPATIENT, worker_idle_s=0.2, transfer_timeout_s=0.0))
    with pytest.raises(ComputeError, match=f"{HUNG}.*Run the command again"):
        list(compute_child.run_child("stops", [], threads=2, portable=False))
