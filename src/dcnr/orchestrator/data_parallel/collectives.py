"""The communication that the steps of a data-parallel session share: transfer orders, the weight broadcast, and reachability."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dcnr.community.membership.reachability import parse_relayed
from dcnr.ids import PeerId, shared
from dcnr.orchestrator.data_parallel.broadcast import WeightBroadcast
from dcnr.orchestrator.data_parallel.transfers import OrderTimeouts, TransferOrders
from dcnr.orchestrator.data_parallel.weight_versions import WeightVersions
from dcnr.orchestrator.session.views import TrainingView
from dcnr.protocol import messages as m
from dcnr.protocol.session.grants import Grant, sender_name
from dcnr.protocol.session.shards import shard_count, sum_bytes, trained_values

_MIN_EXCHANGE_BYTES_PER_S = 125_000.0
"""Speed by which the size of a transfer extends a contributor's deadline: 1 Mbit/s."""


class Collectives:
    """The transfers of a data-parallel session, and the topology for its weight broadcast. Call :meth:`send` after every change."""

    def __init__(
        self, session: TrainingView, contributes: Callable[[PeerId], bool], advance: Callable[[], None]
    ) -> None:
        self._session, self._contributes, self._advance = session, contributes, advance
        self.values = trained_values(session.model)
        self.shards = shard_count(self.values, session.effects.limits.shard_values)
        effects, recipe = session.effects, session.recipe
        base_s, speed = effects.limits.summing_patience_s, _MIN_EXCHANGE_BYTES_PER_S
        # An uplink may carry two sums for each open step, and shards of both deltas and full weights.
        send_s = (
            base_s
            + 2 * (1 + recipe.delay) * sum_bytes(self.values, recipe.gradient_bits or 8, recipe.microbatches) / speed
        )
        weights_bytes = sum(session.model.vnodes[vnode].parameter_bytes for vnode in session.commits.owned)
        get_s = base_s + 2 * effects.limits.passed_at_once * weights_bytes / self.shards / speed
        patience = OrderTimeouts(send_s=send_s, get_s=get_s, add_s=base_s)
        self.orders = TransferOrders(effects.nodes.neighbour, lambda: effects.awake, patience, self)
        self.broadcast = WeightBroadcast(self, self.orders, session.effects.limits)
        self._reachable: dict[PeerId, bool] = {}
        """Cache of which PNodes are directly reachable, until the next weights. Finding out may need a pass over all PNodes."""

    def begin(self) -> None:
        """Cancel the weight broadcast, because a placement begins or ends."""
        self.broadcast.end()
        self.broadcast = WeightBroadcast(self, self.orders, self._session.effects.limits)

    def published(self, versions: WeightVersions) -> None:
        """Offer the updaters' newly published weight objects to the broadcast."""
        self._reachable, updaters = {}, self.updaters()
        for weights, peers in versions.objects.items():
            for updater in updaters:
                if updater in peers:
                    self.broadcast.published(updater, weights)
        self.broadcast.keep(versions.objects)

    def send(self) -> None:
        """Send each PNode its transfer orders, if they have changed."""
        session = self._session
        self.broadcast.advance()

        def away(peer: PeerId) -> bool:
            return session.effects.nodes.usable(peer) is None and self._contributes(peer)

        for peer, message in self.orders.messages(session.id, session.state.epoch, away):
            if session.effects.nodes.usable(peer) is not None:
                session.effects.send(peer, message)

    def grant(self, sender: PeerId, step: int, what: m.Slice, to: PeerId) -> str:
        session = self._session
        secret = session.effects.nodes[to].secret
        grant = Grant(
            session=shared(session.id),
            instance=session.state.instance,
            step=step,
            sender=sender_name(sender),
            sha256=what.sha256,
            size_bytes=what.size_bytes,
        )
        return grant.token(secret)

    def updaters(self) -> Sequence[PeerId]:
        return self._session.state.updaters

    def storing(self) -> PeerId | None:
        """The updater whose uplink is busy with a checkpoint, or soon will be."""
        steps, step = self._session.steps, self._session.checkpoints.step_in_flight
        in_flight = steps is not None and 0 < step < steps.next_step - 1
        return next(iter(self.updaters()), None) if in_flight else None  # There is none once a pipeline is logged.

    def reachable(self, peer: PeerId) -> bool:
        if peer not in self._reachable:
            nodes = self._session.effects.nodes
            self._reachable[peer] = peer in nodes and nodes.reachable(peer)
        return self._reachable[peer]

    def relayed(self, peer: PeerId) -> bool:
        node = self._session.effects.nodes.get(peer)
        return node is not None and any(map(parse_relayed, node.descriptor.addresses))

    def later(self, then: Callable[[], None]) -> None:
        """Call ``then`` when a failed transfer may be retried, and advance the steps afterwards."""
        session = self._session

        def again() -> None:
            then()
            self._advance()

        session.effects.after(session.effects.limits.contribution_interval_s, again)
