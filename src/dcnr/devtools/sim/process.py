"""A simulated process: a state machine with its home, tensors, worker and links, over all its lives."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from dcnr.config import PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN
from dcnr.devtools.sim.data_parallel import ModelExecutor
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.worker import Executor
from dcnr.ids import Incarnation, PeerId, SessionId, Sha256
from dcnr.pnode.tasks import Task
from dcnr.protocol.messages import Capabilities, Descriptor, ServeModel
from dcnr.session.lineage import Lineage

Reply = Callable[[Any, bool], None]
"""Gets an answer to a call, and whether it is the last one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartArguments:
    """Everything that a state machine needs when its process starts."""

    peer: PeerId
    incarnation: Incarnation
    address: str
    capabilities: Capabilities
    fence: bytes | None
    secret: bytes
    seed: int
    clock_s: float
    """The monotonic clock of the process at the start of the world."""


@dataclass(slots=True, kw_only=True, eq=False)
class ServingProcess:
    """A process that answers."""

    model: ServeModel
    ready: bool = False
    stopping: bool = False
    tokens: tuple[str, ...] = ()
    open: int = 0
    waiting: int = 0
    steps: dict[asyncio.Future[None], None] = field(default_factory=dict)
    """What open answers wait for."""


@dataclass(slots=True, eq=False, kw_only=True)
class Process:
    """A process over all its lives. What survives a crash: ``home``, ``snapshots``, ``guarded``, ``boot``."""

    name: str
    role: str
    peer: PeerId
    address: str
    capabilities: Capabilities
    build: Callable[[StartArguments], Any]
    speed: float
    """Factor on every compute duration."""
    home: dict[str, bytes] = field(default_factory=dict)
    snapshots: dict[tuple[SessionId, Sha256], bytes] = field(default_factory=dict)
    guarded: dict[tuple[SessionId, Sha256], bytes] = field(default_factory=dict)
    """Kept for other PNodes."""
    retained: dict[SessionId, dict[int, dict[Sha256, Any]]] = field(default_factory=dict)
    """Received tensors by session and step."""
    admitted: dict[SessionId, tuple[str, ...]] = field(default_factory=dict)
    """The token that opens what is guarded."""
    lineage: Lineage | None = None
    """Of an orchestrator's store, if there are two."""
    boot: int = 0
    life: int = 0
    """Increases when a life starts and when it ends. Events for another life are dropped."""
    machine: Any = None
    incarnation: Incarnation = field(default_factory=lambda: Incarnation(boot=0, nonce=""))
    incarnations: dict[int, Incarnation] = field(default_factory=dict)
    """By life, for frames that arrive after their sender has died."""
    table: HandleTable = field(default_factory=HandleTable)
    executor: Executor | None = None
    model: ModelExecutor | None = None
    """The process for complete models."""
    queued_microbatches: deque[tuple[int, Any]] = field(default_factory=deque)
    """Microbatches that it has not begun."""
    computing_microbatch: bool = False
    """It computes a microbatch."""
    closed_by: int = 0
    """The task that has closed the model last. Those before it fail."""
    secret: bytes = b""
    clock_us: int = 0
    """The monotonic clock of the process at the start of the world."""
    clock_ppm: int = 0
    """Deviation of its clock from the world's, in millionths."""
    links: dict[PeerId, Any] = field(default_factory=dict)
    requests: dict[int, Reply] = field(default_factory=dict)
    servings: dict[str, ServingProcess] = field(default_factory=dict)
    """Its processes that answer questions to models."""
    queue: deque[tuple[int, Task]] = field(default_factory=deque)
    computing: bool = False
    paused: bool = False
    exiting: bool = False
    backlog: list[Callable[[], None]] = field(default_factory=list)
    timer: int = 0
    timer_us: int | None = None
    handled_in: tuple[int, int] = (0, 0)
    """A tenth of a second, and the number of events in it."""
    fail_next: int = 0
    """Number of compute tasks that will fail because of faults."""
    full: bool = False
    """Whether its disk is full and cannot store states."""
    misbehave: str = ""
    """How it misbehaves on purpose (:data:`dcnr.pnode.audit.misbehaving.KINDS`)."""

    @property
    def descriptor(self) -> Descriptor:
        return Descriptor(
            peer=self.peer,
            incarnation=self.incarnation,
            role=self.role,
            addresses=(self.address,),
            version_min=PROTOCOL_VERSION_MIN,
            version_max=PROTOCOL_VERSION_MAX,
        )
