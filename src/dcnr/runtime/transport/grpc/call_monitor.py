"""Cancels the calls to a server that does not answer any more.

A process that hangs keeps its connections open, and transport pings wait behind other data. So while calls run on a connection, the client
sends health checks on it, and gives it up after the same silence as a link (:mod:`dcnr.community.membership.liveness`). Any message counts as a
keepalive for all calls of the connection, because on a slow one their messages wait for each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import grpc
from grpc_health.v1 import health_pb2

from dcnr.base.limits import Limits
from dcnr.community.membership.connection import ConnectionState
from dcnr.protocol.machine import Instant
from dcnr.runtime.transport.grpc.channel import Channel

_CHECK = health_pb2.DESCRIPTOR.services_by_name["Health"].methods_by_name["Check"]
_NO_ANSWER = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)


class CallMonitor:
    """Liveness monitor of one connection. ``silent`` is the reason for which it was given up, and empty before."""

    def __init__(self, channel: Channel, limits: Limits) -> None:
        self.silent = ""
        self._loop = asyncio.get_running_loop()
        self._state = ConnectionState(limits, self._now())
        self._uploads: list[ConnectionState] = []
        self._channel = channel
        self._calls: list[Any] = []
        self._limits = limits
        self._health_check: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def over(self, call: Any) -> AsyncIterator[None]:
        """Watch ``call`` while the block runs, and cancel it if the server is silent for too long."""
        if not self._calls:
            self._state.tick(self._now())  # Nothing was expected since the last call.
            self._schedule_tick()
        self._calls.append(call)
        try:
            yield
        finally:
            self._calls.remove(call)
            if not self._calls:
                await self._stop_checks()

    @contextmanager
    def covering(self, upload: ConnectionState) -> Iterator[None]:
        """While the block runs, count messages of any call as keepalives for ``upload``, whose own monitor ignores health checks."""
        self._uploads.append(upload)
        try:
            yield
        finally:
            self._uploads.remove(upload)

    def heard(self) -> None:
        """Record that a message of any call has arrived."""
        for state in (self._state, *self._uploads):
            state.heard(self._now())

    async def _stop_checks(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        health_check, self._health_check = self._health_check, None
        if health_check is not None:
            health_check.cancel()
            await asyncio.gather(health_check, return_exceptions=True)

    def _now(self) -> Instant:
        return Instant(self._loop.time())

    def _schedule_tick(self) -> None:
        self._timer = self._loop.call_later(self._limits.heartbeat_interval_s, self._tick)

    def _tick(self) -> None:
        self.silent = self.silent or self._state.tick(self._now())[1]
        if self.silent:
            for call in self._calls:
                call.cancel()
        elif self._health_check is None or self._health_check.done():
            self._health_check = self._loop.create_task(self._check_health(), name="ask for health")
        self._schedule_tick()

    async def _check_health(self) -> None:
        try:
            with self._channel.call(_CHECK, health_pb2.HealthCheckRequest(), timeout=self._limits.red_most_s) as check:
                await check
        except grpc.aio.UsageError:  # Closing a channel cancels only the calls that are being read at that moment.
            self.silent = "the connection was closed"
            return
        except grpc.aio.AioRpcError as error:
            if error.code() in _NO_ANSWER:
                return
        self._state.heard(self._now())
