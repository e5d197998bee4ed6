"""The core of a simulated world: virtual time, the list of processes, and the trace."""

from __future__ import annotations

import hashlib
import heapq
import random
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Any

from dcnr.base.limits import Limits
from dcnr.devtools.sim.process import Process, Reply, StartArguments
from dcnr.devtools.sim.trace import brief
from dcnr.ids import PeerId
from dcnr.protocol.machine import Event, Request
from dcnr.protocol.messages import Capabilities

TraceEntry = tuple[int, str, str, Any]
"""An entry of the trace: microseconds, process, text, and subject."""


def trace_line(entry: TraceEntry) -> str:
    """An entry of the trace as a readable line."""
    time_us, name, text, thing = entry
    return f"{time_us / 1e6:12.6f} {name:14} {text}" + ("" if thing is None else f" {brief(thing)}")


def peer_id(number: int) -> PeerId:
    return PeerId(f"{number:032x}")


class Timeline(ABC):
    """Discrete-event scheduler with one event heap, one seeded random generator, and the trace."""

    def __init__(self, seed: int, limits: Limits, trace: bool) -> None:
        self.random = random.Random(seed)
        self.limits = limits
        self.now_us = 0
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._order = 0
        self.processes: list[Process] = []
        self.by_peer: dict[PeerId, Process] = {}
        self._requests = 0
        self._digest = hashlib.blake2b(digest_size=16)
        self._trace = trace
        self.lines: deque[TraceEntry] = deque(maxlen=None if trace else 40)

    # --- time ----------------------------------------------------------------------------------------------

    def at_us(self, time_us: int, act: Callable[[], None]) -> None:
        self._order += 1
        heapq.heappush(self._heap, (max(time_us, self.now_us), self._order, act))

    def after(self, delay_us: int, act: Callable[[], None], process: Process | None = None) -> None:
        """Schedule a call. With ``process``, it is dropped if the process has stopped meanwhile, and deferred while it is paused."""
        if process is None:
            self.at_us(self.now_us + delay_us, act)
            return
        life = process.life
        self.at_us(self.now_us + delay_us, lambda: self.on(process, act, life))

    def on(self, process: Process, act: Callable[[], None], life: int | None = None) -> None:
        """Run ``act`` now, or when the paused process resumes. It is dropped if the process is dead or in another ``life``."""
        if process.machine is None or (life is not None and process.life != life):
            return
        if process.paused:
            process.backlog.append(act)
        else:
            act()

    def run(self, until_us: Callable[[], int], done: Callable[[], bool]) -> bool:
        """Run until ``done``. Returns ``False`` if the time is over first. Raises :class:`Violation`."""
        while self._heap:
            if done():
                return True
            time_us, _, act = heapq.heappop(self._heap)
            if time_us > until_us():
                self.now_us = until_us()
                return False
            self.now_us = time_us
            act()
        return done()

    def local_s(self, process: Process) -> float:
        return (process.clock_us + self.now_us + self.now_us * process.clock_ppm // 1_000_000) / 1e6

    # --- processes -----------------------------------------------------------------------------------------

    @property
    def has_liars(self) -> bool:
        """Whether a PNode misbehaves on purpose."""
        return any(process.misbehave for process in self.processes)

    def add(self, process: Process) -> None:
        self.processes.append(process)
        self.by_peer.setdefault(process.peer, process)

    def spawn(
        self, role: str, address: str, offered: Capabilities, build: Callable[[StartArguments], Any], **more: Any
    ) -> Process:
        """Add a process with a random peer id, named after its host. It does not run yet."""
        name, peer = offered.hostname, peer_id(self.random.getrandbits(128))
        process = Process(name=name, role=role, peer=peer, address=address, capabilities=offered, build=build, **more)
        self.add(process)
        return process

    def live_processes(self) -> list[Process]:
        return [p for p in self.processes if p.machine is not None]

    @abstractmethod
    def deliver(self, process: Process, event: Event) -> None:
        """Pass one event to the state machine and perform its effects. Raises :class:`~dcnr.devtools.sim.violation.Violation`."""

    def notify(self, process: Process, event: Event, life: int | None = None) -> None:
        """Deliver an event under the conditions of :meth:`on`."""
        self.on(process, lambda: self.deliver(process, event), life)

    def post(self, delay_us: int, process: Process, event: Event) -> None:
        """Deliver an event after a delay, unless the process has stopped meanwhile."""
        self.after(delay_us, lambda: self.deliver(process, event), process)

    def request(self, process: Process, message: Any, reply: Reply, *, local: bool = False) -> int:
        """Deliver a client's call to an orchestrator. Returns the id of the request."""
        self._requests += 1
        id = self._requests
        process.requests[id] = reply
        self.notify(process, Request(id=id, message=message, local=local))
        return id

    # --- trace ---------------------------------------------------------------------------------------------

    def note(self, process: Process, what: str, thing: Any) -> None:
        self.line(process, f"({what})", thing)

    def line(self, process: Process | None, text: str, thing: Any = None) -> None:
        """Add an entry to the trace. Without a requested trace, only kinds are hashed, and only the last lines can be printed."""
        name = process.name if process else "world"
        entry = (self.now_us, name, text, thing)
        self.lines.append(entry)
        if self._trace:
            self._digest.update(trace_line(entry).encode())
        else:
            inner = type(getattr(thing, "message", None)).__name__
            self._digest.update(f"{self.now_us} {name} {text} {type(thing).__name__} {inner}".encode())

    def trace_digest(self) -> str:
        return self._digest.hexdigest()
