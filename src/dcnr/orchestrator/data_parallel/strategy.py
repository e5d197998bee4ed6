"""Data-parallel training: any number of contributors compute the microbatches of a step, each on a whole copy of the model.

Gradients are quantized to integers, so their sum does not depend on who computed what. Contributors are therefore not in the log: they may
join, leave and straggle without a rollback. The placement names only the updaters, which apply the optimizer and publish the next weights.
:mod:`dcnr.orchestrator.data_parallel.step` has the course of one step.
"""

from __future__ import annotations

import math
from dataclasses import replace

from dcnr.community.membership.roster import Node
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.orchestrator.data_parallel.churn import Churn
from dcnr.orchestrator.data_parallel.collectives import Collectives
from dcnr.orchestrator.data_parallel.contributors import (
    Contributor,
    class_of,
    invitation,
    is_well_formed,
    obstacle,
    updaters_class,
    withdraw,
)
from dcnr.orchestrator.data_parallel.load_balancing import microbatch_gflops
from dcnr.orchestrator.data_parallel.recruiting import UpdaterRecruiting
from dcnr.orchestrator.data_parallel.step import DataParallelStep, StepContext
from dcnr.orchestrator.data_parallel.updaters import UpdaterFailover, updater_progress
from dcnr.orchestrator.data_parallel.weight_updates import WeightUpdates
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.moves import Moves
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.session.strategy import Strategy
from dcnr.orchestrator.session.takeover import Adoption, HostProgress, Takeover
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant


class DataParallel(Strategy):
    """The data-parallel training strategy: keeps the set of contributors, and begins each step when its weights are published."""

    exclusive = uses_groups = long_steps = True
    # The loss of a group machine or a hanging worker process says nothing about the step.
    transient_failures = ("member", "hang")

    def __init__(
        self,
        session: Session,
        placing: Placing,
        moves: Moves,
        failures: Failures,
        reports: Reports,
        trust: ContributorTrust,
    ) -> None:
        self._session, self._placing, self._failures, self._reports = session, placing, failures, reports
        self._trust = trust
        self._contributors: dict[PeerId, Contributor] = {}
        self._former: dict[PeerId, Contributor] = {}
        """Contributors that were released for a new placement and are still connected. They come back with their measured speeds."""
        self._churn = Churn(session.effects.now)
        self._collectives = Collectives(session, self.uses, self.advance)
        self._updates = WeightUpdates(session, self._collectives, failures, self._published)
        self._failover = UpdaterFailover(session, placing, self._lagging_updater, self._updater_replaced)
        self._recruiting = UpdaterRecruiting(session, moves, self.computes, self._failover.lost)
        self._steps: list[DataParallelStep] = []
        """The data-parallel training steps in progress, oldest first. There are up to two with ``--delay 1``."""
        self._expire_orders_at = Instant(0.0)

    @property
    def _running(self) -> bool:
        return self._session.running and self._session.strategy is self

    # --- placements -----------------------------------------------------------------------------------------

    def begin(self) -> None:
        if self._session.strategy is self:
            self._session.batches.measure_examples(self._session.effects)
        self._discard_steps()
        self._trust.begin()
        self._collectives.send()
        for contributor in self._contributors.values():
            contributor.ready, contributor.inherited = False, ()
        self._failover.begin()
        self._recruiting.begin()

    def release(self) -> None:
        for peer in sorted(self._contributors.keys() - self._session.participants()):
            withdraw(self._session, peer)
        self.leave()

    def leave(self) -> None:
        self._discard_steps()
        self._former, self._contributors = self._former | self._contributors, {}
        self._trust.leave()

    def _discard_steps(self) -> None:
        self._end_steps(math.inf, None)
        self._collectives.begin()
        self._updates = WeightUpdates(self._session, self._collectives, self._failures, self._published)

    def ticket(self, common: m.Tickets) -> m.Tickets:
        return replace(
            common,
            contributed=True,
            shelf_token=self._session.peer_snapshots.token,
            numeric_class=updaters_class(self._session),
        )

    # --- steps ----------------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Begin the steps whose weights are published, and let the open ones react to what has changed."""
        session, steps, updates = self._session, self._session.steps, self._updates
        if steps is None or not self._running:
            return
        if updates.versions.step < 0:
            if not updates.busy:
                updates.request(steps.done_step)
                for peer in list(session.effects.nodes):
                    self.invite(peer)
            return
        while self._may_begin(steps):
            self._dismiss_excluded()
            context = StepContext(
                session,
                self._contributors,
                self._collectives,
                updates,
                self._trust,
                self._failures,
                self._reports,
                self._churn,
            )
            self._churn.observe(session.effects.now, len(self._contributors))
            self._steps = [*self._steps, DataParallelStep(context, steps, next(iter(self._steps), None))]
        if session.effects.reached(self._expire_orders_at):
            self._expire_orders_at = Instant(session.effects.awake + session.effects.limits.contribution_interval_s)
            self._collectives.orders.give_up()
        for step in self._steps:
            step.advance()
        self._collectives.send()

    def _may_begin(self, steps: StepMachine) -> bool:
        session, step = self._session, steps.next_step
        published = self._updates.versions.step == steps.done_step >= step - 1 - session.recipe.delay
        return published and session.running and step <= session.recipe.steps and session.may_begin(step)

    def _end_steps(self, last: float, published: m.Published | None) -> None:
        """End the open steps up to ``last``. ``published`` is their result; ``None`` = their sums were not used."""
        ended, self._steps = [s for s in self._steps if s.step <= last], [s for s in self._steps if s.step > last]
        for step in ended:
            step.end(published)

    def _published(self, message: m.Published, requested: bool) -> None:
        """End the step whose weights all updaters have published. ``requested`` is false if a previous owner had ordered the update."""
        session, steps = self._session, self._session.steps
        session.hosting.unloaded.clear()  # All updaters have these weights, so neither needs the other one's states any more.
        if steps is None or message.step <= steps.done_step:
            return  # The weights of the base.
        self._end_steps(message.step, message if requested else None)
        if requested:
            return
        if message.not_finite:
            self._failures.inherited(message)
            self._placing.roll_back()
            return
        steps.skip_to(message.step)
        session.step_done(message.step, message.loss, message.grad_scale, {v.name: v.value for v in message.metrics})
        session.recovery.step_done(message.step)
        self._reports.finish_steps()

    @property
    def completes_non_finite(self) -> bool:
        return True

    def keeps(self, step: int) -> bool:
        return self._trust.keeps(step, self._contributors)

    def blames_unaudited(self, step: int) -> bool:
        return self._trust.not_finite(step)

    # --- messages -------------------------------------------------------------------------------------------

    def handle(self, peer: PeerId, message: m.Message) -> None:
        session = self._session
        match message:
            case m.Contribution() if (message.epoch, message.instance) == (session.epoch, session.state.instance):
                if session.running and peer in self._contributors:
                    self._contribution(peer, message)
                    self.advance()
            case m.Exchanged() if message.epoch == session.epoch and session.running:
                self._collectives.orders.handle(peer, message)
                self.advance()
            case m.Published() if message.instance == session.state.instance and peer in session.participants():
                if session.takeover is not None:
                    session.takeover.report(peer, message)
                else:
                    self._updater_published(peer, message)

    def _updater_published(self, peer: PeerId, message: m.Published) -> None:
        if self._session.running:
            self._updates.handle(peer, message)
            self.advance()

    def _contribution(self, peer: PeerId, message: m.Contribution) -> None:
        contributor, recipe = self._contributors[peer], self._session.recipe
        contributor.refusal, contributor.missing_bytes = message.refusal, message.missing_bytes
        if not message.refusal and not is_well_formed(message, recipe):
            self._trust.doubt(peer)
            contributor.refusal = "its report is malformed"
        if contributor.refusal:
            self._refused(peer, contributor)
            return
        contributor.ready, contributor.version = True, message.version
        contributor.throughput.threads = min(max(message.threads, 1), recipe.microbatches)
        lanes = min(message.gpu_lanes, recipe.microbatches) if self._trust.may_use_gpu(peer) else 0
        contributor.report_gpu(lanes, message.gpu_failure or self._trust.gpu_failure(peer))
        contributor.inherited = tuple(each for each in message.steps if each.number == 0)
        for step in self._steps:
            step.handle(peer, message)

    def _refused(self, peer: PeerId, contributor: Contributor) -> None:
        """Go on without a PNode that has refused to contribute, and invite it again later."""
        effects = self._session.effects
        effects.emit("contribution_refused", self._session.id, {"peer": peer, "reason": contributor.refusal})
        self._reassign(peer)

        def retry() -> None:
            contributor.retry_scheduled = False
            if self._contributors.get(peer) is contributor and contributor.refusal:
                self.invite(peer)

        if not contributor.retry_scheduled:
            contributor.retry_scheduled = True
            effects.after(effects.limits.recover_wait_s, retry, self._session.id)

    def intercepts(self, peer: PeerId, report: m.Message) -> bool:
        # If the cause of an updater's failure is in the session, the other updater fails too.
        failed = isinstance(report, m.TaskFailed) and self._failover.give_up(peer, report.reason)
        return failed or isinstance(report, m.Published)  # Those of a takeover are handled by :meth:`resume`.

    # --- contributors ---------------------------------------------------------------------------------------

    def invite(self, peer: PeerId) -> None:
        session, node = self._session, self._session.effects.nodes.usable(peer)
        if node is not None and self._running and not obstacle(session, peer, node):
            former = self._former.pop(peer, Contributor())
            new = Contributor(throughput=former.throughput, last_gpu=former.last_gpu)
            contributor = self._contributors.setdefault(peer, new)
            contributor.numeric_class = numeric_class = class_of(session, node, contributor.numeric_class)
            contributor.throughput.gflops = microbatch_gflops(session.model, node.capabilities, numeric_class)
            session.effects.send(peer, invitation(session, peer, numeric_class))

    def missing_bytes(self, peer: PeerId) -> int:
        return self._contributors[peer].missing_bytes if self.uses(peer) else 0

    def uses(self, peer: PeerId) -> bool:
        return peer in self._contributors

    def computes(self, peer: PeerId) -> bool:
        return peer in self._contributors and self._contributors[peer].computes

    def peer_lost(self, peer: PeerId) -> None:
        self._former.pop(peer, None)
        if self._contributors.pop(peer, None) is not None:
            self._churn.observe(self._session.effects.now, len(self._contributors) + 1, lost=1)
            self._reassign(peer)
            self.advance()

    def _reassign(self, peer: PeerId) -> None:
        """Give a PNode's undelivered microbatches and its transfers to others. No step is recomputed."""
        self._collectives.broadcast.lost(peer)
        for step in self._steps:
            step.lost(peer)
        self._collectives.orders.give_up(peer)

    def _dismiss_excluded(self) -> None:
        """Withdraw the session from contributors that it has excluded or that are quarantined, except updaters."""
        session = self._session
        for peer in list(self._contributors):
            node = session.effects.nodes.get(peer)
            excluded = peer in session.avoided or (node is not None and node.quarantine)
            if excluded and peer not in session.state.updaters:
                del self._contributors[peer]
                self._reassign(peer)
                withdraw(session, peer)

    def link_up(self, peer: PeerId) -> None:
        self._updates.repeat_to(peer)
        for step in self._steps:
            step.repeat_to(peer)
        self.invite(peer)
        self._collectives.orders.repeat(peer)
        self._collectives.send()

    def why_unused(self, peer: PeerId, node: Node) -> str:
        contributor = self._contributors.get(peer)
        return obstacle(self._session, peer, node) if contributor is None else contributor.refusal

    def describe(self, peer: PeerId) -> m.ContributorState | None:
        session, node, updaters = self._session, self._session.effects.nodes.usable(peer), self._session.state.updaters
        if node is None:
            return None
        if self.computes(peer):
            steps = [step for step in self._steps if step.computes(peer)] or self._steps[-1:]
            text = steps[0].describe(peer) if steps else "it waits for the next step"
            if (contributor := self._contributors[peer]).gpu_failure:
                text += f"; its CPU has taken over from its GPU: {contributor.gpu_failure}"
            elif contributor.gpu is not None:
                text += "; it computes on its GPU"
            if any(serving.open and not serving.is_auditor for serving in node.servings):
                text += "; it also answers inference requests, which come first"
        else:
            invited = "it gets the base model" if session.model.frozen else "it has not answered yet"
            text = self.why_unused(peer, node) or (invited if self.uses(peer) else "it was not asked yet")
        if peer in updaters:
            other = self._failover.other(peer)
            text = f"it updates the weights {f'as PNode {other[:8]} does' if other else 'alone'}; {text}"
        search = self._recruiting.describe() if updaters == [peer] else ""
        return m.ContributorState(session=session.id, state=text, computes=self.computes(peer), second_updater=search)

    # --- updaters -------------------------------------------------------------------------------------------

    def fail_over(self, peer: PeerId, reason: str) -> bool:
        return self._failover.lost(peer, reason)

    def heartbeat(self, peer: PeerId) -> None:
        self._failover.heartbeat(peer)

    def improve_placement(self) -> None:
        self._recruiting.start()

    def was_replaced(self, peer: PeerId) -> bool:
        return peer not in self._session.state.updaters  # Also by a previous owner.

    def _updater_replaced(self, peer: PeerId) -> None:
        """Go on with one updater. The former one, ``peer``, is invited as a contributor when it has released the session."""
        if peer in self._contributors:
            self._former[peer] = self._contributors.pop(peer)
        self._reassign(peer)
        self._updates.replaced()
        self.advance()

    def _lagging_updater(self) -> PeerId | None:
        """The one of two updaters for which the oldest open step waits."""
        updaters, step = self._session.state.updaters, next(iter(self._steps), None)
        late = self._updates.versions.behind(updaters)
        if late is not None or step is None:
            return late
        late = max(reversed(updaters), key=step.lacking)  # The host stays if they lack as much.
        return late if step.lacking(late) else None

    # --- takeover -------------------------------------------------------------------------------------------

    async def take_over(self) -> Adoption | None:
        session, token = self._session, self._session.peer_snapshots.token
        session.takeover = takeover = Takeover(session.log, session.access, session.participants(), token)
        accepted = await takeover.accepted(session.flows) and await self._failover.adopt(takeover.adoption)
        return takeover.adoption if accepted else None

    def progress(self, adoption: Adoption, steps: StepMachine) -> HostProgress | None:
        return updater_progress(adoption, self._session.state.furthest().step)

    def resume(self, adoption: Adoption, done_step: int) -> None:
        self._reports.finish_steps()
        if self._session.running:
            self._session.finish_if_done()
            self.advance()
        self._placing.started(done_step)
        # One updater may be a step ahead of the other.
        for peer, message in adoption.reports:
            if isinstance(message, m.Published) and message.step > done_step:
                self._updater_published(peer, message)
