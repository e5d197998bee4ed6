"""``dcnr bench tls``: what encryption costs: the throughput of a link, the speed of training, and the time to join.

The ends of the link are two processes, and so are those of the baseline, a gRPC stream over TLS that sends a tensor of the
same size in the same chunks, and keeps them until all are there. As the main module it is the second one. Training runs on two
networks of one orchestrator and two PNodes each, one with TLS and one without, in turns.
"""

from __future__ import annotations

import asyncio
import json
import random
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import TYPE_CHECKING, Any

from dcnr.cli.show.output import say
from dcnr.compute import environment
from dcnr.config import LIMITS
from dcnr.devtools.bench.measuring import figure, random_tokens
from dcnr.model import templates
from dcnr.roles.client import connect
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.events import StepDone

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run
    from dcnr.devtools.bench.link import LinkEnd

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


def measure(rounds: int) -> list[dict[str, Any]]:
    environment.keep_freed_memory()  # As PNodes do.
    pairs = _throughputs(TRANSFERS * rounds)
    shares = [link / bare for link, bare in pairs]
    speeds = _training(rounds)
    joins = [_join() for _ in range(rounds)]
    rates = [{"link_bytes_per_s": link, "stream_bytes_per_s": bare} for link, bare in pairs]
    against = "a gRPC stream over TLS"
    join_goal = {"goal": JOIN_GOAL_S, "holds": max(joins) <= JOIN_GOAL_S}
    return [
        figure("tls", "link_throughput", median(shares), "ratio", against, rates, at_least=THROUGHPUT_GOAL),
        {
            "bench": "tls",
            "figure": "training_speed",
            "value": round(median(tls / plain for tls, plain in speeds), 4),
            "unit": "ratio",
            "against": "the same network without TLS",
            "samples": [{"tls_steps_per_s": tls, "plain_steps_per_s": plain} for tls, plain in speeds],
        },
        figure(
            "tls", "join_to_first_task", round(median(joins), 2), "s", "the start of the command", joins, **join_goal
        ),
    ]


# --- throughput ----------------------------------------------------------------------------------------------


def _throughputs(rounds: int) -> list[tuple[float, float]]:
    """Bytes per second of a link and of the bare stream, in turns."""
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name:
        _found_community(Path(name))
        command = [sys.executable, "-P", "-m", __name__, name]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as far:
            assert far.stdin is not None
            assert far.stdout is not None
            try:
                link_at, stream_at = json.loads(far.stdout.readline())
                return asyncio.run(_in_turns(rounds, Path(name), link_at, stream_at))
            finally:
                far.stdin.close()  # This ends the process.


async def _in_turns(rounds: int, folder: Path, link_at: str, stream_at: str) -> list[tuple[float, float]]:
    async with _link(folder, link_at) as link, _stream(folder, stream_at) as stream:
        await link()  # The first transfer estimates the bandwidth.
        await stream()
        return [(await link(), await stream()) for _ in range(rounds)]


def _found_community(folder: Path) -> None:
    """Write the keys and the charter of a community of the two processes."""
    from dcnr.runtime.keys import open_key
    from dcnr.system.charter_files import seal
    from dcnr.trust.charter import Charter

    keys = [open_key(folder / name) for name in ENDS]
    names = tuple(key.key.hex() for key in keys)
    charter = Charter(
        version=1, name="bench", keys=names[:1], threshold=1, orchestrators=names, producers=(), operators=(), networks=None,
        datasets=None, open=False, limits={}, protocol_min=1, expires=None, previous=(),
    )  # fmt: skip
    (folder / "charter").write_bytes(seal(charter.to_bytes(), keys[0]))


def _end(folder: Path, name: str) -> LinkEnd:
    """Create one of the two ends of the link, as a member of the community."""
    from dcnr.devtools.bench.link import LinkEnd
    from dcnr.membership.identity import peer_of
    from dcnr.roles.joining import open_community
    from dcnr.runtime.keys import open_certificate, open_key
    from dcnr.system.charter_files import open_envelope
    from dcnr.transport.grpc.credentials import Security
    from dcnr.trust.charter import id_of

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
    import numpy as np

    from dcnr.devtools.bench.link import frame
    from dcnr.machine import TensorRef
    from dcnr.membership.identity import peer_of
    from dcnr.runtime.keys import open_key

    near, far = _end(folder, ENDS[0]), peer_of(open_key(folder / ENDS[1]).key)
    value = np.frombuffer(_content(), np.uint8)

    async def work() -> float:
        begun = perf_counter()
        for _ in range(TENSORS):
            handle = near.table.put(value)
            near.hub.send(far, frame(TensorRef(handle=handle, shape=value.shape, dtype="uint8")))
            near.table.release(handle)
        await near.heartbeats.get()
        return TENSORS * TENSOR_BYTES / (perf_counter() - begun)

    try:
        near.hub.dial(far, (address,))
        async with asyncio.timeout(LIMITS.request_timeout_s):
            await near.linked.wait()
        yield work
    finally:
        await near.hub.stop()


@asynccontextmanager
async def _stream(folder: Path, address: str) -> AsyncIterator[Callable[[], Awaitable[float]]]:
    """Yield a function that sends the same bytes over a bare gRPC stream and returns bytes per second."""
    import grpc

    from dcnr.runtime.keys import open_certificate
    from dcnr.transport.grpc import transport

    known = grpc.ssl_channel_credentials(root_certificates=open_certificate(folder / "stream.pem").chain)
    channel = transport.open_channel(address, LIMITS, LIMITS.control_bytes, credentials=known)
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


async def _far_end(folder: Path) -> None:
    """Run the receiving process, until its standard input ends."""
    import grpc

    from dcnr.membership.identity import peer_of
    from dcnr.protocol.messages import Heartbeat
    from dcnr.roles.joining import record_of
    from dcnr.runtime.keys import open_certificate, open_key
    from dcnr.transport.grpc import transport
    from dcnr.transport.grpc.server import serve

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


def _training(rounds: int) -> list[tuple[float, float]]:
    """Steps per second with and without TLS, in turns."""
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as folder, ExitStack() as stack:
        networks = [
            stack.enter_context(LocalNetwork(Path(folder) / name, 2, community=community))
            for name, community in (("tls", True), ("plain", False))
        ]
        clients = [stack.enter_context(connect(network.address)) for network in networks]
        pairs = []
        for number in range(rounds):
            order = clients if number % 2 else clients[::-1]
            speeds = {id(client): _speed(client) for client in order}
            pairs.append((speeds[id(clients[0])], speeds[id(clients[1])]))
        return pairs


def _begin(client: Client) -> Run:

    model, data = templates.gpt(**MODEL), random_tokens(MODEL["vocab"], MODEL["context"], 256)
    return client.train(model, data=data, steps=FIRST_STEPS + STEPS, batch_size=16, microbatches=8, checkpoint_every=0)


def _speed(client: Client) -> float:
    run = _begin(client)
    begun = ended = 0.0
    for event in run:
        if isinstance(event, StepDone):
            ended = perf_counter()
            if event.step == FIRST_STEPS:
                begun = ended
    return STEPS / (ended - begun)


def _join() -> float:
    """Return the seconds from the start of a new PNode to its first finished task, for a session whose only PNode was just killed."""
    with (
        tempfile.TemporaryDirectory(prefix="dcnr-bench-") as folder,
        LocalNetwork(Path(folder), 1, community=True) as network,
        connect(network.address) as client,
    ):
        _begin(client)
        network.kill(0)
        begun = perf_counter()
        joined = network.start_pnode().peer
        while not any(node.tasks_done for node in client.nodes() if node.descriptor.peer == joined):
            pass
        return perf_counter() - begun


if __name__ == "__main__":
    environment.keep_freed_memory()
    asyncio.run(_far_end(Path(sys.argv[1])))
