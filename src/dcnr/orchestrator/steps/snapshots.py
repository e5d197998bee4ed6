"""The part that checkpoints and peer snapshots share: all hosts copy their states after the same step, and upload them to the store
(:mod:`dcnr.orchestrator.steps.checkpoints`) or to one other PNode each (:mod:`dcnr.orchestrator.steps.peer_snapshots`)."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from dcnr.ids import PeerId, VNodeId
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.community.access import SessionAccess
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.commits import Commits
from dcnr.orchestrator.steps.evaluation_schedule import EvaluationSchedule
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session import events
from dcnr.protocol.session.checkpoint import StoredState


class SnapshotOwner(Protocol):
    """The interface of the session whose states are copied."""

    steps: StepMachine | None
    access: SessionAccess

    @property
    def recipe(self) -> Recipe:
        """The recipe in the session's record, with the steps that were added later."""

    @property
    def running(self) -> bool: ...

    @property
    def active(self) -> bool: ...

    @property
    def long_steps(self) -> bool: ...

    def hosts(self) -> Mapping[PeerId, object]: ...

    def emit(self, event: events.SessionEvent) -> None: ...

    def advance(self) -> None:
        """Resumes opening microbatches, because nothing waits for a snapshot any more."""

    @property
    def evaluations(self) -> EvaluationSchedule: ...

    def place_if_needed(self) -> None:
        """Places the session again if that had to wait for a checkpoint or peer snapshot: after the loss of a host, or for a move."""

    def finish_if_done(self) -> None: ...


@dataclass(slots=True, kw_only=True)
class PendingSnapshot:
    step: int
    waiting: set[PeerId]
    """Hosts that have not acknowledged ``SnapshotAt``."""
    states: dict[VNodeId, StoredState] = field(default_factory=dict)
    """The states that have been uploaded so far."""
    done_at: Instant = Instant(math.inf)
    """When the snapshot's step was done; infinite until then."""


class Snapshots[S: PendingSnapshot](ABC):
    """Takes snapshots for one destination, one at a time. A snapshot is complete when its step is done and all ``vnodes`` are stored."""

    def __init__(self, *, log: SessionLog, commits: Commits, owner: SnapshotOwner, vnodes: Collection[VNodeId]) -> None:
        self.wanted = False
        """Whether a move or a suspension has asked for a snapshot after the next step, with training paused after that step."""
        self._log, self._effects, self._id = log, log.effects, log.id
        self._commits = commits
        self._owner = owner
        self._vnodes = vnodes
        self._current: S | None = None
        self._hold = 0
        """Step after which training pauses, because a move or a suspension needs its snapshot; 0 = none."""

    @property
    def step_in_flight(self) -> int:
        """Step of the snapshot in progress; 0 = there is none."""
        return self._current.step if self._current is not None else 0

    # --- opening steps --------------------------------------------------------------------------------------

    def gate(self, step: int) -> bool:
        """Whether the owner may start ``step`` now. If a snapshot is to follow the step, every host must have acknowledged that first."""
        if self._current is not None and self._current.step == step:
            return not self._current.waiting
        if self._hold and self._is_taken(self._hold):
            return False
        self._hold = 0  # Its snapshot was abandoned.
        return self._gate(step)

    @abstractmethod
    def _gate(self, step: int) -> bool:
        """Begins a snapshot for a step that has none yet, if one is due. Returns whether the owner may start the step now."""

    def _is_taken(self, step: int) -> bool:
        """Whether a step's snapshot is in progress or committed."""
        return step in (self.step_in_flight, self._log.state.newest().step)

    def held(self) -> bool:
        """Whether the snapshot that a move or a suspension has asked for is complete, with training paused after its step."""
        return self.wanted and self._hold > 0 and self._is_complete(self._hold)

    def _is_complete(self, step: int) -> bool:
        return self._log.state.newest().step == step

    # --- the snapshot in progress ---------------------------------------------------------------------------

    def _begin(self, snapshot: S) -> None:
        self._current = snapshot
        for peer in sorted(snapshot.waiting):
            self._request(peer, snapshot)

    def _request(self, peer: PeerId, snapshot: S) -> None:
        token, holder = self._destination(peer, snapshot)
        epoch = self._log.state.epoch
        self._effects.send(
            peer, m.SnapshotAt(session=self._id, epoch=epoch, step=snapshot.step, token=token, guard=holder)
        )

    @abstractmethod
    def _destination(self, peer: PeerId, snapshot: S) -> tuple[str, tuple[m.Neighbour, ...]]:
        """The upload token for a host, and its replica holder; none = the host uploads to the store."""

    def repeat_to(self, peer: PeerId) -> None:
        """Resends to a reconnected host the snapshot request that its old link may have lost."""
        if self._current is not None and peer in self._current.waiting:
            self._request(peer, self._current)

    def answered(self, peer: PeerId, answer: m.SnapshotAnswer) -> bool:
        """Handles a host's acceptance or refusal of a snapshot request. Returns whether it is about the snapshot in progress."""
        current = self._current
        if current is None or current.step != answer.step or answer.epoch != self._log.state.epoch:
            return False
        if answer.accepted:
            current.waiting.discard(peer)
            self._owner.advance()
        else:
            self._abandon(f"{peer}: {answer.reason}")
        return True

    def failed(self, peer: PeerId, message: m.SnapshotFailed) -> bool:
        """A host could not store a state. Returns whether that belongs to the snapshot in progress."""
        current = self._current
        if current is None or current.step != message.step or message.instance != self._log.state.instance:
            return False
        self._failed(peer, message.reason)
        return True

    def _failed(self, peer: PeerId, reason: str) -> None:
        self._abandon(reason)

    @abstractmethod
    def _abandon(self, reason: str) -> None:
        """Give up the snapshot in progress, and continue the session."""

    def _send_abandoned(self, peer: PeerId, step: int) -> None:
        self._effects.send(peer, m.Abandoned(session=self._id, epoch=self._log.state.epoch, step=step))

    def _is_current(self, message: m.Stored) -> bool:
        """Whether a stored state belongs to the current placement of an active session."""
        return message.instance == self._log.state.instance and self._owner.active

    def _add(self, snapshot: S, message: m.Stored) -> None:
        """Adds an uploaded state to a snapshot, which may complete it."""
        snapshot.states[message.vnode] = StoredState(
            sha256=message.sha256,
            size_bytes=message.size_bytes,
            version=self._commits.version(message.vnode, message.step),
            instance=message.instance,
        )
        self.step_done()

    def step_done(self) -> None:
        """Completes the snapshot in progress if its step is done and all states are uploaded. Called after each step and upload."""
        current, steps = self._current, self._owner.steps
        if current is None or steps is None or steps.done_step < current.step or not self._owner.running:
            return
        current.done_at = min(current.done_at, self._effects.now)
        if all(v in current.states for v in self._vnodes):
            self._complete(current)

    @abstractmethod
    def _complete(self, snapshot: S) -> None:
        """Called when the snapshot's step is done and all its states are stored."""
