"""What a PNode does, in words for the volunteer."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from dcnr.ids import AUDIT, SERVING, SessionId, is_temporary
from dcnr.protocol.messages import Quarantined, ServingState, Status, WorkerRestart

ADVICE = "Faulty memory and overclocking are the usual causes: `dcnr doctor --compute` tests the machine"
"""For the volunteer whose PNode is in quarantine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    orchestrators: tuple[str, ...]
    """Addresses of the linked ones."""
    away: str
    """Why one could not be reached the last time."""
    paused: bool
    drained: bool
    departing: bool
    """It ends when it has handed over what it hosts."""
    hosted: Mapping[SessionId, tuple[str, int]]
    """By session the name of its network, and the number of its VNodes here."""
    contributes: Mapping[SessionId, str] = field(default_factory=dict)
    """By session of which it computes microbatches the name of its network."""
    servings: tuple[ServingState, ...] = ()
    """Models for which it answers questions."""
    quarantine: Quarantined | None = None
    """The community gives this PNode no work at the moment."""
    restart: WorkerRestart | None = None
    """The newest replacement of a worker process."""
    home_problem: str = ""
    """Why its home cannot be written."""
    members: Mapping[str, bool] = field(default_factory=dict)
    """The addresses of the members of its group, and whether each holds a part of a model."""

    @property
    def linked(self) -> bool:
        return bool(self.orchestrators)

    def lasting(self) -> Activity:
        """The same without what comes and goes all the time: evaluations, audits, and single inference requests."""
        return replace(
            self,
            hosted={session: what for session, what in self.hosted.items() if not is_temporary(session)},
            servings=tuple(replace(serving, open=0, waiting=0, progress=0.0) for serving in self.servings),
        )

    def occasional(self) -> list[str]:
        """A sentence for each kind of short work that :meth:`lasting` leaves out of ``hosted``."""
        return [
            f"from time to time, this machine also computes {name!r} "
            + ("to check other PNodes" if session.startswith(AUDIT) else "for evaluations and requests")
            for session, (name, _) in self.hosted.items()
            if is_temporary(session)
        ]


def trust(operator: str) -> str:
    """``operator``: the key of the one who certifies this PNode; '' = nobody does."""
    if operator:
        return f"trusted: operator {operator[:12]} of the community has certified this machine"
    return "untrusted: no operator of the community has certified this machine, so its results are checked more often"


def _purpose(session: SessionId) -> str:
    if session.startswith(AUDIT):
        return "(to check another PNode)"
    return "(for requests)" if session.startswith(SERVING) else f"(session {session[:12]})"


def answering(serving: ServingState) -> str:
    """What a PNode does to answer questions to a model."""
    name = repr(serving.name or serving.serving[:12])
    match serving.state:
        case "ready":
            doing = "answering" if serving.open else "ready for"
            return f"{doing} questions to {name} ({serving.tokens_per_s:.0f} tokens/s)"
        case "loading":
            return f"loading {name}, to answer questions"
        case "ending":
            return f"finishing the last answers of {name}"
        case _:
            return f"unable to answer questions to {name}: {serving.reason}"


def sentence(activity: Activity, status: Status | None, reason: str) -> str:
    """``status``: of an orchestrator, if this PNode hosts nothing; ``reason``: why it could not be asked."""
    if activity.quarantine is not None and activity.linked and not activity.departing:
        minutes = max(1, round(activity.quarantine.seconds / 60))
        lasts = f"{minutes} minutes" if minutes < 120 else f"{minutes / 60:.0f} hours"
        return f"the community gives this machine no work for {lasts}: {activity.quarantine.reason}. {ADVICE}"
    work = [answering(serving) for serving in activity.servings]
    work += [
        f"computing gradients for {name!r} {_purpose(session)}"
        for session, name in activity.contributes.items()
        if session not in activity.hosted
    ]
    if activity.hosted and activity.linked:
        parts = [
            f"{count} VNode{'s' * (count > 1)} of {name!r} " + _purpose(session)
            for session, (name, count) in activity.hosted.items()
        ]
        rest = ", and hands them over, because you have paused it" if activity.paused else ""
        if activity.departing:
            rest = ", and hands them over before it ends, for at most 20 s. Ctrl-C ends it at once"
        work.insert(0, f"computing {' and '.join(parts)}{rest}")
    if work and activity.linked:
        return "; ".join(work) + (f", but {_home(activity)}" if activity.home_problem else "")
    if activity.paused:
        return "paused: `dcnr pause --undo` goes on"
    if not activity.linked:
        return f"waiting for an orchestrator: {activity.away or 'contacting the first one'}"
    if activity.drained:
        return "waiting: a producer of the community has drained this machine"
    if activity.home_problem:
        return f"waiting: this machine cannot work, because {_home(activity)}"
    if status is None:
        return f"waiting: the orchestrator does not answer ({reason})"
    if status.idle:
        return f"waiting: this machine is {status.idle}"
    if not status.sessions_running:
        return "waiting: the community trains nothing at the moment"
    # Older orchestrators give no reason.
    return "waiting: the running sessions have enough machines, or need one with more memory or of another type"


def _home(activity: Activity) -> str:
    return f"{activity.home_problem}. Free some space there, or start it with --home on another disk"


def member_sentence(activity: Activity, status: Status | None) -> str:
    """Why a member of this PNode's group holds no part of a model. ``status``: as for :func:`sentence`."""
    if not activity.linked:
        return "the leader has no connection to an orchestrator"
    if activity.paused or activity.drained or activity.departing or activity.quarantine is not None:
        return "the leader takes no work at the moment"
    if activity.contributes:
        return "the group computes without this machine, which can get VNodes in the next session"
    if activity.home_problem:
        return f"the leader cannot work, because {activity.home_problem}"
    if status is not None and status.group_idle:
        return f"the group is {status.group_idle}"
    return "no data-parallel session (--gradient-bits) uses the group at the moment"
