"""The base classes and the interface of state machines, and the events and effects that all roles share."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NewType, Protocol

from dcnr.ids import Incarnation, PeerId, SessionId, VNodeId

Instant = NewType("Instant", float)
"""Monotonic seconds of the local process; never compared between processes."""
Handle = NewType("Handle", int)
"""A counted reference to a tensor, a state or bytes in the driver's table; valid in one process only."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorRef:
    """Reference to a tensor in the driver's table. ``digest`` (sha256) exists only for tensors that cross the network."""

    handle: Handle
    shape: tuple[int, ...]
    dtype: str
    digest: str | None = None


class Event:
    """Base class of the inputs of a state machine: messages, completed effects, timers."""

    __slots__ = ()


class Effect:
    """Base class of the outputs of a state machine: I/O or computation for the driver to perform."""

    __slots__ = ()


class Machine(Protocol):
    """A deterministic state machine that maps events to effects. An exception in ``handle`` ends the process."""

    def handle(self, now: Instant, event: Event) -> list[Effect]: ...

    def deadline(self) -> Instant | None:
        """Returns the time at which the driver must deliver :class:`Tick`; ``None`` = no timer is set."""
        ...

    def close(self) -> None:
        """Cancels all flows after the last event. The garbage collector would let one's cleanup resume a closed one."""


# --- events for all roles ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Tick(Event):
    """Timer event: the time that :meth:`Machine.deadline` returned has come."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkUp(Event):
    """A connection to a peer is open and its handshake is done. ``role`` is ``"orchestrator"`` or ``"pnode"``.

    ``address`` is the dialed address. For an inbound connection it is the first address that the peer advertises (in a community only if it
    is certainly the peer's own, otherwise '').
    """

    peer: PeerId
    incarnation: Incarnation
    role: str
    address: str
    registered: bool = True
    """Whether the PNode has registered at the peer. ``False`` if an orchestrator has dialed a PNode that has not registered there yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkDown(Event):
    """A connection was closed, or could not be opened. The last frames that were sent on it may be lost.

    ``address`` is the address that did not answer, if its peer is unknown.
    """

    peer: PeerId
    reason: str
    reason_code: str = ""
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Knocked(Event):
    """Result of a :class:`Knock` probe. ``refused``: nothing listens at any of the addresses, so the peer's process is dead."""

    peer: PeerId
    incarnation: Incarnation
    refused: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayChanged(Event):
    """A peer has attached to this process's relay, so that others can connect to it there, or it has left that relay."""

    peer: PeerId
    is_attached: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Received(Event):
    """A message has arrived. Tensor frames carry a local :class:`TensorRef`, which the machine has to release."""

    peer: PeerId
    incarnation: Incarnation
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Persisted(Event):
    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistFailed(Event):
    key: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Computed(Event):
    """A compute task has finished. ``result`` is the result dataclass of the task's type."""

    task: int
    result: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerActive(Event):
    """Sign of progress: the compute thread is still running the same task, and has used CPU time since the last check."""


HUNG = "the worker process hung"
"""Prefix of the reason in :class:`ComputeFailed` and :class:`Served` if the worker process was killed because it hung."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeFailed(Event):
    """A compute task has failed or was canceled. ``vnode`` is the VNode that failed, if it is known."""

    task: int
    reason: str
    reason_code: str = ""
    vnode: VNodeId | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressesChanged(Event):
    """The addresses at which other peers can reach this process have changed."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """The resources that a group machine lends to the leader of its group. ``gflops`` is the total of all its threads."""

    address: str
    memory_bytes: int
    threads: int
    gflops: float
    kernel_gflops: float = 0.0
    """The speed with the native kernels; 0 = they were not timed."""
    int8_base: bool = True
    """Whether the machine has the native kernels that train on an int8 base."""
    same_class: bool = True
    """Whether the machine's torch has the leader's numeric class, which all other sessions need."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupChanged(Event):
    """The set of machines in the group that this PNode leads has changed."""

    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(Event):
    """The volunteer has paused the PNode (``on``), which then hands over its work and accepts none, or has resumed it."""

    on: bool
    reason: str = ""
    """The status sentence of the resting PNode. Only its volunteer sees it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryOffered(Event):
    """The volunteer has changed the memory that the PNode offers."""

    memory_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Throttled(Event):
    """The compute thread has waited for ``seconds``, to keep the volunteer's share of processor time or for inference requests."""

    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Shutdown(Event):
    """The process received SIGTERM or Ctrl-C."""

    reason: str


# --- effects of all roles ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Send(Effect):
    """Queue a message on the connection to ``peer``. Without one it is dropped (``LinkDown`` has already reported that).

    A ``TensorFrame`` travels in chunks that control messages overtake. The driver holds its own reference to the tensor meanwhile.
    """

    peer: PeerId
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Dial(Effect):
    """Open a connection to a peer. Ends in ``LinkUp`` or ``LinkDown``."""

    peer: PeerId
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Knock(Effect):
    """Probe the loopback ``addresses`` of a peer, if ``hostname`` shows that it runs on this machine. Ends in ``Knocked``."""

    peer: PeerId
    incarnation: Incarnation
    addresses: tuple[str, ...]
    hostname: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Close(Effect):
    """Close the connection to a peer, or give up opening one. ``LinkDown`` follows."""

    peer: PeerId
    reason: str
    reason_code: str = ""
    """The code in the peer's ``LinkDown``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compute(Effect):
    """Run a compute task, such as one of ``dcnr.pnode.tasks``, on a worker thread or process; ends in ``Computed`` or ``ComputeFailed``."""

    task: int
    worker: int
    what: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel(Effect):
    """Cancel a compute task that has not started. ``Computed`` or ``ComputeFailed("cancelled")`` still follows."""

    task: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Persist(Effect):
    """Write ``data`` to the process's home under ``key``, atomically and fsynced; ends in ``Persisted`` or ``PersistFailed``."""

    key: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Effect):
    """Decrement the reference count of each handle in the driver's table of tensors, states and bytes."""

    handles: tuple[Handle, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Emit(Effect):
    """Add an entry to the event log: what was decided or noticed, and why. ``data`` must be serialisable as JSON."""

    kind: str
    session: SessionId | None = None
    data: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Exit(Effect):
    """End the process after queued frames have been sent."""

    code: int
    reason: str
