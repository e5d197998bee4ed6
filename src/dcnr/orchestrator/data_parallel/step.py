"""One data-parallel training step: assign microbatches, drop stragglers, reduce and audit the gradients, and update the weights.

:meth:`DataParallelStep._run` is the step from start to end.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.orchestrator.audit.data_parallel.step_audit import StepAudit
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment, WrittenSum
from dcnr.orchestrator.data_parallel.churn import Churn
from dcnr.orchestrator.data_parallel.collectives import Collectives
from dcnr.orchestrator.data_parallel.contributors import Contributor
from dcnr.orchestrator.data_parallel.load_balancing import Throughput, assign_microbatches, fair_shares
from dcnr.orchestrator.data_parallel.reduction import TreeReduction
from dcnr.orchestrator.data_parallel.weight_updates import WeightUpdates
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session.views import TrainingView
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked
from dcnr.protocol.ranges import Ranges, microbatches
from dcnr.protocol.session.shards import shard_bytes_most, sum_bytes

_Wake = Literal["change", "timer", "end"]
_HAND_OUT_S_PER_PNODE = 0.0005
"""Time between two assignments of microbatches, per contributor, with more than ``reducer_fan_in``: each scans them
all."""


@dataclass(frozen=True, slots=True)
class StepContext:
    """The collaborators of a data-parallel step, which outlive it."""

    session: TrainingView
    contributors: Mapping[PeerId, Contributor]
    collectives: Collectives
    updates: WeightUpdates
    trust: ContributorTrust
    failures: Failures
    reports: Reports
    churn: Churn


class DataParallelStep:
    """One data-parallel training step, which begins when it is created. ``previous`` is the step before, if ``--delay`` keeps that open.

    Call :meth:`advance` after every change.
    """

    def __init__(self, context: StepContext, steps: StepMachine, previous: DataParallelStep | None) -> None:
        self._context, self._steps, self._previous = context, steps, previous
        self._session = session = context.session
        self._contributors, self._collectives = context.contributors, context.collectives
        self._updates, self._trust = context.updates, context.trust
        self.step = steps.begin()
        self.version = self._updates.versions.read_by(self.step)
        """Version hash of the weights with which the step's gradients are computed."""
        count, shards = session.recipe.microbatches, self._collectives.shards
        shard_bytes = shard_bytes_most(self._collectives.values, shards, count)
        self._assignment = MicrobatchAssignment(self.step, count, shards, shard_bytes, session.batches.sizes(self.step))
        self._audit = StepAudit(session, self, self._assignment, self._trust, self._collectives.orders)
        self._reduction: TreeReduction | None = None
        """The reduction of the step's gradients. It is created with the first complete sum."""
        self._sent_at: dict[PeerId, Instant] = {}
        self._owed: dict[PeerId, set[tuple[str, int]]] = {}
        """Per contributor, what it had yet to write, add or give back at the last straggler check. It hangs if any is open at the next."""
        self._stragglers_checked_at = session.effects.awake
        self._left_out: dict[PeerId, str] = {}
        """Contributors that were dropped from this step, with the reason."""
        self._spared: set[PeerId] = set()
        """Contributors that get no microbatches, because they would save less time than their loss may cost."""
        self._doubted: set[PeerId] = set()
        self._alarmed: dict[PeerId, None] = {}
        """Contributors that were dropped for a non-finite loss or gradient. They get a strike if the step succeeds without them."""
        self._not_finite: set[int] = set()
        """Microbatches whose loss or gradient was not finite on a trusted contributor. A second such report fails the step."""
        self._wake: Callable[[_Wake], None] = lambda cause: None
        self._timer_set = self._ended = False
        self._published: m.Published | None = None
        self._costs = [cost.node_id for cost in session.model.definition.costs]
        self._measures = [x.name for x in session.model.definition.metrics if x.type == "activation_rms"]
        session.effects.flows.start(self._run())

    # --- the step -------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        # Every contributor that is ready takes part. Others join with their first report.
        self._trust.begin_step(self.step)
        for peer, contributor in self._contributors.items():
            if contributor.computes:
                self._join(peer, contributor.inherited)
        # Computation, reduction and audits overlap, and a lost PNode can undo any of them. So each change starts another round.
        while not self._ended and (cause := await Asked(self._wait)) != "end":
            if cause == "change":
                count = len(self._assignment.workloads)
                self._drop_stragglers()
                self._reduce()
                if self._defer(count):
                    continue
            self._audit.advance()
            if self._ended or not self._session.running:
                continue  # An audit has convicted a PNode whose earlier sums were applied, so the session rolls back.
            self._reduce()
            self._assign()
            for peer in list(self._assignment.changed):
                self._send_work(peer)
            # The updaters take the optimizer step when they hold the gradient of every microbatch exactly once.
            if (summands := self._reduced()) is not None:
                loss = self._steps.loss_so_far(self.step)
                if loss is not None:
                    self._updates.request(self.step, summands, loss=loss)
        # The updaters have published the new weights, or the step is discarded.
        self._audit.end()
        for peer, workload in self._assignment.workloads.items():
            if workload.given and peer in self._contributors:
                self._contributors[peer].speed.worked()
            elif not workload.computed and peer in self._contributors:
                self._contributors[peer].speed.rested()
        if self._reduction is not None:
            self._reduction.end({each.sha256 for weights in self._updates.versions.objects for each in weights.slices})
            self._credit(self._reduction)
        if self._published is not None:
            self._complete(self._published)

    def _wait(self, wake: Callable[[_Wake], None]) -> None:
        self._wake = wake

    def _defer(self, count: int) -> bool:
        """Whether to leave the step's next scheduling pass to a timer, which batches the messages of a large ``count`` of contributors."""
        effects = self._session.effects

        def due() -> None:
            self._timer_set = False
            if not self._ended and self._session.running:
                self._wake("timer")
                self._collectives.send()

        if (many := count > effects.limits.reducer_fan_in) and not self._timer_set:
            self._timer_set = True
            effects.after(_HAND_OUT_S_PER_PNODE * count, due)
        return many

    def advance(self) -> None:
        self._wake("change")

    def end(self, published: m.Published | None) -> None:
        """End the step with the result that the updaters have published; ``None`` = the step is discarded."""
        self._ended, self._previous, self._published = True, None, published
        self._wake("end")

    def _reduced(self) -> tuple[m.Summand, ...] | None:
        """The shards of the step's total gradient, once they are audited and the updaters are ready for them."""
        waits = self._updates.busy or self._updates.versions.step < self.step - 1
        if self._reduction is None or waits or self._audit.busy or not self._assignment.complete:
            return None
        return self._reduction.summands()

    def _credit(self, reduction: TreeReduction) -> None:
        """Credit the contributors whose gradient sums the step has applied, and record which of them were audited."""
        done = self._published is not None
        for peer in self._alarmed if done else ():  # Others have found their microbatches finite.
            self.doubt(peer, delay=False)
        counts, passed, makers = Counter[PeerId](), self._audit.passed, reduction.makers() if done else {}
        for ranges, peer in makers.items():
            counts[peer] += sum(last - first + 1 for first, last in ranges)
        unaudited = {peer for ranges, peer in makers.items() if ranges not in passed}
        # Of several audits of one PNode, that with the least proof counts.
        ranked = sorted(passed, key=lambda ranges: all(map(self._trust.is_untrusted, passed[ranges])))
        auditors = {makers[each]: passed[each] for each in ranked if each in makers and makers[each] not in unaudited}
        self._trust.counted(self.step, counts, auditors)

    def _complete(self, published: m.Published) -> None:
        for vnode in self._steps.updating:
            self._steps.updated(self.step, vnode, vnode not in published.not_finite)
        self._steps.metrics(self.step, ((value.name, value.value) for value in published.metrics))
        self._steps.scaled(self.step, published.grad_scale)
        self._context.failures.check_finite(self.step)
        if self._session.running:
            self._context.reports.finish_steps()

    # --- contributors and stragglers ------------------------------------------------------------------------

    def _join(self, peer: PeerId, steps: Sequence[m.StepContribution]) -> None:
        """Add a contributor to the step. ``steps`` are from its newest report, and may hold sums that it computed for a previous owner."""
        session, assignment, report = self._session, self._assignment, self._own(steps)
        count = assignment.count // len(self._contributors)
        size_bytes = sum_bytes(self._collectives.values, session.recipe.gradient_bits, count)
        if peer == self._collectives.storing():  # A checkpoint takes half of its uplink.
            size_bytes += min(session.peer_snapshots.size_bytes, size_bytes)
        upload_s = 0.0 if self.updaters() == [peer] else session.effects.nodes.upload_s(peer, size_bytes)
        self._contributors[peer].throughput.upload_s = self._contributors[peer].speed.upload_s = upload_s
        if report is None:
            assignment.join(peer)
        else:  # Without an order of this owner, it adds nothing to its sums.
            take = report.number == 0 and not self._trust.is_untrusted(peer)
            assignment.join(peer, report.sums, [each.microbatch for each in report.computed], take=take)

    def _own(self, steps: Sequence[m.StepContribution]) -> m.StepContribution | None:
        return next((each for each in steps if each.step == self.step), None)

    def lost(self, peer: PeerId) -> None:
        """Reassign the microbatches and shards that a lost contributor, reducer or updater has not delivered."""
        self._take_sums()
        self._assignment.lost(peer)
        if self._reduction is not None:
            self._reduction.lost(peer)

    def _drop_stragglers(self) -> None:
        """Drop the contributors that have not written, added or given back something for ``summing_patience_s``: they hang, or stall.

        Contributors that only compute slowly stay, and others repeat their microbatches (:mod:`.load_balancing`).
        """
        effects, assignment = self._session.effects, self._assignment
        if not effects.reached(Instant(self._stragglers_checked_at + effects.limits.summing_patience_s)):
            return
        before, self._owed = self._owed, {peer: assignment.owed(peer) for peer in assignment.workloads}
        self._stragglers_checked_at = effects.awake
        for peer, owed in self._owed.items():
            if not owed.isdisjoint(before.get(peer, ())):
                self.leave_out(peer, f"it has not answered within {effects.limits.summing_patience_s:.0f} s")

    def leave_out(self, peer: PeerId, reason: str) -> None:
        """Drop a straggler for the rest of the step, unless no other trusted contributor is left. It gets a strike either way."""
        if peer in self._assignment.workloads and any(other != peer for other in self._trusted()):
            self._session.effects.emit("contributor_left_out", self._session.id, {"peer": peer, "reason": reason})
            self._left_out[peer] = reason
            self.lost(peer)
        self.doubt(peer)

    def doubt(self, peer: PeerId, *, delay: bool = True) -> None:
        """Record a strike against a PNode for a ``delay`` or a bad report, once per step. An untrusted one is excluded if that recurs."""
        if peer not in self._doubted:
            self._doubted.add(peer)
            self._trust.doubt(peer, delay=delay)

    def refuse(self, peer: PeerId, reason: str, *, doubt: bool = True) -> None:
        """Discard all sums of a contributor and drop it from the step. ``doubt``: the contributor is at fault."""
        assert self._reduction is not None
        if doubt:
            self.leave_out(peer, reason)
        self._left_out.setdefault(peer, reason)
        self.lost(peer)
        for ranges, maker in self._reduction.makers().items():
            if maker == peer:
                self._reduction.void(ranges)

    def repeat_to(self, peer: PeerId) -> None:
        """Resend a contributor's work order on its new link."""
        if peer in self._assignment.workloads:
            self._assignment.changed[peer] = None

    def _trusted(self) -> list[PeerId]:
        """The trusted contributors of this step that have loaded weights."""
        loaded = (peer for peer in self._assignment.workloads if self._contributors[peer].version)
        return [peer for peer in loaded if not self._trust.is_untrusted(peer)]

    def _has_weights(self, peer: PeerId) -> bool:
        """Whether a contributor has the step's weights, or needs only deltas to get them."""
        return self._updates.versions.is_near(self._contributors[peer].version) or peer in self.updaters()

    def computes(self, peer: PeerId) -> bool:
        """Whether a contributor has microbatches of this step to compute."""
        return not self._ended and peer in self._assignment.workloads and not self._assignment.workloads[peer].idle

    def describe(self, peer: PeerId) -> str:
        """A contributor's activity in this step, as a sentence for users."""
        workload = self._assignment.workloads.get(peer)
        if workload is None:
            return "it waits for the next step" + (f": {self._left_out[peer]}" if peer in self._left_out else "")
        if not self._has_weights(peer):
            return "it gets the weights"
        added, more = sum(len(each.added) for each in workload.sums.values()), len(workload.unfinished())
        text = f"it has computed {added} microbatches of step {self.step}, and has {more} more"
        if not added and not more and (upload_s := self._contributors[peer].throughput.upload_s) >= 1:
            text += f"; its uplink would need {upload_s:.0f} s for a sum of gradients"
            if peer in self._spared:
                text += ", too long beside faster machines while machines often leave"
        return text

    def lacking(self, updater: PeerId) -> int:
        """How far an updater lags in this step: its own gradient sums that it has not written, plus the shards that it has yet to receive."""
        shards = 0 if self._reduction is None else self._reduction.lacking(updater)
        return len(self._assignment.unwritten(updater)) + shards

    # --- microbatches ---------------------------------------------------------------------------------------

    def _assign(self) -> None:
        """Assign microbatches to the contributors that have the weights. The step does not wait for one that downloads full weights."""
        workloads, untrusted = self._assignment.workloads, self._trust.is_untrusted
        able = {peer for peer in workloads if self._has_weights(peer)}
        if all(map(untrusted, able)):  # Trusted ones that were dropped take part again with their next reports.
            self._left_out = {peer: why for peer, why in self._left_out.items() if untrusted(peer)}
        if not self._trust.has_auditor(able):
            able = {peer for peer in able if not untrusted(peer)}
        speeds = {peer: self._contributors[peer].speed for peer in workloads}
        busy = () if self._previous is None else set(filter(self._previous.computes, able))
        quota, limits = self._trust.newcomers(workloads), self._session.effects.limits
        # Among many contributors, one is lost in most long steps.
        split = able if len(able) > limits.reducer_fan_in else set(filter(untrusted, able))
        capped = self._capped_gpus(able)
        if self._assignment.waiting and not quota.peers:
            effective = {peer: capped.get(peer, speed) for peer, speed in speeds.items() if peer in able}
            self._spared = self._context.churn.not_worth_it(effective, self._assignment.count, self._is_kept)
        able = able - self._spared
        if capped:
            ready = [capped.get(peer, speeds[peer]) for peer in sorted(able)]
            expected = len(self._contributors.keys() - self._spared)
            quota = replace(quota, single=fair_shares(capped, ready, expected, self._assignment.count))
        assign_microbatches(self._assignment, speeds, able, self._session.effects.now, quota, busy, split)

    def _is_kept(self, peer: PeerId) -> bool:
        """Whether a contributor gets microbatches however slow it is: it adds no risk to the step, or its GPU has yet to be measured."""
        contributor = self._contributors[peer]
        untried = (
            self._trust.may_use_gpu(peer)
            and not contributor.gpu_failure
            and not (contributor.gpu and contributor.gpu.seconds)
        )
        return untried or peer in self.updaters() or self._assignment.workloads[peer].given > 0

    def _capped_gpus(self, able: Collection[PeerId]) -> dict[PeerId, Throughput]:
        """The speed with which each untrusted GPU counts: that of the fastest trusted CPU, which may have to audit it, or of its own CPU."""
        contributors, untrusted = self._contributors, self._trust.is_untrusted
        gpus = sorted(peer for peer in able if contributors[peer].gpu is not None and untrusted(peer))
        audited = max((contributors[p].throughput.rate for p in able if not untrusted(p)), default=0.0) if gpus else 0.0
        own = {peer: contributors[peer].throughput for peer in gpus}
        return {
            peer: Throughput(seconds=1 / max(audited, cpu.rate), upload_s=cpu.upload_s) for peer, cpu in own.items()
        }

    def _send_work(self, peer: PeerId) -> None:
        """Send a contributor its microbatches, and the weight objects that it must fetch first."""
        session, contributor, assignment = self._session, self._contributors[peer], self._assignment
        path = self._path(peer, contributor.version)
        if path is None:
            self._updates.request_full_weights()
            return  # It is told when they are published.
        contributor.order_number, contributor.path = self._collectives.orders.next_number(), path
        self._sent_at[peer] = session.effects.now
        self._collectives.broadcast.want(peer, path)
        order = assignment.order(peer)
        work = m.Work(
            session=session.id,
            epoch=session.state.epoch,
            number=contributor.order_number,
            step=self.step,
            version=self.version,
            weights=path,
            sum=order.sum,
            compute=order.compute,
            repeat=order.repeat,
            deliver=order.deliver,
            slices=assignment.shards,
            valid_targets=session.batches.valid_targets(self.step),
            rows_token=session.effects.token(f"rows/{session.record.dataset}"),
            gpu=self._trust.may_use_gpu(peer) and not assignment.workloads[peer].auditing,
            gpu_failure=self._trust.gpu_failure(peer),
        )
        session.effects.send(peer, work)
        assignment.ordered(peer, contributor.order_number)

    def _path(self, peer: PeerId, version: str) -> tuple[m.Weights, ...] | None:
        """The weight objects that take a PNode from ``version`` to the newest one. An updater needs none."""
        return () if peer in self.updaters() else self._updates.versions.path(version)

    def handle(self, peer: PeerId, message: m.Contribution) -> None:
        """Record a contributor's report of its computed microbatches and its sums."""
        contributor, assignment, effects = self._contributors[peer], self._assignment, self._session.effects
        if self._ended or peer in self._left_out or peer in self._session.avoided:
            return
        report = self._own(message.steps)
        computed = () if report is None else report.computed
        known = set(assignment.workloads[peer].computed) if peer in assignment.workloads else set()
        if peer not in assignment.workloads:
            self._join(peer, message.steps)
        elif report and not assignment.record(peer, report.number, report.sums, [c.microbatch for c in computed]):
            # It begins again with its next report.
            data = {"peer": peer, "reason": "it has added microbatches that were not given to it"}
            effects.emit("contribution_wrong", self._session.id, data)
            self.lost(peer)
            self.doubt(peer, delay=False)
            return
        for each in computed:
            if each.microbatch not in known:
                measured = contributor.gpu if each.gpu else contributor.throughput
                if measured is not None:
                    measured.measured(each.seconds / assignment.sizes[each.microbatch], effects.now)
                contributor.speed.progress_at = effects.now
            if len(each.losses) == len(self._costs) and not self._computed(peer, each):
                return
        # It has followed the newest order and got other weights, or needs a new token.
        lacking = message.number == contributor.order_number and message.version != self._updates.versions.name
        old = effects.now - self._sent_at.get(peer, effects.now) > effects.limits.token_ttl_s / 2
        if (lacking and self._path(peer, message.version) != contributor.path) or old:
            assignment.changed[peer] = None

    def _computed(self, peer: PeerId, each: m.Computed) -> bool:
        """Record a microbatch's losses. Returns ``False`` if it is not finite: that drops the contributor, or fails the step if confirmed."""
        losses, untrusted = dict(zip(self._costs, each.losses, strict=True)), self._trust.is_untrusted(peer)
        if each.finite and all(map(math.isfinite, each.losses)):
            if not untrusted:  # The losses of an untrusted PNode count as it has signed them.
                self._count(each.microbatch, each.losses, each.squares)
            return True
        if not untrusted and (each.microbatch in self._not_finite or self._trusted() == [peer]):
            vnode = next((vnode for vnode, loss in losses.items() if not math.isfinite(loss)), self._costs[0])
            if not self._trust.not_finite(self.step):
                reason = "its loss or gradients are not finite (NaN or infinity)"
                self._context.failures.task_failed(vnode, self.step, reason)
        else:  # Its machine may be broken. Another one computes the same.
            self._not_finite |= set() if untrusted else {each.microbatch}
            self._left_out[peer] = f"microbatch {each.microbatch} was not finite there"
            self._alarmed[peer] = None
            self.lost(peer)
        return False

    def _count(self, microbatch: int, losses: Sequence[float], squares: Sequence[float]) -> None:
        for vnode, loss in zip(self._costs, losses, strict=True):
            self._steps.loss(vnode, self.step, microbatch, loss)
        self._steps.squares(self.step, microbatch, zip(self._measures, squares, strict=False))

    # --- gradient reduction ---------------------------------------------------------------------------------

    def _reduce(self) -> None:
        """Feed complete gradient sums into the tree reduction, and order its next transfers. It may turn out that sums are lost."""
        self._take_sums()
        if self._reduction is not None:
            self._reduction.advance()

    def _take_sums(self) -> None:
        assignment = self._assignment
        while assignment.written:
            if self._reduction is None:
                senders = sum(bool(workload.sums) for workload in assignment.workloads.values())
                orders, limits, shards = self._collectives.orders, self._session.effects.limits, assignment.shards
                self._reduction = TreeReduction(self, orders, limits, number=self.step, shards=shards, senders=senders)
            self._take(assignment.written.pop(0), self._reduction)
        if self._reduction is not None and assignment.complete:
            self._reduction.complete()

    def _take(self, written: WrittenSum, reduction: TreeReduction) -> None:
        peer = written.peer
        if not written.audit and not self._trust.is_untrusted(peer):
            self._audit.take_trusted(written)
            reduction.take(peer, written.microbatches, written.shards)
            return
        try:
            signed = self._audit.read(written)
        except ProtocolError as error:
            self._session.effects.emit("contribution_wrong", self._session.id, {"peer": peer, "reason": str(error)})
            self._assignment.lost(peer)
            if not written.audit:
                self._assignment.void(written.microbatches)
            self.refuse(peer, str(error))
            return
        if written.audit:
            self._audit.computed(signed)
            return
        self._audit.take(signed)
        reduction.take(peer, written.microbatches, written.shards, signed.receipt.digests)
        numbers = microbatches(written.microbatches, self._assignment.count) or ()
        for each in zip(numbers, signed.receipt.losses, signed.receipt.squares, strict=True):
            self._count(*each)

    # --- the protocols ``AuditedStep`` and ``ReducedStep`` --------------------------------------------------

    def waits_for_audits(self) -> bool:
        # With a delay, the auditors could compute the next step.
        return bool(self._session.recipe.delay) or (
            self._reduction is not None and self._reduction.summands() is not None
        )

    def speeds(self) -> dict[PeerId, Throughput]:
        return {p: self._contributors[p].throughput for p in self._assignment.workloads if self._has_weights(p)}

    def contributor(self, peer: PeerId) -> Contributor | None:
        return self._contributors.get(peer)

    def holders(self, microbatches: Ranges) -> Sequence[PeerId] | None:
        assert self._reduction is not None
        return self._reduction.holders(microbatches)

    def fail(self, reason: str) -> None:
        self._context.failures.task_failed(self._costs[0], self.step, reason)

    def weights(self) -> tuple[PeerId, m.Weights] | None:
        versions = self._updates.versions
        for weights, peers in versions.objects.items():
            if weights.complete and weights.version == versions.name:
                return next(peer for peer in self.updaters() if peer in peers), weights
        self._updates.request_full_weights()
        return None

    def updaters(self) -> Sequence[PeerId]:
        return self._session.state.updaters

    def reducers(self) -> Sequence[PeerId]:
        # Nobody checks totals, so untrusted PNodes do not reduce. Large objects avoid relays as long as there is another way.
        able = [peer for peer in self._trusted() if not self.is_full(peer)] or self._trusted()
        return [peer for peer in able if self._collectives.reachable(peer)] or able

    def is_full(self, peer: PeerId) -> bool:
        node = self._session.effects.nodes.get(peer)
        return node is not None and bool(node.home_problem)

    def void(self, microbatches: Ranges) -> None:
        self._audit.void(microbatches)

    def later(self, then: Callable[[], None]) -> None:
        self._collectives.later(then)
