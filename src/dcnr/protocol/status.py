"""Client requests for the status of an orchestrator and its PNodes, and for draining a PNode."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.base import Message
from dcnr.protocol.data_parallel import ContributorState
from dcnr.protocol.heartbeats import ServingState
from dcnr.protocol.registration import CannotReach, Capabilities, Descriptor


@dataclass(frozen=True, slots=True, kw_only=True)
class ListNodes(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeInfo(Message):
    descriptor: Descriptor
    capabilities: Capabilities
    colour: str
    """green, yellow, red or gone."""
    silent_s: float
    memory_free_bytes: int
    vnodes: tuple[str, ...]
    """The hosted VNodes as ``session/vnode``."""
    tasks_done: int = 0
    leaving: bool = False
    """The PNode leaves or is drained."""
    unreachable: tuple[CannotReach, ...] = ()
    """PNodes to which it could not connect of late."""
    quarantine: str = ""
    """Why the community gives it no work."""
    quarantine_s: float = 0.0
    """For how much longer."""
    operator: str = ""
    """Key of the operator who certifies it."""
    untrusted: bool = False
    """In a community: no operator certifies it, or it is excluded."""
    excluded: bool = False
    """The community accepts no connection from it: ``dcnr nodes block``, ``dcnr invite revoke --members``."""
    servings: tuple[ServingState, ...] = ()
    """Models for which it answers questions."""
    contributions: tuple[ContributorState, ...] = ()
    """Sessions whose microbatches it could compute."""
    paused: bool = False
    """Its volunteer has paused it. Then it counts as gone if it hosted what could not move elsewhere."""
    upload_bytes_per_s: float = 0.0
    """The speed of its line with which placement counts; 0 = that of a local one."""
    upload_source: str = ""
    """Where that speed is from: measured, limited or assumed."""
    computed_flops: float = 0.0
    """What it has computed for steps that are done, as far as this orchestrator has seen since its start. Nothing of it is validated."""
    idle: str = ""
    """Why unfinished sessions do not use it, as far as that is known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeList(Message):
    nodes: tuple[NodeInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainNode(Message):
    """Drains a PNode (``on``), or makes it available again."""

    peer: str
    """Id of the PNode, or a unique prefix of at least four characters."""
    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Draining(Message):
    peer: PeerId
    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class GetStatus(Message):
    mirrored: str = ""
    """``community`` or ``work``: first wait for a moment until the mirror has this part of the store."""
    peer: PeerId = PeerId("")
    """A PNode that wants to know why it is not used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorState(Message):
    url: str
    behind_s: float
    """The mirror has all that the store had so long ago; -1 = it was not complete since the orchestrator's start."""
    problem: str
    copied_bytes: int
    """By this process."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status(Message):
    descriptor: Descriptor
    uptime_s: float
    nodes: int
    sessions_running: int
    sessions: int
    store: str
    resident_bytes: int
    unix_s: float = 0.0
    """The orchestrator's wall clock, so that clients can compare clocks. Nothing is decided by it. 0 = an older orchestrator, which
    does not send it."""
    others: tuple[str, ...] = ()
    """Addresses of the other living orchestrators on its store."""
    community: str = ""
    """Its id; '' = there is none."""
    mirror: tuple[MirrorState, ...] = ()
    """One, if the store has a mirror."""
    idle: str = ""
    """:attr:`NodeInfo.idle` of the PNode that :class:`GetStatus` names."""
    group_idle: str = ""
    """The same for the members of its group."""
