"""``dcnr bench train``: two PNodes of one thread against one process of two threads, on the same model and batch.

It also measures ``torch.distributed.pipelining`` (1F1B over gloo, two processes with one thread), split as in DCNR's first placement. All
alternatives run in turn while the others are idle, without clipping or checkpoints. The first steps of every run are ignored, because they
include page faults, filling the pipeline, and the first peer snapshot (later ones take at most a twentieth of the time).
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.compute.datasets.text import python_corpus
from dcnr.devtools.bench import train_baselines
from dcnr.devtools.bench.harness import Figure, Testbed, figure, ratio
from dcnr.devtools.bench.processes import JsonChild, resident_bytes
from dcnr.devtools.bench.stage import stage
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, canonical_json
from dcnr.model.recipe.recipe import AdamW, Constant
from dcnr.protocol.session.events import Placed, StepDone
from dcnr.runtime.local.supervisor import LocalNetwork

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
    """Measurements of DCNR's sessions: tokens per second of each step, compute seconds and resident bytes."""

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


def measure(rounds: int) -> Iterator[Figure]:
    """Yield figures as they become known, as JSON data."""
    graph = templates.gpt(**MODEL)
    network = {count: Samples() for count in MICROBATCHES}
    pipelining: dict[int, list[float]] = {count: [] for count in MICROBATCHES}
    baseline: dict[int, list[float]] = {count: [] for count in (FULL_BATCH, *MICROBATCHES)}
    with Testbed() as bed:
        definition = bed.folder / "definition.json"
        definition.write_bytes(canonical_json(graph.definition()))
        plain, local = bed.child(train_baselines.one_process, definition, threads=PNODES), bed.network(PNODES)
        net = bed.client(local)
        warn("preparing the text")
        dataset = net.add_data(python_corpus(), name="python", tokenizer=f"bpe:{MODEL['vocab']}")
        model = net.create_network(graph)
        first = MICROBATCHES[0]
        warn("the memory without factors of weight gradients")
        immediate = Samples()
        train_once(net, local, model, dataset, first, immediate, weight_gradients="microbatch")
        stages = split(graph.definition(), immediate.placed[0], [c.peer for c in local.pnodes])
        files = [bed.folder / f"stage-{number}.json" for number in range(len(stages))]
        for file, part in zip(files, stages, strict=True):
            file.write_bytes(canonical_json(part.definition))
        rendezvous = bed.folder / "rendezvous"
        ranks = [bed.child(train_baselines.pipelining, n, rendezvous, files, threads=1) for n in range(len(stages))]
        for number in range(rounds):
            for count in MICROBATCHES:
                warn(f"round {number + 1} of {rounds}: {count} microbatches")
                train_once(net, local, model, dataset, count, network[count])
                pipelining[count] += ask(ranks, count)
                baseline[count] += ask([plain], count)
            baseline[FULL_BATCH] += ask([plain], FULL_BATCH)
        pnode_bytes = [resident_bytes(pid) for pid in local.pids]
        warn("the memory of plain PyTorch")
        plain_bytes: list[list[int]] = []
        for file, part in zip(files, stages, strict=True):
            with JsonChild(train_baselines.stage_memory, file, part.in_flight, part is stages[-1], threads=1) as child:
                plain_bytes.append(ask([child], first))
    for count in MICROBATCHES:
        ours = network[count].tokens_per_s
        for name, side, measured, other, against, goal in (
            ("of_same_microbatches", "network", ours, baseline[count], BASELINE, GOAL),
            ("pipelining_of_same_microbatches", "pipelining", pipelining[count], baseline[count], BASELINE, None),
            ("of_pipelining", "network", ours, pipelining[count], PIPELINING, PIPELINING_GOAL),
            ("of_full_batch", "network", ours, baseline[FULL_BATCH], BASELINE, FULL_BATCH_GOAL),
        ):
            yield ratio(f"{name}_{count}", {side: measured, "baseline": other}, against, at_least=goal)
        yield ceiling(count, network[count])
    sizes = [size for samples in network.values() for size in samples.orchestrator_bytes]
    against, goal = "its peak, looked at after every step", ORCHESTRATOR_GOAL_BYTES
    yield figure("orchestrator_resident", max(sizes), "bytes", against, {"network": sizes}, below=goal)
    yield figure("pnode_resident", max(pnode_bytes), "bytes", None, {"network": pnode_bytes})
    yield memory(stages, immediate, plain_bytes)
    yield factors(network[first], immediate)


def split(definition: Definition, placed: Placed, peers: Sequence[str]) -> list[PlacedStage]:
    """The stages of a placement. Raises :class:`ComputeError` unless it is a chain with one segment per PNode."""
    model = analyse(definition)
    segments = model.segments({VNodeId(vnode): peer for vnode, peer in placed.vnodes.items()})
    if sorted(segment.host for segment in segments) != sorted(peers):
        raise ComputeError(f"{len(segments)} segments on {len(peers)} PNodes: pipelining needs one for each")
    return [
        PlacedStage(
            pnode=peers.index(segment.host),
            vnodes=len(segment.vnodes),
            definition=stage(model, segment.vnodes),
            in_flight=1 if segment is segments[-1] else placed.window,
        )
        for segment in segments
    ]


def memory(stages: Sequence[PlacedStage], network: Samples, plain_bytes: Sequence[Sequence[int]]) -> Figure:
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
    against = (
        "one process of 1 thread for each PNode, eager PyTorch, fused AdamW, the same segment and as many "
        f"microbatches in flight ({', '.join(str(part.in_flight) for part in stages)}), its own allocator settings"
    )
    return figure("pnode_over_plain_pytorch", max(more), "bytes", against, {"pnodes": each}, at_most=PNODE_GOAL_BYTES)


def factors(deferred: Samples, immediate: Samples) -> Figure:
    """Return the figure of the extra peak memory of a PNode that computes weight gradients separately from the backward pass."""
    peaks = [[max(sizes) for sizes in zip(*samples.pnode_bytes, strict=True)] for samples in (deferred, immediate)]
    value = max(more - less for more, less in zip(*peaks, strict=True))
    samples = {"step": deferred.pnode_bytes, "microbatch": immediate.pnode_bytes}
    return figure("weight_gradients_step", value, "bytes", "--weight-gradients microbatch", samples)


def ceiling(count: int, network: Samples) -> Figure:
    """The network's speed over what a perfect schedule would reach with the compute times that were measured.

    A pipeline of stages needs, for M microbatches, the slowest stage's time for all of them and one microbatch's time
    of the others to fill and drain (Narayanan et al., 2021).
    """
    limits = [BATCH * CONTEXT / (max(stages) + (sum(stages) - max(stages)) / count) for stages in network.compute_s]
    against = "tokens of a step / (slowest PNode + the others' sum / microbatches), in seconds that their compute threads were busy per step"
    samples = {"network": network.tokens_per_s, "compute_s": network.compute_s}
    value = median(network.tokens_per_s) / median(limits)
    return figure(f"of_ceiling_{count}", value, "ratio", against, samples)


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
                into.orchestrator_bytes.append(resident_bytes(local.orchestrator.pid))
            if DROPPED < event.step < DROPPED + MEASURED:
                into.pnode_bytes.append([resident_bytes(pid) for pid in local.pids])
            if event.step == DROPPED + MEASURED:
                spent = zip((compute_seconds(pid) for pid in local.pids), busy, strict=True)
                into.compute_s.append([(after - started) / MEASURED for after, started in spent])
            before = now


def compute_seconds(pid: int) -> float:
    """CPU seconds of the process's busiest thread: the one that computes."""
    return max(thread.user_time + thread.system_time for thread in psutil.Process(pid).threads())


def ask(children: Sequence[JsonChild], microbatches: int) -> Any:
    """Have the processes of a baseline train together, and return the samples of the first one."""
    for child in children:
        child.send(batch=BATCH, microbatches=microbatches, dropped=DROPPED, measured=MEASURED)
    samples, *_ = [child.receive() for child in children]
    return samples
