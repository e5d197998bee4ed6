"""Handles the reports of a session's hosts, and publishes the steps that they complete."""

from __future__ import annotations

from functools import partial

from dcnr.ids import PeerId
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.session import Session
from dcnr.protocol import messages as m

_BEGINNING = (Phase.STARTING, Phase.RECOVERING)


class Reports:
    """Handles what a session's hosts report to its owner (loaded states, progress, failures), under either training strategy."""

    def __init__(self, session: Session, failures: Failures) -> None:
        self._session, self._failures = session, failures

    def handle(self, peer: PeerId, message: m.Message) -> None:
        """Handle a report of a current host or standby, and start the work that it unblocks."""
        session = self._session
        if session.takeover is not None:
            session.takeover.report(peer, message)
        elif isinstance(message, m.TaskFailed) and session.ticketed and session.phase in _BEGINNING:
            # A host reports its failure only once, and may do so before the others have accepted their tickets.
            session.effects.after(session.effects.limits.heartbeat_interval_s, partial(self._again, peer, message))
        elif session.strategy.intercepts(peer, message):
            pass
        elif isinstance(message, m.TaskFailed):
            self.record(peer, message)
        elif session.running:
            self.record(peer, message)
            if not isinstance(message, m.Done) or message.squares:  # Other ``Done`` reports complete no step.
                self.finish_steps()
            session.advance()

    def _again(self, peer: PeerId, message: m.TaskFailed) -> None:
        if message.instance == self._session.state.instance and peer in self._session.participants():
            self.handle(peer, message)

    def record(self, peer: PeerId, message: m.Message) -> None:
        """Record a host's report without starting new work."""
        session = self._session
        if isinstance(message, m.TaskFailed):
            self._failures.task_failed(message.vnode, message.step, message.reason, cause=message.cause)
        elif session.steps is None:
            return
        elif isinstance(message, m.Loaded):
            data = {"vnodes": list(message.vnodes), "local": message.local, "base_step": session.state.base.step}
            session.effects.emit("states_loaded", session.id, data)
            session.hosting.unloaded.discard(peer)
            if not session.hosting.unloaded:
                session.recovery.reached("loaded")
        else:
            session.strategy.record(session.steps, peer, message)

    def finish_steps(self) -> None:
        """Pass the steps that have just been completed to clients, audits and snapshots."""
        session, steps = self._session, self._session.steps
        if steps is None:
            return
        for done in steps.finish_steps():
            session.audits.done(done.step, done.losses)
            session.step_done(done.step, done.loss, done.scale, done.metrics)
            session.recovery.step_done(done.step)
        session.checkpoints.step_done()
        session.peer_snapshots.step_done()
        self._failures.check_finite(steps.done_step + 1)
