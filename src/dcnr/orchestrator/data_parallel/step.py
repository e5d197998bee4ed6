"""One step of a session with contributors, from the first microbatch that is handed out until the updaters have all sums."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.machine import Instant
from dcnr.orchestrator.audit.data_parallel.step_audit import Checks
from dcnr.orchestrator.audit.data_parallel.untrusted import Strangers
from dcnr.orchestrator.data_parallel.assignment import StepWork, WrittenSum
from dcnr.orchestrator.data_parallel.exchange import Exchange
from dcnr.orchestrator.data_parallel.load_balancing import Pace, hand_out
from dcnr.orchestrator.data_parallel.publishing import Publishing
from dcnr.orchestrator.data_parallel.reduction import Adding
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges, microbatches
from dcnr.session.shards import sum_bytes

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


@dataclass(slots=True, kw_only=True)
class Contributor:
    """What is known of one, from step to step."""

    pace: Pace = field(default_factory=Pace)
    ready: bool = False
    """It has answered to the newest placement."""
    refusal: str = ""
    """Why it does not contribute."""
    asked_later: bool = False
    """It will be asked again."""
    version: str = ""
    """Of its weights."""
    way: tuple[m.Weights, ...] = ()
    """How it was told to get the newest ones."""
    number: int = 0
    """Of the newest :class:`~dcnr.protocol.messages.Work`."""
    brings: tuple[m.StepContribution, ...] = ()
    """What it has from a previous owner, until this one begins these steps."""


class SharedStep:
    """It begins the next step of ``steps``. Every change is followed by :meth:`advance`."""

    def __init__(
        self,
        owner: Owner,
        steps: StepMachine,
        peers: Mapping[PeerId, Contributor],
        exchange: Exchange,
        publishing: Publishing,
        strangers: Strangers,
        before: SharedStep | None,
    ) -> None:
        """``before``: with a delay, the step before, if that is not done."""
        self._owner, self._steps, self._peers = owner, steps, peers
        self._exchange, self._publishing = exchange, publishing
        self._work = StepWork(steps.begin(), owner.recipe.microbatches, exchange.slices)
        self.step = self._work.step
        self.version = publishing.versions.read_by(self.step)
        """Of its weights."""
        self._before = before
        self._sent_at: dict[PeerId, Instant] = {}
        self._strangers = strangers
        strangers.begin_step(self._work.step)
        self._doubted: set[PeerId] = set()
        self._alarmed: dict[PeerId, None] = {}
        """Those that have reported numbers which are not finite."""
        self._checks = Checks(owner, self, self._work, self._strangers, exchange.orders)
        self._owed: dict[PeerId, set[tuple[str, int]]] = {}
        self._looked_at = owner.effects.awake
        """When it was last seen what the contributors owe."""
        self._adding: Adding | None = None
        """From the first sum on."""
        self._left_out: dict[PeerId, str] = {}
        """Those that compute nothing more in this step, and why."""
        self._not_finite: set[int] = set()
        """Microbatches that somebody has found not to be finite."""
        self._deciding_later = False
        self._ended = False
        self._costs = [cost.node_id for cost in owner.network.definition.costs]
        self._measures = [x.name for x in owner.network.definition.metrics if x.type == "activation_rms"]

    def end(self, *, done: bool) -> None:
        """``done``: the updaters have used its sums."""
        self._ended, self._before = True, None
        self._checks.end()
        if self._adding is None:
            return
        self._adding.end({each.sha256 for weights in self._publishing.versions.objects for each in weights.slices})
        for peer in self._alarmed if done else ():  # Others have found them finite.
            self.doubt(peer)
        counts, passed, makers = Counter[PeerId](), self._checks.passed, self._adding.makers() if done else {}
        for found, peer in makers.items():
            counts[peer] += sum(last - first + 1 for first, last in found)
        unaudited = {peer for found, peer in makers.items() if found not in passed}
        # Of several audits of one PNode, that with the least proof counts.
        ranked = sorted(passed, key=lambda found: all(map(self._strangers.has, passed[found])))
        auditors = {
            makers[found]: passed[found] for found in ranked if found in makers and makers[found] not in unaudited
        }
        self._strangers.counted(self._work.step, counts, auditors)

    # --- who takes part -------------------------------------------------------------------------------------

    def join(self, peer: PeerId, steps: Sequence[m.StepContribution]) -> None:
        """``steps``: of its newest report, if that may be about this step."""
        recipe, work, said = self._owner.recipe, self._work, self._own(steps)
        size_bytes = sum_bytes(self._exchange.values, recipe.gradient_bits, work.count // len(self._peers))
        if peer == self._exchange.storing():  # A checkpoint takes half of its line.
            size_bytes += min(self._owner.peer_snapshots.size_bytes, size_bytes)
        alone = self.updaters() == [peer]
        self._peers[peer].pace.upload_s = 0.0 if alone else self._owner.effects.nodes.upload_s(peer, size_bytes)
        if said is None:
            work.join(peer)
        else:  # Without an order of this owner, it adds nothing to its sums.
            work.join(
                peer,
                said.sums,
                [each.microbatch for each in said.computed],
                take=said.number == 0 and not self._strangers.has(peer),
            )

    def _own(self, steps: Sequence[m.StepContribution]) -> m.StepContribution | None:
        return next((each for each in steps if each.step == self.step), None)

    def lost(self, peer: PeerId) -> None:
        """Others compute what it has not delivered. It may also have been one of the updaters."""
        self._take_sums()
        self._work.lost(peer)
        if self._adding is not None:
            self._adding.lost(peer)

    def leave_out(self, peer: PeerId, reason: str) -> None:
        """Go on without a contributor until the step is done, unless it is the last one that can add sums."""
        if peer in self._work.parts and any(other != peer for other in self._trusted()):
            self._owner.effects.emit("contributor_left_out", self._owner.id, {"peer": peer, "reason": reason})
            self._left_out[peer] = reason
            self.lost(peer)
        self.doubt(peer)

    def doubt(self, peer: PeerId) -> None:
        """A PNode has held up the step."""
        if peer not in self._doubted:
            self._doubted.add(peer)
            self._strangers.doubt(peer)

    def refuse(self, peer: PeerId, reason: str, *, doubt: bool = True) -> None:
        """None of the sums of a contributor counts, and it is left out. ``doubt``: it is at fault."""
        assert self._adding is not None
        if doubt:
            self.leave_out(peer, reason)
        self._left_out.setdefault(peer, reason)
        self.lost(peer)
        for found, maker in self._adding.makers().items():
            if maker == peer:
                self._adding.void(found)

    def _look(self) -> None:
        """Go on without contributors that hold up the step, because their processes hang or on purpose."""
        effects, work = self._owner.effects, self._work
        if not effects.reached(Instant(self._looked_at + effects.limits.summing_patience_s)):
            return
        before, self._owed = self._owed, {peer: work.owed(peer) for peer in work.parts}
        self._looked_at = effects.awake
        for peer, owed in self._owed.items():
            if not owed.isdisjoint(before.get(peer, ())):
                self.leave_out(peer, f"it has not answered within {effects.limits.summing_patience_s:.0f} s")

    def repeat_to(self, peer: PeerId) -> None:
        """A link was opened."""
        if peer in self._work.parts:
            self._work.changed[peer] = None

    def _opened(self) -> list[PeerId]:
        """The contributors whose processes have opened the session."""
        return [peer for peer in self._work.parts if self._peers[peer].version]

    def _has_weights(self, peer: PeerId) -> bool:
        """Or will soon have them."""
        return self._publishing.versions.is_near(self._peers[peer].version) or peer in self.updaters()

    def computes(self, peer: PeerId) -> bool:
        """Whether a contributor has microbatches of this step to compute."""
        return not self._ended and peer in self._work.parts and not self._work.parts[peer].idle

    def state(self, peer: PeerId) -> str:
        """What a contributor does, for people."""
        part = self._work.parts.get(peer)
        if part is None:
            return "it waits for the next step" + (f": {self._left_out[peer]}" if peer in self._left_out else "")
        if not self._has_weights(peer):
            return "it gets the weights"
        added, more = sum(len(share.has) for share in part.shares.values()), len(part.unfinished())
        said = f"it has computed {added} microbatches of step {self._work.step}, and has {more} more"
        if not added and not more and (upload_s := self._peers[peer].pace.upload_s) >= 1:
            said += f"; its line would need {upload_s:.0f} s for a sum of gradients"
        return said

    def lacking(self, updater: PeerId) -> int:
        """The number of sums and slices that wait for an updater."""
        return len(self._work.unwritten(updater)) + (0 if self._adding is None else self._adding.lacking(updater))

    # --- microbatches ---------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Decide at once or, if that takes long because there are many contributors, for all messages of some time."""
        effects, count = self._owner.effects, len(self._work.parts)
        if self._ended:
            return
        self._look()
        self._add()
        if count <= effects.limits.reducer_fan_in:
            self._decide()
        elif not self._deciding_later:
            self._deciding_later = True
            effects.after(effects.limits.hand_out_s_per_pnode * count, self._decide_later)

    def _decide_later(self) -> None:
        self._deciding_later = False
        if not self._ended and self._owner.running:
            self._decide()
            self._exchange.send()

    def _decide(self) -> None:
        """Hand out microbatches, and let the updaters end the step."""
        work = self._work
        self._checks.advance()
        if self._ended or not self._owner.running:
            return  # A wrong sum has counted before.
        self._add()
        # Others compute the step before somebody new has complete weights.
        able = {peer for peer in work.parts if self._has_weights(peer)}
        if all(map(self._strangers.has, able)):
            # They take part again with their next reports.
            self._left_out = {peer: why for peer, why in self._left_out.items() if self._strangers.has(peer)}
        paces = {peer: self._peers[peer].pace for peer in work.parts}
        busy = () if self._before is None else set(filter(self._before.computes, able))
        hand_out(work, paces, able, self._owner.effects.now, self._strangers.newcomers(work.parts), busy)
        for peer in list(work.changed):
            self._order(peer)
        waits = self._publishing.busy or self._checks.busy or not work.complete
        waits |= self._publishing.versions.step < work.step - 1
        if self._adding is None or waits or (summands := self._adding.summands()) is None:
            return
        if (loss := self._steps.loss_so_far(work.step)) is not None:
            self._publishing.ask(work.step, summands, loss=loss)

    def _order(self, peer: PeerId) -> None:
        """Tell a contributor what to do."""
        owner, one, work, versions = self._owner, self._peers[peer], self._work, self._publishing.versions
        way = self._way(peer, one.version)
        if way is None:
            if not self._publishing.busy:
                self._publishing.ask(versions.step, complete=True)
            return  # It is told when they are published.
        one.number, one.way, self._sent_at[peer] = self._exchange.orders.next_number(), way, owner.effects.now
        self._exchange.passing.want(peer, way)
        order = work.order(peer)
        owner.effects.send(
            peer,
            m.Work(
                session=owner.id,
                epoch=owner.epoch,
                number=one.number,
                step=work.step,
                version=self.version,
                weights=way,
                sum=order.sum,
                compute=order.compute,
                repeat=order.repeat,
                deliver=order.deliver,
                slices=work.slices,
                valid_targets=owner.opens.valid_targets(work.step),
                rows_token=owner.effects.token(f"rows/{owner.record.dataset}"),
            ),
        )
        work.ordered(peer, one.number)

    def _way(self, peer: PeerId, version: str) -> tuple[m.Weights, ...] | None:
        """An updater makes the weights itself."""
        return () if peer in self.updaters() else self._publishing.versions.way(version)

    def heard(self, peer: PeerId, message: m.Contribution) -> None:
        one, work, effects = self._peers[peer], self._work, self._owner.effects
        if self._ended or peer in self._left_out or peer in self._owner.audits.wrong:
            return
        said = self._own(message.steps)
        computed = () if said is None else said.computed
        known = set(work.parts[peer].computed) if peer in work.parts else set()
        if peer not in work.parts:
            self.join(peer, message.steps)
        elif said is not None and not work.heard(peer, said.number, said.sums, [each.microbatch for each in computed]):
            # It begins again with its next report.
            data = {"peer": peer, "reason": "it has added microbatches that were not given to it"}
            effects.emit("contribution_wrong", self._owner.id, data)
            self.lost(peer)
            self.doubt(peer)
            return
        for each in computed:
            if each.microbatch not in known:
                one.pace.measured(each.seconds, effects.now)
            if len(each.losses) == len(self._costs) and not self._computed(peer, each):
                return
        # It has followed the newest order and got other weights, or needs a new token.
        lacking = message.number == one.number and message.version != self._publishing.versions.name
        old = effects.now - self._sent_at.get(peer, effects.now) > effects.limits.token_ttl_s / 2
        if (lacking and self._way(peer, message.version) != one.way) or old:
            work.changed[peer] = None

    def _computed(self, peer: PeerId, each: m.Computed) -> bool:
        """Take the losses of a microbatch. False = it is not finite, so the contributor is not used in this step any more."""
        step, losses = self._work.step, dict(zip(self._costs, each.losses, strict=True))
        stranger = self._strangers.has(peer)
        if each.finite and all(map(math.isfinite, each.losses)):
            if not stranger:  # Those of a stranger count as it has signed them.
                self._count(each.microbatch, each.losses, each.squares)
            return True
        if not stranger and (each.microbatch in self._not_finite or self._trusted() == [peer]):
            vnode = next((vnode for vnode, loss in losses.items() if not math.isfinite(loss)), self._costs[0])
            if not self._strangers.not_finite(step):
                reason = "its loss or gradients are not finite (NaN or infinity)"
                self._owner.failures.task_failed(vnode, step, reason)
        else:  # Its machine may be broken. Another one computes the same.
            self._not_finite |= set() if stranger else {each.microbatch}
            self._left_out[peer] = f"microbatch {each.microbatch} was not finite there"
            self._alarmed[peer] = None
            self.lost(peer)
        return False

    def _count(self, microbatch: int, losses: Sequence[float], squares: Sequence[float]) -> None:
        for vnode, loss in zip(self._costs, losses, strict=True):
            self._steps.loss(vnode, self._work.step, microbatch, loss)
        self._steps.squares(self._work.step, microbatch, zip(self._measures, squares, strict=False))

    def _trusted(self) -> list[PeerId]:
        return [peer for peer in self._opened() if not self._strangers.has(peer)]

    # --- sums -----------------------------------------------------------------------------------------------

    def _add(self) -> None:
        """Bring the sums to the updaters. It may turn out that some are lost."""
        self._take_sums()
        if self._adding is not None:
            self._adding.advance()

    def _take_sums(self) -> None:
        work = self._work
        while work.written:
            if self._adding is None:
                senders = sum(bool(part.shares) for part in work.parts.values())
                orders, limits = self._exchange.orders, self._owner.effects.limits
                self._adding = Adding(self, orders, limits, number=work.step, slices=work.slices, senders=senders)
            self._take(work.written.pop(0), self._adding)
        if self._adding is not None and work.complete:
            self._adding.complete()

    def _take(self, written: WrittenSum, adding: Adding) -> None:
        peer, work = written.peer, self._work
        if not written.audit and not self._strangers.has(peer):
            adding.take(peer, written.microbatches, written.slices)
            return
        try:
            found = self._checks.read(written)
        except ProtocolError as error:
            self._owner.effects.emit("contribution_wrong", self._owner.id, {"peer": peer, "reason": str(error)})
            work.lost(peer)
            if not written.audit:
                work.void(written.microbatches)
            self.refuse(peer, str(error))
            return
        if written.audit:
            self._checks.computed(found)
            return
        self._checks.take(found)
        adding.take(peer, written.microbatches, written.slices, found.receipt.digests)
        numbers = microbatches(written.microbatches, work.count) or ()
        for each in zip(numbers, found.receipt.losses, found.receipt.squares, strict=True):
            self._count(*each)

    # --- for adders and audits ------------------------------------------------------------------------------

    def rates(self) -> dict[PeerId, float]:
        paces = {peer: self._peers[peer].pace for peer in self._work.parts if self._has_weights(peer)}
        usual_s = max((pace.seconds for pace in paces.values()), default=0.0) or 1.0
        return {peer: pace.rate(usual_s) for peer, pace in paces.items()}

    def weights(self) -> tuple[PeerId, m.Weights] | None:
        versions = self._publishing.versions
        for weights, peers in versions.objects.items():
            if weights.complete and weights.version == versions.name:
                return next(peer for peer in self.updaters() if peer in peers), weights
        if not self._publishing.busy:
            self._publishing.ask(versions.step, complete=True)
        return None

    def updaters(self) -> Sequence[PeerId]:
        return self._exchange.updaters()

    def adders(self) -> Sequence[PeerId]:
        """Nobody checks totals, so strangers add nothing. Nothing large goes through relays, as long as there is another way."""
        able = self._trusted()
        return [peer for peer in able if self._exchange.reachable(peer)] or able

    def void(self, microbatches: Ranges) -> None:
        self._checks.void(microbatches)

    def later(self, then: Callable[[], None]) -> None:
        self._exchange.later(then)
