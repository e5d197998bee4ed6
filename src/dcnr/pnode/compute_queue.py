"""Scheduling of this PNode's compute thread: which session's task runs next, how long tasks take, and whether one hangs."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.ids import SessionId
from dcnr.pnode.hosting.host import Host
from dcnr.pnode.jobs import Ids, Job
from dcnr.protocol.machine import Compute, Effect, Instant

_SESSIONS_KEPT = 64
"""Number of sessions whose task durations are remembered. They outlast a host, so that a slow PNode is not taken for hung again."""


@dataclass(slots=True, kw_only=True)
class RunningJob:
    host: Host
    job: Job
    since: Instant
    excused_s: float = 0.0
    """Seconds that do not count toward the job's age, because it is the first of its kind and was using the CPU."""

    def age_s(self, now: Instant) -> float:
        return now - self.since - self.excused_s


class ComputeQueue:
    """Feeds the compute thread with the hosts' jobs, round-robin, and detects hung tasks. Effects are appended to ``out``."""

    def __init__(self, ids: Ids, limits: Limits, out: list[Effect]) -> None:
        self._ids = ids
        self._limits = limits
        self._out = out
        self._running: dict[int, RunningJob] = {}
        self._turn = 0
        self._usual_s: dict[SessionId, dict[int, float]] = {}
        """Seconds of the slowest finished task, by session and job priority (control, backward, forward), to recognize tasks that hang."""

    def dispatch(self, now: Instant, hosts: Iterable[Host]) -> None:
        """Fills the compute thread's queue. Sessions take turns, and audits come last."""
        while len(self._running) < self._limits.compute_queue:
            waiting = [host for host in hosts if host.accepted and host.has_job()]
            if not waiting:
                return
            host = min(waiting, key=lambda host: (host.auditing, host.last_turn))
            self._turn += 1
            host.last_turn = self._turn
            job = host.next_job()
            assert job is not None
            task = self._ids.next()
            self._running[task] = RunningJob(host=host, job=job, since=now)
            self._out.append(Compute(task=task, worker=0, what=job.build()))

    def finished(self, now: Instant, task: int) -> RunningJob:
        """Records the duration of a task that has returned, and returns its job."""
        running = self._running.pop(task)
        usual = self._usual_s[running.host.session] = self._usual_s.pop(running.host.session, {})
        usual[running.job.rank] = max(usual.get(running.job.rank, 0.0), now - running.since)
        if len(self._usual_s) > _SESSIONS_KEPT:
            del self._usual_s[next(iter(self._usual_s))]
        running.host.tasks_done += 1
        # The next task was queued behind this one, so it starts now.
        for other in self._running.values():
            other.since = now
        return running

    def active(self, now: Instant) -> None:
        """Notes that the running task uses the CPU. If none of its kind has finished yet, there is no basis for calling it too slow. Nor is
        there with an int8 base, where one load packs all weights for a minute, and the others take no time."""
        running = next(iter(self._running.values()), None)
        if running is None:
            return
        if running.host.model.int8_base or running.job.rank not in self._usual_s.get(running.host.session, {}):
            running.excused_s = min(now - running.since, self._limits.worker_first_result_s)

    def skip(self, gap_s: float) -> None:
        """Takes ``gap_s`` seconds in which this process was suspended off the age of the running tasks, so that none seems to hang."""
        for running in self._running.values():
            running.since = Instant(running.since + gap_s)

    def busy(self) -> list[Host]:
        """Returns the hosts whose tasks have not returned."""
        return [running.host for running in self._running.values()]

    def oldest(self, now: Instant) -> tuple[float, float]:
        """Returns the age of the oldest task, for which all sessions wait, and the usual duration of such a task, in seconds."""
        oldest = next(iter(self._running.values()), None)
        return (0.0, 0.0) if oldest is None else (oldest.age_s(now), self._usual(oldest))

    def _usual(self, running: RunningJob) -> float:
        return self._usual_s.get(running.host.session, {}).get(running.job.rank, 0.0)

    def hanging(self, now: Instant) -> SessionId | None:
        """Returns a dropped session whose task will never return, if any. A hung kernel cannot be stopped, and blocks all sessions."""
        limits = self._limits
        age_s, usual_s = self.oldest(now)
        if age_s <= limits.task_hopeless_factor * max(limits.task_age_factor * usual_s, limits.task_age_floor_s):
            return None
        return next((host.session for host in self.busy() if host.dropped), None)
