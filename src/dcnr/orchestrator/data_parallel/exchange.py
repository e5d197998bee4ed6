"""What the steps of a session with contributors share: the orders of its PNodes, the weights that they pass on, and who can reach whom."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.broadcast import Passing
from dcnr.orchestrator.data_parallel.transfers import Orders, Patience
from dcnr.orchestrator.data_parallel.weight_versions import Versions
from dcnr.session.shards import shard_count, sum_bytes, trained_values

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Exchange:
    """See the module's docstring. Every change is followed by :meth:`send`."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self.values = trained_values(owner.network)
        self.slices = shard_count(self.values, owner.effects.limits.shard_values)
        effects, recipe = owner.effects, owner.recipe
        base_s, speed = effects.limits.summing_patience_s, effects.limits.exchange_least_bytes_per_s
        # A line may carry two sums for each open step, and slices of both changes and complete weights.
        send_s = (
            base_s
            + 2 * (1 + recipe.delay) * sum_bytes(self.values, recipe.gradient_bits or 8, recipe.microbatches) / speed
        )
        weights_bytes = sum(info.parameter_bytes for info in owner.network.vnodes.values())
        get_s = base_s + 2 * effects.limits.passed_at_once * weights_bytes / self.slices / speed
        patience = Patience(send_s=send_s, get_s=get_s, add_s=base_s)
        self.orders = Orders(effects.nodes.neighbour, lambda: effects.awake, patience)
        self.passing = Passing(self, self.orders, owner.effects.limits)
        self._reachable: dict[PeerId, bool] = {}
        """Since the newest weights. To find it out, all other PNodes may have to be looked at."""

    def begin(self) -> None:
        """A placement begins or ends: no weights that are under way are needed any more."""
        self.passing.end()
        self.passing = Passing(self, self.orders, self._owner.effects.limits)

    def published(self, versions: Versions) -> None:
        """The updaters or what they have published have changed."""
        self._reachable, updaters = {}, self.updaters()
        for weights, peers in versions.objects.items():
            for updater in updaters:
                if updater in peers:
                    self.passing.published(updater, weights)
        self.passing.keep(versions.objects)

    def send(self) -> None:
        """Send the orders that follow from what has changed."""
        owner = self._owner
        self.passing.advance()

        def away(peer: PeerId) -> bool:
            return owner.effects.nodes.usable(peer) is None and owner.contributors.has(peer)

        for peer, message in self.orders.messages(owner.id, owner.epoch, away):
            if owner.effects.nodes.usable(peer) is not None:
                owner.effects.send(peer, message)

    def updaters(self) -> Sequence[PeerId]:
        """The host of the placement first."""
        state = self._owner.state
        return [next(iter(state.placement.values())).peer, *(spot.peer for spot in state.standbys.values())]

    def storing(self) -> PeerId | None:
        """The updater whose line carries a checkpoint, or soon will."""
        steps, step = self._owner.steps, self._owner.checkpoints.step_in_flight
        return self.updaters()[0] if steps is not None and 0 < step < steps.next_step - 1 else None

    def reachable(self, peer: PeerId) -> bool:
        if peer not in self._reachable:
            nodes = self._owner.effects.nodes
            self._reachable[peer] = peer in nodes and nodes.reachable(peer)
        return self._reachable[peer]

    def later(self, then: Callable[[], None]) -> None:
        """Call a function when what has failed may be tried again."""
        owner = self._owner

        def again() -> None:
            then()
            owner.contributors.advance()

        owner.effects.after(owner.effects.limits.contribution_interval_s, again)
