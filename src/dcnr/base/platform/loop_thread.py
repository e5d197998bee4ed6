"""An event loop in its own thread, on which blocking APIs run coroutines, also inside a notebook that has a loop."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import queue
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from functools import partial
from typing import Any, ClassVar

from dcnr.base.platform import waits
from dcnr.errors import UsageError


def _handle_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """The loop's exception handler. It ignores gRPC's failure to deliver the result of a call that was canceled when its client was closed,
    which can surface in any loop of the process."""
    if not (isinstance(context.get("exception"), RuntimeError) and "PollerCompletionQueue" in context["message"]):
        loop.default_exception_handler(context)


class _Call[T]:
    """A coroutine that runs on an event loop while another thread waits for it.

    The threads share only a ``SimpleQueue``, which Ctrl-C cannot leave locked. It can do that to the future of
    ``run_coroutine_threadsafe``, on which the loop then blocks for ever.
    """

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work = work
        self._task: asyncio.Task[T] | None = None
        self._outcome: queue.SimpleQueue[concurrent.futures.Future[T]] = queue.SimpleQueue()

    def start(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._task.add_done_callback(self._hand_over)

    def cancel(self) -> None:
        if self._task is None:
            self._work.close()
        else:
            self._task.cancel()

    def abandon(self) -> None:
        """Ends the wait for a coroutine whose loop is closed."""
        self._work.close()
        outcome: concurrent.futures.Future[T] = concurrent.futures.Future()
        outcome.cancel()
        self._outcome.put(outcome)

    def _hand_over(self, task: asyncio.Task[T]) -> None:
        self._task = None  # Freeing a task runs a callback, which would swallow a Ctrl-C in the waiting thread.
        outcome: concurrent.futures.Future[T] = concurrent.futures.Future()
        if task.cancelled():
            outcome.cancel()
        elif task.exception() is not None:
            outcome.set_exception(task.exception())
        else:
            outcome.set_result(task.result())
        self._outcome.put(outcome)

    def result(self, loop: asyncio.AbstractEventLoop) -> T:
        """Waits for the coroutine's result. It is called outside of the loop."""
        return waits.take(self._outcome, loop).result()


class LoopThread:
    """An event loop in a separate thread. Raises :class:`UsageError` in a process that was forked while one was running: neither threads
    nor gRPC work there, and every call would wait for ever."""

    _all: ClassVar[weakref.WeakSet[LoopThread]] = weakref.WeakSet()

    def __init__(self, closed_message: str = "this client is closed: connect again") -> None:
        for other in list(self._all):
            other.check_process()
        self._process = os.getpid()
        self._closed_message, self._stopping = closed_message, False
        self._open: set[_Call[Any]] = set()
        """The calls for which other threads wait."""
        self._all.add(self)
        self._loop = asyncio.new_event_loop()
        self._loop.set_exception_handler(_handle_exception)
        self._thread = threading.Thread(target=self._loop.run_forever, name="dcnr-client", daemon=True)
        self._thread.start()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run ``work`` on the loop and wait for it; interrupting the wait cancels it. Raises :class:`UsageError` if the client is closed."""
        try:
            self.check_process()
        except UsageError:
            work.close()
            raise
        call = _Call(work)
        self._open.add(call)  # Before the check, so that either this thread or the stopping one sees the other.
        try:
            if not self._stopping:
                return self._wait_for(call, partial(self._start_unless_stopping, call))
            work.close()
        except (concurrent.futures.CancelledError, RuntimeError):
            if not self._stopping:
                raise
        finally:
            self._open.discard(call)
        raise UsageError(self._closed_message)

    def _start_unless_stopping[T](self, call: _Call[T]) -> None:
        if not self._stopping:  # Otherwise nothing would cancel its task. :meth:`stop` abandons it.
            call.start()

    def _wait_for[T](self, call: _Call[T], start: Callable[[], None]) -> T:
        try:
            self._loop.call_soon_threadsafe(start)
            return call.result(self._loop)
        except BaseException:
            if not self._loop.is_closed():
                self._loop.call_soon_threadsafe(call.cancel)
            raise

    def check_process(self) -> None:
        """Raises :class:`UsageError` if this loop was running when the process was forked."""
        if self._process != os.getpid() and not self._loop.is_closed():
            raise UsageError(
                "this process was forked while a client of DCNR was open, or a dcnr.LLM, so none works here: close them before that, or start "
                "processes with multiprocessing.get_context('spawn')"
            )

    def iterate[T](self, items: AsyncIterator[T]) -> Generator[T]:
        """Turn an asynchronous iterator into a blocking generator, by fetching each item on this thread's event loop."""
        end = object()
        asking: asyncio.Task[Any] | None = None

        async def following() -> T | object:
            nonlocal asking
            asking = asyncio.current_task()
            return await anext(items, end)

        async def close() -> None:
            if asking is not None and not asking.done():
                await asyncio.wait({asking})  # It was cancelled, but has not ended yet.
            closing = getattr(items, "aclose", None)
            if closing is not None:
                await closing()

        try:
            while (item := self.run(following())) is not end:
                yield item  # type: ignore[misc]
        finally:
            # If the client is already closed, there is nothing to close. On the loop's own thread (where the garbage
            # collector may run this) and at the end of the program, waiting for the loop would never end.
            if sys.is_finalizing() or self._stopping:
                pass
            elif threading.current_thread() is self._thread:
                self._loop.create_task(close())
            else:
                self.run(close())

    def stop(self, clean_up: Callable[[], Awaitable[None]] | None = None) -> None:
        """Cancel all tasks on the loop, await ``clean_up``, then end the loop and its thread. Waiting calls raise :class:`UsageError`."""
        if self._loop.is_closed():
            return
        self.check_process()
        self._stopping = True
        last = _Call(self._wind_down(clean_up))
        self._wait_for(last, last.start)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        for call in self._open.copy():
            call.abandon()

    async def _wind_down(self, clean_up: Callable[[], Awaitable[None]] | None) -> None:
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await self._loop.shutdown_asyncgens()
        if clean_up is not None:
            await clean_up()
