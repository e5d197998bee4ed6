"""Client commands on a session: stop, suspend, resume or extend, and delete."""

from __future__ import annotations

from dcnr.community.trust.standing import WITHDRAWN_TEXT
from dcnr.errors import Refused
from dcnr.orchestrator.phase import ENDED, ONGOING, Phase
from dcnr.orchestrator.session.corrections import replay_verdicts
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.session import Session
from dcnr.protocol.session import events
from dcnr.protocol.session.log import Extension, Kind


class Control:
    """Carries out client commands on a session. Each method raises :class:`Refused` in a phase that does not allow it."""

    def __init__(self, session: Session, placing: Placing) -> None:
        self._session, self._placing = session, placing

    async def stop(self, reason: str = "") -> None:
        """Stop the session, also a suspended one. ``reason``: '' = a client has asked for it."""
        session = self._session
        if session.phase not in ONGOING | {Phase.SUSPENDED, Phase.STOPPING}:
            raise Refused(f"the session is {session.phase}")
        session.become(Phase.STOPPING)
        session.interrupt()
        why = {"reason": reason} if reason else {}
        await session.log.written(Kind.STOP, lambda index: {**why, **session.evaluations.logged()})
        if session.phase is Phase.STOPPING:  # After a repeated request it is already stopped, or even resumed.
            session.end(Phase.STOPPED, reason)
            session.emit(events.Stopped(step=session.state.newest().step, reason=reason))

    def stop_for_withdrawal(self) -> None:
        """Stop the session if it is ongoing, because its dataset holds a withdrawn text."""
        if self._session.phase in ONGOING:
            self._session.effects.flows.start(self.stop(f"its dataset {WITHDRAWN_TEXT}"))

    def suspend(self) -> None:
        """Suspend the session after a checkpoint of its next step, or at its newest checkpoint if it waits. Call ``advance`` afterwards."""
        session = self._session
        if session.phase not in ONGOING:
            raise Refused(f"the session is {session.phase}")
        # While VNodes move or are taken over, PNodes have steps that are in no checkpoint.
        if session.running or session.phase in (Phase.RECOVERING, Phase.ADOPTING):
            session.checkpoints.wanted = True
        else:
            session.interrupt()
            session.suspend(session.state.newest().step, events.REQUESTED)

    async def resume(self, extension: Extension | None = None) -> None:
        """Resume the session from its newest checkpoint, with ``extension`` for more steps. Call ``placing.place`` afterwards."""
        session, steps = self._session, self._session.recipe.steps
        if session.phase is Phase.FINISHED and extension is None:
            raise Refused(
                f"the session has finished its {steps} steps: give a larger total, such as --steps {2 * steps}"
            )
        if session.phase not in ENDED - {Phase.DELETED}:
            raise Refused(f"the session is {session.phase}: only a session that has ended can be resumed")
        if extension is not None and extension.steps <= steps:
            raise Refused(f"the session was given {steps} steps meanwhile")
        session.become(Phase.ACQUIRING)  # Place nothing before the entry is written, whatever is lost meanwhile.
        if extension is None:
            await session.log.written(Kind.RESUME, lambda index: {})
        else:
            await session.log.written(Kind.EXTEND, lambda index: extension.to_json())
        await replay_verdicts(session, self._placing)
        if session.phase is Phase.ACQUIRING:
            session.become(Phase.STARTING)
        session.emit(events.Resumed(step=session.state.newest().step))
        self._placing.begin_again()

    async def delete(self) -> None:
        """Delete an ended session by appending ``Delete``, the last entry of its log."""
        session = self._session
        if session.phase not in ENDED:
            raise Refused(f"the session is {session.phase}: stop it first, with `dcnr session stop`")
        session.become(Phase.DELETING)
        await session.log.written(Kind.DELETE, lambda index: {})
        session.become(Phase.DELETED)
        session.hosting.end(finished=True)
