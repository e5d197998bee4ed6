"""A PNode's status for its volunteer, in the terminal and in a dashboard, where the volunteer can also pause it and change its limits."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from dcnr.base.installation import pip_command, torch_command
from dcnr.base.limits import LIMITS
from dcnr.base.platform.durable import remove
from dcnr.community.membership.names import invented
from dcnr.community.people.actions import Decision, Overtaken, outcome_of
from dcnr.community.trust.expiry import trust_warning
from dcnr.errors import DCNRError, Unavailable, UsageError
from dcnr.pnode.activity import Activity, member_sentence, sentence, trust
from dcnr.pnode.process import settings
from dcnr.protocol import messages as m
from dcnr.runtime.home.totals import Totals

if TYPE_CHECKING:
    from dcnr.community.membership.community import Community
    from dcnr.pnode.pnode import PNodeMachine
    from dcnr.runtime.transport.grpc.credentials import Security

logger = logging.getLogger(__name__)

_NARRATE_S = 2.0
"""Interval at which a PNode checks whether its status line has changed."""
_ASK_S = 20.0
"""Poll interval of an idle PNode for the orchestrator's status, and of its dashboard for validated work. There may be thousands."""


def local_time(instant: float) -> str:
    """Formats a time of the monotonic clock, which the state machine gets, in this machine's time zone."""
    return time.strftime("%Y-%m-%d %H:%M %z", time.localtime(time.time() + instant - time.monotonic()))


def _expiry_warning(peer: str, community: Community) -> str:
    return trust_warning("this machine", peer, community.trusted_until_unix_s, time.time())


async def warn_of_expiry(peer: str, community: Community, tell: Callable[[str], None] | None) -> None:
    """Warns daily while the trust in this PNode is about to expire, and once when it has: with ``tell``, or else in the log."""
    previous = ""
    while True:
        warning = _expiry_warning(peer, community)
        if warning and warning != previous:
            if tell is None:
                logger.warning("%s", warning)
            else:
                tell(f"warning: {warning}")
        previous = warning
        await asyncio.sleep(_NARRATE_S)


class Narrator:
    """Tells the volunteer in status lines what the PNode does, or why it is idle. ``tell_member`` tells each machine of its group.
    ``throttling`` returns :attr:`Activity.throttling`."""

    def __init__(
        self,
        machine: PNodeMachine,
        tell: Callable[[str], None],
        security: Security | None,
        tell_member: Callable[[str, str], None] | None = None,
        throttling: Callable[[], str] = str,
    ) -> None:
        self._throttling = throttling
        self.machine, self.security, self._tell, self._tell_member = machine, security, tell, tell_member
        self.doing = self.lasting = "starting"
        self.since_unix_s = time.time()
        """Unix time since which the PNode has had the status that its volunteer sees; short tasks do not reset it."""
        self._before: Activity | None = None
        self._status: m.Status | None = None
        self._reason, self._asked_at = "", 0.0
        """The error of the last status request to the orchestrator, and the monotonic time of that request."""
        self._standing = ""
        self._mentioned: set[str] = set()

    async def ask(self, message: m.Message) -> Any:
        """Sends a request to a linked orchestrator and returns its reply. Raises :class:`DCNRError`."""
        from dcnr.runtime.transport.grpc.client import OrchestratorClient

        if not (addresses := self.machine.activity().orchestrators):
            raise Unavailable("none is connected")
        async with OrchestratorClient(addresses[0], LIMITS, security=self.security) as client:
            return await client.call(message, LIMITS.dial_timeout_s)

    def _sentence(self, activity: Activity) -> str:
        status = self._status
        text = sentence(activity, status, self._reason, local_time)
        if status is not None and status.idle_code == "no_torch" and status.idle in text:
            text = f"{text}. Add torch, and start the PNode again: {torch_command()}"
        return text.replace("`pip install ", f"`{pip_command()} ")  # The orchestrator does not know this installation.

    async def run(self) -> None:
        while True:
            await self.update()
            await asyncio.sleep(_NARRATE_S)

    async def update(self) -> None:
        """Reports changes of the PNode's status. Short tasks do not change the status, and are mentioned once."""
        current, now = replace(self.machine.activity(), throttling=self._throttling()), time.monotonic()
        activity, before = current.lasting(), self._before
        self._before = activity
        if activity.restart is not None and (before is None or activity.restart != before.restart):
            self._tell(f"restarting the worker: {activity.restart.reason}")
        unused = not activity.hosted or not all(activity.members.values())
        if activity.linked and unused and (activity != before or now - self._asked_at >= _ASK_S):
            self._asked_at, self._status, self._reason = now, None, ""
            try:
                self._status = await self.ask(m.GetStatus(peer=self.machine.peer))
            except DCNRError as error:
                self._reason = str(error)
        self.doing = self._sentence(current)
        if (lasting := self._sentence(activity)) != self.lasting:
            self.lasting, self.since_unix_s = lasting, time.time()
            self._tell(lasting)
        for occasional in current.occasional():
            if occasional not in self._mentioned:
                self._mentioned.add(occasional)
                self._tell(occasional)
        community = None if self.security is None else self.security.community
        # Without a link, the standing may be outdated: a machine becomes a guest's just before its exclusion.
        if activity.linked and community is not None and community.operator is not None:
            told, self._standing = self._standing, trust(community.operator, community.person)
            if self._standing != told:
                self._tell(self._standing)
        if self._tell_member is not None:
            for address, computes in activity.members.items():
                self._tell_member(address, "" if computes else member_sentence(activity, self._status))


@dataclass(slots=True, kw_only=True)
class DashboardOptions:
    """The socket of a volunteer's dashboard, and a function that restarts the process with another number of threads, and does not return."""

    listener: socket.socket
    restart: Callable[[int], None]
    requested: int | None = None
    """The number of threads that the volunteer has chosen in the dashboard, for the restart."""


class AppliedLimits(Protocol):
    """The settings that a running PNode applies, and its totals."""

    settings: dict[str, Any]
    totals: Totals


class VolunteerDashboard:
    """The backend of a volunteer's dashboard. ``offered`` returns the PNode's capabilities. ``end`` starts a graceful shutdown."""

    def __init__(
        self,
        page: DashboardOptions,
        narrator: Narrator,
        applied: AppliedLimits,
        offered: Callable[[], m.Capabilities],
        home: Path,
        end: Callable[[str], None],
    ) -> None:
        self._page, self._narrator, self._applied, self._offered = page, narrator, applied, offered
        self._home, self._paused, self._end = home, home / settings.PAUSED, end
        self._started_unix_s = time.time()
        self._credits: tuple[m.Credit, ...] | None = None
        self._viewed = asyncio.Event()
        self._ended = False

    async def serve(self) -> None:
        """Serves the dashboard until the task is canceled."""
        from dcnr.gateway.volunteer import application
        from dcnr.gateway.web_server import server_of

        server = server_of(application(self))
        serving = asyncio.create_task(server.serve(sockets=[self._page.listener]))
        try:
            await self._ask_for_credit()
        finally:
            self._ended = server.should_exit = True
            await serving

    async def _ask_for_credit(self) -> None:
        while await self._viewed.wait():
            self._viewed.clear()
            if not self._narrator.machine.activity().linked:
                await asyncio.sleep(_NARRATE_S)
                continue
            with suppress(DCNRError):
                self._credits = getattr(await self._narrator.ask(m.ListCredit(entries=False)), "credits", ())
            await asyncio.sleep(_ASK_S)

    async def states(self, *, keyed: bool) -> AsyncGenerator[Mapping[str, Any]]:
        while not self._ended:
            self._viewed.set()
            yield self._state() | await asyncio.to_thread(self._measured)
            await asyncio.sleep(LIMITS.dashboard_interval_s)

    def _state(self) -> dict[str, Any]:
        narrator, offered = self._narrator, self._offered()
        assert narrator.security is not None
        peer, activity, community = narrator.machine.peer, narrator.machine.activity(), narrator.security.community
        known = self._credits or ()
        rank = next((rank for rank, one in enumerate(known, 1) if one.peer == peer and one.flops), 0)
        return {
            "name": offered.name or invented(peer),
            "community": community.charter.name,
            "trust": ""
            if community.operator is None or activity.excluded
            else _expiry_warning(peer, community) or trust(community.operator, community.person),
            "doing": narrator.doing,
            "doing_unix_s": narrator.since_unix_s,
            "working": activity.linked and bool(activity.hosted or activity.contributes or activity.servings),
            "resting": activity.paused,
            "limits": {name: self._applied.settings.get(name) for name in settings.LIMIT_NAMES},
            "totals": asdict(self._applied.totals),
            "restarting": self._page.requested is not None,
            "unix_s": time.time(),
            "started_unix_s": self._started_unix_s,
            "credit_known": self._credits is not None,
            "validated_flops": known[rank - 1].flops if rank else 0,
            "rank": rank,
            "credited": sum(one.flops > 0 for one in known),
            "memory_bytes": offered.memory_bytes,
            "threads": offered.threads,
            "cores": offered.cores,
        }

    def _measured(self) -> dict[str, Any]:
        """Measures the memory of this process and its worker processes."""
        import psutil

        resident_bytes, own = 0, psutil.Process()
        for process in (own, *own.children(recursive=True)):
            with suppress(psutil.Error):  # It has just ended.
                resident_bytes += process.memory_info().rss
        return {
            "processor_s": round(self._applied.totals.processor_s),
            "resident_bytes": resident_bytes,
            "total_bytes": psutil.virtual_memory().total,
            "paused": self._paused.exists(),
        }

    async def pause(self, on: bool) -> dict[str, Any]:
        try:
            if await asyncio.to_thread(self._paused.exists) == on:
                return outcome_of(None)
            await asyncio.to_thread(self._paused.touch if on else lambda: remove(self._paused))
        except OSError as error:
            raise Unavailable(f"{self._paused} cannot be changed: {error.strerror}") from error
        return outcome_of({"paused": on})

    async def limit(self, changes: Mapping[str, Any], threads: int | None, seen: Mapping[str, Any]) -> dict[str, Any]:
        """Saves changed limits, which the PNode then applies. Another number of threads needs a restart: it is part of the numeric class."""
        before = self._offered().threads
        if threads is not None and not 1 <= threads <= (cores := max(os.cpu_count() or 1, before)):
            raise UsageError(f"threads: found {threads}, expected 1 to {cores}", argument="threads")
        if unknown := sorted(changes.keys() - settings.LIMIT_NAMES):
            raise UsageError(f"found the limit {unknown[0]!r:.40}, expected {', '.join(settings.LIMIT_NAMES)}")
        for name, value in changes.items():
            try:
                settings.check_change(name, value, name)
            except UsageError as error:
                raise UsageError(str(error), argument=name) from error
        try:
            decision = await asyncio.to_thread(self._save, changes, seen)
        except OSError as error:
            raise Unavailable(f"the limits cannot be saved in {self._home}: {error.strerror}") from error
        if threads not in (None, before) and not isinstance(decision, Overtaken):
            decision = {"threads": threads}
            self._page.requested = threads
            self._end("its volunteer has changed its threads")
        return outcome_of(decision)

    def _save(self, changes: Mapping[str, Any], seen: Mapping[str, Any]) -> Decision:
        """Saves changes of limits, unless one of them would overwrite a value that the volunteer has not ``seen``."""
        present = settings.load(self._home)
        wanted = settings.merged(present, changes)
        differing = [name for name in changes if wanted.get(name) != present.get(name)]
        if any(name in seen and seen[name] != present.get(name) for name in differing):
            return Overtaken(by="limit_changed")
        return settings.change(self._home, present, changes) if differing else None
