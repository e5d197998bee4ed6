"""Training leaves the processor to answers."""

import asyncio
import os
import sys

import pytest

from dcnr.runtime.driver.worker import ThreadWorker

LOWEST = 19


class Niceness:
    def execute(self, task):
        return os.getpriority(os.PRIO_PROCESS, 0)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a niceness for each thread")
async def test_tasks_have_a_lower_priority_for_as_long_as_the_worker_yields():
    own = os.getpriority(os.PRIO_PROCESS, 0)
    done, worker = asyncio.Queue(), ThreadWorker(Niceness())
    worker.start(asyncio.get_running_loop(), done.put_nowait)
    for number, yields in enumerate((True, False)):
        worker.yield_processor(yields)
        worker.submit(number, "task")
    lowered, restored = (await done.get()).result, (await done.get()).result
    assert worker.stop(20)
    assert lowered > own or own == LOWEST
    assert restored == own == os.getpriority(os.PRIO_PROCESS, 0)
