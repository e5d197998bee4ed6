"""A link between two processes: tensors there and back, and what a SIGKILL looks like."""

from __future__ import annotations

import asyncio
import hashlib
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId
from tests.runtime.transport.peers import DEADLINE_S, Peer, beat, frame_of

pytestmark = pytest.mark.trial


ROOT = Path(__file__).parents[3]
OTHER = PeerId("b" * 32)


@asynccontextmanager
async def remote() -> AsyncIterator[tuple[asyncio.subprocess.Process, str]]:
    """The process and its address."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "tests.runtime.transport.remote"),
        cwd=ROOT,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield process, (await process.stdout.readline()).decode().strip()
    finally:
        process.stdin.close()
        async with asyncio.timeout(DEADLINE_S):
            await process.communicate()


async def test_tensors_go_to_another_process_and_back() -> None:
    async with Peer("a") as a, remote() as (process, address):
        a.hub.dial(OTHER, (address,))
        await a.events.count("up", 1)
        value = np.random.default_rng(0).standard_normal((16 << 20) // 4).astype(np.float32)
        digest = hashlib.sha256(value.tobytes()).hexdigest()
        for number in range(3):
            handle = a.table.put(value)
            frame = frame_of(value, microbatch=number, digest=digest if number else None)
            a.hub.send(OTHER, replace(frame, tensor=replace(frame.tensor, handle=handle)))
            a.table.release(handle)
            await a.events.count("received", number + 1)
        for frame in a.events.messages():
            assert np.array_equal(a.value(frame), value)
        for number in range(200):
            a.hub.send(OTHER, beat(number))
            await a.events.count("received", 4 + number)
        assert [echo.sequence for echo in a.events.messages()[3:]] == list(range(200))
        process.send_signal(signal.SIGKILL)
        await a.events.count("down", 1)
        assert "lost" in a.events.kinds("down")[0][2]


async def test_a_process_that_hangs_is_noticed_by_its_silence() -> None:
    limits = replace(LIMITS, red_after_s=1.5)
    async with Peer("a", limits=limits) as a, remote() as (process, address):
        a.hub.dial(OTHER, (address,))
        await a.events.count("up", 1)
        process.send_signal(signal.SIGSTOP)
        try:
            await a.events.count("down", 1)
        finally:
            process.send_signal(signal.SIGCONT)


async def test_a_process_that_ends_says_goodbye() -> None:
    async with Peer("a") as a:
        async with remote() as (process, address):
            a.hub.dial(OTHER, (address,))
            await a.events.count("up", 1)
            assert process.stdin is not None
            process.stdin.close()
            await a.events.count("down", 1)
            assert a.events.kinds("down")[0][2] == "closed by the peer: this process is stopping"
        assert process.returncode == 0
