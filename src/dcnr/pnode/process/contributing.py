"""The worker process that computes the microbatches and updates of one data-parallel session (:mod:`dcnr.pnode.data_parallel.tasks`).

``python -m dcnr.pnode.process.contributing THREADS KERNELS HOME [DEVICE GPU_BYTES]``, with ``best``, ``portable`` or ``portable-1`` kernels. It is a separate process so that each
microbatch has one thread, whatever the PNode's count: all contributors must compute the same bits. It ends when its stdin is closed.
With ``THREADS int8 HOME DISK_BYTES`` it trains on an int8 base, without torch, and all threads compute one microbatch.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform import allocator
from dcnr.model.lora import INT8
from dcnr.model.recipe.recipe import PORTABLE
from dcnr.pnode.data_parallel import tasks
from dcnr.protocol.machine import Computed, TensorRef
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.ports import Executor, MemberCalls, Parcel, TensorBackend, TensorTable
from dcnr.runtime.driver.worker import outcome
from dcnr.runtime.process.child import open_pipes

if TYPE_CHECKING:
    from dcnr.pnode.process.gpu import GpuProcess


class _TrackedCalls:
    """Wraps the calls to a group machine, and records in ``waiting`` which threads are blocked in one."""

    def __init__(self, calls: MemberCalls, waiting: set[int]) -> None:
        self._calls, self._waiting = calls, waiting

    def call(self, parcel: Parcel) -> Parcel:
        self._waiting.add(threading.get_ident())
        try:
            return self._calls.call(parcel)
        finally:
            self._waiting.discard(threading.get_ident())

    def close(self) -> None:
        self._calls.close()


class _TaskRunner:
    """Main loop of the data-parallel worker process: runs the tasks from ``pipes``, microbatches on a thread pool, and writes the results."""

    def __init__(self, executor: Executor, table: TensorTable, pipes: frames.Pipes, *, in_turn: bool) -> None:
        """``in_turn``: outside a group, the executor computes one microbatch at a time, while another waits or is quantized."""
        self._in_turn, self._in_group = in_turn, False
        self._finished_at = 0.0
        """Monotonic time at which the newest microbatch has finished."""
        self._executor, self._table, self._pipes = executor, table, pipes
        self._pool_lock = threading.Lock()
        self._threads = 0
        self._waiting: dict[int, Any] = {}
        self._microbatches: SimpleQueue[int] = SimpleQueue()
        self._others: SimpleQueue[int] = SimpleQueue()

    def run(self, threads: int) -> None:
        """Runs tasks until the session is closed."""
        self._grow_pool(threads)
        threading.Thread(target=self._listen, name="tasks", daemon=True).start()
        while not self._run_next(self._others):
            pass

    def keep_alive(self, waits: Callable[[], bool]) -> None:
        """Sends keepalives to the PNode's watchdog while threads wait for group machines or the GPU, which are watched. Never returns."""
        while True:
            threading.Event().wait(LIMITS.worker_check_s)
            if waits():
                self._send(frames.ALIVE, 0, b"")

    def _grow_pool(self, count: int) -> None:
        with self._pool_lock:
            for _ in range(self._threads, count):
                threading.Thread(target=self._compute, name="microbatch", daemon=True).start()
                self._threads += 1

    def _listen(self) -> None:
        while True:
            kind, task, data = self._pipes.inbox.get()
            if kind == frames.END:
                # dict.pop is atomic, so either this thread or the one that computes gets the task.
                if self._waiting.pop(task, None) is not None:
                    self._send(frames.END, task, frames.failure("cancelled"))
                continue
            request = self._waiting[task] = tasks.unpack(data, self._keep)
            if isinstance(request, tasks.Open):  # In a group, most of them wait for other machines.
                self._grow_pool(request.window)
                self._in_group = bool(request.window)
            (self._microbatches if isinstance(request, tasks.Microbatch) else self._others).put(task)

    def _keep(self, shape: tuple[int, ...], dtype: str, data: memoryview) -> TensorRef:
        tensor = self._table.backend.empty(shape, dtype)
        self._table.backend.view(tensor)[:] = data
        return TensorRef(handle=self._table.put(tensor), shape=shape, dtype=dtype)

    def _compute(self) -> None:
        while True:
            self._run_next(self._microbatches)

    def _run_next(self, queue: SimpleQueue[int]) -> bool:
        """Runs the next task of a queue and reports its result. Returns whether it has closed the session."""
        task = queue.get()
        request = self._waiting.pop(task, None)
        if request is None:
            return False
        done = outcome(self._executor, task, request)
        if isinstance(request, tasks.Microbatch):
            for column in request.columns:
                self._table.release(column.handle)
        closed = isinstance(request, tasks.Close)
        if isinstance(done, Computed):
            if isinstance(done.result, tasks.MicrobatchDone):
                self._grow_pool(done.result.gpu_lanes)
                if self._in_turn and not self._in_group:
                    done = replace(done, result=self._without_wait(done.result))
            self._send(frames.STATE if closed else frames.DATA, task, tasks.pack(done.result, self._view))
        else:
            self._send(frames.END, task, frames.failure(done.reason, done.reason_code, done.vnode or ""))
        return closed

    def _without_wait(self, done: tasks.MicrobatchDone) -> tasks.MicrobatchDone:
        """Takes the time of the previous microbatch off the duration of one that has overlapped with it."""
        with self._pool_lock:
            before, self._finished_at = self._finished_at, time.monotonic()
            return replace(done, seconds=min(done.seconds, self._finished_at - before))

    def _view(self, ref: TensorRef) -> memoryview:
        return self._table.backend.view(self._table.get(ref.handle))

    def _send(self, kind: int, task: int, data: bytes) -> None:
        self._pipes.send(kind, task, data, flush=True)


def main() -> int:
    threads, kernels, home, *further = sys.argv[1:]
    from dcnr.model.io import node_packages

    allocator.use_one_arena()  # Before the first thread starts.
    if not (int8 := kernels == INT8):
        allocator.keep_freed_memory()
    pipes = open_pipes()
    backend, gpu = (None, None) if int8 else _load_torch(kernels, Path(home), further)
    from dcnr.compute.training.engine import no_engines
    from dcnr.pnode.process.group import connect
    from dcnr.pnode.process.int8_training import chosen_engines
    from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
    from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
    from dcnr.runtime.home.home import HomeObjects

    if not int8:  # Their node types have no native kernels, and their packages may import torch.
        node_packages.install()
    table = CountedTable(backend or NumpyBackend())
    engines, disk_bytes = (chosen_engines(int(threads)), float(further[0])) if int8 else (no_engines, 0.0)
    waiting: set[int] = set()
    executor = ModelExecutor(
        table,
        HomeObjects(Path(home)),
        lambda to: _TrackedCalls(connect(Path(home), to), waiting),
        gpu,
        engines,
        disk_bytes,
    )
    worker = _TaskRunner(executor, table, pipes, in_turn=int8)

    def waits() -> bool:
        return bool(waiting) or (gpu is not None and gpu.waiting)

    threading.Thread(target=worker.keep_alive, args=(waits,), name="keepalive", daemon=True).start()
    worker.run(2 if int8 else int(threads))  # One microbatch is quantized while the next computes.
    os._exit(0)  # Threads may still wait, and unloading torch takes a second.


def _load_torch(kernels: str, home: Path, device: list[str]) -> tuple[TensorBackend, GpuProcess | None]:
    from dcnr.compute.training import environment

    environment.prepare(1, portable=kernels.startswith(PORTABLE), forked=True)
    if kernels == environment.FIRST_PORTABLE:
        environment.downgrade_portable()
    from dcnr.compute.training.backend import TorchBackend
    from dcnr.pnode.process.gpu import GpuProcess

    return TorchBackend(), GpuProcess(device[0], int(device[1]), home) if device and device[0] != "cpu" else None


if __name__ == "__main__":
    sys.exit(main())
