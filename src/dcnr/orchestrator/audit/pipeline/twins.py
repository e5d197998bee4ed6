"""Redundant pipeline-parallel training, in which every stage is computed twice (``dcnr train --redundancy 2``).

Every host of the placement has a *twin*: a PNode of another operator that gets the same tensors and computes the same, but sends nothing. A
step counts when each host and its twin have signed the same results. If a host is lost, its twin sends what it has held back, and no step
is computed again. If the two disagree, a third PNode decides.
"""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.community.trust.receipts import StepReceipt
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.patience import with_pauses
from dcnr.orchestrator.audit.pipeline.audits import Audits
from dcnr.orchestrator.audit.pipeline.disagreements import RETURNS
from dcnr.orchestrator.steps.hosting import Hosting
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.session.log import Kind, Spot


class Twins:
    """Compares the receipts of each host and its twin, and fails over between them. Without twins in the log it does nothing."""

    def __init__(self, context: AuditContext, audits: Audits, hosting: Hosting) -> None:
        self._effects = context.effects
        self._log = context.log
        self._id = context.id
        self._session = context.session
        self._audits = audits
        self._hosting = hosting
        self._claims: dict[tuple[PeerId, int], dict[PeerId, StepReceipt]] = {}
        """Receipts of a host and its twin that wait to be compared, by (host, step)."""
        self._agreed: dict[PeerId, int] = {}
        """For each host, the newest step up to which it and its twin have signed the same results."""
        self._agreed_at: dict[PeerId, Instant] = {}
        self._waits: set[PeerId] = set()
        """Hosts with a running timeout, because only one of host and twin has sent its receipt for the next step to compare."""
        self._deciding = False
        """Whether it is being decided which of a host and its twin is wrong."""
        self._replacing: set[PeerId] = set()
        """Hosts and twins whose loss is being logged."""
        self._flows = Flows(beside=context.effects.flows)

    @property
    def pairs(self) -> Mapping[PeerId, Spot]:
        """The twin of each host."""
        return self._log.state.twins

    def begin(self, base_step: int) -> None:
        """Resets all comparisons for a placement that starts from ``base_step``."""
        self._flows.stop()
        self._claims, self._deciding, self._replacing, self._waits = {}, False, set(), set()
        self._agreed = dict.fromkeys(self.pairs, base_step)
        self._agreed_at = dict.fromkeys(self.pairs, self._effects.now)

    def resume_from(self, done_step: int) -> None:
        """Resumes comparing hosts with their twins after a takeover. Both resend their receipts of the steps that audits may still need."""
        for host in self.pairs:
            first = self._next_step(host) or done_step + 1
            self._agreed[host] = max(self._agreed[host], min(done_step, first - 1))
            self._compare(host)

    def peers(self) -> dict[PeerId, PeerId]:
        """The host of every twin."""
        return {spot.peer: host for host, spot in self.pairs.items()}

    def agree_on(self, step: int) -> bool:
        """Whether all hosts and their twins agree about a step."""
        return all(step <= self._agreed.get(host, step) for host in self.pairs)

    def waits(self) -> bool:
        """Whether the owner must start no microbatches, because a host and its twin disagree and it is not known yet which is wrong."""
        return self._deciding

    # --- reports --------------------------------------------------------------------------------------------

    def report(self, peer: PeerId, message: m.Message) -> bool:
        """Handles a report of a twin; ``False`` = ``peer`` is not a twin."""
        host = self.peers().get(peer)
        steps = self._session.steps
        if host is None:
            return False
        if isinstance(message, m.TaskFailed):
            self._effects.emit("twin_failed", self._id, {"peer": peer, "reason": message.reason})
            self.lost(peer)
        elif isinstance(message, m.Done) and steps is not None and steps.host(message.segment) == host:
            steps.mirrored(message.segment, message.step, message.microbatch)
            self._session.advance()
        return True

    def receipt(self, peer: PeerId, step: int, claim: StepReceipt) -> None:
        """Records the receipt of a host or a twin, and compares it with its partner's."""
        host = self.peers().get(peer, peer)
        if host in self.pairs and step > self._agreed.get(host, 0):
            self._claims.setdefault((host, step), {}).setdefault(peer, claim)
            self._compare(host)

    def _compare(self, host: PeerId) -> None:
        """Compare what a host and its twin have signed, step by step."""
        while not self._deciding and host in self.pairs:
            if not self._replacing.isdisjoint((host, self.pairs[host].peer)):
                return
            step = self._next_step(host)
            claims = self._claims.get((host, step), {})
            if len(claims) < 2:
                if claims and host not in self._waits:
                    self._waits.add(host)
                    self._flows.start(self._wait(host, step))
                return
            one, other = claims.values()
            if one.result != other.result:
                self._deciding = True
                self._effects.flows.start(self._decide(host, self.pairs[host].peer, step))
                return
            del self._claims[host, step]
            self._agreed[host], self._agreed_at[host] = step, self._effects.now
            self._session.confirmed()

    def _next_step(self, host: PeerId) -> int:
        """The oldest step of a pair with an uncompared receipt; 0 = there is none. Receipts arrive in order, so a step that both have
        left out was settled by a previous owner."""
        return min((step for peer, step in self._claims if peer == host), default=0)

    async def _wait(self, host: PeerId, step: int) -> None:
        """Waits for a pair's second receipt of a step, and drops the straggler if it takes much longer than the first."""
        await self._effects.pause(self._patience_s(host))
        self._waits.discard(host)
        if host not in self.pairs:
            return
        signed = self._claims.get((host, step), {})
        if len(signed) == 1 and not self._deciding and step == self._next_step(host):
            (late,) = {host, self.pairs[host].peer} - signed.keys()
            self._effects.emit("twin_late", self._id, {"peer": late, "step": step})
            self.lost(late)
        else:
            self._compare(host)

    def _patience_s(self, host: PeerId) -> float:
        """Timeout for the missing receipts of the next step that a host and its twin are compared on. It grows with the step's duration."""
        took_s = self._effects.now - self._agreed_at.get(host, self._effects.now)
        patience_s = self._effects.limits.receipt_patience_s + 2 * took_s
        return max(with_pauses(self._effects, peer, patience_s) for peer in (host, self.pairs[host].peer))

    async def _decide(self, host: PeerId, twin: PeerId, step: int) -> None:
        """Resolves a step for which a host and its twin have signed different results."""
        self._effects.emit("twins_disagree", self._id, {"peer": host, "twin": twin, "step": step})
        wrong = await self._audits.decide(host, twin, step, self._patience_s(host))
        if wrong != RETURNS:
            self._deciding = False
            self.lost(wrong)
            for other in self.pairs:
                self._compare(other)

    # --- losses ---------------------------------------------------------------------------------------------

    def release_leaving(self) -> None:
        """Drops the hosts and twins whose PNodes are leaving."""
        leaving = self._effects.nodes.is_leaving
        for host, spot in list(self.pairs.items()):
            if leaving(spot.peer):
                self.lost(spot.peer)
            elif leaving(host):
                self.lost(host)

    def lost(self, peer: PeerId) -> bool:
        """Starts failover from a lost host or twin; ``False`` = not possible, as during a disagreement, when either may be wrong."""
        state, twin_of = self._log.state, self.peers()
        if not self._session.running or peer in self._replacing:
            return self._session.running
        if self._deciding or (peer not in twin_of and peer not in state.twins) or twin_of.get(peer) in self._replacing:
            return False
        by = "" if peer in twin_of else state.twins[peer].peer
        if by and (by in self._replacing or self._effects.nodes.is_lost(PeerId(by), state.twins[peer].incarnation)):
            return False
        self._replacing.add(peer)
        self._effects.flows.start(self._replace(peer, twin_of.get(peer, peer), PeerId(by)))
        return True

    async def _replace(self, lost: PeerId, host: PeerId, by: PeerId) -> None:
        """Logs and announces the loss of one PNode of a pair. ``by``: the twin that replaces ``host``; '' = the twin itself is lost."""
        state = self._log.state
        everybody = {*state.spots().values(), *self.peers()} - {lost}
        await self._log.written(Kind.REPLACE, lambda index: {"lost": lost})
        if self._log.state.instance != state.instance or not self._session.running:
            return
        self._effects.emit("twin_replaced", self._id, {"lost": lost, "by": by})
        message = m.Replaced(session=self._id, epoch=self._log.state.epoch, instance=state.instance, lost=lost, by=by)
        for other in sorted(everybody):
            self._effects.send(other, message)
        self._hosting.replaced.add(lost)
        if self._effects.nodes.usable(lost) is not None:
            self._hosting.withdraw(lost)
        if (steps := self._session.steps) is not None:
            steps.unmirror(host, by)
        self._session.replaced(lost)
        self._session.confirmed()
        self._session.advance()
