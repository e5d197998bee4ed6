"""A simulated process: a state machine with its home, tensors, workers and links. A *life* is the time from one start to its end."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from dcnr.devtools.sim.data_parallel import ModelExecutor
from dcnr.devtools.sim.stages import SigningStage
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.worker import Executor
from dcnr.ids import Incarnation, PeerId, SessionId, Sha256
from dcnr.pnode.tasks import Task
from dcnr.protocol.messages import Capabilities, Descriptor, ServeModel
from dcnr.protocol.session.grants import AccessControl
from dcnr.protocol.session.lineage import Lineage
from dcnr.protocol.session.pieces import Piece

Reply = Callable[[Any, bool], None]
"""Callback that receives a reply to a call, and whether it is the last one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartArguments:
    """The constructor inputs of a simulated PNode's or orchestrator's state machine, at each start of its process."""

    peer: PeerId
    incarnation: Incarnation
    address: str
    capabilities: Capabilities
    fence: bytes | None
    secret: bytes
    seed: int
    clock_s: float
    """Offset of the simulated process's monotonic clock from virtual time, in seconds."""

    def for_orchestrator(self) -> dict[str, Any]:
        return self._common() | {"addresses": (self.address,), "secret": self.secret}

    def for_pnode(self) -> dict[str, Any]:
        return self._common() | {"capabilities": self.capabilities, "fence": self.fence}

    def _common(self) -> dict[str, Any]:
        return {"peer": self.peer, "incarnation": self.incarnation, "seed": self.seed}


@dataclass(slots=True, kw_only=True, eq=False)
class ServingProcess:
    """State of a PNode's simulated serving process, which runs inference for one model."""

    model: ServeModel
    stage: SigningStage | None = None
    ready: bool = False
    stopping: bool = False
    stalled: bool = False
    """Whether a first pipeline stage waits for a batch that was lost."""
    tokens: tuple[str, ...] = ()
    open: int = 0
    waiting: int = 0
    steps: dict[asyncio.Future[None], None] = field(default_factory=dict)
    """Futures on which the running and queued requests wait."""


@dataclass(slots=True, eq=False, kw_only=True)
class Process:
    """A simulated PNode or orchestrator, across restarts. Its files and ``boot`` survive a crash."""

    name: str
    role: str
    peer: PeerId
    address: str
    capabilities: Capabilities
    build: Callable[[StartArguments], Any]
    local: bool = True
    """Whether the PNode registers over loopback, as one on the orchestrator's machine does."""
    speed: float = 1.0
    """Factor by which this simulated PNode's compute times are multiplied; larger is slower."""
    home: dict[str, bytes] = field(default_factory=dict)
    snapshots: dict[tuple[SessionId, Sha256], bytes] = field(default_factory=dict)
    guarded: dict[tuple[SessionId, Sha256], bytes] = field(default_factory=dict)
    """The snapshot store: states that this PNode keeps as replica holder for others."""
    destroyed: set[tuple[SessionId, Sha256]] = field(default_factory=set)
    """The snapshots that power failures have destroyed."""
    weights: dict[Sha256, bytes] = field(default_factory=dict)
    """The weight cache, the least recently used object first."""
    pieces: dict[Sha256, dict[Piece, bytes]] = field(default_factory=dict)
    """The pieces that have arrived of each incomplete object of the weight cache."""
    retained: dict[SessionId, dict[int, dict[Sha256, Any]]] = field(default_factory=dict)
    """Received tensors that are retained for audits, by session and step."""
    access: AccessControl = field(default_factory=lambda: AccessControl(b""))
    """The tokens and upload grants of the snapshot store."""
    lineage: Lineage | None = None
    """Ids of an orchestrator's store and of the lost stores that it has replaced, in runs with a mirror."""
    boot: int = 0
    life: int = 0
    """Restart counter of a simulated process, which grows at every start and stop. Events scheduled under an older value are dropped."""
    machine: Any = None
    incarnation: Incarnation = field(default_factory=lambda: Incarnation(boot=0, nonce=""))
    incarnations: dict[int, Incarnation] = field(default_factory=dict)
    """The process's incarnation for each value of its restart counter, for messages that arrive after their sender has died."""
    table: HandleTable = field(default_factory=HandleTable)
    executor: Executor | None = None
    model: ModelExecutor | None = None
    """Executor of the data-parallel worker process."""
    queued_microbatches: deque[tuple[int, Any]] = field(default_factory=deque)
    computing_microbatch: bool = False
    closed_by: int = 0
    """Id of the last ``Close`` task of the data-parallel worker. Tasks with lower ids fail."""
    secret: bytes = b""
    clock_us: int = 0
    """Offset of the simulated process's monotonic clock from virtual time, in microseconds."""
    slept_us: int = 0
    """Total time for which the machine has slept, which its monotonic clock does not count."""
    clock_ppm: int = 0
    """Drift of the process's clock from the world's, in parts per million."""
    links: dict[PeerId, Any] = field(default_factory=dict)
    requests: dict[int, Reply] = field(default_factory=dict)
    servings: dict[str, ServingProcess] = field(default_factory=dict)
    """The PNode's serving processes, by the id of the served model."""
    queue: deque[tuple[int, Task]] = field(default_factory=deque)
    computing: bool = False
    paused: bool = False
    backlog: list[Callable[[], None]] = field(default_factory=list)
    timer: int = 0
    timer_us: int | None = None
    handled_in: tuple[int, int] = (0, 0)
    """Index of the current 100 ms period and the number of events handled in it, to detect endless loops."""
    fail_next: int = 0
    """Number of this PNode's next compute tasks that an injected fault makes fail."""
    full: bool = False
    """Whether the PNode's disk is full, so that it cannot store states."""
    misbehave: str = ""
    """Kind of deliberate misbehavior (:data:`dcnr.pnode.audit.misbehaving.KINDS`); '' = honest."""

    @property
    def descriptor(self) -> Descriptor:
        return Descriptor(
            peer=self.peer,
            incarnation=self.incarnation,
            role=self.role,
            addresses=(self.address,),
        )
