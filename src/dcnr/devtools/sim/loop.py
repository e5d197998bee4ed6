"""An asyncio event loop in virtual time, on which the client library runs unchanged."""

from __future__ import annotations

import asyncio
import contextvars
import math
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, cast

from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.errors import DCNRError


class _Handle:
    """Minimal replacement of ``asyncio.Handle``: a scheduled callback that can be canceled."""

    def __init__(
        self, loop: VirtualLoop, callback: Callable[..., object], arguments: tuple[Any, ...], context: Any
    ) -> None:
        self._loop, self._callback, self._arguments = loop, callback, arguments
        self._context = context or contextvars.copy_context()
        self._cancelled = False

    def cancel(self) -> None:
        self._cancelled = True

    def cancelled(self) -> bool:
        return self._cancelled

    def run(self) -> None:
        """Run the callback on the virtual loop, then restore the thread's running loop and task, because other code may have its own."""
        if self._cancelled:
            return
        before = asyncio._get_running_loop()
        task = asyncio.current_task(before) if before else None
        if before and task:
            asyncio._leave_task(before, task)
        asyncio._set_running_loop(cast(Any, self._loop))
        try:
            self._context.run(self._callback, *self._arguments)
        finally:
            asyncio._set_running_loop(before)
            if before and task:
                asyncio._enter_task(before, task)


class VirtualLoop:
    """Minimal asyncio loop in virtual time, without sockets or subprocesses. A bug in a task ends the run with a :class:`Violation`."""

    def __init__(self, world: Timeline) -> None:
        self._world = world
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._last: deque[_Handle] | None = None
        """Callbacks that the virtual event loop still runs while it shuts down, when time no longer advances; ``None`` before that."""

    def time(self) -> float:
        return self._world.now_us / 1e6

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        return self.call_at(0.0, callback, *args, context=context)

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        handle = _Handle(self, callback, args, context)
        if self._last is None:
            time_us = math.ceil(when * 1e6)
            # The product may be rounded down. A task that waits for the rest would then do so for ever at the same instant.
            self._world.at_us(time_us + (time_us / 1e6 < when), handle.run)
        elif when <= self.time():
            self._last.append(handle)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=cast(Any, self))

    def create_task(self, coro: Any, *, name: str | None = None, context: Any = None) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=cast(Any, self), name=name, context=context)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        return task

    def start[T](self, work: Coroutine[Any, Any, T]) -> None:
        """Start a coroutine as a task, from outside the loop."""
        self.call_soon(self.create_task, work)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        error = None if task.cancelled() else task.exception()
        if error is None or isinstance(error, DCNRError) or self._last is not None:
            return
        if isinstance(error, Violation):
            raise error
        raise Violation("NoException", f"{type(error).__name__}: {error} in the client") from error

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self._last is None:
            raise Violation("NoException", f"{context.get('message')} in the client: {context.get('exception')!r}")

    def end(self) -> None:
        """Cancel everything that still runs."""
        self._last = deque()
        for task in list(self._tasks):
            task.cancel()
        while self._last:
            self._last.popleft().run()
