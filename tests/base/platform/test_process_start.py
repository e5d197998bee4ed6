"""Processes are known again after the clock was corrected."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator

import psutil
import pytest

from dcnr.base.platform.process_start import is_start_of, start_of
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401
from tests.waiting import until


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    started = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    yield started
    started.kill()
    started.communicate()


@pytest.mark.parametrize("platform", [sys.platform, "darwin"])
def test_a_corrected_clock_changes_nothing(
    child: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, platform: str
) -> None:
    monkeypatch.setattr(sys, "platform", platform)
    recorded = start_of(child.pid)
    create_time = psutil.Process.create_time
    monkeypatch.setattr(psutil.Process, "create_time", lambda process: create_time(process) + 3600.0)
    assert is_start_of(child.pid, recorded)
    assert not is_start_of(os.getppid(), recorded)
    child.kill()
    child.wait()
    with pytest.raises(psutil.NoSuchProcess):
        is_start_of(child.pid, recorded)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no zombies")
def test_a_process_that_nobody_has_reaped_does_not_run(child: subprocess.Popen[bytes]) -> None:
    recorded = start_of(child.pid)
    child.kill()
    until(lambda: psutil.Process(child.pid).status() == psutil.STATUS_ZOMBIE)
    assert not is_start_of(child.pid, recorded)


def test_a_time_of_day_may_be_off_by_less_than_a_second() -> None:
    """Records of other versions have nothing else."""
    created = psutil.Process().create_time()
    assert is_start_of(os.getpid(), created + 0.5)
    assert not is_start_of(os.getpid(), created - 5)
