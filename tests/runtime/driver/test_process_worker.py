"""A real process computes steps, is killed, and another one starts."""

import asyncio
import os
import signal
import sys
from dataclasses import replace
from functools import partial

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.training.backend import TorchBackend, from_array
from dcnr.model.graph import canonical_json
from dcnr.pnode.data_parallel import tasks as t
from dcnr.protocol.machine import HUNG, Computed, ComputeFailed, TensorRef
from dcnr.runtime.driver.process_worker import PROGRAM, ProcessWorker
from dcnr.runtime.driver.tensors import CountedTable
from dcnr.runtime.home.home import HomeObjects
from dcnr.runtime.local.forks import FORK_SERVERS, PNODE
from tests.numerics.networks import mlp, mlp_rows
from tests.pnode.workers.test_contributing import MICROBATCHES, RECIPE, SESSION, Session, additions
from tests.runtime.driver.test_watchdog import IMPATIENT

pytestmark = pytest.mark.trial


class Asked:
    """A PNode that waits for the results of its tasks."""

    def __init__(self, home, limits=LIMITS, paused=lambda: False):
        self.table = CountedTable(TorchBackend())
        self.processes = []
        self.worker = ProcessWorker(
            partial(self.start, home), partial(t.pack, content=self.content), t.unpack, limits, paused
        )
        self.worker.start(asyncio.get_running_loop(), self.post)
        self.results = {}

    def start(self, home):
        loaded = PNODE if len(self.processes) < 2 else None  # The last one is not forked.
        process = FORK_SERVERS.popen(PROGRAM, ["2", "best", str(home)], dict(os.environ), sys.stderr, loaded)
        self.processes.append(process)
        return process

    def content(self, ref):
        return self.table.backend.view(self.table.get(ref.handle))

    def post(self, event):
        self.results[event.task].set_result(event)

    def submit(self, what):
        task = len(self.results)
        self.results[task] = asyncio.get_running_loop().create_future()
        self.worker.submit(task, what)
        return self.results[task]

    async def run(self, what):
        done = await self.submit(what)
        assert isinstance(done, Computed), done
        return done.result

    def microbatch(self, session, number):
        tensors = [from_array(column) for column in session.columns(1, number).values()]
        columns = tuple(
            TensorRef(
                handle=self.table.put(each), shape=tuple(each.shape), dtype=str(each.dtype).removeprefix("torch.")
            )
            for each in tensors
        )
        done = self.submit(t.Microbatch(step=1, microbatch=number, columns=columns, valid_targets=session.valid(1)))
        for column in columns:
            self.table.release(column.handle)
        return done


async def test_a_process_computes_a_step_and_can_be_replaced(tmp_path):
    session = Session(mlp(), RECIPE, mlp_rows())
    session.oracle.step()
    opening = t.Open(
        session=SESSION,
        definition=canonical_json(session.definition).decode(),
        record=session.record.to_bytes().decode(),
        step=0,
        updates=True,
    )
    pnode = Asked(tmp_path)
    assert (await pnode.run(opening)).columns == tuple(session.rows)
    pnode.processes[0].send_signal(signal.SIGKILL)
    lost = await pnode.microbatch(session, 0)
    assert isinstance(lost, ComputeFailed)
    assert "ended with code -9" in lost.reason
    unknown = await pnode.submit(t.WriteSum(step=1, slices=2))
    assert isinstance(unknown, ComputeFailed)
    assert unknown.reason == "no session is open here"
    await pnode.run(opening)
    done = await asyncio.gather(*(pnode.microbatch(session, number) for number in range(MICROBATCHES)))
    assert all(each.result.finite for each in done)
    assert not (await pnode.run(t.Credit(step=1, microbatches=tuple(range(MICROBATCHES))))).missing
    written = await pnode.run(t.WriteSum(step=1, slices=2))
    found = await asyncio.to_thread(HomeObjects(tmp_path).read, t.shared(SESSION), written.slices[0].sha256)
    assert len(found) == written.slices[0].size_bytes
    for task in additions(1, written):
        await pnode.run(task)
    await pnode.run(t.UpdateModel(step=1, slices=2))
    states = await pnode.run(t.WriteStates(vnodes=tuple(session.hashes())))
    assert {vnode: sha256 for vnode, sha256, _ in states.states} == session.hashes()
    assert await pnode.run(t.Close()) == t.Closed()
    await pnode.run(opening)
    assert len(pnode.processes) == 3
    assert await asyncio.to_thread(pnode.worker.stop, 60)


async def test_a_process_that_hangs_is_replaced(tmp_path):
    pnode = Asked(tmp_path, IMPATIENT)
    task = t.WriteSum(step=1, slices=2)
    assert (await pnode.submit(task)).reason == "no session is open here"
    pnode.processes[0].send_signal(signal.SIGSTOP)
    for failed in await asyncio.wait_for(asyncio.gather(pnode.submit(task), pnode.submit(task)), 60):
        assert (failed.reason, failed.reason_code) == (f"{HUNG}: it used no CPU time for 2 s", "worker_hung")
    assert await asyncio.to_thread(pnode.processes[0].wait) == -signal.SIGKILL
    assert await pnode.run(t.Close()) == t.Closed()


async def test_a_paused_process_does_not_count_as_hanging(tmp_path):
    limits, checks = replace(IMPATIENT, worker_idle_s=5 * IMPATIENT.worker_check_s), asyncio.Queue()

    def paused():
        checks.put_nowait(None)
        return True

    pnode = Asked(tmp_path, limits, paused)
    await pnode.submit(t.WriteSum(step=1, slices=2))
    pnode.processes[0].send_signal(signal.SIGSTOP)
    closed = pnode.submit(t.Close())
    assert (pnode.worker.runs_only(t.Close), pnode.worker.runs_only(t.Microbatch)) == (True, False)
    for _ in range(checks.qsize() + 15):
        await asyncio.wait_for(checks.get(), 60)
    pnode.processes[0].send_signal(signal.SIGCONT)
    assert (await closed).result == t.Closed()


async def test_a_process_that_cannot_start_fails_its_tasks():
    def start():
        raise OSError("no memory")

    pnode = Asked("")
    pnode.worker = ProcessWorker(start, partial(t.pack, content=memoryview), t.unpack)
    pnode.worker.start(asyncio.get_running_loop(), pnode.post)
    failed = await pnode.submit(t.Close())
    assert failed.reason.endswith("no memory")
