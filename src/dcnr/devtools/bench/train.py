"""``dcnr bench train``: two PNodes of one thread against one process of two threads, on the same model and batch.

It also measures ``torch.distributed.pipelining`` (1F1B over gloo, two processes with one thread), split as in DCNR's first placement. All
alternatives run in turn while the others are idle, without clipping or checkpoints. The first steps of every run are ignored, because they
include page faults, filling the pipeline, and the first peer snapshot (later ones take at most a twentieth of the time).
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import IO, Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.data.text import python_corpus
from dcnr.devtools.bench.measuring import figure
from dcnr.devtools.bench.stage import stage
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, canonical_json
from dcnr.roles.client import connect
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.events import Placed, StepDone
from dcnr.session.recipe import AdamW, Constant

PNODES = 2
MODEL: dict[str, Any] = {"layers": 8, "dim": 512, "heads": 8, "vocab": 8192, "context": 128, "tied": False}
BATCH = 16
CONTEXT = 128
MICROBATCHES = (8, 16)
FULL_BATCH = 1
DROPPED = 3
MEASURED = 8
GOAL = 0.90
"""Goal for the training speed of two PNodes, as a share of that of one PyTorch process with the same microbatches."""
PIPELINING_GOAL = 1.05
FULL_BATCH_GOAL = 0.88
ORCHESTRATOR_GOAL_BYTES = 150 << 20
PNODE_GOAL_BYTES = 100 << 20
"""Goal for the most memory that a PNode uses beyond that of plain PyTorch for the same pipeline stage."""
BASELINE = "one process of 2 threads, eager PyTorch, fused AdamW"
PIPELINING = "torch.distributed.pipelining, 1F1B over gloo, 2 processes of 1 thread, the same stages and microbatches"


@dataclass(slots=True)
class Samples:
    """Measurements of one alternative: tokens per second of each step, and for DCNR also compute seconds and resident bytes."""

    tokens_per_s: list[float] = field(default_factory=list)
    compute_s: list[list[float]] = field(default_factory=list)
    """Compute seconds per step, by session and PNode."""
    pnode_bytes: list[list[int]] = field(default_factory=list)
    """Resident bytes, by step and PNode. A session's last step is left out, because it ends with a checkpoint."""
    orchestrator_bytes: list[int] = field(default_factory=list)
    """Resident bytes of the orchestrator after each step."""
    placed: list[Placed] = field(default_factory=list)
    """Placement of each session."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacedStage:
    """The pipeline stage that one PNode computes, as a model of its own."""

    pnode: int
    vnodes: int
    definition: Definition
    in_flight: int
    """Microbatches in flight at this stage: the whole window, except at the last stage, which runs backward as soon as it can."""


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield figures as they become known, as JSON data."""
    graph = templates.gpt(**MODEL)
    network = {count: Samples() for count in MICROBATCHES}
    pipelining = {count: Samples() for count in MICROBATCHES}
    baseline = {count: Samples() for count in (FULL_BATCH, *MICROBATCHES)}
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name, ExitStack() as children:
        home = Path(name)
        definition = home / "definition.json"
        definition.write_bytes(canonical_json(graph.definition()))
        plain = children.enter_context(child("dcnr.devtools.bench.baseline", [definition], PNODES))
        local = children.enter_context(LocalNetwork(home, PNODES, 1))
        net = children.enter_context(connect(local.address))
        warn("preparing the text")
        dataset = net.add_data(python_corpus(), name="python", tokenizer=f"bpe:{MODEL['vocab']}")
        model = net.create_network(graph)
        first = MICROBATCHES[0]
        warn("the memory without factors of weight gradients")
        together = Samples()
        train_once(net, local, model, dataset, first, together, weight_gradients="microbatch")
        stages = split(graph.definition(), together.placed[0], [c.peer for c in local.pnodes])
        files = [home / f"stage-{number}.json" for number in range(len(stages))]
        for file, part in zip(files, stages, strict=True):
            file.write_bytes(canonical_json(part.definition))
        ranks = [
            children.enter_context(child("dcnr.devtools.bench.pipelining", [rank, home / "rendezvous", *files], 1))
            for rank in range(len(stages))
        ]
        for turn in range(rounds):
            for count in MICROBATCHES:
                warn(f"round {turn + 1} of {rounds}: {count} microbatches")
                train_once(net, local, model, dataset, count, network[count])
                pipelining[count].tokens_per_s += ask(ranks, count)[0]
                baseline[count].tokens_per_s += ask([plain], count)[0]
            baseline[FULL_BATCH].tokens_per_s += ask([plain], FULL_BATCH)[0]
        pnode_bytes = [resident(pid) for pid in local.pids]
        warn("the memory of plain PyTorch")
        plain_bytes: list[list[int]] = []
        for file, part in zip(files, stages, strict=True):
            with child("dcnr.devtools.bench.segment", [file], 1) as segment:
                last = part is stages[-1]
                plain_bytes += ask([segment], first, in_flight=part.in_flight, last=last)
    for count in MICROBATCHES:
        yield ratio(f"of_same_microbatches_{count}", network[count], baseline[count], GOAL)
        yield ratio(f"pipelining_of_same_microbatches_{count}", pipelining[count], baseline[count], side="pipelining")
        yield ratio(f"of_pipelining_{count}", network[count], pipelining[count], PIPELINING_GOAL, against=PIPELINING)
        yield ratio(f"of_full_batch_{count}", network[count], baseline[FULL_BATCH], FULL_BATCH_GOAL)
        yield ceiling(count, network[count])
    orchestrator_bytes = [bytes_ for samples in network.values() for bytes_ in samples.orchestrator_bytes]
    yield figure(
        "train", "orchestrator_resident", max(orchestrator_bytes), "bytes", against="its peak, looked at after every step",
        goal=ORCHESTRATOR_GOAL_BYTES, holds=max(orchestrator_bytes) < ORCHESTRATOR_GOAL_BYTES,
        samples={"network": orchestrator_bytes},
    )  # fmt: skip
    yield figure("train", "pnode_resident", max(pnode_bytes), "bytes", None, {"network": pnode_bytes})
    yield memory(stages, together, plain_bytes)
    yield factors(network[first], together)


def split(definition: Definition, placed: Placed, peers: Sequence[str]) -> list[PlacedStage]:
    """The stages of a placement. Raises :class:`ComputeError` unless it is a chain with one segment per PNode."""
    network = analyse(definition)
    segments = network.segments({VNodeId(vnode): peer for vnode, peer in placed.vnodes.items()})
    if sorted(segment.host for segment in segments) != sorted(peers):
        raise ComputeError(f"{len(segments)} segments on {len(peers)} PNodes: pipelining needs one for each")
    return [
        PlacedStage(
            pnode=peers.index(segment.host),
            vnodes=len(segment.vnodes),
            definition=stage(network, segment.vnodes),
            in_flight=1 if segment is segments[-1] else placed.window,
        )
        for segment in segments
    ]


def memory(stages: Sequence[PlacedStage], network: Samples, plain_bytes: Sequence[Sequence[int]]) -> dict[str, Any]:
    """Return the figure of the largest excess of a PNode's peak resident memory over plain PyTorch, for one microbatch count.

    Sessions whose placement differs from the first one's, ``stages``, computed other segments and are left out.
    """
    same = [n for n, placed in enumerate(network.placed) if placed.vnodes == network.placed[0].vnodes]
    steps = len(network.pnode_bytes) // len(network.placed)
    kept = [sizes for n in same for sizes in network.pnode_bytes[n * steps : (n + 1) * steps]]
    each, more = [], []
    for part, plain in zip(stages, plain_bytes, strict=True):
        pnode = [sizes[part.pnode] for sizes in kept]
        more.append(max(pnode) - max(plain))
        each.append({"vnodes": part.vnodes, "network": pnode, "baseline": plain, "difference": more[-1]})
    value = max(more)
    return figure(
        "train", "pnode_over_plain_pytorch", value, "bytes",
        against="one process of 1 thread for each PNode, eager PyTorch, fused AdamW, the same segment and as many "
        f"microbatches in flight ({', '.join(str(part.in_flight) for part in stages)}), its own allocator settings",
        at_most=PNODE_GOAL_BYTES, samples={"pnodes": each},
    )  # fmt: skip


def factors(apart: Samples, together: Samples) -> dict[str, Any]:
    """Return the figure of the extra peak memory of a PNode that computes weight gradients separately from the backward pass."""
    peaks = [[max(sizes) for sizes in zip(*samples.pnode_bytes, strict=True)] for samples in (apart, together)]
    value = max(more - less for more, less in zip(*peaks, strict=True))
    return figure(
        "train", "weight_gradients_step", value, "bytes", against="--weight-gradients microbatch",
        samples={"step": apart.pnode_bytes, "microbatch": together.pnode_bytes},
    )  # fmt: skip


def ratio(
    name: str,
    measured: Samples,
    baseline: Samples,
    goal: float | None = None,
    *,
    side: str = "network",
    against: str = BASELINE,
) -> dict[str, Any]:
    """Median tokens per second of one side over that of the baseline."""
    value = median(measured.tokens_per_s) / median(baseline.tokens_per_s)
    samples = {side: measured.tokens_per_s, "baseline": baseline.tokens_per_s}
    return figure("train", name, value, "ratio", against, samples, at_least=goal)


def ceiling(count: int, network: Samples) -> dict[str, Any]:
    """The network's speed over what a perfect schedule would reach with the compute times that were measured.

    A pipeline of stages needs, for M microbatches, the slowest stage's time for all of them and one microbatch's time
    of the others to fill and drain (Narayanan et al., 2021).
    """
    limits = [BATCH * CONTEXT / (max(stages) + (sum(stages) - max(stages)) / count) for stages in network.compute_s]
    against = "tokens of a step / (slowest PNode + the others' sum / microbatches), in seconds that their compute threads were busy per step"
    samples = {"network": network.tokens_per_s, "compute_s": network.compute_s}
    value = median(network.tokens_per_s) / median(limits)
    return figure("train", f"of_ceiling_{count}", value, "ratio", against, samples)


def train_once(
    net: Client,
    local: LocalNetwork,
    model: str,
    dataset: str,
    count: int,
    into: Samples,
    weight_gradients: str = "step",
) -> None:
    """Run one short session, and add the measurements of its steps after the warm-up to ``into``."""
    run = net.train(
        model,
        dataset,
        steps=DROPPED + MEASURED,
        batch_size=BATCH,
        microbatches=count,
        optimizer=AdamW(),
        schedule=Constant(),
        clip_norm=0.0,
        weight_gradients=weight_gradients,
        checkpoint_every=0,
    )
    before = time.monotonic()
    busy: list[float] = []
    for event in run:
        if isinstance(event, Placed):
            into.placed.append(event)
        if isinstance(event, StepDone):
            now = time.monotonic()
            if event.step == DROPPED:
                busy = [compute_seconds(pid) for pid in local.pids]
            if event.step > DROPPED:
                into.tokens_per_s.append(event.tokens / (now - before))
                into.orchestrator_bytes.append(resident(local.orchestrator.pid))
            if DROPPED < event.step < DROPPED + MEASURED:
                into.pnode_bytes.append([resident(pid) for pid in local.pids])
            if event.step == DROPPED + MEASURED:
                spent = zip((compute_seconds(pid) for pid in local.pids), busy, strict=True)
                into.compute_s.append([(after - started) / MEASURED for after, started in spent])
            before = now


def compute_seconds(pid: int) -> float:
    """CPU seconds of the process's busiest thread: the one that computes."""
    return max(thread.user_time + thread.system_time for thread in psutil.Process(pid).threads())


def resident(pid: int) -> int:
    """Return a process's resident set size in bytes, shared libraries included."""
    size: int = psutil.Process(pid).memory_info().rss
    return size


@dataclass(frozen=True, slots=True)
class JsonChild:
    """Pipes to a child process that answers each JSON line with one JSON line."""

    requests: IO[str]
    answers: IO[str]


@contextmanager
def child(module: str, arguments: Sequence[object], threads: int) -> Iterator[JsonChild]:
    """Run a module of this package; the process ends with the block."""
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", module, *(str(argument) for argument in arguments)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=os.environ
        | {"OMP_NUM_THREADS": str(threads), "MKL_NUM_THREADS": str(threads), "GLOO_SOCKET_IFNAME": loopback()},
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        yield JsonChild(process.stdin, process.stdout)
    finally:
        process.kill()
        process.wait()
        with suppress(BrokenPipeError):
            process.stdin.close()
        process.stdout.close()


def loopback() -> str:
    """The interface of 127.0.0.1. Without it, gloo would look up the machine's host name."""
    return next(
        name
        for name, addresses in psutil.net_if_addrs().items()
        if any(address.address == "127.0.0.1" for address in addresses)
    )


def ask(children: Sequence[JsonChild], microbatches: int, **more: object) -> list[Any]:
    """Send the same request to all children, and return each one's list of samples."""
    request = {"batch": BATCH, "microbatches": microbatches, "dropped": DROPPED, "measured": MEASURED, **more}
    # One that has ended takes no request, and answers with the end of its output.
    with suppress(BrokenPipeError):
        for one in children:
            one.requests.write(json.dumps(request) + "\n")
            one.requests.flush()
    lines = [one.answers.readline() for one in children]
    if not all(lines):
        raise ComputeError("a process of the comparison ended early; its error is above")
    return [json.loads(line) for line in lines]
