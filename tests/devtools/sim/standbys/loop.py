"""The event loop of a simulated process that can be frozen and killed."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from dcnr.devtools.sim.loop import VirtualLoop, _Handle
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline


class ProcessLoop(VirtualLoop):
    """The event loop of one life of a simulated process. It stands still while that is paused, and its clock stops while that sleeps."""

    def __init__(self, world: Timeline, process: Process) -> None:
        super().__init__(world)
        self._process, self._ready = process, deque[Callable[[], object]]()

    def time(self) -> float:
        return (self._world.now_us - self._process.slept_us) / 1e6

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        self._ready.append(partial(callback, *args) if context is None else partial(context.run, callback, *args))
        if len(self._ready) == 1:
            self._world.at_us(0, self._run_ready)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        handle = _Handle(self, callback, args, context)
        self._when(when, handle)
        return handle

    def _when(self, when: float, handle: _Handle) -> None:
        if handle.cancelled():
            return
        if self._process.paused:
            self._process.backlog.append(partial(self._when, when, handle))
        elif self.time() < when:
            self._world.after(math.ceil((when - self.time()) * 1e6), partial(self._when, when, handle))
        else:
            self.call_soon(handle.run)

    def _run_ready(self) -> None:
        if self._process.paused and self._last is None:
            self._process.backlog.append(self._run_ready)
            return
        _Handle(self, self._run_all, (), None).run()

    def _run_all(self) -> None:
        while self._ready:
            try:
                self._ready[0]()
            finally:
                self._ready.popleft()

    def end(self) -> None:
        super().end()
        self._world.at_us(0, self._run_ready)


async def elapse(seconds: float) -> None:
    """Lets virtual time pass. It fails on a real event loop, where a test must not wait for time."""
    loop: Any = asyncio.get_running_loop()
    assert isinstance(loop, ProcessLoop)
    over = loop.create_future()
    loop.call_later(seconds, lambda: None if over.done() else over.set_result(None))
    await over
