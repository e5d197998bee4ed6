"""A file system that does not answer holds up one call briefly, and gets one thread."""

import shutil
import threading

from dcnr.runtime.home.disk import DiskWatch
from tests.waiting import until


def test_a_disk_that_hangs_is_unknown_until_it_answers(tmp_path, monkeypatch):
    calls, is_back, usage = [], threading.Event(), shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: (calls.append(path), is_back.wait(), usage)[-1])
    watch = DiskWatch(tmp_path)
    try:
        assert [watch.space() for _ in range(3)] == [None] * 3
        assert len(calls) <= 1
    finally:
        is_back.set()
    until(watch.space)
