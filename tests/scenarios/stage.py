"""A small stage: one orchestrator or several, some PNodes and a client of the simulator, whose conversation is written down."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dcnr.base.limits import Limits
from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.devtools.sim import community
from dcnr.devtools.sim.checkers import SessionChecker
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.compute import DatasetInfo, Oracle
from dcnr.devtools.sim.driver import Conditions
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.run import dataset
from dcnr.devtools.sim.world import World
from dcnr.ids import PeerId, SessionId
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.dataset import Manifest, manifest_key, public_key
from dcnr.model.recipe.fit import row_length
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.placement.problem import Placement, Problem
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Emit, Send
from dcnr.protocol.session.log import log_key

MOST_US = 240_000_000
ORCHESTRATOR = "orchestrator:50050"
"""The first one: PNodes and others start with this address alone."""
SHOWN = (
    "edge", "direction", "step", "microbatch", "segment", "vnode", "epoch", "instance", "base_step", "window", "before",
    "accepted", "status", "cause", "action", "after_step", "current",
)  # fmt: skip
"""Fields of messages that a transcript shows: what decides, no measurements, no hashes."""
EVENT_DATA = frozenset({"step", "index", "base_step", "first", "last", "phase", "source", "target", "old", "new"})
UNSPOKEN = (m.Heartbeat, m.EventRecord, m.NetworkCreated, m.Registered)
"""Heartbeats come by the clock; events are shown where they are emitted; the rest says nothing."""


def halves(problem: Problem) -> Placement | str:
    """The units in topological order, cut into as many equal runs as there are PNodes: no measurement decides."""
    peers = [c.peer for c in problem.candidates]
    if not peers:
        return "no PNode is here"
    units = problem.model.placement_units()
    spots = {}
    for number, groups in enumerate(units):
        peer = peers[number * len(peers) // len(units)]
        spots.update({v: peer for group in groups for v in problem.model.groups[group].vnodes})
    spots = {v: spots[v] for v in problem.model.vnodes}
    return Placement(spots=spots, window=2, why=dict.fromkeys(spots, "its half"), stages={})


class Stage:
    """``lines`` is the conversation so far. Nothing breaks by itself: a test makes it happen, at a line that it waits for."""

    def __init__(
        self,
        *,
        pnodes: int,
        recipe: Recipe,
        limits: Limits | None = None,
        seed: int = 1,
        orchestrators: int = 1,
        compute_s: float = 0.005,
        client_at_s: float = 0.1,
        graph: Graph | None = None,
        data: PreparedDataset | None = None,
        init_from: str = "",
        certified: int | None = None,
    ) -> None:
        """``data``: what the session trains with; by default three columns of numbers, which nobody has to read. ``init_from``: the
        release with which it begins. ``certified``: so many of the first PNodes, each by another operator of a community; ``None`` = there is
        none."""
        self.in_community = certified is not None
        network = analyse((graph or mlp(4, [4], 4)).definition())
        manifest = dataset(0) if data is None else Manifest.from_bytes(data.manifest)
        context = row_length(network.definition, manifest)
        self.limits = limits or Limits()
        self.lines: list[str] = []
        self.sent: list[tuple[Process, PeerId, m.Message]] = []
        """Everything that was sent, also what ``lines`` leaves out: sender, receiver, message."""
        compute_us = (round(1e6 * compute_s),) * 2
        self.world = World(
            Conditions(
                limits=self.limits, latency_us=(1_000, 1_000), store_delay_us=(2_000, 2_000), compute_us=compute_us
            ),
            seed=seed,
            oracles=(
                Oracle(network, recipe, DatasetInfo(dataset=manifest.id, rows_train=manifest.rows("train", context))),
            ),
            planner=halves,
            columns={column.name: (column.shape, column.dtype) for column in manifest.columns_for(context)},
            disks_fail=False,
        )
        self.world.store.objects |= {} if data is None else data.objects
        self.world.store.objects[manifest_key(manifest.id)] = manifest.to_bytes()
        self.world.on_effect = self._effect
        self.world.on_entry = self._entry
        self.orchestrator = self._process("orchestrator", ORCHESTRATOR, 0, self._orchestrator)
        self.orchestrators = [
            self.orchestrator,
            *(
                self._process(f"orchestrator-{n}", f"orchestrator-{n}:50050", 100 + n, self._orchestrator)
                for n in range(2, orchestrators + 1)
            ),
        ]
        self.pnodes = [self._process(f"pnode-{n}", f"127.0.0.{n}:50051", n, self._pnode) for n in range(1, pnodes + 1)]
        if self.in_community:
            self.world.store.objects[public_key(manifest.id)] = b""
            self.world.store.objects |= community.members(pnode.peer for pnode in self.pnodes)
            self.world.store.objects |= community.certificates(pnode.peer for pnode in self.pnodes[:certified])
        self.client = TrainingClient(
            self.world,
            self.orchestrators,
            canonical_json(network.definition),
            manifest.id,
            self.checkers,
            init_from=init_from,
        )
        for number, process in enumerate((*self.orchestrators, *self.pnodes)):
            self.world.at_us(1_000 * number, lambda process=process: self.start(process))  # type: ignore[misc]
        self.world.at_us(round(1e6 * client_at_s), self.client.start)

    def _process(self, name: str, address: str, number: int, build: Callable[[StartArguments], Any]) -> Process:
        process = Process(
            name=name,
            role=name.partition("-")[0],
            peer=PeerId(f"{number:032x}"),
            address=address,
            capabilities=m.Capabilities(
                cores=1,
                memory_bytes=1 << 30,
                architecture="simulated",
                numeric_class="c" * 64,
                class_facts=(),
                gflops=10.0,
                threads=1,
                hostname=name,
                features=tuple(FEATURES),
            ),
            build=build,
            speed=1.0,
        )
        self.world.add(process)
        return process

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        return OrchestratorMachine(
            peer=start.peer,
            incarnation=start.incarnation,
            addresses=(start.address,),
            secret=start.secret,
            limits=self.limits,
            seed=start.seed,
            on_phase=self.world.checker.phase,
            **(community.orchestrator(start) if self.in_community else {}),
        )

    def _pnode(self, start: StartArguments) -> PNodeMachine:
        return PNodeMachine(
            peer=start.peer,
            incarnation=start.incarnation,
            capabilities=start.capabilities,
            bootstrap=(ORCHESTRATOR,),
            fence=start.fence,
            limits=self.limits,
            seed=start.seed,
            **(community.member(start) if self.in_community else {}),
        )

    @property
    def checkers(self) -> SessionChecker:
        """Those of its only session."""
        return self.world.checker.sessions[0]

    @property
    def session(self) -> SessionId:
        """Its only session."""
        session = self.checkers.session
        assert session is not None, "it has not been created yet"
        return session

    # --- what happens --------------------------------------------------------------------------------------

    def start(self, process: Process) -> None:
        self.world.start(process)
        self.lines.append(f"{process.name} starts as boot {process.boot}")

    def kill(self, process: Process) -> None:
        self.lines.append(f"{process.name} is killed")
        self.world.checker.causes += 1
        self.world.stop(process, "killed")

    def leave(self, process: Process) -> None:
        """It gets SIGTERM."""
        self.lines.append(f"{process.name} is told to end")
        self.world.checker.causes += 1
        self.world.shutdown(process, "SIGTERM")

    def store_away(self, away: bool = True) -> None:
        """From now on no orchestrator gets an answer from it, or they do again."""
        self.lines.append(f"the store {'does not answer' if away else 'answers again'}")
        self.world.store.away = away

    def ask(self, message: m.Message, process: Process | None = None, for_s: float = 1.0) -> list[Any]:
        """What an orchestrator, by default the first, replies to a client within that time."""
        process = process or self.orchestrator
        self.lines.append(f"{process.name} is asked: {self._message(process.peer, message)}")
        replies: list[Any] = []
        self.world.request(process, message, lambda reply, last: replies.append(reply))
        self.run_for(for_s)
        return replies

    def slow_store(self, delay_s: float) -> None:
        """From now on a call takes this long to land, and as long again to be answered."""
        delay_us = round(1e6 * delay_s)
        self.world.store.delay_us = (delay_us, delay_us)

    def run_for(self, seconds: float) -> None:
        over: list[bool] = []
        self.world.after(round(1e6 * seconds), lambda: over.append(True))
        assert self.world.run(lambda: MOST_US, lambda: bool(over))

    def run_till(self, done: Callable[[], bool], what: str = "it") -> None:
        """Until ``done`` says so."""
        if not self.world.run(lambda: MOST_US, done):
            newest = "\n".join(self.lines[-20:])
            raise AssertionError(f"within {MOST_US / 1e6:.0f} simulated seconds never: {what}\nlast:\n{newest}")

    def run_until(self, *lines: str) -> None:
        """Until the conversation's newest lines contain these, in any order."""
        seen, missing = [len(self.lines)], set(lines)

        def done() -> bool:
            new, seen[0] = self.lines[seen[0] :], len(self.lines)
            missing.difference_update(new)
            return not missing

        if not self.world.run(lambda: MOST_US, done):
            # Hints and heartbeats go on for ever, so a stage never falls idle: simulated time has an end instead.
            newest = "\n".join(self.lines[-20:])
            raise AssertionError(
                f"within {MOST_US / 1e6:.0f} simulated seconds never happened: {missing}\nlast:\n{newest}"
            )

    def run_to_end(self) -> None:
        assert self.world.run(lambda: MOST_US, lambda: bool(self.client.ended)), "the session does not end"
        self.lines.append(f"client sees the session {self.client.ended}")

    def entries(self) -> list[bytes]:
        """The session's log as it is stored."""
        objects = self.world.store.objects
        return [objects[log_key(self.session, n)] for n in range(1, len(self.checkers.log) + 1)]

    # --- how it is written ---------------------------------------------------------------------------------

    def _name(self, peer: object) -> str:
        return next((p.name for p in self.world.processes if p.peer == peer), str(peer))

    def _effect(self, process: Process, effect: Effect) -> None:
        if isinstance(effect, Send):
            self.sent.append((process, effect.peer, effect.message))
        match effect:
            case Send(message=m.FrameAck(status=m.FrameStatus.ACCEPTED)):
                pass  # One for every frame.
            case Send(peer=peer, message=message) if not isinstance(message, UNSPOKEN):
                self.lines.append(f"{process.name} -> {self._name(peer)}: {self._message(peer, message)}")
            case Emit(kind=kind, data=data):
                told = "".join(f" {k}={self._value(v)}" for k, v in data.items() if k in EVENT_DATA and v != "")
                self.lines.append(f"{process.name} tells: {kind}{told}")
            case _:
                pass

    def _entry(self, session: str, index: int, kind: str) -> None:
        self.lines.append(f"log {index}: {kind}")

    def _value(self, value: object) -> str:
        return value.name if isinstance(value, m.Direction | m.FrameStatus) else self._name(value)

    def _message(self, peer: PeerId, message: m.Message) -> str:
        words = [type(message).__name__]
        words += [f"{name}={self._value(getattr(message, name))}" for name in SHOWN if hasattr(message, name)]
        if isinstance(message, m.Tickets):
            words.append(f"hosts={','.join(place.vnode for place in message.placement if place.peer == peer)}")
            words.append(f"states={'commit' if any(ref.sha256 for ref in message.states) else 'init'}")
        if isinstance(message, m.Updated):
            words.append(f"vnodes={','.join(message.vnodes)}")
        if isinstance(message, m.TensorFrame):
            words.append(f"for={message.target_instance}")
        return " ".join(words)
