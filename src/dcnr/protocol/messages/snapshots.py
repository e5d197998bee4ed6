"""Saving the states of VNodes: as a checkpoint in the store, or as a peer snapshot ("mark") on a replica holder ("guard")."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, SessionId, Sha256, VNodeId
from dcnr.protocol.messages.base import Message, Signed
from dcnr.protocol.messages.references import Neighbour


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotAt(Message):
    """Orders a host to snapshot and upload its states after ``step``, which is not yet opened. An auditor also stores the inputs of the
    next step. A repetition renews the token."""

    session: SessionId
    epoch: Epoch
    step: int
    token: str
    guard: tuple[Neighbour, ...] = ()
    """The replica holder of a peer snapshot; empty = a checkpoint, which is uploaded to the store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotAnswer(Message):
    session: SessionId
    epoch: Epoch
    step: int
    accepted: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored(Message):
    """Reports that a VNode's state after ``step`` is uploaded. Repeated until ``Committed``, ``Marked`` or ``Abandoned``. From an auditor
    and without ``vnode``, it means that an input tensor of ``step`` is in the store."""

    session: SessionId
    instance: Instance
    step: int
    vnode: VNodeId
    sha256: Sha256
    size_bytes: int
    statement: tuple[Signed, ...] = ()
    """Signed form of this report, in a community (:class:`~dcnr.community.trust.receipts.StoredStateClaim`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotFailed(Message):
    session: SessionId
    instance: Instance
    step: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Committed(Message):
    """Announces that the checkpoint of ``step`` is committed, so older snapshots may be deleted."""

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
    """Makes a PNode a replica holder: it stores and serves the session's states for PNodes that present ``token``."""

    session: SessionId
    epoch: Epoch
    token: str
    authority: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Marked(Message):
    """Announces that the peer snapshot of ``step`` is complete, so older states that are not in a commit may be deleted."""

    session: SessionId
    epoch: Epoch
    step: int
    keep: tuple[Sha256, ...] = ()
    """Hashes of the VNode states that the receiving PNode must keep in its snapshot store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecallStates(Message):
    """Asks PNodes to store states of a session again, if they still have them. The orchestrator passes it on with a ``token``."""

    session: SessionId
    objects: tuple[Sha256, ...]
    token: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recalling(Message):
    pnodes: int
    """Number of PNodes that the orchestrator has asked to upload the lost states again."""
