"""The dependencies that the parts of a session's audits share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from dcnr.ids import PeerId, SessionId
from dcnr.model.model import Model, Segment
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.pipeline.audit import audit_window
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.community.access import SessionAccess
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.orchestrator.steps.microbatches import OpenMicrobatches
from dcnr.orchestrator.steps.peer_snapshots import PeerSnapshots
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol.session.log import SessionState
from dcnr.protocol.session.memory import hosted_bytes
from dcnr.protocol.session.record import Record


class AuditedSession(Protocol):
    """The interface through which audits act on their session."""

    @property
    def record(self) -> Record:
        """The session's record as it was created, without later extensions."""

    @property
    def steps(self) -> StepMachine | None: ...

    @property
    def running(self) -> bool: ...

    def roll_back(self, fault: WrongResult) -> None:
        """Rolls the session back to a state that the wrong result has not influenced."""

    def log_verdict(self, fault: WrongResult) -> WrongResult:
        """The first half of :meth:`roll_back`: logs the verdict, and returns it with its rollback target."""

    def carry_out(self, fault: WrongResult) -> None:
        """The second half of :meth:`roll_back`, for a result of :meth:`log_verdict`."""

    def after_verdicts(self, consequence: Callable[[], None]) -> None:
        """Defers a quarantine or distrust until all verdicts are logged. Otherwise a crash could remove a liar and keep its steps."""

    def keeps(self, step: int) -> bool:
        """Whether the checkpoint of this step must be kept, because wrong or unaudited results since may force a rollback to it."""

    def rollback_targets(self) -> list[RestorePoint]:
        """States that PNodes must keep for rollbacks: the newest peer snapshot, and those to which pending wrong results lead back."""

    def readmit_later(self) -> None:
        """Makes the exclusion of a PNode from the session temporary."""

    def settled(self) -> None:
        """Called when the audits of a range of steps are over, so the session may finish."""

    def advance(self) -> None:
        """Called when a twin has finished a microbatch, so the owner may start more microbatches."""

    def confirmed(self) -> None:
        """Called when a host and its twin have signed the same results for a step, so the owner may count the step as done."""

    def replaced(self, peer: PeerId) -> None:
        """Called when a host or a twin is dropped. Snapshots that it was asked to take will not be complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditContext:
    """The session-wide objects that every part of a session's audits needs."""

    effects: Effects
    auditors: Auditors
    log: SessionLog
    id: SessionId
    written: Model
    """The model as written, before rewrites."""
    model: Model
    """The model as it is trained, after rewrites."""
    record: Callable[[], Record]
    """Returns the session's record, with later extensions."""
    microbatches: OpenMicrobatches
    peer_snapshots: PeerSnapshots
    excluded: set[PeerId]
    """PNodes that the session does not use, because of wrong results, contradictions or repeated failures. Audits add to the set."""
    access: SessionAccess
    session: AuditedSession

    @property
    def wanted(self) -> bool:
        """Whether hosts must sign receipts: only in pipeline-parallel training in a community."""
        return self.effects.community is not None and not self.log.state.data_parallel

    def auditor_bytes(self, state: SessionState, host: PeerId) -> int:
        """The memory that an auditor needs to recompute the stage of ``host`` in the placement of ``state``."""
        recipe, vnodes = self.record().recipe, [vnode for vnode, peer in state.spots().items() if peer == host]
        return hosted_bytes(self.model, recipe, vnodes, recipe.rows, audit_window(state), training=True)

    def segments(self, state: SessionState) -> tuple[Segment, ...]:
        """The segments into which the placement of ``state`` divides the model."""
        return self.model.segments({v: str(peer) for v, peer in state.spots().items()})
