"""Pipeline-parallel training: each host computes a stage of the model, and a window of microbatches is in flight across the stages.

The orchestrator opens microbatches, collects losses and gradient norms, and sends the global clipping factor. Activations and gradients
travel directly between the hosts (:mod:`dcnr.pnode.pipeline`).
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from dcnr.base.sizes import mb
from dcnr.community.membership.roster import Node
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.findings import TRAINING_FLOPS
from dcnr.orchestrator.audit.pipeline.twins import Twins
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.pipeline.rebalancing import Rebalancing
from dcnr.orchestrator.placement.problem import offer_for
from dcnr.orchestrator.session.eligibility import EXCLUDED, other_system
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.moves import Moves
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.session.strategy import Strategy
from dcnr.orchestrator.session.takeover import Adoption, HostProgress, Takeover
from dcnr.orchestrator.steps.microbatches import OpenMicrobatches
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m


class PipelineParallel(Strategy):
    """The pipeline-parallel training strategy, optionally with a twin for each stage."""

    def __init__(
        self,
        session: Session,
        placing: Placing,
        moves: Moves,
        failures: Failures,
        reports: Reports,
        microbatches: OpenMicrobatches,
        twins: Twins,
    ) -> None:
        self._session, self._placing, self._failures, self._reports = session, placing, failures, reports
        self._microbatches, self._twins = microbatches, twins
        self._rebalancing = Rebalancing(session, moves)
        self._flops: tuple[int, Counter[PeerId]] = 0, Counter()
        """Cache of each PNode's FLOPs per step, with the log index for which it holds."""

    def begin(self) -> None:
        self._microbatches.clear()
        if self._session.phase is not Phase.ADOPTING:  # Twins have been sending receipts since the takeover began.
            self._twins.begin(self._session.state.base.step)

    def leave(self) -> None:
        self._microbatches.clear()

    def ticket(self, common: m.Tickets) -> m.Tickets:
        return replace(common, receipts=self._session.audits.wanted)

    # --- steps ----------------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Start microbatches in the pipeline until the maximum number is in flight."""
        session, steps = self._session, self._session.steps
        waits = self._twins.waits() or self._failures.waits()
        while steps is not None and session.running and steps.may_open() and not waits:
            if steps.starts_step and not session.may_begin(steps.next_step):
                return
            self._open(steps, *steps.open())

    def _open(self, steps: StepMachine, step: int, microbatch: int) -> None:
        self._microbatches.keep_only(steps.still_open())
        self._microbatches.open(self._session.state, step, microbatch, done_step=steps.closed_step)

    def handle(self, peer: PeerId, message: m.Message) -> None:
        session = self._session
        match message:
            case m.TaskAnswer() if message.instance == session.state.instance:
                self._microbatches.answered(peer, message)
            case m.Receipt() if peer in session.participants():
                if (claim := session.audits.receipt(peer, message)) is not None:
                    self._twins.receipt(peer, message.step, claim)

    def intercepts(self, peer: PeerId, report: m.Message) -> bool:
        return self._session.audits.report(peer, report) or self._twins.report(peer, report)

    def record(self, steps: StepMachine, peer: PeerId, report: m.Message) -> None:
        session = self._session
        match report:
            case m.Done():
                if steps.host(report.segment) == peer:
                    steps.squares(report.step, report.microbatch, ((v.name, v.value) for v in report.squares))
                    steps.done(report.segment, report.step, report.microbatch, report.forward_s, report.backward_s)
                return
            case m.Loss():
                if session.has(peer, report.vnode):
                    steps.loss(report.vnode, report.step, report.microbatch, report.loss)
            case m.StepSummaries():
                for summary in report.summaries:
                    if session.has(peer, summary.vnode):
                        steps.summary(report.step, summary.vnode, summary.grad_sq, summary.finite)
                if (scale := steps.close(report.step)) is not None:
                    session.audits.closed(report.step, scale, steps.norms(report.step))
                    for host in sorted(session.participants()):
                        self._send_close(host, report.step, scale)
            case m.Updated():
                for vnode in report.vnodes:
                    if session.has(peer, vnode):
                        steps.updated(report.step, vnode, vnode not in report.not_finite)
                steps.metrics(report.step, ((v.name, v.value) for v in report.metrics))
            case _:
                raise AssertionError(f"not a report: {type(report).__name__}")
        self._failures.check_finite(report.step)

    def _send_close(self, peer: PeerId, step: int, scale: float) -> None:
        """Send a host the clipping factor with which it takes the optimizer step."""
        session, state = self._session, self._session.state
        close = m.StepClose(session=session.id, epoch=state.epoch, instance=state.instance, step=step, grad_scale=scale)
        session.effects.send(peer, close)

    @property
    def completes_non_finite(self) -> bool:
        return self._session.audits.wanted

    def is_confirmed(self, step: int) -> bool:
        return self._twins.agree_on(step)

    def count_flops(self) -> None:
        session, state = self._session, self._session.state
        if self._flops[0] != state.last:
            self._flops = state.last, Counter()
            for vnode, spot in state.placement.items():
                flops = TRAINING_FLOPS * session.recipe.batch_size * session.model.vnodes[vnode].flops_per_row
                self._flops[1].update({each.peer: flops for each in (spot, state.twins.get(spot.peer, spot))})
        for peer, flops in self._flops[1].items():
            session.effects.nodes.count(peer, session.id, flops)

    # --- PNodes ---------------------------------------------------------------------------------------------

    def fail_over(self, peer: PeerId, reason: str) -> bool:
        if self._twins.lost(peer):
            return True
        if is_twin := peer in self._twins.peers():
            self._placing.roll_back()  # The placement has not started yet.
        return is_twin

    def heartbeat(self, peer: PeerId) -> None:
        self._twins.release_leaving()

    def improve_placement(self) -> None:
        self._rebalancing.start()

    def repeat_to(self, host: PeerId) -> None:
        if (steps := self._session.steps) is None:
            return
        for step, scale in steps.closed():
            self._send_close(host, step, scale)
        self._microbatches.keep_only(steps.still_open())
        self._microbatches.repeat_to(host)

    def was_replaced(self, peer: PeerId) -> bool:
        return peer in self._session.hosting.replaced

    def why_unused(self, peer: PeerId, node: Node) -> str:
        if peer in self._session.avoided:
            return EXCLUDED
        classes = {spot.numeric_class for spot in self._session.state.placement.values()}
        if offer_for(self._session.model, node.capabilities).numeric_class not in classes:
            other_class = "its bits would differ, because it has another numeric class than the session"
            return other_system(self._session, node.capabilities) or other_class
        typical_bytes = self._placing.typical_unit_bytes
        if node.capabilities.memory_bytes < typical_bytes:
            return f"it has less memory than the {mb(typical_bytes)} that a typical layer of the model needs"
        return "the session is a pipeline that has enough machines, or needs one with more memory"

    # --- takeover -------------------------------------------------------------------------------------------

    async def take_over(self) -> Adoption | None:
        session = self._session
        self._twins.begin(session.state.base.step)
        session.takeover = takeover = Takeover(session.log, session.access, session.participants())
        return takeover.adoption if await takeover.accepted(session.flows) else None

    def progress(self, adoption: Adoption, steps: StepMachine) -> HostProgress | None:
        return stage_progress(adoption, steps, self._session.state.furthest().step)

    def resume(self, adoption: Adoption, done_step: int) -> None:
        session, steps = self._session, self._session.steps
        self._twins.resume_from(done_step)
        self._reports.finish_steps()
        if session.running and steps is not None:
            for key in steps.still_open():
                self._open(steps, *key)  # Hosts that have it already will recognize it.
            session.finish_if_done()
            self.advance()


def stage_progress(adoption: Adoption, steps: StepMachine, committed_step: int) -> HostProgress | None:
    """The training progress that a new owner reconstructs from the pipeline stages' answers. ``None`` = weights or a loss are missing."""
    answers = adoption.answers.values()
    done = max(committed_step, max(a.kept_from for a in answers) - 1)
    if any(version < done for a in answers for _, version in a.versions):
        return None
    reported = [message for _, message in adoption.reports if isinstance(message, m.Loss)]
    losses = {step: steps.loss_of(step, reported) for step in range(committed_step + 1, done + 1)}
    known = {step: loss for step, loss in losses.items() if loss is not None}
    if len(known) < len(losses):
        return None
    return HostProgress(
        done_step=done,
        last_opened=max((key for a in answers for key in a.open_microbatches if key[0] > done), default=None),
        losses=known,
        scales={step: scale for a in answers for step, scale in a.scales},
    )
