"""Runs a seed: builds its world, lets faults happen and end, and checks that the session ends. Also runs many seeds."""

from __future__ import annotations

import gc
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, fields, replace
from functools import lru_cache, partial
from typing import Any

from dcnr.devtools.sim import community, releases
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.compute import DatasetInfo, Oracle, trained
from dcnr.devtools.sim.faults import Faults, owner_of
from dcnr.devtools.sim.inference_clients import InferenceClients
from dcnr.devtools.sim.patching import Machines, Patch, load
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.scenario import Only, Scenario, scenario
from dcnr.devtools.sim.timeline import peer_id, trace_line
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.world import World
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import Column, Manifest, Shard, Split, TokenizerRef, manifest_key, public_key
from dcnr.model.recipe.recipe import FEATURES, LORA_INT8
from dcnr.orchestrator.placement.problem import Candidate, Problem, training_problem
from dcnr.pnode.audit.misbehavior_names import NAN
from dcnr.pnode.continuation import CONTINUATION
from dcnr.protocol.messages import Capabilities

ROWS_TRAIN = 50
WHOLE = Only()
SETTLE_US = 25_000_000
"""Time after the sessions' end within which every handle must be released and every flow answered. A slow store gets more."""
CALM_US = 6_000_000
"""Minimum time for which the simulation keeps running after the sessions' end and the last fault: longer than a lease."""

PORTABLE_CLASS = "f" * 64
SOLVED_MOST = 1000
"""Size limit of the cache of solved placement problems."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SeedResult:
    """The result of a seed. ``trace``: readable lines; if no trace was requested, the last 40 before a violation."""

    seed: int
    violation: str
    trace_digest: str
    trace: tuple[str, ...]
    stats: dict[str, Any]
    only: Only = WHOLE
    lost_store: bool = False

    @property
    def ok(self) -> bool:
        return not self.violation

    @property
    def summary(self) -> str:
        """One-line description of how the run ended, and of its faults."""
        s = self.stats
        text = f"{s['ended'] or 'no end'} after {s['virtual_s']:.1f} virtual s, {s['entries']} entries, {s['rollbacks']} rollbacks"
        faults = ", ".join(s["faults"]) or "no faults"
        return f"{text} ({faults})" if self.ok else f"{self.violation} ({faults})"

    @property
    def replay(self) -> str:
        """The ``dcnr simulate`` command that repeats this simulator run."""
        part = f" --only {self.only}" if self.only != WHOLE else ""
        mode = " --lost-store" if self.lost_store else ""
        return f"dcnr simulate{mode} --seeds {self.seed}..{self.seed}{part}"

    @property
    def invariant(self) -> str:
        """The name of the invariant that the simulator run has violated; '' = none."""
        return self.violation.split(": ")[1] if self.violation else ""


def dataset(context: int, rows: int = ROWS_TRAIN) -> Manifest:
    """Return a dataset manifest that fits the scenario's models: text if there is a context, else the columns x, y and z."""

    def shard(number: int, count: int) -> tuple[Shard, ...]:
        return (Shard(sha256=f"{number:064x}", count=count),)  # type: ignore[arg-type]

    if context:
        column = Column(name="tokens", dtype="uint16", shape=())
        count = rows * context + 1
        split = Split(count=count, shards=(shard(1, count),))
        return Manifest(
            name="simulated",
            kind="text",
            stored=(column,),
            train=split,
            validation=split,
            tokenizer=TokenizerRef(kind="file", sha256=f"{2:064x}", vocab=8),  # type: ignore[arg-type]
            text_sha256=f"{3:064x}",
            source_bytes=1000,
        )
    columns = tuple(Column(name=n, dtype="float32", shape=(4,)) for n in ("x", "y", "z"))
    split = Split(count=rows, shards=tuple(shard(n, rows) for n in range(3)))
    return Manifest(name="simulated", kind="columns", stored=columns, train=split, validation=split)


def columns(context: int) -> dict[str, tuple[tuple[int, ...], str]]:
    if context:
        return {"tokens": ((context,), "int64"), "targets": ((context,), "int64")}
    return dict.fromkeys(("x", "y", "z"), ((4,), "float32"))


def pnode_memory(plan: Scenario, model: Model, solve: Any) -> int:
    """Return the memory of each PNode: plenty, or so little that only all of them together can hold the model for one session."""
    if plan.memory_share == 0:
        return 1 << 32
    smallest = 1 << 10
    while True:
        candidates = [
            Candidate(peer=peer_id(n), numeric_class=_class(plan, n), gflops=1.0, memory_bytes=smallest)
            for n in range(plan.pnodes)
        ]
        problems = [
            training_problem(trained(model, recipe), recipe, candidates, window_extra=plan.limits.window_extra)
            for recipe in plan.recipes
        ]
        if not any(isinstance(solve(problem), str) for problem in problems):
            return int(smallest * plan.memory_share)
        smallest = smallest * 5 // 4


@lru_cache(maxsize=4)
def _memoized(solve: Any) -> Any:
    """Memoize the pure function ``solve``. Owners ask again whenever something may have changed, and reruns of a seed repeat its problems."""
    known: dict[Any, Any] = {}

    def value(name: str, content: Any) -> Any:
        if name == "model":
            return content.id, content.rewrites
        return tuple(sorted(content.items())) if isinstance(content, Mapping) else content

    def solved(problem: Problem) -> Any:
        key = tuple(value(f.name, getattr(problem, f.name)) for f in fields(problem))
        if key not in known:
            if len(known) == SOLVED_MOST:
                known.clear()
            known[key] = solve(problem)
        return known[key]

    return solved


def _scattered(solve: Any, draw: random.Random, spares_trusted: bool, problem: Problem) -> Any:
    """Replace the search's pipeline placement by a random one, to check that no placement influences a bit. Other results pass unchanged."""
    answer = solve(problem)
    if isinstance(answer, str) or answer.data_parallel:
        return answer
    model = problem.model
    classes = {c.numeric_class for c in problem.candidates if c.peer in set(answer.spots.values())}
    hosts = [c for c in problem.candidates if c.numeric_class in classes]
    peers = [c.peer for c in hosts if not (spares_trusted and c.trusted)] or [c.peer for c in hosts]
    if len(classes) > 1 or problem.only is not None:
        return answer
    spots = {}
    for unit in model.placement_units():
        peer = draw.choice(peers)
        spots.update({v: peer for group in unit for v in model.groups[group].vnodes})
    spots = {v: spots[v] for v in model.vnodes}
    segments = model.segments({v: str(p) for v, p in spots.items()})
    return replace(answer, spots=spots, window=draw.randint(1, len(segments) + 2), why=dict.fromkeys(spots, "drawn"))


def _class(plan: Scenario, number: int) -> str:
    return f"{number % plan.classes + 1:064x}"


def run_seed(
    seed: int,
    patches: Sequence[Patch] = (),
    trace: bool = False,
    only: Only = WHOLE,
    change: Callable[[Scenario], Scenario] = lambda plan: plan,
) -> SeedResult:
    """Run a seed, or a part of it, until its end or the first violation. ``change``: run another scenario than the seed's."""
    with _garbage_at_the_end():
        return replace(_run(change(only.of(scenario(seed))), seed, load(tuple(patches)), trace), only=only)


@contextmanager
def _garbage_at_the_end() -> Iterator[None]:
    """Disable garbage collection during a run: a world is one large reference cycle that lives until its end."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.collect(1)  # Everything that was created meanwhile is still young.
        if was_enabled:
            gc.enable()


class ScenarioWorld(World):
    """The world of a scenario, with its model, dataset and oracles. ``checks_delays``: slow moves and peer snapshots are violations."""

    def __init__(self, plan: Scenario, seed: int, machines: Machines, trace: bool, *, checks_delays: bool) -> None:
        self.model, self.manifest = analyse(plan.definition), dataset(plan.context)
        rows = DatasetInfo(dataset=self.manifest.id, rows_train=self.manifest.rows("train", plan.context))
        oracles = [Oracle(self.model, each, rows) for each in plan.recipes]
        solve = _memoized(machines.solve)
        not_finite = None
        updated = oracles[0].kernels.updated
        if plan.not_finite and updated:
            not_finite = (VNodeId(updated[seed % len(updated)]), 1 + seed % plan.recipe.steps)
        super().__init__(
            plan,
            seed=seed,
            oracles=oracles,
            planner=partial(_scattered, solve, random.Random(f"placements {seed}"), plan.auditors_only)
            if plan.scatter
            else solve,
            columns=columns(plan.context),
            not_finite=not_finite,
            patience_us=2 * slowest_us(plan, oracles[0].model) + 8_000_000 if checks_delays else 0,
            move_us=2_000_000 + 4 * plan.keep_us[1] + 40 * plan.store_delay_us[1] + 20 * plan.latency_us[1],
            community=plan.community,
            trace=trace,
        )
        self._plan, self._seed, self._machines = plan, seed, machines
        self._memory_bytes = pnode_memory(plan, self.model, solve)

    def client(self, orchestrators: list[Process], number: int = 0, **options: Any) -> TrainingClient:
        """Create a client for the session ``number``, counted from 0."""
        definition, checkers = canonical_json(self.model.definition), self.checker.sessions[number]
        return TrainingClient(self, orchestrators, definition, self.manifest.id, checkers, **options)

    def add_orchestrator(self, number: int, name: str = "") -> Process:
        plan = self._plan
        name = name or (f"orchestrator-{number + 1}" if plan.orchestrators > 1 else "orchestrator")

        def build(start: StartArguments) -> Any:
            return self._machines.orchestrator(
                limits=plan.limits,
                wall_clock=lambda now: plan.unix_s[number] - start.clock_s + now,
                on_phase=self.checker.phase,
                lineage=process.lineage,
                store="s3://simulated" if plan.bucket else "",
                **start.for_orchestrator(),
                **(community.orchestrator(start) if plan.community else {}),
            )

        process = self.spawn("orchestrator", f"{name}:50050", capabilities_of(name, "", 0, 1.0), build)
        return process

    def add_pnode(self, number: int) -> Process:
        """Add a PNode. The older ones of the scenario have the numbers after its own."""
        plan = self._plan
        older = number >= plan.pnodes
        speed = 0.5 if older else plan.speeds[number]
        capabilities = capabilities_of(f"pnode-{number + 1}", _class(plan, number), self._memory_bytes, speed)
        if older:
            capabilities = replace(capabilities, features=tuple(name for name in FEATURES if name != LORA_INT8))
        if plan.recipe.gradient_bits:
            capabilities = replace(capabilities, contributing_class=capabilities.numeric_class)
        if plan.machines and not older:
            portable, gpu = plan.machines[number]
            capabilities = replace(
                capabilities,
                libraries=("simulated",),
                portable_class=PORTABLE_CLASS if portable else "",
                portable_gflops=capabilities.gflops / (1 + number % 2),
                accelerator=gpu,
            )

        def build(start: StartArguments) -> Any:
            return self._machines.pnode(
                bootstrap=tuple(p.address for p in self.processes if p.role == "orchestrator"),
                continuation=process.home.get(CONTINUATION),
                limits=plan.limits,
                secret=start.secret,
                **start.for_pnode(),
                **(community.member(start) if plan.community else {}),
            )

        process = self.spawn("pnode", f"127.0.0.{number + 1}:50051", capabilities, build, speed=speed)
        return process

    def admit(self, pnodes: Sequence[Process], older: Sequence[Process] = ()) -> dict[str, bytes]:
        """Return the store objects that make these PNodes the community of the scenario."""
        plan = self._plan
        # Tight memory leaves no room for audits.
        count = plan.trusted or (len(pnodes) if plan.memory_share else 1)
        trusted = [pnode.peer for pnode in pnodes[-count:]]
        self.checker.certified.update(trusted)
        untrusted = [*older, *pnodes[:-count]]
        guests = untrusted[: plan.guests]
        owners = {pnode.peer: owner_of(pnode) for pnode in untrusted[plan.guests :]}
        self.checker.questions.owners.update(owners)
        objects = community.members(pnode.peer for pnode in (*pnodes, *older))
        objects |= community.certificates(trusted) | community.owners(owners)
        if plan.public:
            return objects | {public_key(self.manifest.id): b""}
        self.checker.readers.guests.update(pnode.peer for pnode in guests)
        self.checker.readers.members.update(owners)
        return objects

    def result(self, violation: Violation | None, **stats: Any) -> SeedResult:
        """Return the result of the finished run, with ``stats`` among its statistics."""
        return SeedResult(
            seed=self._seed,
            violation=str(self.blame(None, violation)) if violation else "",
            trace_digest=self.trace_digest(),
            trace=tuple(map(trace_line, self.lines)) if violation or self._trace else (),
            stats={"virtual_s": self.now_us / 1e6, "events": self.handled, **stats},
        )


def _run(plan: Scenario, seed: int, machines: Machines, trace: bool) -> SeedResult:
    world = ScenarioWorld(plan, seed, machines, trace, checks_delays=True)
    model, manifest, oracles, not_finite = world.model, world.manifest, world.oracles, world.not_finite
    world.store.objects[manifest_key(manifest.id)] = manifest.to_bytes()
    orchestrators = [world.add_orchestrator(number) for number in range(plan.orchestrators)]
    pnodes = [world.add_pnode(number) for number in range(plan.pnodes)]
    older = [world.add_pnode(plan.pnodes + number) for number in range(plan.older)]
    if plan.community:
        world.store.objects.update(world.admit(pnodes, older))
    if plan.liars_passed:
        liars = (pnodes[number].peer for number, _ in plan.liars)
        world.store.objects.update(community.passed_audits(liars, plan.liars_passed))
    for number, kind in plan.liars:
        pnodes[number].misbehave = kind
    for process, clock_ppm in zip((*orchestrators, *pnodes), plan.clocks_ppm, strict=False):
        process.clock_ppm = clock_ppm
    released = plan.released or any(each.lora for each in plan.recipes)
    nonces, firsts = ("the-only-session", "the-other-session"), (0, int(plan.separate_owners))
    bases = ("release 1", "release 2") if released else ("", "")
    clients = [
        world.client(orchestrators, n, nonce=nonces[n], first_orchestrator=firsts[n], init_from=bases[n])
        for n in range(len(oracles))
    ]
    for number, each in enumerate(oracles if released else (), 1):
        world.store.objects.update(releases.stored(f"release {number}", model, each, number, manifest.tokenizer))
    # A modified scenario may have left no PNode that can serve inference requests.
    questions = 0 if plan.liars or plan.memory_share else plan.questions
    if questions:
        earlier_releases = len(oracles) if released else 0
        world.store.objects.update(releases.served(1 + earlier_releases))
    # In a community, the session then continues once without the PNode that has failed twice.
    world.checker.causes = 0 if not_finite is None else 1 + plan.community
    faults = Faults(world, clients, orchestrators, pnodes, plan)
    inference_clients = InferenceClients(world, machines.client, orchestrators, questions, faults.token)
    ended_us = [0]
    next_check_us = 0

    def done() -> bool:
        nonlocal next_check_us
        if not all(client.ended for client in clients) or faults.resume_due or inference_clients.open:
            ended_us[0] = 0
            return False
        if ended_us[0] == 0:
            ended_us[0] = world.now_us
        calm_us = max(ended_us[0], faults.last_us)
        world.checker.calm(calm_us)
        settled_us = world.now_us - calm_us
        if settled_us < CALM_US or world.now_us < next_check_us:
            return False
        next_check_us = world.now_us + 1_000_000
        if settled_us >= SETTLE_US + world.store.answer_us_max:
            return True
        return not world.checker.stuck_flows() and not any(p.table.live() for p in world.live_processes())

    allowance_us = _allowance_us(plan, oracles[0].model)
    violation = None
    try:
        for process in (*orchestrators, *older, *(pnode for pnode in pnodes if pnode not in faults.late)):
            world.at_us(world.random.randint(0, 500_000), partial(world.start, process))
        for number, client in enumerate(clients):
            world.at_us(world.random.randint(0, 1_000_000 * (1 + number)), client.start)
        if not world.run(lambda: max(faults.last_us, ended_us[0]) + allowance_us, done):
            if all(client.ended for client in clients) and inference_clients.open:
                raise Violation("Answers", f"questions {list(inference_clients.open)} wait for ever")
            state = "; ".join(f"step {c.seen} of {c.steps}, log of {len(c.checkers.log)} entries" for c in clients)
            raise Violation("LiveAndCalm", f"no end {allowance_us / 1e6:.0f} s after the last fault: {state}")
        for client in clients:
            _check_ending(client, faults, not_finite is not None or any(kind == NAN for _, kind in plan.liars))
        world.checker.at_end()
    except Violation as error:
        violation = error
    inference_clients.end()
    world.close()
    return world.result(
        violation,
        sessions=len(clients),
        questions=questions,
        ended=" and ".join(dict.fromkeys(client.ended for client in clients)),
        reason="; ".join(filter(None, (client.reason for client in clients))),
        waited=sum("waiting" in client.events for client in clients),
        faults=tuple(faults.struck),
        rollbacks=sum(each.rollbacks for each in world.checker.sessions),
        entries=sum(len(each.log) for each in world.checker.sessions),
        acquires=max(each.acquires for each in world.checker.sessions),
        marks=world.liveness.completed,
        ghosts=world.store.ghosts,
        list_lags=world.store.list_lags,
        wrong=world.checker.wrong,
        wrong_at_end=world.checker.wrong_at_end,
        quarantined=world.checker.quarantined,
        unchecked=[session.state.audits.doubtful(session.state.newest().step) for session in world.checker.sessions],
        corrections=world.checker.corrections,
        recomputed=world.checker.recomputed,
    )


def _allowance_us(plan: Scenario, model: Model) -> int:
    """Return the time allowed after the last fault: 3 x (timeouts + slowest step), plus the steps of all sessions."""
    slowest = slowest_us(plan, model)
    limits = plan.limits
    timeouts_s = limits.red_after_s + limits.recover_wait_s + limits.link_grace_s + limits.transfer_timeout_s
    return int(3 * (timeouts_s * 1e6 + slowest)) + sum(recipe.steps for recipe in plan.recipes) * slowest


def slowest_us(plan: Scenario, model: Model) -> int:
    """Return an upper bound on the duration of a step with its checkpoint."""
    tasks = 3 * len(model.vnodes) + 3
    return (
        sum(recipe.microbatches for recipe in plan.recipes) * tasks * (plan.compute_us[1] * 4 + 2 * plan.latency_us[1])
        + 40 * plan.store_delay_us[1]
        + 4 * plan.keep_us[1]
    )


def _check_ending(client: TrainingClient, faults: Faults, not_finite: bool) -> None:
    """Check that the session ended in a way that its faults allow. ``not_finite``: it may have met NaN or infinity."""
    kinds = set(faults.struck)
    allowed = {"finished"}
    if "compute" in kinds or not_finite:
        allowed.add("failed")
    if kinds & {"stop", "stop_resume"}:
        allowed |= {"stopped", "suspended"}
    if kinds & {"store", "cut_orchestrator", "cut_store"}:
        allowed.add("suspended")
    if client.ended not in allowed:
        raise Violation("LiveAndCalm", f"the session is {client.ended} ({client.reason}) after {sorted(kinds)}")
    if client.ended in ("failed", "suspended") and not client.reason:
        raise Violation("LiveAndCalm", f"the session is {client.ended} without a reason")


def capabilities_of(name: str, numeric_class: str, memory_bytes: int, speed: float) -> Capabilities:
    return Capabilities(
        cores=1,
        memory_bytes=memory_bytes,
        architecture="simulated",
        numeric_class=numeric_class,
        class_facts=("simulated",),
        gflops=10.0 / speed,
        threads=1,
        hostname=name,
        features=tuple(FEATURES),
    )


def run(
    seeds: Sequence[int],
    jobs: int = 1,
    trace: bool = False,
    only: Only = WHOLE,
    one: Callable[..., SeedResult] = run_seed,
) -> Iterator[SeedResult]:
    """Run the seeds in ``jobs`` processes and yield their results in order. ``one`` runs a single seed."""
    if jobs <= 1:
        yield from map(partial(one, trace=trace, only=only), seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        yield from pool.map(partial(one, trace=trace, only=only), seeds, chunksize=4)
