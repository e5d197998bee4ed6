"""The interface between a session and its two training strategies: pipeline-parallel (:mod:`dcnr.orchestrator.pipeline.strategy`) and
data-parallel (:mod:`dcnr.orchestrator.data_parallel.strategy`)."""

# A hook with an empty body concerns only one of the strategies.
# ruff: noqa: B027

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import ClassVar

from dcnr.community.membership.roster import Node
from dcnr.ids import PeerId
from dcnr.orchestrator.session.takeover import Adoption, HostProgress
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m


class Strategy(ABC):
    """A way to compute the training steps of a session. Placement, checkpoints, rollbacks and takeovers are common to all strategies."""

    exclusive: ClassVar[bool] = False
    """Whether a PNode can host only one session of this strategy at a time."""
    uses_groups: ClassVar[bool] = False
    """Whether this training strategy uses all machines of a group, not only the group's leader."""
    long_steps: ClassVar[bool] = False
    """Whether one step of this training strategy may take longer than a session is allowed to pause for a move to other PNodes."""
    transient_failures: ClassVar[tuple[str, ...]] = ()
    """Causes of ``TaskFailed`` that lead to a rollback without counting as a failure of the step."""

    # --- called on every strategy, because each new placement may switch to another one -----------------------

    @abstractmethod
    def begin(self) -> None:
        """Discard the strategy's work in progress, because a new placement of the session is in the log."""

    def release(self) -> None:
        """Release the PNodes that work for the session without being hosts (contributors): it waits, has ended, or uses another strategy."""

    @abstractmethod
    def leave(self) -> None:
        """Forget the strategy's work in progress, because the session has ended or another orchestrator owns it."""

    def peer_lost(self, peer: PeerId) -> None:
        """Handle the loss of any PNode, before the session decides whether it must roll back."""

    def link_up(self, peer: PeerId) -> None:
        """Resend to any PNode the messages that its previous link may have lost."""

    def keeps(self, step: int) -> bool:
        """Whether the checkpoint of ``step`` must be kept, because later results have not been audited."""
        return False

    def blames_unaudited(self, step: int) -> bool:
        """If unaudited results may have made ``step`` non-finite, roll back to recompute them. Returns whether it does so."""
        return False

    # --- called on the current strategy: steps ---------------------------------------------------------------

    @abstractmethod
    def ticket(self, common: m.Tickets) -> m.Tickets:
        """Complete a host's ticket with the fields of this strategy."""

    @abstractmethod
    def advance(self) -> None:
        """Start all training work (steps, microbatches) that can start now."""

    @abstractmethod
    def handle(self, peer: PeerId, message: m.Message) -> None:
        """Handle a PNode's message that is specific to this training strategy, and ignore those of the other strategy."""

    @abstractmethod
    def intercepts(self, peer: PeerId, report: m.Message) -> bool:
        """Give audits and failover the first look at a host's report. Returns whether they have consumed it, so that it is not recorded."""

    def record(self, steps: StepMachine, peer: PeerId, report: m.Message) -> None:
        """Enter a host's progress report (microbatch done, loss, gradient norms, weights updated) into the step tracker ``steps``."""

    @property
    @abstractmethod
    def completes_non_finite(self) -> bool:
        """Whether hosts complete a step whose gradients are not finite."""

    def is_confirmed(self, step: int) -> bool:
        """Whether all redundant computations of a step agree."""
        return True

    def count_flops(self) -> None:
        """Add the FLOPs of one finished step to each host's total in the orchestrator's roster."""

    # --- called on the current strategy: PNodes --------------------------------------------------------------

    @abstractmethod
    def fail_over(self, peer: PeerId, reason: str) -> bool:
        """Handle the loss of a host or of its standby (twin or second updater). Returns ``False`` if the caller must roll the session back."""

    @abstractmethod
    def heartbeat(self, peer: PeerId) -> None:
        """Check for hosts and standbys that leave or lag, after a heartbeat of ``peer``."""

    @abstractmethod
    def improve_placement(self) -> None:
        """Start a move if it is worth its pause: a pipeline to a faster placement, a data-parallel session to one with a second updater."""

    def repeat_to(self, host: PeerId) -> None:
        """Resend to a host of the running session the step commands that its previous link may have lost."""

    @abstractmethod
    def was_replaced(self, peer: PeerId) -> bool:
        """Whether a PNode has been dropped from the current placement by a failover, although it may still hold a ticket for it."""

    def invite(self, peer: PeerId) -> None:
        """Invite a PNode that has become usable to be a contributor of the session. A pipeline has none."""

    def missing_bytes(self, peer: PeerId) -> int:
        """The memory for lack of which a PNode has refused to contribute to the session; 0 = it has not."""
        return 0

    def uses(self, peer: PeerId) -> bool:
        """Whether a PNode was invited to be a contributor of the session."""
        return False

    def describe(self, peer: PeerId) -> m.ContributorState | None:
        """The status of a PNode as a contributor, for users. ``None`` = the strategy has no contributors, or the PNode is gone."""
        return None

    def computes(self, peer: PeerId) -> bool:
        """Whether a PNode has accepted to be a contributor of the session."""
        return False

    @abstractmethod
    def why_unused(self, peer: PeerId, node: Node) -> str:
        """The reason why a PNode outside the placement does not compute, for its volunteer; '' = it does."""

    # --- called on the current strategy: takeover ------------------------------------------------------------

    @abstractmethod
    async def take_over(self) -> Adoption | None:
        """Ask the hosts to accept this orchestrator as their owner. Returns their answers; ``None`` = too few have accepted."""

    @abstractmethod
    def progress(self, adoption: Adoption, steps: StepMachine) -> HostProgress | None:
        """The training progress that a new owner reconstructs from the hosts' answers. ``None`` = it has gaps, so the session rolls back."""

    @abstractmethod
    def resume(self, adoption: Adoption, done_step: int) -> None:
        """Continue training after a takeover, once the hosts' reports have been replayed."""
