"""Health checks on the connection of running calls."""

from __future__ import annotations

import asyncio

import grpc

from dcnr.base.limits import Limits
from dcnr.runtime.transport.grpc.call_monitor import CallMonitor
from dcnr.runtime.transport.grpc.channel import Channel


async def test_a_call_that_outlives_its_channel_is_cancelled_without_a_traceback(tmp_path) -> None:
    channel = Channel(grpc.aio.insecure_channel(f"unix:{tmp_path}/unused"))
    watch = CallMonitor(channel, Limits(heartbeat_interval_s=0.01))
    call = asyncio.get_running_loop().create_future()
    async with watch.over(call):
        await channel.close()
        await asyncio.wait([call], timeout=20)
    assert (call.cancelled(), watch.silent) == (True, "the connection was closed")
