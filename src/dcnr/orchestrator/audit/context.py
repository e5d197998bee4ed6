"""What the parts of a session's audits share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from dcnr.ids import PeerId, SessionId
from dcnr.model.network import Network, Segment
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.pipeline.audit import Wrong
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.pipeline.microbatches import Opens
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.orchestrator.steps.peer_snapshots import PeerSnapshots
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.session.log import SessionState
from dcnr.session.record import Record


class Audited(Protocol):
    """The interface of the session."""

    @property
    def record(self) -> Record:
        """As it was created."""

    @property
    def steps(self) -> StepMachine | None: ...

    @property
    def running(self) -> bool: ...

    def wrong(self, found: Wrong) -> None:
        """Compute the steps again, from a state that the wrong result has not influenced."""

    def keeps(self, step: int) -> bool:
        """Whether the session may have to return to the commit of this step, because of wrong or unchecked results since."""

    def rollback_targets(self) -> list[RestorePoint]:
        """Restore points that PNodes must keep: the newest mark, and those to which corrections in progress return."""

    def use_again_later(self) -> None:
        """The session continues without a PNode for some time only."""

    def settled(self) -> None:
        """An interval is settled, so the session may finish."""

    def advance(self) -> None:
        """A twin has finished a microbatch, so more may be opened."""

    def confirmed(self) -> None:
        """A host and its twin agree about a step, so it may be done."""

    def replaced(self, peer: PeerId) -> None:
        """The session continues without a host or a twin. States that it was asked to keep will not be complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """See the module's docstring."""

    effects: Effects
    auditors: Auditors
    log: SessionLog
    id: SessionId
    written: Network
    """The network as in the file."""
    network: Network
    """As it is trained."""
    record: Callable[[], Record]
    """With later extensions."""
    opens: Opens
    peer_snapshots: PeerSnapshots
    session: Audited

    @property
    def wanted(self) -> bool:
        """Whether hosts are to give receipts."""
        return self.effects.community is not None and not self.log.state.data_parallel

    def segments(self, state: SessionState) -> tuple[Segment, ...]:
        """Those into which a placement divides the network."""
        return self.network.segments({v: str(peer) for v, peer in state.spots().items()})
