"""Injects the faults of ``dcnr chaos`` into real processes and follows the session meanwhile."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from dcnr.base.limits import LIMITS
from dcnr.base.platform import processes
from dcnr.base.platform.durable import lock
from dcnr.base.platform.process_start import is_start_of
from dcnr.cli.verification.session import collect
from dcnr.client.blocking import Client, Run
from dcnr.community.trust.recomputation import RecordedSteps
from dcnr.devtools.faults.chaos_plan import PlannedFault
from dcnr.devtools.faults.chaos_report import FaultOutcome, Report, seconds
from dcnr.devtools.faults.demo_run import BackgroundResult, EventQueue, SessionEnded
from dcnr.errors import DCNRError, Unavailable
from dcnr.protocol.session.events import CheckpointCommitted, Placed, SessionEvent
from dcnr.runtime.local.supervisor import PROCESSES
from dcnr.runtime.local.switch import cut

LOCK = "chaos.lock"
"""A lock file in the home of `dcnr up`, held by the running `dcnr chaos`."""
POLL_S = 0.05
CALM_S = 3 * LIMITS.link_grace_s
"""Seconds that ``dcnr chaos`` keeps watching after the last fault, so that the network has time to notice it."""
PATIENCE_S = 120.0
"""How long the session may take to continue after the last fault, and then to commit a checkpoint."""

Print = Callable[[str], None]


# --- processes ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Victim:
    """A process of ``dcnr up``, as recorded in its home."""

    name: str
    pid: int
    started: str | float
    """Start time of the process, which tells it from a later one with the same id (:func:`~dcnr.base.platform.process_start.is_start_of`)."""
    ready: bool
    home: str
    peer: str
    address: str
    parent: int

    def process(self) -> psutil.Process | None:
        """Return the process if its start time, parent `dcnr up` and command line match the record: no other may ever get a signal."""
        try:
            process = psutil.Process(self.pid)
            same = is_start_of(self.pid, self.started) and self.parent in (above.pid for above in process.parents()[:2])
            # Compare one string, because a forked process has overwritten the arguments of its fork server.
            command = " ".join(process.cmdline())
            process = psutil.Process(processes.program_pid(self.pid))
        except psutil.Error:
            return None
        return process if same and "dcnr.cli.main" in command and self.home in command else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Processes:
    """All processes of a ``dcnr up``."""

    pnodes: list[Victim]
    orchestrators: list[Victim]
    switch: str
    """Address of the proxy of ``dcnr up --cuttable``, which can partition processes; empty = there is none."""

    def victim(self, number: int, owner: str) -> Victim:
        """The victim of a fault. ``owner`` is the address of the orchestrator that owns the session, if it is known."""
        if number < len(self.pnodes):
            return self.pnodes[number]
        return next((o for o in self.orchestrators if o.address == owner), self.orchestrators[0])


def read_processes(home: Path, parent: int) -> Processes:
    """Processes of the ``dcnr up`` with process id ``parent``. Raises :class:`Unavailable`."""
    path = home / PROCESSES
    try:
        record = json.loads(path.read_bytes())
        if record["parent"] != parent:
            raise Unavailable(f"{path} belongs to process {record['parent']}, expected `dcnr up`, process {parent}")
        victims = [
            Victim(
                name=child["name"],
                pid=child["pid"],
                started=child["process_started"] if "process_started" in child else child["process_created"],
                ready=child["ready"],
                home=child["home"],
                peer=child["peer"],
                address=child["address"],
                parent=parent,
            )
            for child in record["children"]
        ]
        switch = str(record["switch"])
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise Unavailable(f"{path} does not list the processes of `dcnr up`: {error!r}") from error
    orchestrators = [victim for victim in victims if victim.name.startswith("orchestrator")]
    return Processes(
        pnodes=[victim for victim in victims if victim not in orchestrators], orchestrators=orchestrators, switch=switch
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LastingFault:
    """A fault that has to be undone at ``until_s``, by the clock of the run."""

    until_s: float
    victim: Victim
    cut: socket.socket | None
    """The socket to the proxy that keeps the process partitioned while it is open; ``None`` = the fault is a SIGSTOP instead."""


@dataclass(slots=True, kw_only=True)
class FaultInjector:
    """Injects faults into the processes of a ``dcnr up``, and undoes those that last."""

    home: Path
    parent: int
    lasting: list[LastingFault] = field(default_factory=list)

    def inject(self, fault: PlannedFault, now_s: float, owner: str = "") -> tuple[Victim, str]:
        """Inject a fault. Returns its victim, and why it was skipped (empty if it was not). ``owner``: see :meth:`Processes.victim`."""
        listed = read_processes(self.home, self.parent)
        victim = listed.victim(fault.victim, owner)
        process = victim.process()
        if process is None:
            return victim, "it was already dead"
        if not victim.ready:
            return victim, "it had not restarted yet"
        if fault.kind == "partition":
            held = cut(listed.switch, victim.name, victim.address)
            self.lasting.append(LastingFault(until_s=now_s + fault.lasts_s, victim=victim, cut=held))
            return victim, ""
        if fault.kind == "stop" and process.status() == psutil.STATUS_STOPPED:
            return victim, "it was already stopped"
        if fault.kind == "stop":
            # Register it first, so that the process is continued whatever happens to us in between.
            self.lasting.append(LastingFault(until_s=now_s + fault.lasts_s, victim=victim, cut=None))
        try:
            if fault.kind == "restart":
                processes.request_stop(process.pid)
            else:
                (process.kill if fault.kind == "kill" else process.suspend)()
        except (psutil.NoSuchProcess, ProcessLookupError):
            return victim, "it was already dead"
        return victim, ""

    def undo(self, now_s: float = float("inf")) -> list[str]:
        """Undo the faults whose time is over; returns a line for each."""
        over = [one for one in self.lasting if one.until_s <= now_s]
        self.lasting = [one for one in self.lasting if one.until_s > now_s]
        lines = []
        for one in over:
            if one.cut is not None:
                one.cut.close()
                lines.append(f"{one.victim.name} can be reached again")
            elif (process := one.victim.process()) is not None:
                with suppress(psutil.NoSuchProcess):
                    process.resume()
                    lines.append(f"{one.victim.name} continues")
        return lines


@contextmanager
def fault_injector(home: Path, parent: int) -> Iterator[FaultInjector]:
    """Yield an injector, and undo its remaining faults however the block ends. Raises :class:`Unavailable` if another ``dcnr chaos`` works
    on this network: neither could tell which fault was its own."""
    with (home / LOCK).open("a", encoding="utf-8", newline="\n") as file:
        try:
            lock(file.fileno(), home / LOCK)  # The lock ends with this process, however it ends.
        except BlockingIOError as error:
            reason = "another `dcnr chaos` is running on this network: wait until it ends, or end it with Ctrl-C"
            raise Unavailable(reason) from error
        injector = FaultInjector(home=home, parent=parent)
        try:
            yield injector
        finally:
            injector.undo()


# --- the run -----------------------------------------------------------------------------------------------


class ChaosRun:
    """Follows the session, injects the faults on schedule, and collects the ranges of steps to verify."""

    def __init__(
        self, net: Client, run: Run, injector: FaultInjector, planned: Sequence[PlannedFault], say: Print
    ) -> None:
        info = run.info()
        if info.state not in ("running", "recovering", "starting"):
            raise Unavailable(f"session {run.id} is {info.state}: chaos needs a running session")
        self.report = Report(step=info.step)
        self.recorded: list[RecordedSteps] = []
        self._net, self._run, self._injector, self._say = net, run, injector, say
        self._planned = list(planned)
        self._hosts = frozenset(str(location.peer) for location in info.placement)
        self._events = EventQueue()
        self._begun = time.monotonic()
        self._ended = False
        self._windows: list[float] = []
        self._collecting = False

    def run(self, for_s: float, window_times: Sequence[float]) -> None:
        """Run until the session has continued after the last fault, has ended, or has taken too long."""
        self._windows = list(window_times)
        self._events.follow(self._run, self.report.step)
        # The plan was printed, so carry it out completely, also on a slow machine.
        while not self._ended and (self._planned or self._now() < for_s):
            self._inject_due()
            self._handle_event()
        calm_at = self._now()
        while self._injector.lasting and not self._ended:
            self._handle_event()
            calm_at = self._now()
        while not self._ended and self._now() - calm_at < (PATIENCE_S if self.report.waiting else CALM_S):
            self._handle_event()
        # The next checkpoint ends the last range, which was computed during the last faults.
        self._windows = [self._now()]
        waiting_since, least = self._now(), self.report.step
        if not self._ended:
            self._say(f"{waiting_since:7.1f} s  waiting for a checkpoint, so that the last steps can be verified")
        while self._collecting or (self._windows and not self._ended and self._now() - waiting_since < PATIENCE_S):
            if self.report.step > least and not self._windows:
                break
            self._handle_event()
        if not self._windows:
            return
        try:
            self._add(self._collect(None))
        except DCNRError as error:
            self.report.problems.append(f"the last steps cannot be verified: {error}")

    def _now(self) -> float:
        return time.monotonic() - self._begun

    def _inject_due(self) -> None:
        while self._planned and self._planned[0].at_s <= self._now():
            fault = self._planned.pop(0)
            now_s = self._now()
            # The client follows the session at its owner.
            victim, skipped = self._injector.inject(fault, now_s, self._net.address)
            idle = not skipped and victim.name.startswith("pnode") and victim.peer not in self._hosts
            row = FaultOutcome(
                fault=fault, name=victim.name, at_s=now_s, done_before=self.report.step, skipped=skipped, idle=idle
            )
            self.report.add(row)
            remark = f" ({row.remark})" if row.remark else ""
            self._say(f"{now_s:7.1f} s  {victim.name}: {fault.what}, after step {row.done_before}{remark}")

    def _handle_event(self) -> None:
        """Undo the faults whose time is over, and handle the next event if one arrives within :data:`POLL_S`."""
        for line in self._injector.undo(self._now()):
            self._say(f"{self._now():7.1f} s  {line}")
        match self._events.next(POLL_S):
            case SessionEnded(error=error):
                self._ended = True
                if not self.report.finished:
                    self.report.problems.append(f"the session ended: {error or self._run.info().state}")
            case BackgroundResult(then=then, result=result, error=error):
                self._collecting = False
                if error is None:
                    then(result)
                # Otherwise the request met a fault, and the next commit will do.
            case SessionEvent() as event:
                for row in self.report.take(self._now(), event):
                    self._say(
                        f"{self._now():7.1f} s  step {self.report.step} is done, {seconds(row.regain_s)} after the "
                        f"{row.fault.kind} of {row.name}"
                    )
                if isinstance(event, Placed):
                    self._hosts = frozenset(event.vnodes.values())
                    self._say(f"{self._now():7.1f} s  all VNodes were placed again, from step {event.base_step}")
                if isinstance(event, CheckpointCommitted):
                    self._committed(event.step)
            case _:
                pass

    def _committed(self, step: int) -> None:
        if self._collecting or not self._windows or self._windows[0] > self._now():
            return
        self._collecting = True
        # Collect now, while the previous commit is stored: older ones are deleted as training continues.
        self._events.work(lambda: self._collect(step), self._add)

    def _collect(self, step: int | None) -> RecordedSteps:
        """Collect the steps between the checkpoint of ``step`` (``None`` = the newest) and the checkpoint before it."""
        if step is None:
            step = max((commit.step for commit in self._run.files().commits), default=0)
        return collect(self._net, self._run, max(0, step - 1), step)

    def _add(self, recorded: RecordedSteps) -> None:
        self.recorded.append(recorded)
        self._windows = [at_s for at_s in self._windows if at_s > self._now()]
