"""A PNode's registration at an orchestrator, address changes, draining and leaving."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.protocol.messages.base import Message, Signed

NO_TORCH = "it needs torch, which is not installed on this PNode"
"""Why a PNode of the light installation takes no part in a session or serves no model. The PNode recognizes these words."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingGpu(Message):
    """The GPU on which a PNode with ``--gpu`` serves models."""

    name: str = ""
    memory_bytes: int = 0
    """The GPU's memory that the PNode may use."""
    unified: bool = False
    """Whether the GPU's memory is that of the machine, so that it also counts against :attr:`Capabilities.memory_bytes`."""
    gflops: float = 0.0
    """The speed of a product of quantized weights with a batch of tokens."""
    failure: str = ""
    """Why the PNode has no GPU for serving after all; '' = it has."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities(Message):
    """The resources of a PNode, within the limits that its volunteer has set. Measured once at its start."""

    cores: int
    memory_bytes: int
    """Memory for VNodes: the volunteer's limit minus the program's own needs."""
    architecture: str
    numeric_class: str
    """The numeric class of the PNode's torch. One without torch announces that of an int8 base, in which alone it trains."""
    class_facts: tuple[str, ...]
    """Inputs of the numeric class's hash in readable form: ``torch=2.16.0+cpu`` ..."""
    gflops: float
    """Speed of all threads with torch or, without it, with the native kernels."""
    threads: int
    workers: int = 1
    accelerator: str = ""
    """Name of the GPU that has passed its self-test for training; '' = there is none."""
    catalogue: str = ""
    """Digest of the PNode's node types, which a session needs if its record names a package only by that digest."""
    hostname: str = ""
    node_types: tuple[str, ...] = ()
    """Compatibility tags of the PNode's node types (:mod:`dcnr.model.compatibility`)."""
    features: tuple[str, ...] = ()
    """Entries of ``dcnr.model.recipe.recipe.FEATURES`` that the PNode supports."""
    data_from: tuple[str, ...] = ()
    """Web servers from which the PNode reads remote tables directly, as ``HOST`` or ``HOST:PORT``."""
    name: str = ""
    """Display name chosen by the volunteer (:mod:`dcnr.community.membership.names`); '' = none was chosen."""
    contributing_class: str = ""
    """Numeric class of the PNode's worker process for data-parallel training; '' = the PNode cannot contribute."""
    upload_limit_bytes_per_s: float = 0.0
    """Upload rate limit set by the volunteer; 0 = no limit."""
    member_bytes: tuple[int, ...] = ()
    """Memory of each group machine that this PNode leads, usable only in data-parallel training. A change makes it register again."""
    member_threads: int = 0
    """Total compute threads of the group machines."""
    portable_class: str = ""
    """Numeric class of the portable kernels, which the PNode also offers for data-parallel training; '' = it does not."""
    portable_gflops: float = 0.0
    """Speed of all threads with the portable kernels, at most ``gflops``."""
    libraries: tuple[str, ...] = ()
    """Versions of torch and numpy as pip requirements, such as ``numpy==2.4.6``."""
    accelerator_gflops: float = 0.0
    accelerator_bytes: int = 0
    """GPU memory that the PNode may use."""
    often_away: bool = False
    """Whether the PNode expects to pause often. It gets no pipeline stage or updater role that another PNode can take."""
    pinned_cores: tuple[int, ...] = ()
    """The logical cores of the PNode's CPU affinity; empty = it may use all of its machine."""
    serving_gpu: ServingGpu | None = None
    version: str = ""
    """The PNode's version of DCNR; '' = 0.5 or older."""
    kernel_gflops: float = 0.0
    """Speed of all threads with the native kernels; 0 = they were not timed."""

    @property
    def int8_gflops(self) -> float:
        """The speed with which the PNode serves, and trains on an int8 base. Unlike ``gflops``, it does not depend on
        torch."""
        return self.kernel_gflops or self.gflops


@dataclass(frozen=True, slots=True, kw_only=True)
class Descriptor(Message):
    """Identity and addresses of a peer."""

    peer: PeerId
    incarnation: Incarnation
    role: str
    addresses: tuple[str, ...]
    version_min: int = 1
    version_max: int = 1
    """A range of protocol versions that never changes. Only peers of 0.6.0 compare it."""
    relay: bool = False
    """Whether the peer relays connections to peers that cannot be dialed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Register(Message):
    """Registers a PNode at an orchestrator: a unary call, repeated after every restart of either."""

    descriptor: Descriptor
    capabilities: Capabilities
    secret: bytes = b""
    """Key of the upload grants for this PNode (:mod:`dcnr.protocol.session.grants`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Registered(Message):
    descriptor: Descriptor
    """Descriptor of the orchestrator."""
    heartbeat_interval_s: float
    passes_weights: bool = False
    """Always true. PNodes of 0.6.0 otherwise send nothing of :mod:`dcnr.protocol.messages.passing`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Orchestrators(Message):
    """Addresses of the other living orchestrators on the same store. Sent to every linked PNode, and again after changes."""

    addresses: tuple[str, ...]
    continuation: tuple[Signed, ...] = ()
    """Statement that a mirror has replaced the lost store, if so (:mod:`dcnr.protocol.session.lineage`). Unsigned without a community."""
    standbys: tuple[str, ...] = ()
    """Addresses of the living standbys, also through relays."""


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
    """Orders a PNode to hand over its VNodes and accept no new work (``on``), or to become available again."""

    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRefused(Message):
    """Tells a leaving PNode that there is no other place for the session's VNodes, so that it does not wait."""

    session: SessionId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Leave(Message):
    """Announces that a PNode shuts down. VNodes that it still hosts are lost."""

    reason: str
