"""The durations that the data-parallel worker process reports for overlapping microbatches, from which its speed is measured."""

import threading
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.process import contributing
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend


@pytest.mark.parametrize(("in_turn", "reported"), [(True, [4.0, 3.0, 4.0]), (False, [4.0, 7.0, 4.0])])
def test_a_microbatch_that_waited_for_the_kernels_reports_only_its_own_time(monkeypatch, in_turn, reported):
    spans = [(100.0, 104.0), (100.0, 107.0), (200.0, 204.0)]
    clock, results = SimpleNamespace(), SimpleQueue()
    monkeypatch.setattr(contributing, "time", clock)

    def execute(task):
        began, ended = spans[task.microbatch]
        clock.monotonic = lambda: ended
        return t.MicrobatchDone(losses=(), squares=(), finite=True, seconds=ended - began)

    pipes = SimpleNamespace(inbox=SimpleQueue(), send=lambda kind, task, data, flush: results.put(data))
    executor, table = SimpleNamespace(execute=execute), CountedTable(NumpyBackend())
    runner = contributing._TaskRunner(executor, table, pipes, in_turn=in_turn)
    threading.Thread(target=runner.run, args=(1,), daemon=True).start()
    for number, seconds in enumerate(reported):
        task = t.Microbatch(step=1, microbatch=number, columns=(), valid_targets=())
        pipes.inbox.put((frames.DATA, number, t.pack(task, None)))
        assert t.unpack(results.get(timeout=10), None).seconds == seconds
