"""``dcnr bench tls``: what encryption costs: the throughput of a link, the speed of training, and the time to join.

The ends of the link are two processes, and so are those of the baseline, a gRPC stream over TLS that sends a tensor of the
same size in the same chunks, and keeps them until all are there. Training runs on two
networks of one orchestrator and two PNodes each, one with TLS and one without, which alternate.
"""

from __future__ import annotations

import asyncio
import json
import random
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any

import grpc
import numpy as np

from dcnr.base.limits import LIMITS
from dcnr.base.platform import allocator
from dcnr.cli.show.output import say
from dcnr.client.blocking import Client, Run
from dcnr.community.membership.identity import TLS_NAME, peer_of
from dcnr.community.trust.charter import Charter, id_of
from dcnr.devtools.bench.harness import Figure, Testbed, figure, paired_ratio, short_figure, steps_done, train_gpt
from dcnr.devtools.bench.link import LinkEnd
from dcnr.protocol.messages import Heartbeat
from dcnr.runtime.driver.keys import open_certificate, open_key
from dcnr.runtime.home.charter_files import open_envelope, seal
from dcnr.runtime.process.joining import open_community, record_of
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.server import serve

ENDS = ("near", "far")
TENSOR_BYTES = 64 << 20
TENSORS = 4
"""Tensors per throughput measurement: 256 MB in total."""
MODEL: dict[str, Any] = {"layers": 4, "dim": 192, "heads": 6, "vocab": 1024, "context": 64}
TRANSFERS = 10
"""Number of measurements of a link's throughput in each round, because single ones differ by a fifth."""
STEPS = 40
FIRST_STEPS = 10
"""Warm-up training steps, which are not timed."""
THROUGHPUT_GOAL = 0.9
JOIN_GOAL_S = 60.0


def measure(rounds: int) -> list[Figure]:
    allocator.keep_freed_memory()  # As PNodes do.
    pairs = _throughputs(TRANSFERS * rounds)
    shares = [link / bare for link, bare in pairs]
    speeds = _training(rounds)
    joins = [_join() for _ in range(rounds)]
    rates = [{"link_bytes_per_s": link, "stream_bytes_per_s": bare} for link, bare in pairs]
    against = "a gRPC stream over TLS"
    steps = [{"tls_steps_per_s": tls, "plain_steps_per_s": plain} for tls, plain in zip(*speeds, strict=True)]
    join_goal: dict[str, Any] = {"goal": JOIN_GOAL_S, "holds": max(joins) <= JOIN_GOAL_S}
    return [
        figure("link_throughput", median(shares), "ratio", against, rates, at_least=THROUGHPUT_GOAL),
        short_figure("training_speed", paired_ratio(*speeds), "ratio", "the same network without TLS", samples=steps),
        figure("join_to_first_task", median(joins), "s", "the start of the command", joins, digits=2, **join_goal),
    ]


# --- throughput ----------------------------------------------------------------------------------------------


def _throughputs(rounds: int) -> list[tuple[float, float]]:
    """Bytes per second of a link and of the bare stream, measured alternately."""
    with Testbed() as bed:
        _found_community(bed.folder)
        link_at, stream_at = bed.child(_receive, bed.folder).receive()
        return asyncio.run(_transfers(rounds, bed.folder, link_at, stream_at))


async def _transfers(rounds: int, folder: Path, link_at: str, stream_at: str) -> list[tuple[float, float]]:
    async with _link(folder, link_at) as link, _stream(folder, stream_at) as stream:
        await link()  # The first transfer estimates the bandwidth.
        await stream()
        return [(await link(), await stream()) for _ in range(rounds)]


def _found_community(folder: Path) -> None:
    """Write the keys and the charter of a community of the two processes."""
    keys = [open_key(folder / name) for name in ENDS]
    names = tuple(key.key.hex() for key in keys)
    charter = Charter(
        version=1, name="bench", keys=names[:1], threshold=1, orchestrators=names, producers=(), operators=(), networks=None,
        datasets=None, open=False, limits={}, protocol_min=1, expires=None, previous=(),
    )  # fmt: skip
    (folder / "charter").write_bytes(seal(charter.to_bytes(), keys[0]))


def _end(folder: Path, name: str) -> LinkEnd:
    """Create one of the two ends of the link, as a member of the community."""
    envelope, key = (folder / "charter").read_bytes(), open_key(folder / name)
    security = Security(
        signer=key,
        peer=peer_of(key.key),
        community=open_community(id_of(open_envelope(envelope)[0]), [envelope]),
        certificate=open_certificate(folder / f"{name}.pem"),
    )
    return LinkEnd(name, security=security)


def _content() -> bytes:
    """Return random bytes to send. The system would keep zeros in a single page, which is always in the processor's cache."""
    return random.Random(0).randbytes(TENSOR_BYTES)


@asynccontextmanager
async def _link(folder: Path, address: str) -> AsyncIterator[Callable[[], Awaitable[float]]]:
    """Yield a function that sends tensors over a DCNR link and returns bytes per second."""
    near, far = _end(folder, ENDS[0]), peer_of(open_key(folder / ENDS[1]).key)
    value = np.frombuffer(_content(), np.uint8)

    async def work() -> float:
        begun = perf_counter()
        for _ in range(TENSORS):
            near.send_tensor(far, value)
        await near.heartbeats.get()
        return TENSORS * TENSOR_BYTES / (perf_counter() - begun)

    try:
        await near.dial(far, address)
        yield work
    finally:
        await near.hub.stop()


@asynccontextmanager
async def _stream(folder: Path, address: str) -> AsyncIterator[Callable[[], Awaitable[float]]]:
    """Yield a function that sends the same bytes over a bare gRPC stream and returns bytes per second."""
    known = grpc.ssl_channel_credentials(root_certificates=open_certificate(folder / "stream.pem").chain)
    options = [*transport.channel_options(LIMITS, LIMITS.control_bytes), ("grpc.ssl_target_name_override", TLS_NAME)]
    channel: Any = grpc.aio.secure_channel(address, known, options)
    tensor = memoryview(_content())

    async def work() -> float:
        begun = perf_counter()
        call = channel.stream_unary("/bench/Take")()
        for _ in range(TENSORS):
            for start in range(0, TENSOR_BYTES, LIMITS.chunk_bytes):
                await call.write(bytes(tensor[start : start + LIMITS.chunk_bytes]))
        await call.done_writing()
        await call
        return TENSORS * TENSOR_BYTES / (perf_counter() - begun)

    try:
        yield work
    finally:
        await channel.close()


def _receive(folder: str) -> None:
    allocator.keep_freed_memory()
    asyncio.run(_far_end(Path(folder)))


async def _far_end(folder: Path) -> None:
    """In a child process: print the addresses of the link and of the stream, and receive from both until standard input ends."""

    async def take(_requests: Any, context: Any) -> bytes:
        """Keep every tensor until it is complete."""
        chunks: list[bytes] = []
        while (chunk := await context.read()) is not transport.EOF:
            chunks.append(chunk)
            if len(chunks) * len(chunk) == TENSOR_BYTES:
                chunks.clear()
        return b""

    async def confirm() -> None:
        while True:
            for _ in range(TENSORS):
                await end.tensors.get()
            end.hub.send(near, Heartbeat(sequence=0, memory_free_bytes=0, progress=()))

    end, near = _end(folder, ENDS[1]), peer_of(open_key(folder / ENDS[0]).key)
    link = await serve("127.0.0.1:0", end.hub, None, None)
    assert end.hub.security is not None
    end.hub.security.record = record_of(end.hub.security, end.hub.descriptor)
    certificate = open_certificate(folder / "stream.pem")
    server = grpc.aio.server(options=transport.server_options(LIMITS))
    handler = grpc.stream_unary_rpc_method_handler(take)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("bench", {"Take": handler}),))
    credentials = grpc.ssl_server_credentials([(certificate.private, certificate.chain)])
    port = server.add_secure_port("127.0.0.1:0", credentials)
    await server.start()
    say(json.dumps([link.address, f"127.0.0.1:{port}"]))
    confirming = asyncio.create_task(confirm())
    await asyncio.to_thread(sys.stdin.read)
    confirming.cancel()
    await end.hub.stop()
    await server.stop(None)


# --- training ------------------------------------------------------------------------------------------------


def _training(rounds: int) -> tuple[list[float], list[float]]:
    """Return each round's steps per second with and without TLS. The network that trains first alternates."""
    with Testbed() as bed:
        clients = {name: bed.client(bed.network(2, name=name, community=name == "tls")) for name in ("tls", "plain")}
        speeds: dict[str, list[float]] = {name: [] for name in clients}
        for number in range(rounds):
            for name in ("tls", "plain") if number % 2 else ("plain", "tls"):
                times = {event.step: now for event, now in steps_done(_begin(clients[name]))}
                speeds[name].append(STEPS / (times[FIRST_STEPS + STEPS] - times[FIRST_STEPS]))
    return speeds["tls"], speeds["plain"]


def _begin(client: Client) -> Run:
    return train_gpt(client, MODEL, steps=FIRST_STEPS + STEPS, batch_size=16, microbatches=8)


def _join() -> float:
    """Return the seconds from the start of a new PNode to its first finished task, for a session whose only PNode was just killed."""
    with Testbed() as bed:
        network = bed.network(1, community=True)
        client = bed.client(network)
        _begin(client)
        network.kill(0)
        begun = perf_counter()
        joined = network.start_pnode().peer
        while not any(node.tasks_done for node in client.nodes() if node.descriptor.peer == joined):
            pass
        return perf_counter() - begun
