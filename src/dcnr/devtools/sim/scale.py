"""Simulates data-parallel training on many PNodes: the real state machines in virtual time, with limited bandwidth and the compute times
and object sizes of a real model. Nothing is computed or checked, so that a thousand PNodes take minutes."""

from __future__ import annotations

import json
import math
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from statistics import fmean, median
from typing import Any

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.membership.reachability import relayed_address
from dcnr.devtools.sim import community, fleet, releases
from dcnr.devtools.sim.bandwidth import Bandwidth, SharedBandwidth, ThrottledDataService
from dcnr.devtools.sim.chats import chat_dataset
from dcnr.devtools.sim.cost_model import BASE, CostModel, CostModelExecutor, kind_of
from dcnr.devtools.sim.driver import Conditions, Driver
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.run import capabilities_of, dataset
from dcnr.devtools.sim.timeline import peer_id
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.worker import KernelError
from dcnr.ids import PeerId, sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, canonical_json, json_bytes
from dcnr.model.recipe.dataset import Manifest, manifest_key, public_key
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.placement.data_parallel import costs_of, step_estimator
from dcnr.orchestrator.placement.problem import Problem, candidate, fill_of, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.data_parallel.worker_process import PORTABLE_WORKER
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import machine as e
from dcnr.protocol import messages as m
from dcnr.protocol.session.events import LAST_KINDS, Finished, Placed, StepDone, parse

SERVER = Bandwidth(up_bytes_per_s=125e6, down_bytes_per_s=125e6)
"""Bandwidth of the orchestrator, which has the store."""
_STORE_DELAY_US = (1_000, 5_000)
_DISK_US = 5_000
_JOINING_US = 5_000_000
"""Time within which all PNodes start. The session starts after twice as long."""
_PAUSE_BYTES = 64 << 10
"""Granularity of the bandwidth simulation: rates are recomputed at most once in the time that a PNode needs to upload this many bytes."""
_CHANGES = t.Open | t.UpdateModel | t.ApplyUpdate | t.Close
_STRETCHED = (
    "heartbeat_interval_s",
    "yellow_after_s",
    "red_after_s",
    "red_most_s",
    "stored_repeat_s",
    "lease_s",
    "gossip_interval_s",
)
_BATCH_US = 10_000
"""Duration of a batch of events, after which the driver of a busy orchestrator asks for the next deadline."""
_CLASS = "1" * 64
_ORCHESTRATOR = "orchestrator-0"


@dataclass(frozen=True, slots=True, kw_only=True)
class ScaleSetting:
    """Configuration of a scale simulation: a language model, its recipe, and the PNodes."""

    definition: Definition
    context: int
    recipe: Recipe
    gflops: tuple[float, ...]
    """Speed of each PNode in GFLOP/s."""
    line: Bandwidth
    """Bandwidth of every PNode."""
    latency_us: tuple[int, int]
    """Range from which the one-way latency of each pair is drawn."""
    stay_s: float = 0.0
    """Mean time after which a PNode is killed, and a new one of the same speed starts; 0 = never."""
    thread_gflops: float = math.inf
    """Speed of the fastest thread. A faster PNode has several equal threads."""
    memory_bytes: int = 16 << 30
    """Memory that each PNode offers."""
    lengths: tuple[int, ...] = ()
    """The tokens of each example of a chat dataset, of which ``context`` is the longest; empty = the dataset is text."""
    trusted_every: int = 0
    """In a community with audits, one of so many PNodes is trusted, evenly spread over ``gflops``; 0 = no community."""
    base_cached: bool = False
    """Whether the first PNodes have the base model of LoRA from an earlier session. Those that replace them download it."""
    relay: Bandwidth | None = None
    """Bandwidth of the orchestrator, if all PNodes are behind NATs and it relays their transfers; ``None`` = they are reachable."""
    mixed_fleet: bool = False
    """Whether the PNodes are those of :mod:`dcnr.devtools.sim.fleet`, instead of all of one numeric class."""
    heartbeat_factor: int = 1
    """Factor by which the heartbeat interval is stretched, because heartbeats would be most of the events. That changes no step as long as
    PNodes close their links when they leave. The orchestrator's time for them is multiplied by it."""

    @property
    def limits(self) -> Limits:
        return replace(LIMITS, **{name: getattr(LIMITS, name) * self.heartbeat_factor for name in _STRETCHED})

    def is_trusted(self, number: int) -> bool:
        """Whether an operator certifies the PNode ``number``."""
        return self.trusted_every > 0 and number % self.trusted_every == self.trusted_every // 2

    def admitted(self) -> int:
        """Return the number of PNodes that offer a numeric class which the session admits."""
        estimator = step_estimator(self.problem(), self.recipe.gradient_bits, untrusted=True)
        return len(self.gflops if estimator is None or not self.mixed_fleet else estimator.threads)

    def capabilities(self, name: str, number: int) -> m.Capabilities:
        """Return the capabilities of the PNode ``number``. The upload limit stands in for the bandwidth that real I/O code measures."""
        gflops = self.gflops[number]
        offered = replace(
            capabilities_of(name, _CLASS, self.memory_bytes, 1.0),
            gflops=gflops,
            threads=max(math.ceil(gflops / self.thread_gflops), 1),
            contributing_class=_CLASS,
            upload_limit_bytes_per_s=self.line.up_bytes_per_s,
        )
        return fleet.in_fleet(offered, number) if self.mixed_fleet else offered

    def problem(self) -> Problem:
        """Return the placement problem that ``dcnr plan`` would solve for this setting."""
        candidates = []
        for number in range(len(self.gflops)):
            offered, certified = self.capabilities(f"pnode-{number + 1}", number), self.is_trusted(number)
            pnode = candidate(
                peer_id(number + 1),
                offered,
                self.memory_bytes,
                trusted=certified or not self.trusted_every,
                upload_bytes_per_s=self.line.up_bytes_per_s,
            )
            candidates.append(replace(pnode, operator="operator" if certified else ""))
        model = rewritten(analyse(self.definition), (*TRAINING, *self.recipe.rewrites))
        problem = training_problem(model, self.recipe, candidates, window_extra=self.limits.window_extra)
        return replace(problem, fill=fill_of(self.dataset()[0], self.recipe))

    def dataset(self) -> tuple[Manifest, dict[str, bytes]]:
        """Return the manifest of the dataset, and those of its store objects that the orchestrator reads."""
        return chat_dataset(self.lengths) if self.lengths else (dataset(self.context, self.recipe.batch_size), {})


@dataclass(frozen=True, slots=True, kw_only=True)
class ScaleResult:
    """Measurements of the steps after the startup phase, in which every PNode downloads the full weights."""

    start_s: float
    """Duration of the startup phase: until the end of the step in which the last PNode has received the weights."""
    step_s: tuple[float, ...]
    tokens_per_s: float
    phases_s: dict[str, float]
    """Mean duration of the phases between two updates: until half of the PNodes have the ``weights``, until the last of the
    ``microbatches`` is in a gradient sum, until the ``sums`` are reduced, and the optimizer's ``update``. In a community,
    ``audits`` is the time after the microbatches in which some are computed again."""
    sent_bytes: dict[str, float]
    """Bytes sent per PNode and step, by kind of object. Aborted transfers are not counted."""
    orchestrator_cores: float
    """CPU seconds that the orchestrator's state machine and placement search use per virtual second."""
    lost: int
    """Number of PNodes that left and were replaced during the measured steps."""
    placements: int
    """Number of times that the session was placed again during the measured steps, such as after the loss of its updaters."""
    base_s: float
    """With LoRA, the time from the session's creation until as many PNodes as the setting has have loaded the base model."""
    founder_bytes: int
    """Bytes of the base model that the orchestrator has uploaded, to later PNodes too."""
    audits: int
    """Number of gradient sums that were audited during the measured steps."""


@dataclass(slots=True)
class _Queue:
    """A FIFO queue of a worker process's tasks, of which the first ``threads`` run."""

    threads: int
    running: list[e.Compute] = field(default_factory=list)
    waiting: deque[e.Compute] = field(default_factory=deque)


@dataclass(slots=True)
class _Worker:
    """A PNode's data-parallel worker process, with two concurrent queues: microbatches, and all other tasks."""

    executor: CostModelExecutor
    microbatches: _Queue
    others: _Queue
    gpu_free_us: int = 0
    """Time at which the GPU will have computed the microbatches that it has got."""
    on_gpu_us: dict[int, int] = field(default_factory=dict)
    """Arrival time of each task that uses the GPU."""


@dataclass(slots=True)
class _StepTimes:
    """Virtual times at which the phases of one step ended."""

    applied_us: list[int] = field(default_factory=list)
    """Time at which each contributor applied the step's update."""
    credited: set[int] = field(default_factory=set)
    computed_us: int = 0
    """Time at which every microbatch had been added to a sum once. Audits and repetitions follow until ``credited_us``."""
    credited_us: int = 0
    gathered_us: int = 0
    updated_us: int = 0
    """Time at which the last updater finished the optimizer step."""


class ScaleWorld(Driver):
    """A simulated world that measures the throughput of data-parallel training with a cost model."""

    data: ThrottledDataService

    def __init__(self, setting: ScaleSetting, seed: int, clock: Callable[[], float] = lambda: 0.0) -> None:
        """Build the world. ``clock`` returns the CPU seconds of this process, which are measured but influence nothing."""
        conditions = Conditions(limits=setting.limits, latency_us=setting.latency_us, store_delay_us=_STORE_DELAY_US)
        super().__init__(conditions, seed, partial(self._timed, 1, solve))
        self._setting = setting
        self._clock = clock
        problem = setting.problem()
        self._sizes = CostModel(problem.model, setting.recipe, costs_of(problem), setting.lengths)
        pause_us = round(1e6 * _PAUSE_BYTES / setting.line.up_bytes_per_s)
        self._lines = SharedBandwidth(self, pause_us, _ORCHESTRATOR if setting.relay else "")
        columns = dict.fromkeys(self._sizes.columns, ((setting.context,), "int64"))
        self.data = ThrottledDataService(self, self.store, self.network, columns, self._lines)
        self.data.on_carried = self._carried
        self._manifest, shards = setting.dataset()
        self.store.objects |= shards
        if setting.recipe.lora is not None:
            self.store.objects |= releases.of_real_size(
                BASE, analyse(setting.definition), BASE, self._manifest.tokenizer
            )
        self._workers: dict[str, _Worker] = {}
        self._times: dict[int, _StepTimes] = {}
        self._done_us: list[int] = []
        """Time at which each step was reported to the client, and after them the session's end."""
        self._counts: Counter[str] = Counter()
        self._sent: Counter[str] = Counter()
        self._opened_us: dict[str, int] = {}
        """Time at which each PNode first loaded the model."""
        self._founder_bytes = self._certified = 0
        self._orchestrator_s = 0.0
        self._arming = False
        self._orchestrator = self._add("orchestrator", 0, setting.relay or SERVER, self._build_orchestrator)

    def measure(self, steps: int, patience_s: float) -> ScaleResult:
        """Simulate the start and ``steps`` more steps. Raises :class:`Violation` if one takes more than ``patience_s`` virtual seconds."""
        self._start()
        admitted = self._setting.admitted()
        while not self._done_us or len(self._opened_us) < admitted:
            self._run_to(len(self._done_us) + 1, patience_s)
        first = len(self._done_us)
        self._orchestrator_s, self._sent, self._counts = 0.0, Counter(), Counter()
        self._run_to(first + steps, patience_s)
        done_us, setting = self._done_us[first - 1 : first + steps], self._setting
        seconds = (done_us[-1] - done_us[0]) / 1e6
        return ScaleResult(
            start_s=(done_us[0] - 2 * _JOINING_US) / 1e6,
            step_s=tuple((end - begin) / 1e6 for begin, end in pairwise(done_us)),
            tokens_per_s=steps * setting.recipe.batch_size * fmean(setting.lengths or [setting.context]) / seconds,
            phases_s=self._phases_s(range(first + 1, first + 1 + steps)),
            sent_bytes={kind: size / steps / len(setting.gflops) for kind, size in sorted(self._sent.items())},
            orchestrator_cores=self._orchestrator_s / seconds,
            lost=self._counts["lost"],
            placements=self._counts["placements"],
            base_s=(sorted(self._opened_us.values())[admitted - 1] - 2 * _JOINING_US) / 1e6,
            founder_bytes=self._founder_bytes,
            audits=self.audits,
        )

    def finish(self, patience_s: float) -> float:
        """Simulate the whole session, and return its seconds up to the last checkpoint. Raises :class:`Violation` as :meth:`measure` does."""
        self._start()
        self._run_to(self._setting.recipe.steps + 1, patience_s)
        return (self._done_us[-1] - 2 * _JOINING_US) / 1e6

    @property
    def audits(self) -> int:
        """Number of gradient sums that were audited, drawn or idle."""
        return self._counts["audited"]

    def _start(self) -> None:
        self.start(self._orchestrator)
        for number in range(len(self._setting.gflops)):
            self.after(self.random.randrange(_JOINING_US), partial(self._join, number))
        self.after(2 * _JOINING_US, self._train)

    def _run_to(self, step: int, patience_s: float) -> None:
        done_us, patience_us = self._done_us, round(1e6 * patience_s)
        if not self.run(lambda: (done_us[-1] if done_us else 0) + patience_us, lambda: len(done_us) >= step):
            raise Violation(
                "LiveAndCalm", f"step {len(done_us) + 1} is not done after {patience_s:.0f} virtual seconds"
            )

    def _phases_s(self, steps: range) -> dict[str, float]:
        phases_s = dict.fromkeys(("weights", "microbatches", "sums", "update"), 0.0)
        for step in steps:
            before, times = self._times[step - 1], self._times[step]
            applied_us = min(median(before.applied_us or [before.updated_us]), times.credited_us)
            ends = before.updated_us, applied_us, times.credited_us, times.gathered_us, times.updated_us
            for name, begin, end in zip(tuple(phases_s), ends, ends[1:], strict=False):
                phases_s[name] += (end - begin) / 1e6 / len(steps)
        if self._setting.trusted_every:
            phases_s["audits"] = fmean(self._times[n].credited_us - self._times[n].computed_us for n in steps) / 1e6
            phases_s["microbatches"] -= phases_s["audits"]
        return phases_s

    def _carried(self, source: Process, sink: Process, data: bytes, size_bytes: int) -> None:
        if source is not self._orchestrator:
            self._sent[kind_of(data)] += size_bytes
        elif kind_of(data) == BASE:
            self._founder_bytes += size_bytes

    # --- processes -----------------------------------------------------------------------------------------

    def _add(self, role: str, number: int, line: Bandwidth, build: Callable[[StartArguments], Any]) -> Process:
        name = f"{role}-{len(self.processes)}"
        self._lines.connect(name, line)
        relayed = self._setting.relay and name != _ORCHESTRATOR
        address = relayed_address(self._orchestrator.peer, PeerId(name)) if relayed else f"{name}:50051"
        return self.spawn(role, address, self._setting.capabilities(name, number), build, local=False)

    def _build_orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        member = community.orchestrator(start) if self._setting.trusted_every else {}
        return OrchestratorMachine(limits=self.limits, **start.for_orchestrator(), **member)

    def _build_pnode(self, start: StartArguments) -> PNodeMachine:
        member = community.member(start) if self._setting.trusted_every else {}
        return PNodeMachine(bootstrap=(self._orchestrator.address,), limits=self.limits, **start.for_pnode(), **member)

    def _join(self, number: int) -> None:
        process = self._add("pnode", number, self._setting.line, self._build_pnode)
        if self._setting.trusted_every:
            self.store.objects |= community.members([process.peer])
        if self._setting.base_cached and self.now_us <= _JOINING_US:
            base = (data for data in self.store.objects.values() if data.startswith(BASE.encode()))
            process.weights |= {sha256_of(data): data for data in base}
        if self._setting.is_trusted(number):
            self._certified += 1
            self.store.objects |= community.certificates([process.peer], self._certified)
        self.start(process)

        def leave() -> None:
            self._counts["lost"] += 1
            self.stop(process, "it leaves")
            self._join(number)

        if self._setting.stay_s:
            self.after(round(1e6 * self.random.expovariate(1 / self._setting.stay_s)), leave)

    def _equip(self, process: Process) -> None:
        executor = CostModelExecutor(process, self._sizes)
        lanes = 1 if self._sizes.costs.all_threads else process.capabilities.threads
        self._workers[process.name] = _Worker(executor, _Queue(lanes), _Queue(1))

    def _died(self, process: Process, slow: bool) -> None:
        self.data.died(process)

    # --- the client ----------------------------------------------------------------------------------------

    def _train(self) -> None:
        setting, manifest = self._setting, self._manifest
        self.store.objects[manifest_key(manifest.id)] = manifest.to_bytes()
        self.store.objects[public_key(manifest.id)] = b""
        base = "" if setting.recipe.lora is None else BASE

        def call(message: Any, then: Callable[[Any], None]) -> None:
            def reply(answer: Any, last: bool) -> None:
                if isinstance(answer, m.Refusal):
                    raise Violation("ClientView", f"{type(message).__name__} is refused: {answer.reason}")
                self.after(0, partial(then, answer))

            self.request(self._orchestrator, message, reply)

        def create(created: m.NetworkCreated) -> None:
            recipe = json_bytes(setting.recipe.to_json())
            message = m.CreateSession(network=created.network, dataset=manifest.id, recipe=recipe, nonce="scale")
            call(replace(message, init_from=base), follow)

        def follow(created: m.SessionCreated) -> None:
            call(m.FollowSession(session=created.session, after_step=0), self._on_event)

        call(m.CreateNetwork(definition=canonical_json(setting.definition)), create)

    def _on_event(self, record: Any) -> None:
        if not isinstance(record, m.EventRecord):
            return
        if record.kind in LAST_KINDS and record.kind != Finished.kind:
            raise Violation("LiveAndCalm", f"the session is {record.kind}: {json.loads(record.data)}")
        event = parse(record.kind, record.data)
        self._counts["placements"] += isinstance(event, Placed)
        if isinstance(event, Finished) or (isinstance(event, StepDone) and event.step > len(self._done_us)):
            self._done_us.append(self.now_us)

    # --- events and effects --------------------------------------------------------------------------------

    def line(self, process: Process | None, text: str, thing: Any = None) -> None:
        """Discard a trace entry, because this world keeps no trace."""

    def deliver(self, process: Process, event: e.Event) -> None:
        if process.machine is None:
            return
        now = e.Instant(self.local_s(process))
        if process is self._orchestrator:
            rare = isinstance(event, e.Received) and isinstance(event.message, m.Heartbeat)
            effects = self._timed(self._setting.heartbeat_factor if rare else 1, process.machine.handle, now, event)
            if not self._arming:
                self._arming = True
                self.after(_BATCH_US * self._setting.heartbeat_factor, self._arm_orchestrator)
        else:
            effects = process.machine.handle(now, event)
            self._arm(process)
        for effect in effects:
            if process.machine is not None:
                self._perform(process, effect)

    def _arm_orchestrator(self) -> None:
        self._arming = False
        self._timed(self._setting.heartbeat_factor, self._arm, self._orchestrator)

    def _timed(self, times: int, work: Callable[..., Any], *arguments: Any) -> Any:
        """Call ``work``, and add ``times`` its duration to the orchestrator's CPU time."""
        begun = self._clock()
        result = work(*arguments)
        self._orchestrator_s += times * (self._clock() - begun)
        return result

    def _perform(self, process: Process, effect: e.Effect) -> None:
        match effect:
            case e.Compute(worker=index) if index:
                worker = self._workers[process.name]
                worker.executor.portable = index == PORTABLE_WORKER
                if gpu_s := worker.executor.gpu_seconds(effect.what):
                    worker.on_gpu_us[effect.task] = self.now_us
                    worker.gpu_free_us = max(worker.gpu_free_us, self.now_us) + round(1e6 * gpu_s)
                    self.after(
                        worker.gpu_free_us - self.now_us, partial(self._enqueue, process, worker, effect), process
                    )
                else:
                    self._enqueue(process, worker, effect)
            case e.Emit(kind="audited"):
                self._counts["audited"] += 1
            case e.Persist(key=key):
                self.post(_DISK_US, process, e.Persisted(key=key))
            case e.Settle() | e.Retain():
                pass
            case _:
                super()._perform(process, effect)

    def _enqueue(self, process: Process, worker: _Worker, task: e.Compute) -> None:
        queue = worker.microbatches if isinstance(task.what, t.Microbatch) else worker.others
        queue.waiting.append(task)
        self._begin(process, worker, queue)

    def _begin(self, process: Process, worker: _Worker, queue: _Queue) -> None:
        """Start waiting tasks on the queue's free threads."""

        def finish(task: e.Compute) -> None:
            if task in queue.running:
                queue.running.remove(task)
                event = self._execute(process, worker, task)
                self._begin(process, worker, queue)
                self.deliver(process, event)

        while queue.waiting and len(queue.running) < queue.threads:
            queue.running.append(task := queue.waiting.popleft())
            if isinstance(task.what, _CHANGES):
                self._abort(
                    process,
                    worker,
                    task.what.step if isinstance(task.what, t.UpdateModel | t.ApplyUpdate) else math.inf,
                )
            if isinstance(task.what, t.UpdateModel):
                self._times.setdefault(task.what.step, _StepTimes()).gathered_us = self.now_us
            seconds = worker.executor.seconds(task.what, task.task in worker.on_gpu_us)
            self.after(1 + round(1e6 * seconds), partial(finish, task), process)

    def _abort(self, process: Process, worker: _Worker, last: float) -> None:
        """Fail the microbatches of the steps up to ``last``, because the weights change."""
        queue = worker.microbatches
        for task in [task for task in (*queue.running, *queue.waiting) if task.what.step <= last]:
            (queue.running if task in queue.running else queue.waiting).remove(task)
            self.post(1, process, e.ComputeFailed(task=task.task, reason="the step is over"))
        self._begin(process, worker, queue)

    def _execute(self, process: Process, worker: _Worker, compute: e.Compute) -> e.Event:
        try:
            result = worker.executor.execute(
                compute.what, (self.now_us - worker.on_gpu_us.pop(compute.task, self.now_us)) / 1e6
            )
        except KernelError as error:
            return e.ComputeFailed(task=compute.task, reason=str(error))
        match compute.what:
            case t.Open():
                self._opened_us.setdefault(process.name, self.now_us)
            case t.Credit(step=step, microbatches=microbatches):
                times = self._times.setdefault(step, _StepTimes())
                times.credited_us = self.now_us
                if not times.credited.issuperset(microbatches):
                    times.credited.update(microbatches)
                    times.computed_us = self.now_us
            case t.UpdateModel(step=step):
                self._times[step].updated_us = self.now_us
            case t.ApplyUpdate(step=step):
                self._times[step].applied_us.append(self.now_us)
        return e.Computed(task=compute.task, result=result)
