"""A PNode's status for its volunteer, in the terminal and in a dashboard, where the volunteer can also pause it and change its limits."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.config import LIMITS
from dcnr.errors import DCNRError, Unavailable, UsageError
from dcnr.membership.names import invented
from dcnr.pnode.activity import Activity, member_sentence, sentence, trust
from dcnr.protocol import messages as m

if TYPE_CHECKING:
    from dcnr.pnode.pnode import PNodeMachine
    from dcnr.transport.grpc.credentials import Security

_NARRATE_S = 2.0
"""Interval at which a PNode checks whether its status line has changed."""
_ASK_S = 20.0
"""Poll interval of an idle PNode for the orchestrator's status, and of its dashboard for validated work. There may be thousands."""
_MEMORY_LEAST = 1 << 20


class Narrator:
    """Tells the volunteer in status lines what the PNode does, or why it is idle. ``tell_member`` tells each machine of its group."""

    def __init__(
        self,
        machine: PNodeMachine,
        tell: Callable[[str], None],
        security: Security | None,
        tell_member: Callable[[str, str], None] | None = None,
    ) -> None:
        self.machine, self.security, self._tell, self._tell_member = machine, security, tell, tell_member
        self.doing = self._lasting = "starting"
        self.since_unix_s = time.time()
        """Unix time since which the PNode has had the status that its volunteer sees; short tasks do not reset it."""
        self._before: Activity | None = None
        self._status: m.Status | None = None
        self._reason, self._asked_at = "", 0.0
        """The error of the last status request to the orchestrator, and the monotonic time of that request."""
        self._operator: str | None = None
        self._mentioned: set[str] = set()

    async def ask(self, message: m.Message) -> Any:
        """Sends a request to a linked orchestrator and returns its reply. Raises :class:`DCNRError`."""
        from dcnr.transport.grpc.client import OrchestratorClient

        if not (addresses := self.machine.activity().orchestrators):
            raise Unavailable("none is connected")
        async with OrchestratorClient(addresses[0], LIMITS, security=self.security) as client:
            return await client.call(message, LIMITS.dial_timeout_s)

    async def run(self) -> None:
        while True:
            await self.update()
            await asyncio.sleep(_NARRATE_S)

    async def update(self) -> None:
        """Reports changes of the PNode's status. Short tasks do not change the status, and are mentioned once."""
        current, now = self.machine.activity(), time.monotonic()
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
        self.doing = sentence(current, self._status, self._reason)
        if (lasting := sentence(activity, self._status, self._reason)) != self._lasting:
            self._lasting, self.since_unix_s = lasting, time.time()
            self._tell(lasting)
        for occasional in current.occasional():
            if occasional not in self._mentioned:
                self._mentioned.add(occasional)
                self._tell(occasional)
        if self.security is not None and self.security.community.operator not in (None, self._operator):
            self._operator = self.security.community.operator
            self._tell(trust(self._operator))
        if self._tell_member is not None:
            for address, computes in activity.members.items():
                self._tell_member(address, "" if computes else member_sentence(activity, self._status))


@dataclass(slots=True, kw_only=True)
class DashboardOptions:
    """The socket of a volunteer's dashboard, and a function that restarts the process with new memory and threads, and does not return."""

    listener: socket.socket
    restart: Callable[[int, int], None]
    requested: tuple[int, int] | None = None
    """The memory in bytes and the threads that the volunteer has chosen in the dashboard, for the restart."""


class VolunteerDashboard:
    """The backend of a volunteer's dashboard. ``paused``: the file that pauses the PNode. ``end`` starts a graceful shutdown."""

    def __init__(
        self,
        page: DashboardOptions,
        narrator: Narrator,
        offered: m.Capabilities,
        paused: Path,
        end: Callable[[str], None],
    ) -> None:
        self._page, self._narrator, self._offered, self._paused, self._end = page, narrator, offered, paused, end
        self._started_unix_s = time.time()
        self._credits: tuple[m.Credit, ...] | None = None
        self._viewed = asyncio.Event()
        self._ended = False

    async def serve(self) -> None:
        """Serves the dashboard until the task is canceled."""
        from dcnr.gateway.volunteer import application
        from dcnr.roles.web import server_of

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
        narrator, offered = self._narrator, self._offered
        assert narrator.security is not None
        peer, activity, community = narrator.machine.peer, narrator.machine.activity(), narrator.security.community
        known = self._credits or ()
        rank = next((rank for rank, one in enumerate(known, 1) if one.peer == peer and one.flops), 0)
        return {
            "name": offered.name or invented(peer),
            "community": community.charter.name,
            "trust": "" if community.operator is None else trust(community.operator),
            "doing": narrator.doing,
            "doing_unix_s": narrator.since_unix_s,
            "working": activity.linked and bool(activity.hosted or activity.contributes or activity.servings),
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
        """Measures the processor time and the memory of this process and its worker processes."""
        import psutil

        processor_s, resident_bytes, own = 0.0, 0, psutil.Process()
        for process in (own, *own.children(recursive=True)):
            with suppress(psutil.Error):  # It has just ended.
                processor_s += sum(process.cpu_times()[:4])
                resident_bytes += process.memory_info().rss
        return {
            "processor_s": round(processor_s),
            "resident_bytes": resident_bytes,
            "total_bytes": psutil.virtual_memory().total,
            "paused": self._paused.exists(),
        }

    async def pause(self, on: bool) -> None:
        try:
            await asyncio.to_thread(self._paused.touch if on else lambda: self._paused.unlink(missing_ok=True))
        except OSError as error:
            raise Unavailable(f"{self._paused} cannot be changed: {error.strerror}") from error

    def offer(self, memory_bytes: int, threads: int) -> None:
        """Changes the offered memory and threads by a restart, because threads are part of the numeric class and placements rely on memory."""
        import psutil

        total_bytes, cores = psutil.virtual_memory().total, max(os.cpu_count() or 1, self._offered.threads)
        if not _MEMORY_LEAST <= memory_bytes <= total_bytes:
            raise UsageError(f"memory: found {memory_bytes:,} bytes, expected {_MEMORY_LEAST:,} to {total_bytes:,}")
        if not 1 <= threads <= cores:
            raise UsageError(f"threads: found {threads}, expected 1 to {cores}")
        self._page.requested = memory_bytes, threads
        self._end("its volunteer has changed what it offers")
