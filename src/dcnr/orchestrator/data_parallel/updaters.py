"""The two updaters of a session with contributors: the host of the placement and its twin.

Both get all sums and publish the same weights, so either can go on alone. If one is lost, leaves, fails or holds the other one up,
``Replace`` is appended, and no step is computed again. :mod:`dcnr.orchestrator.session.moves` finds a second one again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.session.log import Kind

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Updaters:
    """See the module's docstring. Nothing happens here in a pipeline, or with one updater."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._replacing: PeerId | None = None
        """The one whose loss is being logged."""
        self._since = (owner.effects.now, 0)
        """Since when a step is known to be the newest one that is done."""
        self._awaited: tuple[PeerId, int] | None = None
        """The one for which the other one waits, and after which step."""

    def begin(self) -> None:
        """A placement is in the log."""
        self._replacing = self._awaited = None
        self._since = (self._owner.effects.now, self._owner.state.base.step)

    def other(self, peer: PeerId) -> PeerId | None:
        """The second updater beside ``peer``; ``None`` = ``peer`` is not one of two."""
        both = self._owner.everybody() if self._owner.state.two_updaters else {}
        return next(other for other in both if other != peer) if peer in both else None

    def report(self, peer: PeerId, message: m.Message) -> bool:
        """Go on without an updater that has failed; ``False`` = the report is about something else, or the other one is not there. If
        the reason is in the session, the other one fails too."""
        return isinstance(message, m.TaskFailed) and self._give_up(peer, message.reason)

    # --- losses ---------------------------------------------------------------------------------------------

    def lost(self, peer: PeerId, reason: str) -> bool:
        """Go on with the other updater alone; ``False`` = that is not possible."""
        owner, other = self._owner, self.other(peer)
        if other is None or not owner.running:
            return False
        if self._replacing is not None:
            return self._replacing == peer
        if owner.effects.nodes.is_lost(other, owner.everybody()[other]):
            return False
        if other in owner.hosting.unloaded and owner.hosting.loads_from(peer):
            return False
        self._replacing = peer
        owner.effects.flows.start(self._replace(peer, reason))
        return True

    def _give_up(self, peer: PeerId, reason: str) -> bool:
        """The same for one that is still connected. If that happens often, other PNodes are preferred to it."""
        new = self._replacing is None
        if not self.lost(peer, reason):
            return False
        if new:
            self._owner.effects.nodes.lost(peer)
        return True

    async def log(self, peer: PeerId, reason: str) -> None:
        """Append ``Replace``, and tell the clients."""
        owner, other = self._owner, self.other(peer)
        await owner.log.written(Kind.REPLACE, lambda index: {"lost": peer})
        owner.effects.emit("updater_lost", owner.id, {"lost": peer, "by": other, "reason": reason})

    async def _replace(self, peer: PeerId, reason: str) -> None:
        owner, instance, stores = self._owner, self._owner.state.instance, peer in self._owner.hosts()
        await self.log(peer, reason)
        if owner.state.instance != instance or not owner.running:
            return
        self._replacing = None
        owner.effects.nodes.reserve(owner.id, owner.placing.needs(), updates=True)
        owner.hosting.unloaded.discard(peer)
        if owner.effects.nodes.usable(peer) is not None:
            owner.hosting.withdraw(peer)
        owner.peer_snapshots.node_lost(peer)
        if stores:  # The other one has not copied its states.
            owner.checkpoints.host_lost(peer)
        owner.contributors.replaced(peer)

    # --- updaters that are still there ----------------------------------------------------------------------

    def look(self, peer: PeerId) -> None:
        """Called with the heartbeats of a PNode. An updater that leaves is let go, and one that is behind is watched."""
        owner, steps = self._owner, self._owner.steps
        if steps is None or not owner.running or self._replacing is not None or self.other(peer) is None:
            return
        node = owner.effects.nodes[peer]
        if node.leaving or node.quarantine:
            self.lost(peer, "it is in quarantine" if node.quarantine else "it leaves")
            return
        if self._since[1] != steps.done_step:
            self._since = (owner.effects.now, steps.done_step)
        behind = owner.contributors.behind()
        awaited = None if behind is None else (behind, steps.done_step)
        if awaited != self._awaited:
            self._awaited = awaited
            if awaited is not None:
                self._wait_for(awaited)

    def _wait_for(self, awaited: tuple[PeerId, int]) -> None:
        """It may need twice as long as the other one has, and the time to get what it lacks: states, or a sum."""
        owner, effects, limits = self._owner, self._owner.effects, self._owner.effects.limits
        peer, step = awaited
        size_bytes = sum(info.parameter_bytes for info in owner.network.vnodes.values())
        if step == owner.state.base.step:
            size_bytes = owner.peer_snapshots.size_bytes
        patience_s = limits.updater_patience_s + 2 * (effects.now - self._since[0])
        patience_s += size_bytes / limits.updater_least_bytes_per_s

        def over() -> None:
            if self._awaited is not awaited:
                return
            self._awaited = None
            if owner.steps is not None and (owner.contributors.behind(), owner.steps.done_step) == awaited:
                self._give_up(peer, f"the session has waited {patience_s:.0f} s for it")

        effects.after(patience_s, over)
