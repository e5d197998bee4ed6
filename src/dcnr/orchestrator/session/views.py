"""Narrow interfaces to a session, for the parts of its owner that may not change its phase or write to its log."""

from __future__ import annotations

from typing import Protocol

from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.community.access import SessionAccess
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.steps.batches import Batches
from dcnr.orchestrator.steps.checkpoints import Checkpoints
from dcnr.orchestrator.steps.commits import Commits
from dcnr.orchestrator.steps.peer_snapshots import PeerSnapshots
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol.session.log import SessionState
from dcnr.protocol.session.record import Record


class SessionView(Protocol):
    """The model, recipe and logged state of a session. :class:`~dcnr.orchestrator.session.session.Session` documents the members."""

    effects: Effects
    id: SessionId
    record: Record
    written: Model
    model: Model
    node_types: frozenset[str]
    batches: Batches
    commits: Commits
    excluded: set[PeerId]
    access: SessionAccess
    taken_over: bool

    @property
    def avoided(self) -> set[PeerId]: ...

    @property
    def state(self) -> SessionState: ...

    @property
    def recipe(self) -> Recipe: ...

    def extended(self) -> Record: ...


class TrainingView(SessionView, Protocol):
    """A :class:`SessionView` with the progress of training: the session's steps and snapshots."""

    steps: StepMachine | None
    checkpoints: Checkpoints
    peer_snapshots: PeerSnapshots

    @property
    def running(self) -> bool: ...

    def hosts(self) -> dict[PeerId, Incarnation]: ...

    def done_step(self) -> int: ...
