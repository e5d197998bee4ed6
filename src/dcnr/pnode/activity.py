"""Status sentences that tell the volunteer what the PNode is doing, or why it is idle."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from dcnr.base.sizes import mb
from dcnr.ids import AUDIT, SERVING, SessionId, is_temporary
from dcnr.protocol.messages import Quarantined, ServingState, Status, WorkerRestart
from dcnr.protocol.messages.heartbeats import describe_replica

ADVICE = (
    "Faulty memory and overclocking are the usual causes: `dcnr doctor --compute` tests the machine. If it has a GPU, `dcnr doctor "
    "--device` tests that, and --device cpu turns it off"
)
"""Advice that is shown to the volunteer whose PNode is quarantined or distrusted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    orchestrators: tuple[str, ...]
    """Addresses of the connected orchestrators."""
    away: str
    """Reason for the last failed attempt to reach an orchestrator."""
    excluded: bool = False
    """Whether an orchestrator has refused this PNode as excluded, and none has accepted it since."""
    paused: bool
    drained: bool
    departing: bool
    """Whether the PNode is shutting down, and will exit when it has handed over its VNodes."""
    hosted: Mapping[SessionId, tuple[str, int]]
    """Model name and number of VNodes on this PNode, for each hosted session."""
    contributes: Mapping[SessionId, str] = field(default_factory=dict)
    """Model name of each data-parallel session to which this PNode contributes."""
    servings: tuple[ServingState, ...] = ()
    """States of the inference replicas and streaming auditors on this PNode."""
    quarantine: Quarantined | None = None
    """The quarantine during which the community gives this PNode no work, if there is one."""
    distrust: Quarantined | None = None
    """The notice that the community sends this PNode no inference requests for a while, if there is one."""
    notice_until: float = 0.0
    """When the quarantine or the distrust ends, by the state machine's clock."""
    restart: WorkerRestart | None = None
    """The most recent restart of a worker process."""
    rest: str = ""
    """Why the PNode is paused, as its status sentence."""
    exceeded: str = ""
    """The limit that the PNode's accepted work exceeds: ``memory``, ``disk``, or ''."""
    throttling: str = ""
    """Why the PNode computes more slowly than it could; '' = it does not."""
    memory_bytes: int = 0
    """The memory that the PNode offers."""
    home_problem: str = ""
    """Why the PNode's home folder cannot be written; '' = it can."""
    home_problem_code: str = ""
    gpu: bool = False
    """Whether the PNode's GPU computes microbatches."""
    members: Mapping[str, bool] = field(default_factory=dict)
    """For the address of each machine in this PNode's group, whether it holds a partition of a model."""

    @property
    def linked(self) -> bool:
        return bool(self.orchestrators)

    @property
    def working(self) -> bool:
        """Whether the PNode trains, audits, loads a replica, or answers requests."""
        serves = any(serving.open or serving.state == "loading" for serving in self.servings)
        return bool(self.hosted or self.contributes) or serves

    def lasting(self) -> Activity:
        """Returns this activity without short-lived work: evaluations, audits, and single inference requests."""
        return replace(
            self,
            hosted={session: what for session, what in self.hosted.items() if not is_temporary(session)},
            servings=tuple(replace(serving, open=0, waiting=0, progress=0.0) for serving in self.servings),
        )

    def occasional(self) -> list[str]:
        """Returns a sentence for the volunteer about each audit, evaluation or request that this PNode hosts, which :meth:`lasting` omits."""
        return [
            f"from time to time, this machine also computes {name!r} "
            + ("to check other PNodes" if session.startswith(AUDIT) else "for evaluations and requests")
            for session, (name, _) in self.hosted.items()
            if is_temporary(session)
        ]


def trust(operator: str, person: str) -> str:
    """Returns the sentence about this PNode's standing. ``operator`` is the key of its certifier, and ``person`` its owner; '' = none."""
    if operator:
        return f"trusted: operator {operator[:12]} of the community has certified this machine"
    if person:
        return "untrusted, and a member's: this machine reads what its owner may, and its results are checked"
    return (
        "untrusted, and a guest's: this machine only helps with public models and datasets. If you are a member, your page has the "
        "command that makes it yours, under Menu › Lend a computer"
    )


def _purpose(session: SessionId) -> str:
    if session.startswith(AUDIT):
        return "(to check another PNode)"
    return "(for requests)" if session.startswith(SERVING) else f"(session {session[:12]})"


def sentence(activity: Activity, status: Status | None, reason: str, moment: Callable[[float], str] = str) -> str:
    """Returns the PNode's status sentence. ``status`` is an orchestrator's, for an idle PNode; ``reason`` says why it is unavailable.
    ``moment`` formats a time of the state machine's clock."""
    return _with_notice(_work_sentence(activity, status, reason), activity, moment)


def short_sentence(activity: Activity, moment: Callable[[float], str]) -> str:
    """Returns the status sentence of a PNode that does not ask an orchestrator why it is idle."""
    work = activity.rest or ("computing" if activity.working else "waiting for work")
    return _with_notice(work, activity, moment)


def _with_notice(work: str, activity: Activity, moment: Callable[[float], str]) -> str:
    """Returns the sentence ``work``, extended or replaced by the notice that the PNode is distrusted or quarantined."""
    notice = activity.quarantine or activity.distrust
    if notice is None or not activity.linked or activity.departing:
        return work
    details = f"until {moment(activity.notice_until)}: {notice.reason}. {ADVICE}"
    if activity.quarantine is not None:
        return f"the community gives this machine no work {details}"
    text = f"the community gives this machine no inference requests {details}"
    if activity.hosted or activity.contributes or activity.paused:
        return f"{work}; {text}"
    return text


def _work_sentence(activity: Activity, status: Status | None, reason: str) -> str:
    """Says what the PNode computes, or why it is idle."""
    work = [describe_replica(serving) for serving in activity.servings]
    work += [
        f"computing gradients for {name!r} {_purpose(session)}"
        for session, name in activity.contributes.items()
        if session not in activity.hosted
    ]
    if activity.hosted and activity.linked:
        parts = [
            f"{count} VNode{'s' if count > 1 else ''} of {name!r} " + _purpose(session)
            for session, (name, count) in activity.hosted.items()
        ]
        rest = ", and hands them over before it rests" if activity.paused else ""
        if activity.departing:
            rest = ", and hands them over before it ends, for at most 20 s. Ctrl-C ends it at once"
        work.insert(0, f"computing {' and '.join(parts)}{rest}")
    if work and activity.linked:
        text = "; ".join(work)
        if activity.gpu:
            text += ", with its GPU"
        if activity.throttling:
            text += f"; {activity.throttling}"
        if activity.home_problem:
            text += f", but {_home(activity)}"
        return text
    if activity.excluded and not activity.linked:
        return f"excluded from the community, whose data is deleted here: {activity.away}"
    if activity.paused:
        return activity.rest or "paused"
    if not activity.linked:
        return f"waiting for an orchestrator: {activity.away or 'contacting the first one'}"
    if activity.drained:
        return "waiting: a producer of the community has drained this machine"
    if activity.home_problem:
        return f"waiting: this machine cannot work, because {_home(activity)}"
    if status is None:
        return f"waiting: the orchestrator does not answer ({reason})"
    if status.idle:
        # The reason is a text of the orchestrator.
        # Each reason follows the name of a model or a session, which may have any words.
        words = " ".join(reason.rpartition("': ")[2] for reason in status.idle.split("; "))
        lacks_memory = "disk" not in words and any(word in words for word in (" memory", " free"))
        offer = f". It offers {mb(activity.memory_bytes)} of memory, which `dcnr limits --memory` changes"
        return f"waiting: this machine is {status.idle}{offer if lacks_memory else ''}"
    if not status.sessions_running:
        return "waiting: the community trains nothing at the moment"
    return "waiting: the running sessions have enough machines, or need one with more memory or of another type"


def _home(activity: Activity) -> str:
    if activity.home_problem_code == "disk_limit":
        return f"{activity.home_problem}. `dcnr limits --disk` raises it"
    return f"{activity.home_problem}. Free some space there, or start it with --home on another disk"


def member_sentence(activity: Activity, status: Status | None) -> str:
    """Says why a machine of this PNode's group holds no partition of a model. ``status`` is an orchestrator's, if it is known."""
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
