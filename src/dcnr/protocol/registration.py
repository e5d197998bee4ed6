"""A PNode's registration at an orchestrator, address changes, draining and leaving."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.protocol.base import Message, Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities(Message):
    """The resources of a PNode, within the limits that its volunteer has set. Measured once at its start."""

    cores: int
    memory_bytes: int
    """Memory for VNodes: what the volunteer allows, without the program's own needs."""
    architecture: str
    numeric_class: str
    class_facts: tuple[str, ...]
    """The inputs of the class's hash in readable form: ``torch=2.13.0+cpu`` ..."""
    gflops: float
    threads: int
    workers: int = 1
    accelerator: str = ""
    catalogue: str = ""
    """Digest of its node types as the first release makes it: orchestrators of that release compare it."""
    hostname: str = ""
    node_types: tuple[str, ...] = ()
    """Marks of its node types (:mod:`dcnr.model.compatibility`); none = a PNode of the first release."""
    features: tuple[str, ...] = ()
    """What it can do of ``dcnr.session.recipe.FEATURES``."""
    data_from: tuple[str, ...] = ()
    """Web servers whose tables it reads itself, as ``HOST`` or ``HOST:PORT``."""
    name: str = ""
    """What its volunteer calls the machine (:mod:`dcnr.membership.names`); '' = nothing was chosen, or it is too old to say it."""
    contributing_class: str = ""
    """The numeric class of the process in which it computes for sessions with whole gradients; '' = it cannot contribute."""
    upload_limit_bytes_per_s: float = 0.0
    """What its volunteer lets it send; 0 = no limit."""
    member_bytes: tuple[int, ...] = ()
    """The memory of each other machine of the group that it leads. It only counts for sessions with contributors. The PNode registers
    again when it changes."""
    member_threads: int = 0
    """Of all these."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Descriptor(Message):
    """How to reach a peer."""

    peer: PeerId
    incarnation: Incarnation
    role: str
    addresses: tuple[str, ...]
    version_min: int
    version_max: int
    relay: bool = False
    """Others can connect to peers through it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Register(Message):
    """Unary call of a PNode to an orchestrator, repeated after every new start of either."""

    descriptor: Descriptor
    capabilities: Capabilities


@dataclass(frozen=True, slots=True, kw_only=True)
class Registered(Message):
    descriptor: Descriptor
    """Descriptor of the orchestrator."""
    heartbeat_interval_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Orchestrators(Message):
    """Addresses of the other living orchestrators on the same store. Sent to every linked PNode, and again after changes."""

    addresses: tuple[str, ...]
    continuation: tuple[Signed, ...] = ()
    """If the store was continued from a mirror: the statement of :mod:`dcnr.session.lineage`. Without a community it has no signature."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewAddresses(Message):
    """An orchestrator tells the hosts of a session that one of them can be reached at other addresses than its tickets say."""

    peer: PeerId
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CannotReach(Message):
    """A PNode that another one could not connect to, with the reason for each of its addresses."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeCopied(Message):
    """Tells a PNode that another process with its identity was refused, which must run in a copy of its home. ``hostname`` and
    ``addresses`` are those of the other process."""

    hostname: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain(Message):
    """Hand over what is hosted and accept nothing new (``on``), or become available again."""

    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRefused(Message):
    """Tells a leaving PNode that there is no other place for the session's VNodes, so that it does not wait."""

    session: SessionId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Leave(Message):
    """A PNode leaves. What it still hosts is lost."""

    reason: str
