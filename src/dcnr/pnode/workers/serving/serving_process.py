"""One serving process as its PNode sees it: starts it, watches it, and hands its frames to the replicas that it runs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Protocol

from dcnr.base.limits import Limits
from dcnr.base.platform import children, processes
from dcnr.errors import DCNRError
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.watchdog import Watchdog, cpu_seconds


class Receiver(Protocol):
    """A replica in a serving process."""

    def report(self, state: dict[str, Any]) -> None:
        """Takes a change of the replica's state."""

    def receive(self, kind: int, number: int, data: bytes) -> None:
        """Takes a frame that is neither a state nor a keepalive, and ignores those for the requests of other replicas."""


class ServingProcess:
    """A serving process, which runs until it fails or its last replica leaves."""

    def __init__(
        self,
        start: Callable[[], Awaitable[children.AsyncChild]],
        limits: Limits,
        watchdog: Watchdog,
        help_gpu: Callable[[ServingProcess, dict[str, int]], Awaitable[None]],
    ) -> None:
        self._limits, self.watchdog, self._help_gpu = limits, watchdog, help_gpu
        self.replicas: dict[int, Receiver] = {}
        """The replicas by their numbers, which is 0 in a process that is not shared."""
        self.grammar_slots = asyncio.Semaphore(2 * limits.max_num_seqs)
        """Limits the requests with a grammar to twice a batch, because each may hold a compiled one."""
        self.child: children.AsyncChild | None = None
        self.ending = asyncio.Event()
        self._ready = False
        self._early: list[bytes] = []
        """The frames that were sent before the process had started."""
        self._pending: tuple[str, ...] = ()
        """What the process owes its watchdog: ``("load",)`` until it is ready, ``("step",)`` until it echoes a keepalive, or ()."""
        self.reason_code = ""
        """Code of the reason that :attr:`ended` returns."""
        self.ended = asyncio.create_task(self._run(start))
        """The task that runs the process, and returns why the process has ended; '' = its last replica has left."""

    def load(self, number: int, settings: dict[str, Any]) -> None:
        """Has the process load a replica. A shared one takes its base from the settings of the first."""
        data = json.dumps(settings | {"shared": bool(number)}).encode()
        if not self._ready and not self._pending:
            self._pending = ("load",)
            self.send(frames.STATE, 0, data)
        if number:
            self.send(frames.STATE, number, data)

    async def leave(self, number: int) -> None:
        """Removes a replica with its requests. The last one waits until the process has freed its memory."""
        del self.replicas[number]
        if self.replicas:
            self.send(frames.END, number)
        else:
            self.ending.set()
            await asyncio.wait([self.ended])

    def send(self, kind: int, number: int, data: bytes = b"") -> None:
        """Writes a frame to the process. It is dropped if the process has no settings yet, or has ended."""
        if not self._ready and not self._pending:
            return
        if self.child is None:
            self._early.append(frames.pack(kind, number, data))
        elif not self.child.stdin.is_closing():
            self.child.stdin.write(frames.pack(kind, number, data))

    async def _run(self, start: Callable[[], Awaitable[children.AsyncChild]]) -> str:
        hung, working = asyncio.create_task(self._wait_for_hang()), asyncio.create_task(self._communicate(start))
        tasks = hung, working, asyncio.create_task(self.ending.wait())
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self.ending.set()
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            if self.child is not None:
                with suppress(TimeoutError):  # It is stuck in the kernel.
                    await asyncio.wait_for(children.end_async(self.child), self._limits.worker_idle_s)
        if not hung.cancelled():
            self.reason_code = "worker_hung"
        return next((task.result() for task in (hung, working) if not task.cancelled()), "")

    async def _wait_for_hang(self) -> str:
        """Waits until the process hangs, and returns the reason. Keepalives also find one that hangs while it has no requests."""
        while True:
            await asyncio.sleep(self._limits.worker_check_s)
            cpu_s = 0.0 if self.child is None else await asyncio.to_thread(cpu_seconds, self.child.pid)
            if reason := self.watchdog.check(self._pending, cpu_s):
                return reason
            if self._ready and not self._pending:
                self._pending = ("step",)
                self.send(frames.ALIVE, 0)

    async def _communicate(self, start: Callable[[], Awaitable[children.AsyncChild]]) -> str:
        """Starts the process, and handles its frames. Returns why it has ended."""
        try:
            child = self.child = await start()
            child.stdin.write(b"".join(self._early))
            while True:
                kind, number, size = frames.unpack(await child.stdout.readexactly(frames.HEAD_BYTES))
                data = await child.stdout.readexactly(size)
                if kind == frames.STATE:
                    state = json.loads(data)
                    if "failed" in state and not number:
                        self.reason_code = state.get("reason_code", "")
                        return str(state["failed"])
                    self._report(number, state)
                elif kind == frames.ALIVE:
                    self._finish_pending()
                elif kind == frames.GPU:
                    await self._help_gpu(self, json.loads(data))
                else:
                    for replica in self.replicas.values():
                        replica.receive(kind, number, data)
        except asyncio.IncompleteReadError:
            code = await child.wait()
            reason = processes.exit_reason(code)
            return f"its process has ended with code {code}" + (f" ({reason})" if reason != str(code) else "")
        except (DCNRError, OSError, ValueError) as error:
            return str(error) or type(error).__name__

    def _report(self, number: int, state: dict[str, Any]) -> None:
        loading = "prepared" in state
        if not loading and not self._ready:
            self._ready = True
            self._finish_pending()
        for own, replica in self.replicas.items():
            if loading or own == number:
                replica.report(dict(state))

    def _finish_pending(self) -> None:
        self.watchdog.finished(*self._pending)
        self._pending = ()
