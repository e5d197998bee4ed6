"""Failover between the two updaters of a data-parallel session.

Both get all gradients and publish the same weights, so either can go on alone. If one is lost, leaves, fails or straggles, ``Replace`` is
appended, and no step is recomputed. :mod:`dcnr.orchestrator.data_parallel.recruiting` finds a second one again.
"""

from __future__ import annotations

from collections.abc import Callable

from dcnr.ids import PeerId
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.session.takeover import Adoption, HostProgress, untouched
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import PLACING, Kind

_MIN_UPDATER_BYTES_PER_S = 1.25e6
"""Speed by which the size of states or of a sum extends an updater's deadline: 10 Mbit/s, a home uplink."""


class UpdaterFailover:
    """Drops one of two updaters. ``lagging`` returns the one for which the step waits; ``replaced`` is called after one was dropped."""

    def __init__(
        self,
        session: Session,
        placing: Placing,
        lagging: Callable[[], PeerId | None],
        replaced: Callable[[PeerId], None],
    ) -> None:
        self._session, self._placing, self._lagging, self._replaced = session, placing, lagging, replaced
        self._replacing: PeerId | None = None
        """The updater that is being dropped from the session, while the ``Replace`` entry for that is written to the log."""
        self._since = (session.effects.now, 0)
        """The time at which the session was last seen to finish a step, and that step. A lagging updater's deadline grows with its age."""
        self._awaited: tuple[PeerId, int] | None = None
        """The lagging updater that is dropped unless it catches up before a deadline, and the newest done step when that was set."""

    def begin(self) -> None:
        """Reset the failover state for a new placement."""
        self._replacing = self._awaited = None
        self._since = (self._session.effects.now, self._session.state.base.step)

    def other(self, peer: PeerId) -> PeerId | None:
        """The updater beside ``peer``; ``None`` = ``peer`` is not one of two updaters."""
        both = self._session.state.updaters
        return next((other for other in both if other != peer), None) if peer in both else None

    # --- losses ---------------------------------------------------------------------------------------------

    def lost(self, peer: PeerId, reason: str) -> bool:
        """Drop a lost updater and go on with the other one. Returns whether that is possible."""
        session, other = self._session, self.other(peer)
        if other is None or not session.running:
            return False
        if self._replacing is not None:
            return self._replacing == peer
        if session.effects.nodes.is_lost(other, session.participants()[other]):
            return False
        if other in session.hosting.unloaded and session.hosting.loads_from(peer):
            return False
        self._replacing = peer
        session.effects.flows.start(self._replace(peer, reason))
        return True

    def give_up(self, peer: PeerId, reason: str) -> bool:
        """Drop an updater that is still connected, as :meth:`lost` does. If that happens often, placement prefers other PNodes."""
        new = self._replacing is None
        if not self.lost(peer, reason):
            return False
        if new:
            self._session.effects.nodes.lost(peer)
        return True

    async def _log(self, peer: PeerId, reason: str) -> None:
        """Append ``Replace`` for a dropped updater, and tell the clients."""
        session, other = self._session, self.other(peer)
        await session.log.written(Kind.REPLACE, lambda index: {"lost": peer})
        session.effects.emit("updater_lost", session.id, {"lost": peer, "by": other, "reason": reason})

    async def _replace(self, peer: PeerId, reason: str) -> None:
        session, instance, stores = self._session, self._session.state.instance, peer in self._session.hosts()
        await self._log(peer, reason)
        if session.state.instance != instance or not session.running:
            return
        self._replacing = None
        self._placing.reserve()
        session.hosting.unloaded.discard(peer)
        if session.effects.nodes.usable(peer) is not None:
            session.hosting.withdraw(peer)
        session.peer_snapshots.node_lost(peer)
        if stores:  # The other one has not copied its states.
            session.checkpoints.host_lost(peer)
        self._replaced(peer)

    async def adopt(self, adoption: Adoption) -> bool:
        """Drop the one of two updaters that no longer has the session after a takeover. Returns whether an updater is left."""
        session, state, answers = self._session, self._session.state, adoption.answers
        if not state.two_updaters:
            return True
        missing = [p for p in state.updaters if p not in answers or answers[p].instance != state.instance]
        if len(answers) == 2 and state.since in PLACING and untouched(adoption, state.instance, state.base.step):
            return True  # Tickets can still be sent.
        if len(missing) == 1:
            await session.effects.flows.run(self._log(missing[0], "it was gone when the orchestrator took over"))
            answers.pop(missing[0], None)
            adoption.reports = [(peer, message) for peer, message in adoption.reports if peer != missing[0]]
        return len(missing) < 2 and bool(answers)

    # --- updaters that are still there ----------------------------------------------------------------------

    def heartbeat(self, peer: PeerId) -> None:
        """After an updater's heartbeat: drop it if it leaves, and start a deadline for the updater that lags."""
        session, steps = self._session, self._session.steps
        if steps is None or not session.running or self._replacing is not None or self.other(peer) is None:
            return
        node = session.effects.nodes[peer]
        if node.leaving or node.quarantine:
            self.lost(peer, "it is in quarantine" if node.quarantine else "it leaves")
            return
        if self._since[1] != steps.done_step:
            self._since = (session.effects.now, steps.done_step)
        behind = self._lagging()
        awaited = None if behind is None else (behind, steps.done_step)
        if awaited != self._awaited:
            self._awaited = awaited
            if awaited is not None:
                self._wait_for(awaited)

    def _wait_for(self, awaited: tuple[PeerId, int]) -> None:
        """Drop a lagging updater unless it catches up in twice the other one's time, plus the time to download its states or a sum."""
        session, effects, limits = self._session, self._session.effects, self._session.effects.limits
        peer, step = awaited
        size_bytes = sum(session.model.vnodes[vnode].parameter_bytes for vnode in session.commits.owned)
        # One that is slow to get a frozen base model goes on with that as a contributor.
        if step == session.state.base.step:
            size_bytes = session.peer_snapshots.size_bytes
        patience_s = limits.updater_patience_s + 2 * (effects.now - self._since[0])
        patience_s += size_bytes / _MIN_UPDATER_BYTES_PER_S

        def over() -> None:
            if self._awaited is not awaited:
                return
            self._awaited = None
            if session.steps is not None and (self._lagging(), session.steps.done_step) == awaited:
                self.give_up(peer, f"the session has waited {patience_s:.0f} s for it")

        effects.after(patience_s, over, session.id)


def updater_progress(adoption: Adoption, committed_step: int) -> HostProgress | None:
    """The training progress that a new owner reconstructs from the updaters' answers. ``None`` = a loss is missing or a step not finite."""
    done = min(version for a in adoption.answers.values() for _, version in a.versions)
    published = {message.step: message for _, message in adoption.reports if isinstance(message, m.Published)}
    known = {step: published[step] for step in range(committed_step + 1, done + 1) if step in published}
    if done < committed_step or len(known) < done - committed_step or any(each.not_finite for each in known.values()):
        return None
    losses, scales = {s: each.loss for s, each in known.items()}, {s: each.grad_scale for s, each in known.items()}
    return HostProgress(done_step=done, last_opened=None, losses=losses, scales=scales)
