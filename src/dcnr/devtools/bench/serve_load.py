"""Load tests of ``dcnr bench serve``: the failover pause when a replica is killed, many concurrent streams, and memory growth.

The weights are random, because they change none of this.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import re
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, aclosing, closing, contextmanager, suppress
from itertools import pairwise
from statistics import median_high
from typing import Any, Final

import numpy as np
import psutil

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import warn
from dcnr.client.connect import AsyncClient
from dcnr.client.inference import Answers
from dcnr.client.ports import Pretrained
from dcnr.client.wiring import connect, connect_async
from dcnr.compute.datasets.text.tokenizer import byte_tokenizer
from dcnr.compute.formats.importing import ModelDescription, weight_object
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.runtime.local.supervisor import LocalNetwork

NAME: Final = "benchmark"
PROMPT: Final = tuple(range(20, 36))
BEFORE_KILL: Final = 300
"""Tokens of a completion that arrive before its replica is killed."""
PAUSE_GOAL_S: Final = 3.0
GROWTH_GOAL_BYTES: Final = 1_000
"""Allowed memory growth per request. A gateway may serve a million requests a day."""
CONCURRENCY: Final = 8
SAMPLES: Final = 10
SERVING: Final = "dcnr.pnode.process.serving"
STREAMS: Final = 200
STREAM_TOKENS: Final = 100
PATIENCE_S: Final = 300.0
"""Timeout for a response of the gateway."""


def gpt2() -> Graph:
    return templates.gpt(layers=12, dim=768, heads=12, vocab=50_257, context=1024)


def tiny() -> Graph:
    return templates.gpt(layers=2, dim=32, heads=2, vocab=300, context=1024)


class RandomModel(ModelDescription):
    """A model with random weights. Implements :class:`~dcnr.client.ports.Pretrained`."""

    def weights(self) -> Iterator[tuple[VNodeId, bytes]]:
        draw = np.random.default_rng(0)
        for vnode, info in rewritten(analyse(self.definition), TRAINING).vnodes.items():
            specs = sorted(info.parameters, key=lambda spec: spec.name)
            if specs:
                numbers = ((spec.name, 0.02 * draw.standard_normal(spec.shape, np.float32)) for spec in specs)
                yield vnode, weight_object({name: array.astype("<f2") for name, array in numbers})


def model(graph: Graph) -> RandomModel:
    return RandomModel(definition=analyse(graph.definition()).definition, tokenizer=byte_tokenizer().to_json())


@contextmanager
def serving(
    served: Graph | Pretrained, pnodes: int, threads: int = 1, *, gateway: bool = False, memory_bytes: int | None = None
) -> Iterator[LocalNetwork]:
    """Start a local network that has the model as the release :data:`NAME`. A graph gets random weights."""
    options = ("--listen", "127.0.0.1:0") if gateway else ()
    with Testbed() as bed:
        local = bed.network(pnodes, threads, gateway=options, memory_bytes=memory_bytes)
        with connect(local.address) as net:
            net.add_release(model(served) if isinstance(served, Graph) else served, NAME)
        yield local


def connected(local: LocalNetwork) -> closing[http.client.HTTPConnection]:
    """Open an HTTP connection to the network's gateway."""
    return closing(http.client.HTTPConnection(local.gateways[0].address, timeout=PATIENCE_S))


def _send(connection: http.client.HTTPConnection, path: str = "/v1/completions", **fields: Any) -> None:
    body = json.dumps({"model": NAME, **fields})
    connection.request("POST", path, body, {"Content-Type": "application/json"})


def complete(connection: http.client.HTTPConnection, path: str = "/v1/completions", **fields: Any) -> Any:
    """Send a completion request with these fields and return its response. Raises :class:`ComputeError` if it is refused."""
    _send(connection, path, **fields)
    response = connection.getresponse()
    answer = json.load(response)
    if response.status != 200:
        raise ComputeError(f"a request has status {response.status}: {answer}")
    return answer


def metric(connection: http.client.HTTPConnection, name: str) -> int:
    """Return the value of one of the gateway's counters or gauges."""
    connection.request("GET", "/metrics")
    (value,) = re.findall(rf"^{name} (\S+)$", connection.getresponse().read().decode(), re.MULTILINE)
    return round(float(value))


# --- the loss of a PNode -----------------------------------------------------------------------------------


def pauses(graph: Graph, rounds: int) -> Iterator[Figure]:
    """Measure the failover pause: kill the replica that is decoding a response while a second replica is ready."""
    with serving(graph, 2) as local:
        pauses_s = asyncio.run(_pauses(local, rounds))
    against = f"an answer of {BEFORE_KILL} tokens goes on at another PNode that has loaded the model"
    raw = [round(pause, 3) for pause in pauses_s]
    yield figure("pause_after_a_kill", median_high(pauses_s), "s", against, raw, digits=3, below=PAUSE_GOAL_S)


async def _pauses(local: LocalNetwork, rounds: int) -> list[float]:
    pauses_s: list[float] = []
    async with connect_async(local.address) as net, net.answers(NAME) as answers:
        while len(pauses_s) < rounds:
            warn(f"kill {len(pauses_s) + 1} of {rounds} of a replica")
            for number, child in enumerate(local.pnodes):
                if not child.running:
                    await asyncio.to_thread(local.start_pnode, number)
            await _load_twice(net, answers)
            pauses_s += await _pause(local, answers, len(pauses_s))
    return pauses_s


async def _load_twice(net: AsyncClient, answers: Answers) -> None:
    """Send so many concurrent requests that a second replica loads the model."""

    async def ask(seed: int) -> None:
        while True:
            async with aclosing(answers.stream(PROMPT, max_tokens=BEFORE_KILL, seed=seed)) as pieces:
                async for _ in pieces:
                    pass

    requests = [asyncio.create_task(ask(seed)) for seed in range(LIMITS.max_num_seqs + 1)]
    try:
        while len(await loaded(net)) < 2:
            await asyncio.wait(requests, timeout=0.5)
            if failed := next((task for task in requests if task.done()), None):
                failed.result()
    finally:
        for request in requests:
            request.cancel()
        await asyncio.wait(requests)


async def loaded(net: AsyncClient) -> dict[str, int]:
    """Return the ready replicas, each with its number of running requests."""
    states = [(node.descriptor.peer, state) for node in await net.nodes() for state in node.servings]
    return {peer: state.open for peer, state in states if state.state == "ready"}


async def _pause(local: LocalNetwork, answers: Answers, seed: int) -> list[float]:
    """Return the time from the kill to the next replica's first token, unless the response was complete before. No replica has its text in
    the prefix cache."""
    count, victim, killed_at = 0, "", 0.0
    async with aclosing(answers.stream(PROMPT[::-1], max_tokens=sys.maxsize, seed=seed)) as pieces:
        async for piece in pieces:
            count += len(piece.tokens)
            if victim and piece.tokens and piece.peer != victim:
                return [time.monotonic() - killed_at]
            if count >= BEFORE_KILL and not victim:
                victim, killed_at = piece.peer, time.monotonic()
                next(child for child in local.pnodes if child.peer == victim).kill()
    return []


# --- many streams ------------------------------------------------------------------------------------------


def streams(graph: Graph, count: int = STREAMS, tokens: int = STREAM_TOKENS) -> Iterator[Figure]:
    """Open ``count`` streams at the gateway before the first one is read, and count those that do not arrive whole."""
    warn(f"{count} streams at once")
    with serving(graph, 2, gateway=True) as local, ExitStack() as stack:
        watching, *connections = (stack.enter_context(connected(local)) for _ in range(count + 1))
        complete(watching, prompt=PROMPT, max_tokens=1)
        begun_at = time.monotonic()
        for seed, connection in enumerate(connections):
            _send(connection, prompt=f"Question {seed}: ", max_tokens=tokens, seed=seed, stream=True)
        most = _most_open(watching, count)
        errors = [error for connection in connections if (error := _failure(connection))]
        took_s = time.monotonic() - begun_at
    against = (
        f"{count} streams of {tokens} tokens through a gateway in {took_s:.0f} s, of which {most} were open at once"
    )
    holds = not errors and most >= count
    yield figure("streams_with_an_error", len(errors), "streams", against, errors, goal=0, holds=holds)


def stream(local: LocalNetwork, **fields: Any) -> str:
    """Stream a completion with these fields to its end, and return what is wrong with it; '' if it is complete."""
    with connected(local) as connection:
        _send(connection, stream=True, **fields)
        return _failure(connection)


def _most_open(connection: http.client.HTTPConnection, count: int) -> int:
    """Poll the gateway until ``count`` requests are open or they begin to end. Returns the peak number of open requests."""
    most = 0
    for _ in range(count):
        open_now = metric(connection, "dcnr_http_requests_open") - 1  # The poll is open too.
        most = max(most, open_now)
        # The request before may count for a moment after its response.
        if most >= count or open_now < most - 1:
            break
    return min(most, count)


def _failure(connection: http.client.HTTPConnection) -> str:
    """Read the requested stream and return what is wrong with it; '' if it is complete."""
    try:
        response = connection.getresponse()
        return stream_failure(response.status, response.read().decode())
    except (OSError, http.client.HTTPException) as error:
        return str(error) or type(error).__name__


def stream_failure(status: int, body: str) -> str:
    """Return what is wrong with a streamed response; '' if it is complete."""
    if status != 200:
        return f"status {status}: {body}"
    events = [line.removeprefix("data: ") for line in body.splitlines() if line.startswith("data: ")]
    chunks = [json.loads(event) for event in events if event != "[DONE]"]
    if error := next((chunk["error"] for chunk in chunks if "error" in chunk), None):
        return str(error["message"])
    ended = chunks and chunks[-1]["choices"][0]["finish_reason"] and events[-1] == "[DONE]"
    return "" if ended else "the stream has no end"


# --- memory ------------------------------------------------------------------------------------------------


def growth(graph: Graph, count: int) -> Iterator[Figure]:
    """Send ``count`` requests to the gateway, and compare the processes' memory after a tenth of them with that at the end."""
    with serving(graph, 1, gateway=True) as local:
        begun_at = time.monotonic()
        samples: list[dict[str, int]] = []
        with ThreadPoolExecutor(CONCURRENCY) as pool:
            for first, end in pairwise(count * part // SAMPLES for part in range(SAMPLES + 1)):
                shares = [range(first + thread, end, CONCURRENCY) for thread in range(CONCURRENCY)]
                list(pool.map(_ask, [local] * CONCURRENCY, shares))
                samples.append(_memory(local))
                warn(f"{end} of {count} requests")
        took_s = time.monotonic() - begun_at
    grown = {name: samples[-1][name] - samples[0][name] for name in samples[0]}
    value = max(grown.values()) / (count - count // SAMPLES)
    against = (
        f"{count} requests in {took_s:.0f} s: growth of the process that grows most, since the first tenth of them"
    )
    raw = {name: [sample[name] for sample in samples] for name in grown}
    yield figure("memory_per_request", value, "bytes", against, raw, digits=None, at_most=GROWTH_GOAL_BYTES)


def _ask(local: LocalNetwork, numbers: Sequence[int]) -> None:
    with connected(local) as connection:
        for number in numbers:
            complete(connection, prompt=f"Question {number}: ", max_tokens=4, seed=number)


def _memory(local: LocalNetwork) -> dict[str, int]:
    """Return the unique set size of each process of the network, in bytes."""
    processes = {child.name: psutil.Process(child.pid) for child in local.children}
    processes |= {f"answers-{number}": one for number, one in enumerate(serving_processes())}
    return {name: int(one.memory_full_info().uss) for name, one in processes.items()}


def serving_processes() -> list[psutil.Process]:
    """Return the serving processes of this process's local networks."""
    serving = []
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if SERVING in " ".join(process.cmdline()):
                serving.append(process)
    return serving
