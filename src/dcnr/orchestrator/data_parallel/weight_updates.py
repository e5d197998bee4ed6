"""Orders the updaters of a data-parallel session to take the optimizer step, and compares the weights that they publish."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.collectives import Collectives
from dcnr.orchestrator.data_parallel.weight_versions import WeightVersions
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.views import SessionView
from dcnr.protocol import messages as m

OnPublished = Callable[[m.Published, bool], None]
"""Callback that gets the result of a step on which all updaters agree, and whether this owner has requested that update."""


class WeightUpdates:
    """The requests to the updaters during one placement, and the weight versions that they have published."""

    def __init__(
        self, session: SessionView, collectives: Collectives, failures: Failures, published: OnPublished
    ) -> None:
        self._session, self._collectives, self._failures, self._published = session, collectives, failures, published
        self.versions = WeightVersions(session.effects.limits.published_kept)
        self._gather: m.Gather | None = None
        """The request to apply gradients or publish weights that the updaters have not answered yet. It is resent on a new link."""

    @property
    def busy(self) -> bool:
        return self._gather is not None

    def request(
        self, step: int, summands: tuple[m.Summand, ...] = (), *, complete: bool = False, loss: float = 0.0
    ) -> None:
        """Ask the updaters to apply ``summands`` and publish the weights after ``step``. ``complete``: full weights, not only the delta."""
        session = self._session
        self._gather = m.Gather(
            session=session.id,
            epoch=session.state.epoch,
            instance=session.state.instance,
            step=step,
            summands=summands,
            slices=self._collectives.shards,
            complete=complete,
            loss=loss,
        )
        for updater in session.state.updaters:
            session.effects.send(updater, self._gather)

    def request_full_weights(self) -> None:
        """Ask the updaters to publish the newest weights in full, unless another request is open."""
        if not self.busy:
            self.request(self.versions.step, complete=True)

    def repeat_to(self, peer: PeerId) -> None:
        """Resend the open request on an updater's new link."""
        if self._gather is not None and peer in self._session.state.updaters:
            self._session.effects.send(peer, self._gather)

    def handle(self, peer: PeerId, message: m.Published) -> None:
        """Record the weights that an updater has published. If the two updaters disagree, the step fails."""
        session, updaters = self._session, self._session.state.updaters
        agreed = self.versions.record(peer, message, updaters)
        if self.versions.differ(updaters):
            session.effects.emit("updaters_disagree", session.id, {"peers": sorted(updaters), "step": message.step})
            reason = f"PNodes {' and '.join(peer[:8] for peer in updaters)} have updated the weights differently"
            self._failures.task_failed(session.model.definition.costs[0].node_id, message.step, reason)
        else:
            self._agreed(agreed, message.step)

    def replaced(self) -> None:
        """Stop waiting for an updater that was dropped: the result of the remaining one counts."""
        self._agreed(self.versions.agreed(self._session.state.updaters))

    def _agreed(self, agreed: m.Published | None, answered: int = -1) -> None:
        """Pass on a new step on which all updaters agree, and close the request to them. ``answered``: the step of their newest answer."""
        self._collectives.published(self.versions)
        if agreed is not None:
            self._published(agreed, self._gather is not None and self._gather.step == agreed.step)
        gather, step = self._gather, answered if agreed is None else agreed.step
        if gather is not None and gather.step <= step <= self.versions.step:
            self._gather = None
