"""The phases of a session at one orchestrator, and the changes that are allowed."""

from __future__ import annotations

from collections.abc import Callable, Collection
from enum import StrEnum

from dcnr.ids import SessionId


class Phase(StrEnum):
    STARTING = "starting"
    """The session has not computed anything yet."""
    ACQUIRING = "acquiring"
    """The log entry that makes this orchestrator the session's owner, or that resumes the session, is being written. Placing must wait."""
    ADOPTING = "adopting"
    """The session's hosts keep their state, and are asked to accept their new owner."""
    RECOVERING = "recovering"
    """The session is being placed again, or its hosts are receiving their tickets."""
    WAITING = "waiting"
    """No placement is possible. The session retries when a PNode joins or memory is freed."""
    RUNNING = "running"
    FINISHING = "finishing"
    SUSPENDING = "suspending"
    STOPPING = "stopping"
    FAILING = "failing"
    DELETING = "deleting"
    FINISHED = "finished"
    SUSPENDED = "suspended"
    STOPPED = "stopped"
    FAILED = "failed"
    DELETED = "deleted"
    FOLLOWED = "followed"
    """Another orchestrator owns the session."""

    @property
    def reported(self) -> str:
        """The name of the phase as clients see it."""
        return _REPORTED.get(self, self.value)


ONGOING = frozenset({Phase.STARTING, Phase.ACQUIRING, Phase.ADOPTING, Phase.RECOVERING, Phase.WAITING, Phase.RUNNING})
ENDING = frozenset({Phase.FINISHING, Phase.SUSPENDING, Phase.STOPPING, Phase.FAILING, Phase.DELETING})
"""Phases in which the entry that ends or deletes the session is being written. No entry that restarts the session may follow it."""
ENDED = frozenset({Phase.FINISHED, Phase.SUSPENDED, Phase.STOPPED, Phase.FAILED, Phase.DELETED})
_REPORTED = {
    Phase.ACQUIRING: "starting",
    Phase.ADOPTING: "recovering",
    **dict.fromkeys((*ENDING, Phase.FOLLOWED), "running"),
}

OnPhase = Callable[[SessionId, Phase, Phase], None]
"""Callback for every phase transition of a session, with the old and the new phase."""

Change = tuple[Collection[Phase], Collection[Phase], str]
"""One rule for a session's phases: from which phases, to which, and the event or (in backticks) log entry that causes the transition."""

CHANGES: tuple[Change, ...] = (
    ({Phase.STARTING}, {Phase.ACQUIRING}, "a client has created it"),
    ({Phase.FOLLOWED}, {Phase.ACQUIRING}, "its owner is silent, or was this orchestrator before a restart"),
    (ENDED - {Phase.DELETED}, {Phase.ACQUIRING}, "a client resumes or extends it"),
    ({Phase.ACQUIRING}, {Phase.ADOPTING}, "`Acquire`, if its hosts may continue"),
    ({Phase.ADOPTING}, {Phase.RUNNING}, "all hosts obey the new owner, and nothing is missing"),
    ({Phase.ACQUIRING}, {Phase.STARTING}, "`Resume` or `Extend`"),
    ({Phase.ACQUIRING, Phase.ADOPTING, Phase.RECOVERING}, {Phase.STARTING}, "`Place`, and no step was done before"),
    (ONGOING, {Phase.RECOVERING}, "a PNode or a state is lost or wrong, or VNodes move: `Rollback`, `Move` or `Place` follows"),
    ({Phase.STARTING, Phase.ACQUIRING, Phase.RECOVERING}, {Phase.WAITING}, "no placement is possible"),
    ({Phase.STARTING, Phase.RECOVERING}, {Phase.RUNNING}, "all hosts have accepted their tickets"),
    ({Phase.RUNNING}, {Phase.FINISHING}, "the last step is stored, evaluated and audited"),
    ({Phase.RUNNING}, {Phase.FAILING}, "a step has failed twice"),
    (ONGOING, {Phase.SUSPENDING}, "a client asks for it, or data cannot be read"),
    (ONGOING | {Phase.SUSPENDED}, {Phase.STOPPING}, "a client asks for it, or a text of its dataset is withdrawn"),
    (ENDED - {Phase.DELETED}, {Phase.DELETING}, "a client asks for it"),
    ({Phase.FINISHING}, {Phase.FINISHED}, "`Finish`"),
    ({Phase.FAILING}, {Phase.FAILED}, "`Fail`"),
    ({Phase.SUSPENDING}, {Phase.SUSPENDED}, "`Suspend`"),
    ({Phase.STOPPING}, {Phase.STOPPED}, "`Stop`"),
    ({Phase.DELETING}, {Phase.DELETED}, "`Delete`"),
    ({*Phase} - {Phase.DELETED}, {Phase.FOLLOWED}, "another orchestrator owns it"),
    ({Phase.STARTING, Phase.ACQUIRING, Phase.FOLLOWED, *ENDED}, ENDED, "the log already has such an entry when it is read"),
)  # fmt: skip
"""All allowed transitions between the phases of a session. The simulator checks every transition against them."""


def allowed(old: Phase, new: Phase) -> bool:
    return any(old in before and new in after for before, after, _ in CHANGES)
