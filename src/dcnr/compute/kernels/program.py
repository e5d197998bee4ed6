"""Runs a list of kernel calls on several threads without returning to Python.

A call's units are divided into one *share* per thread. A thread takes tasks from the front of its own share, so that it reads memory in
sequence, and then steals from the others, so that fast cores take more. It takes a task only when all earlier calls are done. So a thread
that waits, or that the operating system runs late, holds no task and delays nobody.
"""

from __future__ import annotations

import ctypes
import functools
import itertools
import sys
import threading
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Final

import numpy as np

from dcnr.compute.kernels import language
from dcnr.compute.kernels.arithmetic import at_least, at_most
from dcnr.compute.kernels.binding import Call, NDArray, aligned, blocks
from dcnr.compute.kernels.language import (
    I64,
    SCRATCH,
    SCRATCH_BYTES,
    Array,
    Value,
    Variable,
    constant,
    emit,
    intrinsic,
    repeat,
    select,
    trace,
    when,
)
from dcnr.compute.kernels.target import Target, compile_function

_SERIAL_COST: Final = 100_000
"""The cost (:attr:`Call.cost`) up to which one thread does a whole call faster than two that must exchange its data."""
TASK_COST: Final = 8_000_000
"""The largest cost of a task, a fraction of a millisecond: cores may differ in speed, and each call ends with its slowest task."""
_LEAST_TASK_COST: Final = 16_000
"""The cost below which a task is not worth taking on its own."""
_TASKS_PER_REST: Final = 4
"""A task is this fraction of the rest of its share. So tasks are few, yet a slow core does not hold a large one when the others are done."""
_COUNTER_WORDS: Final = 16
"""Distance of the counters, so that each has its own cache line, also one of 128 bytes."""
_SPINS: Final = 2000
"""Polls after which a waiting thread offers its core to others, among them perhaps the thread for which it waits."""
_CACHED_TOKENS: Final = 128
"""Number of tokens up to which a program keeps all its tables. Longer runs take much longer than it takes to make one."""
_FUNCTION, _WORDS, _ROWS, _FIRST, _END, _SHARE, _LEAST, _MOST = range(_COLUMNS := 8)
"""The columns of a program's table, which has one row per call. Units are numbered through all calls, from ``_FIRST`` to ``_END`` in each.
The last three are the units of a share, and of the smallest and the largest task."""
Operation = Call | Callable[[int], None]
"""A kernel call, or a Python function that gets the number of tokens and works on the same buffers."""


def programs(
    operations: Sequence[Operation], max_tokens: int, threads: int, target: Target | None
) -> list[Callable[[int], None]]:
    """Joins each run of kernel calls among ``operations`` into one :class:`Program`."""
    joined: list[Callable[[int], None]] = []
    for native, run in itertools.groupby(operations, lambda operation: isinstance(operation, Call)):
        group = list(run)
        if native and target is not None:
            joined.append(Program([call for call in group if isinstance(call, Call)], max_tokens, threads, target))
        joined += (function for function in group if not isinstance(function, Call))
    return joined


class Program:
    """Kernel calls in their order, whose arrays have rows for ``max_tokens`` tokens."""

    def __init__(self, calls: Sequence[Call], max_tokens: int, threads: int, target: Target) -> None:
        if any(call.rows % max_tokens for call in calls):
            raise ValueError(f"the rows of a call are no multiple of {max_tokens} tokens")
        self._calls, self._max_tokens, self._threads = tuple(calls), max_tokens, threads
        self._work = _worker(target)
        self._tables: dict[int, tuple[NDArray, int]] = {}

    def __call__(self, tokens: int) -> None:
        """Runs all calls for the first ``tokens`` tokens."""
        if (cached := self._tables.get(tokens)) is None:
            if tokens > _CACHED_TOKENS:
                self._tables.clear()
            cached = self._tables[tokens] = self._table(tokens)
        table, threads = cached
        # New counters, because a thread that wakes up late still reads those of an earlier run.
        counters = aligned((1 + threads, _COUNTER_WORDS), np.int64)
        arguments = table.ctypes.data, int(table[-1, _END]), counters.ctypes.data, _yield_function(), threads

        def work(thread: int, _alive: object = (self, table, counters)) -> None:
            self._work(*arguments, thread, _scratch.memory.ctypes.data)  # ctypes releases the GIL.

        for helper in range(threads - 1):
            _helper(helper).put(functools.partial(work, 1 + helper))
        work(0)

    def _table(self, tokens: int) -> tuple[NDArray, int]:
        """Returns the table for ``tokens`` tokens, and the number of threads that run it."""
        if not 0 < tokens <= self._max_tokens:
            raise ValueError(f"expected 1 to {self._max_tokens} tokens, found {tokens}")
        table, end, threads = [], 0, 1
        for call in self._calls:
            rows = call.rows // self._max_tokens * tokens
            units, cost = call.units * (rows if call.by_rows else 1), call.cost * rows
            share = least = most = units
            if cost > _SERIAL_COST and units > 1 and self._threads > 1:
                threads = self._threads
                share = blocks(units, threads)
                least = most = blocks(share, blocks(cost, TASK_COST * threads))
                if tokens == 1 or not call.by_rows:  # Otherwise a task's tokens share work, which small ones repeat.
                    least = min(most, blocks(_LEAST_TASK_COST * units, cost))
            first, end = end, end + units
            table.append((call.function, call.words.ctypes.data, rows, first, end, share, least, most))
        return np.array(table, np.int64), threads


class _Scratch(threading.local):
    """The scratch memory of the current thread."""

    def __init__(self) -> None:
        self.memory = aligned((SCRATCH_BYTES,), np.uint8)


_scratch = _Scratch()


@functools.cache
def _helper(number: int) -> SimpleQueue[Callable[[], None]]:
    """Starts one of the process's helper threads, and returns its queue."""
    queue: SimpleQueue[Callable[[], None]] = SimpleQueue()

    def serve() -> None:
        while True:
            queue.get()()

    threading.Thread(target=serve, name=f"kernels {number + 1}", daemon=True).start()
    return queue


@functools.cache
def _yield_function() -> int:
    if sys.platform == "win32":
        function = ctypes.windll.kernel32.SwitchToThread
    else:
        function = ctypes.CDLL(None).sched_yield
    return ctypes.cast(function, ctypes.c_void_p).value or 0


@functools.cache
def _worker(target: Target) -> Callable[..., None]:
    """Compiles the loop that each thread runs. Its counters: the units that are done, and for each share those that are taken."""

    def work(pointer: Value, units: Value, words: Value, yield_cpu: Value, threads: Value, thread: Value) -> None:
        table, counters = Array(pointer, I64, (units, _COLUMNS)), Array(words, I64, (1 + threads, _COUNTER_WORDS))
        done, index = counters[0].address(0), Variable(constant(0))
        # Whether this thread has computed less than its part of the last divided call.
        behind = Variable(constant(0, "i1"))
        with repeat(lambda: _read(done) < units):
            call = table[index.get()]
            first, end, share = (call.load(column) for column in (_FIRST, _END, _SHARE))
            serial = share.equals(end - first)
            with when(serial & behind.get()):
                _poll(done, end)  # A faster thread takes the call meanwhile, unless it is not running.
            visits, computed = Variable(constant(0)), Variable(constant(0))
            with repeat(lambda: (visits.get() < select(serial, 1, threads)) & (_read(done) < end)):
                turn = select(serial, 0, thread + visits.get())
                owner = select(turn < threads, turn, turn - threads)
                # In the cache line of `done`, so that the thread that has finished a serial call, and has its result, gets the next.
                taken = select(serial, counters[0].address(1), counters[1 + owner].address(0))
                begin = first + owner * share
                count = _work_off(call, taken, begin, at_most(begin + share, end))
                with when(count > 0):
                    emit(f"atomicrmw add {done}, {count} acq_rel", I64)
                computed.add(count)
                visits.add(1)
            behind.set(select(serial, behind.get() & computed.get().equals(0), computed.get() * threads < end - first))
            _poll(done, end)
            with repeat(lambda: _read(done) < end):
                emit(f"call void {yield_cpu.name}()")
                _poll(done, end)
            index.add(1)

    address = compile_function(trace(work, ("ptr", I64, "ptr", "ptr", I64, I64), target), target)
    pointer, integer = ctypes.c_void_p, ctypes.c_int64
    return ctypes.CFUNCTYPE(None, pointer, integer, pointer, pointer, integer, integer, pointer)(address)


def _work_off(call: Array, taken: Value, begin: Value, end: Value) -> Value:
    """Runs tasks of the share from ``begin`` to ``end`` until none is left, and returns the number of their units. The counter ``taken``
    is the end of the last task that any thread has taken from this share or an earlier one, so it never needs a reset."""
    code, arguments = (call.load(column).cast("inttoptr", "ptr") for column in (_FUNCTION, _WORDS))
    rows, first, least, most = (call.load(column) for column in (_ROWS, _FIRST, _LEAST, _MOST))
    computed, seen = Variable(constant(0)), Variable(_read(taken))
    with repeat(lambda: at_least(seen.get(), begin) < end):
        start = at_least(seen.get(), begin)
        size = at_most(at_least((end - start) // _TASKS_PER_REST, least), most)
        stop = at_most(start + size, end)
        swap = emit(f"cmpxchg {taken}, {seen.get()}, {stop} acq_rel acquire", "{i64, i1}")
        with when(emit(f"extractvalue {swap}, 1", "i1")):
            emit(f"call void {code.name}({start - first}, {stop - first}, {rows}, {arguments}, {SCRATCH})")
            computed.add(stop - start)
        seen.set(_read(taken))
    return computed.get()


def _poll(done: Value, end: Value) -> None:
    """Waits until the counter ``done`` reaches ``end``, for at most :data:`_SPINS` polls."""
    spins = Variable(constant(0))
    with repeat(lambda: (spins.get() < _SPINS) & (_read(done) < end)):
        if language.target().x86:
            intrinsic("x86.sse2.pause", "", 1)
        spins.add(1)


def _read(counter: Value) -> Value:
    return emit(f"load atomic i64, {counter} acquire, align 8", I64)
