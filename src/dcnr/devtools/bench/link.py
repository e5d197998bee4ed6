"""``dcnr bench link``: how much of a slow connection's bandwidth a tensor uses, and how long heartbeats are delayed meanwhile.

Two peers in this process are linked through a throttling proxy with a delay of :data:`DELAY_S` each way. ``--rate`` is in bits per second.
"""

from __future__ import annotations

import asyncio
from statistics import median
from time import perf_counter
from typing import Any

import numpy as np

from dcnr.base.limits import LIMITS
from dcnr.devtools.bench.harness import Figure, figure
from dcnr.errors import Unreachable, UsageError
from dcnr.ids import Incarnation, Instance, PeerId, SessionId
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import Descriptor, Heartbeat, Message, TensorFrame
from dcnr.protocol.messages.frames import Direction
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.local.switch import Switch
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.server import serve

DELAY_S = 0.05
TENSOR_S = 10.0
"""Seconds that the measured tensor takes at the link's full rate: long compared with the ramp-up, in which the bandwidth is estimated."""
RATE_MOST = 1e9
"""Highest rate that the throttling proxy reaches, in bits per second."""
UTILIZATION_GOAL, WAIT_GOAL_S = 0.9, 1.0
_UNITS = {"k": 1e3, "M": 1e6, "G": 1e9}


def measure(rounds: int, rate: str = "1M") -> list[Figure]:
    """Return two figures: the bandwidth utilization, and the longest delay of a heartbeat."""
    bits_per_s = parse_rate(rate)
    switch = Switch(bits_per_s / 8, DELAY_S)
    switch.start()
    try:
        samples = asyncio.run(_measure(rounds, bits_per_s, f"http://bench@{switch.address}"))
    finally:
        switch.stop()
    against = f"a line of {bits_per_s / 1e6:g} Mbit/s, {1000 * DELAY_S:g} ms each way"
    shares, waits = [share for share, _ in samples], [wait for _, wait in samples]
    return [
        figure("utilization", median(shares), "ratio", against, shares, at_least=UTILIZATION_GOAL),
        figure("heartbeat_wait", max(waits), "s", against, waits, at_most=WAIT_GOAL_S),
    ]


def parse_rate(text: str) -> float:
    """Parse a rate in bits per second, such as ``1M`` for 1 Mbit/s. Raises :class:`UsageError`."""
    number, factor = (text[:-1], _UNITS[text[-1]]) if text[-1:] in _UNITS else (text, 1.0)
    if not number.replace(".", "", 1).isdecimal() or not 1e4 <= float(number) * factor <= RATE_MOST:
        raise UsageError(f"--rate takes bits a second from 10k to 1G, as 1M for 1 Mbit/s, found {text!r}")
    return float(number) * factor


class LinkEnd:
    """One end of the measured link: a link hub, with queues for the tensors and heartbeats that it receives."""

    def __init__(self, name: str, http_proxy: str = "", security: Security | None = None) -> None:
        self.peer = PeerId(name * 32) if security is None else security.peer
        self.table = CountedTable(NumpyBackend())
        self.linked = asyncio.Event()
        self.tensors: asyncio.Queue[TensorFrame | str] = asyncio.Queue()
        self.heartbeats: asyncio.Queue[int] = asyncio.Queue()
        incarnation = Incarnation(boot=1, nonce=name)
        descriptor = Descriptor(
            peer=self.peer,
            incarnation=incarnation,
            role="pnode",
            addresses=(),
        )
        self.hub = LinkHub(
            descriptor=descriptor,
            table=self.table,
            events=self,
            limits=LIMITS,
            http_proxy=http_proxy,
            security=security,
        )

    async def dial(self, peer: PeerId, address: str) -> None:
        self.hub.dial(peer, (address,))
        async with asyncio.timeout(LIMITS.request_timeout_s):
            await self.linked.wait()

    def send_tensor(self, peer: PeerId, value: Any) -> None:
        handle = self.table.put(value)
        self.hub.send(peer, _frame(TensorRef(handle=handle, shape=value.shape, dtype="uint8")))
        self.table.release(handle)

    def link_up(self, peer: PeerId, incarnation: Incarnation, role: str, address: str) -> None:
        self.linked.set()

    def link_down(self, peer: PeerId, reason: str, reason_code: str = "") -> None:
        self.tensors.put_nowait(reason)

    def received(self, peer: PeerId, incarnation: Incarnation, message: Message) -> None:
        if isinstance(message, TensorFrame):
            self.table.release(message.tensor.handle)
            self.tensors.put_nowait(message)
        elif isinstance(message, Heartbeat):
            self.heartbeats.put_nowait(message.sequence)

    def check_frame(self, peer: PeerId, frame: TensorFrame) -> str | None:
        return None


async def _measure(rounds: int, bits_per_s: float, http_proxy: str) -> list[tuple[float, float]]:
    sender, receiver = LinkEnd("a", http_proxy), LinkEnd("b")
    server = await serve("127.0.0.1:0", receiver.hub, None, None)
    try:
        await sender.dial(receiver.peer, server.address)
        value = np.zeros(int(bits_per_s / 8 * TENSOR_S), np.uint8)
        return [await _round(sender, receiver, value, bits_per_s) for _ in range(rounds)]
    finally:
        await sender.hub.stop()
        await receiver.hub.stop()


async def _round(sender: LinkEnd, receiver: LinkEnd, value: Any, bits_per_s: float) -> tuple[float, float]:
    """Send one tensor. Returns the bandwidth utilization, and the longest delay of a heartbeat in seconds."""
    begun = perf_counter()
    sender.send_tensor(receiver.peer, value)
    arriving = asyncio.create_task(receiver.tensors.get())
    longest_s = 0.0
    while not arriving.done():
        sent_at = perf_counter()
        sender.hub.send(receiver.peer, Heartbeat(sequence=0, memory_free_bytes=0, progress=()))
        heartbeat = asyncio.create_task(receiver.heartbeats.get())
        await asyncio.wait({arriving, heartbeat}, return_when=asyncio.FIRST_COMPLETED)
        if not heartbeat.done():
            await asyncio.wait({heartbeat}, timeout=LIMITS.red_most_s)
        longest_s = max(longest_s, perf_counter() - sent_at)
        heartbeat.cancel()
        await asyncio.wait({arriving}, timeout=LIMITS.heartbeat_interval_s)
    if isinstance(result := arriving.result(), str):
        raise Unreachable(f"the link broke: {result}")
    return 8 * value.nbytes / bits_per_s / (perf_counter() - begun), longest_s


def _frame(tensor: TensorRef) -> TensorFrame:
    return TensorFrame(
        session=SessionId("bench"),
        edge=0,
        direction=Direction.FORWARD,
        step=1,
        microbatch=0,
        source_instance=Instance(1),
        target_instance=Instance(1),
        target_incarnation=Incarnation(boot=1, nonce="b"),
        tensor=tensor,
    )
