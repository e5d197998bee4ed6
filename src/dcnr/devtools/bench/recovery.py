"""``dcnr bench recovery``: the cost of losing a PNode or an orchestrator, and of checkpoints.

A session trains on three PNodes with one thread each and default settings. PNodes are killed at different points between two
commits, because the work to repeat grows with the distance from the last one. They are restarted as by `dcnr up`. All times
are measured in a client and end when it receives the step.
"""

from __future__ import annotations

import asyncio
import math
import os
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client, Run
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, figure, progress, random_tokens, ratio
from dcnr.devtools.faults.demo_run import EventQueue, SessionEnded
from dcnr.errors import ComputeError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.protocol.session.events import CheckpointCommitted, RecoveryPhase, SessionEvent, StepDone
from dcnr.protocol.session.log import Entry, Kind
from dcnr.runtime.local.restarting import Restarter
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from dcnr.runtime.store.opening import open_store

PNODES = 3
ORCHESTRATORS = 2
PRESET = "demo"
HEAVY: dict[str, Any] = {"layers": 8, "dim": 256, "heads": 8, "vocab": 8192, "context": 32}
"""Model of the checkpoint measurement: 8.4 M parameters, with AdamW 100 MB of state."""
ROWS = 512
BATCH = 8
MICROBATCHES = 4
CHECKPOINT_EVERY = 20
DROPPED = 3
SAMPLES = 5
OFFSETS = (2, 6, 10, 14, 18)
"""Numbers of steps after a checkpoint at which the benchmark kills a PNode, one after the other."""
STEADY = 5
"""Number of steps before a kill whose median gives the duration of an undisturbed step."""
KILL_EVERY_S = 30.0
BRIEF_S, FULL_S = 90.0, 600.0
SLOWDOWN_STEPS = 3 * CHECKPOINT_EVERY
PATIENCE_S = 180.0

REGAIN_GOAL_S, REGAIN_GOAL_STEPS = 3.0, 2.0
SUCCESSION_GOAL_S = LIMITS.lease_s + 1.0
THROUGHPUT_GOAL = 0.95
CHECKPOINT_GOAL = 1.3
SLOWDOWN_GOAL = 0.02


class SessionFollower:
    """Records a session's events with their times in the background."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.step = 0
        self.committed = 0
        self.done_at: list[float] = []
        """Times at which the client received each ``StepDone`` since the current measurement began, oldest first."""
        self._events = EventQueue()
        self._events.follow(run)

    def next(self, timeout_s: float = PATIENCE_S) -> tuple[float, SessionEvent] | None:
        """The next event; ``None`` if there is none. Raises :class:`ComputeError` if the session has ended."""
        event, at = self._events.next(timeout_s), self._events.arrived_at
        if isinstance(event, SessionEnded):
            raise ComputeError(
                f"session {self.run.id} ended while it was measured: {event.error or 'without an error'}"
            )
        if not isinstance(event, SessionEvent):
            return None
        if isinstance(event, StepDone):
            self.step = event.step
            self.done_at.append(at)
        if isinstance(event, CheckpointCommitted):
            self.committed = event.step
        return at, event

    def until(self, enough: Callable[[SessionEvent], bool]) -> float:
        """Wait for the first event that satisfies ``enough``, and return its time. Raises :class:`ComputeError` if none arrives in time."""
        while (received := self.next()) is not None:
            if enough(received[1]):
                return received[0]
        raise ComputeError(f"session {self.run.id} did not continue within {PATIENCE_S:g} s after step {self.step}")

    def settle(self) -> None:
        """Process all queued session events, and clear the recorded step times to begin a new measurement."""
        while self.next(0.0) is not None:
            pass
        self.done_at.clear()


@dataclass(slots=True, kw_only=True)
class PNodeLoss:
    """Measured recovery from one killed PNode, in seconds."""

    regain_s: float
    step_s: float
    """Median duration of a step before the kill."""
    idle_s: float
    """Time between the last step before the kill and the first one after it, minus an undisturbed step."""
    steps_after_commit: int
    phases_ms: dict[str, float]


def measure(rounds: int, full: bool = False, store: str | None = None) -> Iterator[Figure]:
    """Yield figures as they become known. ``full``: ten minutes of training with kills instead of one and a half. ``store``:
    used instead of a new folder. The data of the sessions stays there."""
    samples = max(SAMPLES, rounds)
    with Testbed() as bed:
        local = bed.network(PNODES, store=store, orchestrator_setup=OrchestratorSetup(count=ORCHESTRATORS))
        net = bed.client(local)
        model, heavy = templates.preset(PRESET), templates.gpt(**HEAVY)
        follower = SessionFollower(start(net, model, steps=10**6))
        kills = progress(samples, "kill {} of a PNode")
        yield from regains([kill_pnode(local, follower, OFFSETS[number % len(OFFSETS)]) for number in kills])
        kills = progress(samples, "kill {} of the session's orchestrator")
        yield succession([kill_owner(local, follower) for _ in kills])
        follower.run.stop()
        yield throughput(net, local, model, FULL_S if full else BRIEF_S)
        yield from checkpoints(net, heavy, store or str(bed.folder / "bare"), samples)
        yield slowdown(net, model, rounds)


def start(
    net: Client, model: Graph, *, steps: int, checkpoint_every: int = CHECKPOINT_EVERY, batch: int = BATCH
) -> Run:
    (context,) = model.definition().inputs[0].shape
    data = random_tokens(256, context, ROWS)
    return net.train(
        model, data, steps=steps, batch_size=batch, microbatches=MICROBATCHES, checkpoint_every=checkpoint_every
    )


# --- loss of a PNode---------------------------------------------------------------------------------------


def busiest(local: LocalNetwork, run: Run) -> int:
    """The number of the running PNode with the most VNodes of the session."""
    peers: list[str] = [place.peer for place in run.info().placement]
    return max(
        (n for n, child in enumerate(local.pnodes) if child.running), key=lambda n: peers.count(local.pnodes[n].peer)
    )


def kill_pnode(local: LocalNetwork, follower: SessionFollower, offset: int) -> PNodeLoss:
    """Kill the PNode with the most VNodes ``offset`` steps after a checkpoint, measure the recovery, and restart the PNode."""
    follower.settle()
    follower.until(
        lambda event: (
            isinstance(event, StepDone) and len(follower.done_at) > STEADY and event.step % CHECKPOINT_EVERY == offset
        )
    )
    step_s = median(after - before for before, after in pairwise(follower.done_at[-STEADY - 1 :]))
    steps_after_commit = follower.step - follower.committed
    victim = busiest(local, follower.run)
    phases: dict[str, float] = {}

    def regained(event: SessionEvent) -> bool:
        if isinstance(event, RecoveryPhase):
            phases[event.phase] = event.ms
        return "regained" in phases

    killed_at = time.monotonic()
    local.kill(victim)
    follower.until(regained)
    # The interrupted step is reported right before the recovery.
    before_at, regained_at = follower.done_at[-2:]
    local.start_pnode(victim)
    return PNodeLoss(
        regain_s=regained_at - killed_at,
        step_s=step_s,
        idle_s=regained_at - before_at - step_s,
        steps_after_commit=steps_after_commit,
        phases_ms=phases,
    )


def regains(losses: Sequence[PNodeLoss]) -> Iterator[Figure]:
    step_s = median(loss.step_s for loss in losses)
    value, goal = median(loss.regain_s for loss in losses), REGAIN_GOAL_S + REGAIN_GOAL_STEPS * step_s
    parts = [
        {
            "regain_s": round(loss.regain_s, 3),
            "step_s": round(loss.step_s, 4),
            "steps_after_commit": loss.steps_after_commit,
            "phases_ms": loss.phases_ms,
        }
        for loss in losses
    ]
    against = (
        f"{REGAIN_GOAL_S:g} s and {REGAIN_GOAL_STEPS:g} of the undisturbed steps of {step_s:.3f} s before each kill; "
        f"a commit every {CHECKPOINT_EVERY} steps"
    )
    yield figure("regain_s", value, "s", against, {"losses": parts}, goal=round(goal, 4), holds=value <= goal)
    lost = [PNODES * loss.idle_s for loss in losses]
    against = (
        f"{PNODES} PNodes, from the last step before the kill to the first one after it, less one undisturbed step"
    )
    yield figure("lost_pnode_seconds", median(lost), "s", against, {"network": [round(value, 3) for value in lost]})


# --- loss of an orchestrator-------------------------------------------------------------------------------


def owner(local: LocalNetwork, run: Run) -> tuple[int, list[Entry]]:
    """The number of the orchestrator that owns the session, and the session's log."""
    entries = [Entry.from_bytes(data) for data in run.files().entries]
    peer = next(entry.author.peer for entry in reversed(entries) if entry.kind is Kind.ACQUIRE)
    return [child.peer for child in local.orchestrators].index(peer), entries


def withdrawn(entries: Sequence[Entry], done: int) -> int:
    """Return how many of the ``done`` steps the rollbacks among ``entries`` have undone."""
    bases = [int(entry.body["folded"]["base"][0]) for entry in entries if entry.kind is Kind.ROLLBACK]
    return max((done - base for base in bases), default=0)


def kill_owner(local: LocalNetwork, follower: SessionFollower) -> tuple[float, int]:
    """Kill and restart the session's owner. Returns the seconds until a new step is done, and the number of withdrawn steps."""
    follower.settle()
    follower.until(lambda event: isinstance(event, StepDone) and len(follower.done_at) > STEADY)
    number, before = owner(local, follower.run)
    follower.settle()
    done = follower.step
    killed_at = time.monotonic()
    local.kill_orchestrator(number)
    at = follower.until(reached(done + 1))
    local.start_orchestrator(number)
    return at - killed_at, withdrawn(owner(local, follower.run)[1][len(before) :], done)


def succession(deaths: Sequence[tuple[float, int]]) -> Figure:
    value, steps = median(s for s, _ in deaths), max(count for _, count in deaths)
    samples = {"seconds": [round(s, 3) for s, _ in deaths], "steps_withdrawn": [count for _, count in deaths]}
    against = f"SIGKILL of the owner, one of {ORCHESTRATORS} orchestrators, until a new step; no step withdrawn"
    holds = value <= SUCCESSION_GOAL_S and steps == 0
    return figure("succession_s", value, "s", against, samples, goal=SUCCESSION_GOAL_S, holds=holds)


# --- speed with kills --------------------------------------------------------------------------------------


def throughput(net: Client, local: LocalNetwork, model: Graph, for_s: float) -> Figure:
    """Compare the throughput of the same session without and with kills. Killed PNodes are restarted as by `dcnr up`."""
    speeds: dict[str, list[float]] = {}
    for name in ("undisturbed", "killed"):
        warn(f"{for_s:g} s of training, {name}")
        follower = SessionFollower(start(net, model, steps=10**6))
        follower.until(reached(DROPPED))
        speeds[name] = under_kills(local, follower, for_s, kills=name == "killed")
        follower.run.stop()
    value = sum(speeds["killed"]) / sum(speeds["undisturbed"])
    against = f"{for_s:g} s without a kill; a PNode is killed every {KILL_EVERY_S:g} s. Samples: tokens per second, by {KILL_EVERY_S:g} s"
    return figure("throughput_under_kills", value, "ratio", against, speeds, at_least=THROUGHPUT_GOAL)


def under_kills(local: LocalNetwork, follower: SessionFollower, for_s: float, *, kills: bool) -> list[float]:
    """Return the tokens per second of each period of :data:`KILL_EVERY_S`. With ``kills``, a PNode is killed in its middle."""
    restarter = Restarter(local, warn)
    tokens = [0] * int(for_s // KILL_EVERY_S)
    begun = time.monotonic()
    killed = 0
    while (now := time.monotonic()) < begun + len(tokens) * KILL_EVERY_S:
        if kills and killed < len(tokens) and now >= begun + (killed + 0.5) * KILL_EVERY_S:
            local.kill(busiest(local, follower.run))
            killed += 1
        restarter.poll(now)
        received = follower.next(0.05)
        if received is not None and isinstance(received[1], StepDone):
            stretch = int((received[0] - begun) // KILL_EVERY_S)
            if stretch < len(tokens):
                tokens[stretch] += received[1].tokens
    for number, child in enumerate(local.pnodes):
        if not child.running:
            local.start_pnode(number)
        elif not child.poll_ready(PATIENCE_S):
            raise ComputeError(f"{child.name} did not restart; its log is {child.log}")
    return [round(count / KILL_EVERY_S, 1) for count in tokens]


# --- checkpoints -------------------------------------------------------------------------------------------


def checkpoints(net: Client, model: Graph, store: str, samples: int) -> Iterator[Figure]:
    """Compare the last checkpoint of short sessions, during which nothing trains, with plain writes of the same bytes to a store."""
    parameters = analyse(model.definition()).parameter_count
    times, puts, sizes = [], [], []
    for _ in progress(samples, "checkpoint {}"):
        run = start(net, model, steps=2, checkpoint_every=0, batch=MICROBATCHES)
        done_at = math.nan
        for event in run:
            if isinstance(event, StepDone):
                done_at = time.monotonic()
            if isinstance(event, CheckpointCommitted):
                times.append(time.monotonic() - done_at)
        states = {str(vnode): state.size_bytes for vnode, state in run.manifest(run.files()).states.items()}
        sizes.append(sum(states.values()))
        puts.append(asyncio.run(put(store, states)))
    against = (
        "the same bytes put into a store of the same kind at once, durably. Samples: seconds from the step's end to "
        "the commit; seconds of the put"
    )
    yield ratio("checkpoint_of_bare_put", {"network": times, "baseline": puts}, against, at_most=CHECKPOINT_GOAL)
    # AdamW keeps two moments for every parameter.
    against = (
        f"float32 weights and AdamW's two moments of {parameters / 1e6:.1f} M parameters, {12 * parameters:,} bytes"
    )
    yield figure("checkpoint_bytes", median(sizes) / (12 * parameters), "ratio", against, {"network": sizes})


async def put(url: str, sizes: Mapping[str, int]) -> float:
    """Write objects of these sizes to a store concurrently, and return the seconds that this took."""
    store = await open_store(url, os.environ)
    prefix = f"bare/{secrets.token_hex(8)}"
    objects = {f"{prefix}/{vnode}": os.urandom(size) for vnode, size in sizes.items()}
    begun = time.perf_counter()
    await asyncio.gather(*(store.create(key, data) for key, data in objects.items()))
    taken = time.perf_counter() - begun
    await asyncio.gather(*(store.delete(key) for key in objects))
    return taken


def slowdown(net: Client, model: Graph, rounds: int) -> Figure:
    """Measure the slowdown by checkpoints, alternating the same steps with and without them."""
    labels = {"network": f"a checkpoint every {CHECKPOINT_EVERY} steps", "baseline": "no checkpoints"}

    def train(side: str, _round: int) -> list[float]:
        every = CHECKPOINT_EVERY if side == "network" else 0
        follower = SessionFollower(start(net, model, steps=10**6, checkpoint_every=every))
        first, last = (follower.until(reached(step)) for step in (DROPPED, DROPPED + SLOWDOWN_STEPS))
        follower.run.stop()
        return [last - first]

    seconds = alternate(rounds, labels, train, labels.__getitem__)
    value = 1.0 - median(seconds["baseline"]) / median(seconds["network"])
    against = f"{SLOWDOWN_STEPS} steps without checkpoints; with one every {CHECKPOINT_EVERY}. Samples: seconds"
    return figure("slowdown_by_checkpoints", value, "ratio", against, seconds, at_most=SLOWDOWN_GOAL)


def reached(step: int) -> Callable[[SessionEvent], bool]:
    return lambda event: isinstance(event, StepDone) and event.step >= step
