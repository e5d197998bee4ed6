"""Asks the updaters of a session with contributors to update and to publish the weights, and ends the step when they agree."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.exchange import Exchange
from dcnr.orchestrator.data_parallel.weight_versions import Versions
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol import messages as m

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Publishing:
    """For one placement. ``end_step`` is called when a step is over, with its number and whether its sums were used."""

    def __init__(self, owner: Owner, exchange: Exchange, end_step: Callable[[int, bool], None]) -> None:
        self._owner, self._exchange, self._end_step = owner, exchange, end_step
        self.versions = Versions(owner.effects.limits.published_kept)
        self._gather: m.Gather | None = None
        """The newest one, until it is answered."""

    @property
    def busy(self) -> bool:
        return self._gather is not None

    def ask(
        self, step: int, summands: tuple[m.Summand, ...] = (), *, complete: bool = False, loss: float = 0.0
    ) -> None:
        """See :class:`~dcnr.protocol.messages.Gather`."""
        owner = self._owner
        self._gather = m.Gather(
            session=owner.id,
            epoch=owner.epoch,
            instance=owner.state.instance,
            step=step,
            summands=summands,
            slices=self._exchange.slices,
            complete=complete,
            loss=loss,
        )
        for updater in self._exchange.updaters():
            owner.effects.send(updater, self._gather)

    def repeat_to(self, peer: PeerId) -> None:
        """A link was opened."""
        if self._gather is not None and peer in self._exchange.updaters():
            self._owner.effects.send(peer, self._gather)

    def heard(self, peer: PeerId, message: m.Published) -> None:
        """An updater has the weights after a step."""
        owner, updaters = self._owner, self._exchange.updaters()
        found = self.versions.heard(peer, message, updaters)
        if self.versions.differ(updaters):
            owner.effects.emit("updaters_disagree", owner.id, {"peers": sorted(updaters), "step": message.step})
            reason = f"PNodes {' and '.join(peer[:8] for peer in updaters)} have updated the weights differently"
            owner.failures.task_failed(owner.network.definition.costs[0].node_id, message.step, reason)
        else:
            self._agreed(found, message.step)

    def replaced(self) -> None:
        """One of two updaters goes on alone."""
        self._agreed(self.versions.agreed(self._exchange.updaters()))

    def _agreed(self, found: m.Published | None, answered: int = -1) -> None:
        """``found``: what all updaters have published of a new step. ``answered``: the step of which one has just spoken."""
        self._exchange.published(self.versions)
        if found is not None:
            self._updated(found)
        gather, step = self._gather, answered if found is None else found.step
        if gather is not None and gather.step <= step <= self.versions.step:
            self._gather = None

    def _updated(self, message: m.Published) -> None:
        owner, steps = self._owner, self._owner.steps
        owner.hosting.unloaded.clear()  # All updaters have these weights, so neither needs the other one's states any more.
        if steps is None or message.step <= steps.done_step:
            return  # The weights of the base.
        own = self._gather is not None and self._gather.step == message.step
        self._end_step(message.step, own)
        if not own:
            self._inherited(steps, message)
            return
        for vnode in steps.updating:
            steps.updated(message.step, vnode, vnode not in message.not_finite)
        steps.metrics(message.step, ((value.name, value.value) for value in message.metrics))
        steps.scaled(message.step, message.grad_scale)
        owner.failures.check_finite(message.step)
        if owner.running:
            owner.reports.finish_steps()

    def _inherited(self, steps: StepMachine, message: m.Published) -> None:
        """A previous owner had the sums of this step, and the updaters were at work when it ended."""
        owner, step = self._owner, message.step
        if message.not_finite:
            owner.failures.inherited(message)
            owner.placing.roll_back()
            return
        steps.skip_to(step)
        owner.history.add(step, message.loss, message.grad_scale, {v.name: v.value for v in message.metrics})
        owner.recovery.step_done(step)
        owner.reports.finish_steps()
