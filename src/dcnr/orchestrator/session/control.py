"""What clients ask of a session: to stop or suspend it, to resume it, also with more steps, or to delete it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.errors import Refused
from dcnr.orchestrator.session.phase import ENDED, ONGOING, Phase
from dcnr.session import events
from dcnr.session.log import Extension, Kind

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Control:
    """See the module's docstring. Each function raises :class:`Refused` in a phase that does not allow it."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner

    async def stop(self) -> None:
        """Stop the session, also a suspended one."""
        owner = self._owner
        if owner.phase not in ONGOING | {Phase.SUSPENDED, Phase.STOPPING}:
            raise Refused(f"the session is {owner.phase}")
        owner.become(Phase.STOPPING)
        owner.interrupt()
        await owner.log.written(Kind.STOP, lambda index: owner.evaluations.logged())
        if owner.phase is Phase.STOPPING:  # After a repeated request it is already stopped, or even resumed.
            owner.end(Phase.STOPPED, "")
            owner.emit(events.Stopped(step=owner.state.newest().step))

    def suspend(self) -> None:
        """Store the state after the next step, then end, so that :meth:`resume` continues from there. A session that waits
        ends at its newest commit. Call ``advance`` of the owner afterwards."""
        owner = self._owner
        if owner.phase not in ONGOING:
            raise Refused(f"the session is {owner.phase}")
        # While VNodes move or are taken over, PNodes have steps that no commit has.
        if owner.running or owner.phase in (Phase.RECOVERING, Phase.ADOPTING):
            owner.checkpoints.wanted = True
        else:
            owner.interrupt()
            owner.suspend(owner.state.newest().step, events.REQUESTED)

    async def resume(self, extension: Extension | None = None) -> None:
        """Let the session continue from its newest commit, with ``extension`` for more steps. Call ``placing.place`` of the owner
        afterwards."""
        owner, steps = self._owner, self._owner.recipe.steps
        if owner.phase is Phase.FINISHED and extension is None:
            raise Refused(
                f"the session has finished its {steps} steps: give a larger total, such as --steps {2 * steps}"
            )
        if owner.phase not in ENDED - {Phase.DELETED}:
            raise Refused(f"the session is {owner.phase}: only a session that has ended can be resumed")
        if extension is not None and extension.steps <= steps:
            raise Refused(f"the session was given {steps} steps meanwhile")
        owner.become(Phase.ACQUIRING)  # Place nothing before the entry is written, whatever is lost meanwhile.
        if extension is None:
            await owner.log.written(Kind.RESUME, lambda index: {})
        else:
            await owner.log.written(Kind.EXTEND, lambda index: extension.to_json())
        if owner.phase is Phase.ACQUIRING:
            owner.become(Phase.STARTING)
        owner.emit(events.Resumed(step=owner.state.newest().step))
        owner.failures.logged()
        owner.placing.begin_again()

    async def delete(self) -> None:
        """Write the log's last entry."""
        owner = self._owner
        if owner.phase not in ENDED:
            raise Refused(f"the session is {owner.phase}: stop it first, with `dcnr session stop`")
        owner.become(Phase.DELETING)
        await owner.log.written(Kind.DELETE, lambda index: {})
        owner.become(Phase.DELETED)
        owner.hosting.end(finished=True)
