"""The PNodes that compute the microbatches of a session whose gradients are whole numbers.

Any number of PNodes contribute, and none of them is in the log: they may come, go, be late and repeat what others have computed, without an
influence on a bit. The hosts of the placement are the updaters. A step ends when they have sums with each of its microbatches once, and
publish the next weights.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import TYPE_CHECKING

from dcnr.ids import Instance, PeerId
from dcnr.machine import Instant
from dcnr.membership.roster import Node
from dcnr.model.graph import canonical_json
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.data_parallel.untrusted import Strangers
from dcnr.orchestrator.data_parallel.eligibility import obstacle
from dcnr.orchestrator.data_parallel.exchange import Exchange
from dcnr.orchestrator.data_parallel.publishing import Publishing
from dcnr.orchestrator.data_parallel.step import Contributor, SharedStep
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m
from dcnr.session.recipe import Recipe

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Contributors:
    """See the module's docstring. Nothing happens here if the placement is a pipeline."""

    def __init__(self, owner: Owner, auditors: Auditors) -> None:
        self._owner = owner
        self.strangers = Strangers(owner, auditors)
        self._peers: dict[PeerId, Contributor] = {}
        self._exchange = Exchange(owner)
        self._publishing = Publishing(owner, self._exchange, self._end_step)
        self._steps: list[SharedStep] = []
        """Those that are being computed, ascending. There are two with a delay."""
        self._give_up_at = Instant(0.0)
        """When it is next seen whether orders take too long."""

    # --- placements -----------------------------------------------------------------------------------------

    def begin(self) -> None:
        """A placement is in the log. What was computed for an older one does not count."""
        self._forget()
        self.strangers.begin()
        self._exchange.send()
        for one in self._peers.values():
            one.ready, one.brings = False, ()
        if not self._owner.state.data_parallel:
            self.end()

    def end(self) -> None:
        """The session needs nobody any more, or waits."""
        for peer in sorted(self._peers.keys() - self._owner.everybody()):
            self._withdraw(peer)
        self.leave()

    def _withdraw(self, peer: PeerId) -> None:
        owner, state = self._owner, self._owner.state
        if owner.effects.nodes.usable(peer) is not None:
            before = Instance(state.last + 1)
            owner.effects.send(
                peer, m.Withdraw(session=owner.id, epoch=state.epoch, before=before, authority=state.authority)
            )

    def leave(self) -> None:
        """Another orchestrator owns the session."""
        self._forget()
        self._peers = {}
        self.strangers.leave()

    def _forget(self) -> None:
        self._end_step(math.inf, False)
        self._exchange.begin()
        self._publishing = Publishing(self._owner, self._exchange, self._end_step)

    def has(self, peer: PeerId) -> bool:
        return peer in self._peers

    def computes(self, peer: PeerId) -> bool:
        """Whether a PNode has accepted to compute microbatches of the session."""
        one = self._peers.get(peer)
        return one is not None and one.ready and not one.refusal

    # --- who contributes ------------------------------------------------------------------------------------

    def invite(self, peer: PeerId) -> None:
        """Ask a PNode to contribute, if it can. It answers with what it has."""
        owner, effects = self._owner, self._owner.effects
        node, state = effects.nodes.usable(peer), owner.state
        if node is None or not owner.running or not state.data_parallel or obstacle(owner, peer, node):
            return
        self._peers.setdefault(peer, Contributor())
        effects.send(
            peer,
            m.Contribute(
                session=owner.id,
                epoch=state.epoch,
                owner=effects.author.peer,
                instance=state.instance,
                definition=canonical_json(owner.written.definition),
                record=owner.extended().to_bytes(),
                updates=peer in self._exchange.updaters(),
                token=owner.peer_snapshots.token,
                authority=state.authority,
                model_name=effects.model_name(owner.record),
            ),
        )

    def lost(self, peer: PeerId) -> None:
        """Others compute what it had not delivered. No step is computed again."""
        if self._peers.pop(peer, None) is not None:
            self._release(peer)
            self.advance()

    def _release(self, peer: PeerId) -> None:
        """A PNode has nothing and needs nothing any more."""
        self._exchange.passing.lost(peer)
        for step in self._steps:
            step.lost(peer)
        self._exchange.orders.give_up(peer)

    def _dismiss(self) -> None:
        """End what those do that were found to be wrong, here or in another session."""
        owner, updaters = self._owner, self._exchange.updaters()
        for peer in list(self._peers):
            node = owner.effects.nodes.get(peer)
            if peer not in updaters and (peer in owner.audits.wrong or (node is not None and node.quarantine)):
                del self._peers[peer]
                self._release(peer)
                self._withdraw(peer)

    def replaced(self, peer: PeerId) -> None:
        """One of two updaters goes on alone. The other one, ``peer``, is invited again when it has released the session."""
        self._peers.pop(peer, None)
        self._release(peer)
        self._publishing.replaced()
        self.advance()

    def behind(self) -> PeerId | None:
        """The one of two updaters for which the step waits."""
        updaters, step = self._exchange.updaters(), next(iter(self._steps), None)
        late = self._publishing.versions.behind(updaters)
        if late is not None or step is None:
            return late
        late = max(reversed(updaters), key=step.lacking)  # The host stays if they lack as much.
        return late if step.lacking(late) else None

    def link_up(self, peer: PeerId) -> None:
        """A link was opened: repeat what an older one may have lost."""
        self._publishing.repeat_to(peer)
        for step in self._steps:
            step.repeat_to(peer)
        self.invite(peer)
        self._exchange.orders.repeat(peer)
        self._exchange.send()

    def obstacle(self, peer: PeerId, node: Node) -> str:
        """Why a PNode cannot contribute, or has refused to; '' = neither."""
        one = self._peers.get(peer)
        return obstacle(self._owner, peer, node) if one is None else one.refusal

    def state(self, peer: PeerId) -> m.ContributorState | None:
        """What a PNode does for the session, or why it does nothing. ``None`` = the placement is a pipeline, or the PNode is gone."""
        owner, node = self._owner, self._owner.effects.nodes.usable(peer)
        if not owner.state.data_parallel or node is None:
            return None
        one = self._peers.get(peer)
        if one is None:
            said = obstacle(owner, peer, node) or "it was not asked yet"
        elif one.refusal or not one.ready:
            said = one.refusal or "it has not answered yet"
        else:
            steps = [step for step in self._steps if step.computes(peer)] or self._steps[-1:]
            said = steps[0].state(peer) if steps else "it waits for the next step"
        if peer in self._exchange.updaters():
            other = owner.updaters.other(peer)
            said = f"it updates the weights {f'as PNode {other[:8]} does' if other else 'alone'}; {said}"
        wanted = owner.moves.second_updater() if list(self._exchange.updaters()) == [peer] else ""
        return m.ContributorState(session=owner.id, state=said, computes=self.computes(peer), second_updater=wanted)

    # --- steps ----------------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Begin the next step, or go on with it."""
        owner, steps, publishing = self._owner, self._owner.steps, self._publishing
        if steps is None or not owner.running or not owner.state.data_parallel:
            return
        if publishing.versions.step < 0:
            if not publishing.busy:
                publishing.ask(steps.done_step)
                for peer in list(owner.effects.nodes):
                    self.invite(peer)
            return
        while self._may_begin(steps):
            self._dismiss()
            before = next(iter(self._steps), None)
            step = SharedStep(owner, steps, self._peers, self._exchange, publishing, self.strangers, before)
            self._steps = [*self._steps, step]
            for peer, one in self._peers.items():
                if one.ready and not one.refusal:
                    step.join(peer, one.brings)
        if owner.effects.reached(self._give_up_at):
            self._give_up_at = Instant(owner.effects.awake + owner.effects.limits.contribution_interval_s)
            self._exchange.orders.give_up()
        for step in self._steps:
            step.advance()
        self._exchange.send()

    def _may_begin(self, steps: StepMachine) -> bool:
        owner, step = self._owner, steps.next_step
        published = self._publishing.versions.step == steps.done_step >= step - 1 - owner.recipe.delay
        return published and owner.running and step <= owner.recipe.steps and owner.may_begin(step)

    def _end_step(self, last: float, done: bool) -> None:
        """End those up to ``last``."""
        ended, self._steps = [s for s in self._steps if s.step <= last], [s for s in self._steps if s.step > last]
        for step in ended:
            step.end(done=done)

    # --- what PNodes say ------------------------------------------------------------------------------------

    def heard(self, peer: PeerId, message: m.Contribution) -> None:
        owner, one = self._owner, self._peers.get(peer)
        if one is None or not owner.running:
            return
        if (message.epoch, message.instance) != (owner.epoch, owner.state.instance):
            return
        if not message.refusal and not _is_sound(message, owner.recipe):
            self.strangers.doubt(peer)
            message = replace(message, refusal="its report is malformed")
        one.refusal = message.refusal
        if message.refusal:
            self._refused(peer, message)
            return
        one.ready, one.pace.threads = True, min(max(message.threads, 1), owner.recipe.microbatches)
        one.version = message.version
        one.brings = tuple(each for each in message.steps if each.number == 0)
        for step in self._steps:
            step.heard(peer, message)
        self.advance()

    def _refused(self, peer: PeerId, message: m.Contribution) -> None:
        """It may be free later: then it says so, or is asked again."""
        owner, effects = self._owner, self._owner.effects
        effects.emit("contribution_refused", owner.id, {"peer": peer, "reason": message.refusal})
        self._release(peer)
        one = self._peers[peer]

        def again() -> None:
            one.asked_later = False
            if self._peers.get(peer) is one and one.refusal:
                self.invite(peer)

        if not one.asked_later:
            one.asked_later = True
            effects.after(effects.limits.recover_wait_s, again)
        self.advance()

    def exchanged(self, peer: PeerId, message: m.Exchanged) -> None:
        if message.epoch == self._owner.epoch and self._owner.running:
            self._exchange.orders.heard(peer, message)
            self.advance()

    def published(self, peer: PeerId, message: m.Published) -> None:
        if self._owner.running:
            self._publishing.heard(peer, message)
            self.advance()


def _is_sound(message: m.Contribution, recipe: Recipe) -> bool:
    """Whether an honest contributor could have sent it."""
    return len(message.steps) <= 1 + recipe.delay and all(_fits(each, recipe.microbatches) for each in message.steps)


def _fits(message: m.StepContribution, count: int) -> bool:
    """The same, in a session with ``count`` microbatches."""
    numbers = [each.number for each in message.sums]
    # Each of its sums has another microbatch, and the owner has to be able to number the next one.
    sums = len(set(numbers)) == len(numbers) <= count and all(0 < number < 2**31 for number in numbers)
    return sums and len(message.computed) <= count and all(0 <= each.microbatch < count for each in message.computed)
