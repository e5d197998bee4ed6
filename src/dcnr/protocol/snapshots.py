"""Saving the states of VNodes: as a checkpoint in the store, or as a peer snapshot ("mark") on a replica holder ("guard")."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, SessionId, Sha256, VNodeId
from dcnr.protocol.base import Message, Signed
from dcnr.protocol.references import Neighbour


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotAt(Message):
    """Keep the state after ``step`` and store it. ``step`` is not yet opened. An auditor also stores what enters the step after it. A
    repetition renews the token."""

    session: SessionId
    epoch: Epoch
    step: int
    token: str
    guard: tuple[Neighbour, ...] = ()
    """Another PNode that also keeps the state; empty = it is uploaded to the store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotAnswer(Message):
    session: SessionId
    epoch: Epoch
    step: int
    accepted: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored(Message):
    """The state of a VNode after ``step`` is in the store. Repeated until Committed or Abandoned.

    By an auditor, without ``vnode``: a tensor that has entered ``step`` is in the store."""

    session: SessionId
    instance: Instance
    step: int
    vnode: VNodeId
    sha256: Sha256
    size_bytes: int
    statement: tuple[Signed, ...] = ()
    """In a community: the same, signed (:class:`~dcnr.trust.receipts.StoredStateClaim`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotFailed(Message):
    session: SessionId
    instance: Instance
    step: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Committed(Message):
    """The checkpoint of ``step`` is committed: older snapshots may be deleted."""

    session: SessionId
    epoch: Epoch
    step: int
    manifest: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class Abandoned(Message):
    session: SessionId
    epoch: Epoch
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Guard(Message):
    """Store states of this session for other PNodes, and return them. ``token`` gives access."""

    session: SessionId
    epoch: Epoch
    token: str
    authority: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Marked(Message):
    """The mark of ``step`` is complete: older states that are not in a commit may be deleted."""

    session: SessionId
    epoch: Epoch
    step: int
    keep: tuple[Sha256, ...] = ()
    """States of the mark that this PNode keeps for others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecallStates(Message):
    """Asks PNodes to store states of a session again, if they still have them. The orchestrator passes it on with a ``token``."""

    session: SessionId
    objects: tuple[Sha256, ...]
    token: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recalling(Message):
    pnodes: int
    """How many were asked."""
