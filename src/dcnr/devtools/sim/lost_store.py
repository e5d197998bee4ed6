"""``dcnr simulate --lost-store``: the store is lost, a new orchestrator (the heir) continues its mirror, and old store and peers return.

State machines, mirroring and continuation are the real code. :mod:`dcnr.devtools.sim.mirror_checker` has the invariants.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from dcnr.base.limits import STORE_FORMAT
from dcnr.devtools.sim import releases
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.devtools.sim.mirror_checker import MirrorChecker
from dcnr.devtools.sim.patching import Machines, Patch, load
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.run import ScenarioWorld, SeedResult, columns, slowest_us
from dcnr.devtools.sim.scenario import Only, Scenario, scenario
from dcnr.devtools.sim.store import DataService, Store, StoreEffects, StoreQuirks
from dcnr.devtools.sim.store_port import AsyncStore
from dcnr.devtools.sim.violation import Violation
from dcnr.errors import Refused, StoreError
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import manifest_key, shard_key, tokenizer_key
from dcnr.protocol import machine as e
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.protocol.session.release import entry_key
from dcnr.runtime.store.replication.markers import BEGUN, CONTINUED, SOURCE

S = 1_000_000
LOSSES = ("gone", "eroded", "alive")
"""Ways to lose the store: it vanishes with its orchestrators and returns later; its objects vanish one by one; it only seems lost."""


class TwoStores(ScenarioWorld):
    """A world with a store and its mirror. The orchestrator ``heir`` uses the mirror as its store, the others use the first one."""

    checker: MirrorChecker

    def __init__(self, seed: int, plan: Scenario, machines: Machines, trace: bool) -> None:
        super().__init__(plan, seed, machines, trace, checks_delays=False)
        described, oracle = self.manifest, self.oracles[0]
        draw = self.draw = random.Random(f"lost store {seed}")
        habits = StoreQuirks(
            failure_share=draw.choice((0, 0.05)),
            ghost_share=draw.choice((0, 0.05)),
            ghost_us=S,
            list_lag_us=draw.choice((0, S)),
        )
        self.first, self.mirror = self.store, Store(self, (200, draw.choice((1_000, 5_000, 20_000))), habits, seed + 1)
        self._sides = (
            (self.first, self._store_effects, self.data),
            (
                self.mirror,
                StoreEffects(self, self.mirror),
                DataService(self, self.mirror, self.network, columns(plan.context), self.liveness.on_snapshot_held),
            ),
        )
        self.checker = MirrorChecker(self, self.first, self.mirror, oracle, liveness=self.liveness)
        self.first.on_deleted = self.checker.deleted
        self.mirror.on_created, self.mirror.on_deleted = self.checker.copied, self.checker.pruned
        self.loop = VirtualLoop(self)
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.refused: set[str] = set()
        """Names of the orchestrators that have exited or refused to start, because the mirror has replaced their store."""
        self.old = [self.add_orchestrator(number) for number in range(plan.orchestrators)]
        self.heir = self.add_orchestrator(0, "heir")
        self.pnodes = [self.add_pnode(number) for number in range(plan.pnodes)]
        parts = list(map(shard_key, described.shard_sizes()))
        if described.tokenizer:
            parts.append(tokenizer_key(described.tokenizer.sha256))
        self.first.objects |= dict.fromkeys(parts, b"rows") | {manifest_key(described.id): described.to_bytes()}
        if plan.community:
            self.first.objects |= self.admit(self.pnodes)
        self.base = "" if plan.recipe.lora is None else "base"
        if self.base:
            self.first.objects |= releases.stored(self.base, self.model, oracle, 1, described.tokenizer)
        for name, store in (("first", self.first), ("mirror", self.mirror)):
            store.objects[IDENTITY_KEY] = json_bytes({"format": STORE_FORMAT, "id": name})

    def _perform(self, process: Process, effect: e.Effect) -> None:
        if isinstance(effect, e.StopUpload):
            for _, _, data in self._sides:
                data.stop_upload(process, effect.id)
            return
        if isinstance(effect, e.Exit) and process.role == "orchestrator":
            self.refused.add(process.name)
        continued = self.heir in (process, self.by_peer.get(getattr(effect, "peer", self.old[0].peer)))
        self.store, self._store_effects, self.data = self._sides[1 if continued else 0]
        super()._perform(process, effect)

    def launch(self, process: Process) -> None:
        """Start an orchestrator with the real startup code, retrying until it succeeds or is refused."""
        self.stop(process, "killed")
        self._tasks[process.name] = self.loop.create_task(self._live(process))

    def stop(self, process: Process, reason: str, slow: bool = False, flush: bool = False) -> None:
        if (task := self._tasks.pop(process.name, None)) is not None:
            task.cancel()
        super().stop(process, reason, slow, flush)

    async def _live(self, process: Process) -> None:
        second = AsyncStore("mirror", self.mirror, process)
        store = second if process is self.heir else AsyncStore("first", self.first, process)

        async def open(url: str, create: bool) -> AsyncStore:
            await second.size(IDENTITY_KEY)
            return second

        while True:
            try:
                process.lineage, mirror = await self._machines.starting.begin(
                    store,
                    None if process is self.heir else second.url,
                    sure=await self._machines.starting.refuse_if_continued(store, open, self.limits),
                    peer=process.peer,
                    open=open,
                    limits=self.limits,
                    post=partial(self.post, 0, process),
                    unix_s=self.loop.time,
                    tell=partial(self.line, process),
                )
                break
            except Refused:
                self.refused.add(process.name)
                return
            except StoreError as error:
                self.line(process, f"cannot start: {error}")
                await asyncio.sleep(1)
        self.start(process)
        if mirror is not None:
            await mirror.run()


def _plan(seed: int, only: Only) -> Scenario:
    """Return the seed's scenario, reduced to one session that lasts for several checkpoints."""
    plan, draw = only.of(scenario(seed)), random.Random(f"lost plan {seed}")
    recipe = replace(plan.recipe, steps=draw.randint(6, 16), checkpoint_every=draw.randint(1, 3))
    limits = replace(plan.limits, mirror_interval_s=draw.choice((0.02, 0.2, 2.0)))
    plan = replace(plan, second=None, classes=1, scatter=False, not_finite=False)
    return replace(plan, recipe=recipe, limits=limits, orchestrators=min(plan.orchestrators, 2))


class _LossScript:
    """Schedules the course of a run: the loss of the store, the start of the heir, and the return of the old orchestrators."""

    def __init__(self, world: TwoStores, plan: Scenario) -> None:
        self.world, draw = world, world.draw
        self.loss = draw.choice(LOSSES)
        self.last_us = 0
        self.client: TrainingClient | None = None
        """The client that repeats the original training request at the orchestrator that has taken over the mirror."""
        self.over = False
        self._step = draw.randint(0, plan.recipe.steps)
        self._first = world.client(world.old, init_from=world.base)
        for process in world.old:
            world.at_us(draw.randint(0, S // 2), partial(world.launch, process))
        for process in world.pnodes:
            world.at_us(draw.randint(0, S // 2), partial(world.start, process))
        world.at_us(S, self._first.start)
        world.at_us(S, self._wait)

    def _later(self, most_us: int, act: Any, least_us: int = 0) -> None:
        at_us = self.world.now_us + self.world.draw.randint(least_us, most_us)
        self.last_us = max(self.last_us, at_us)
        self.world.at_us(at_us, act)

    def _wait(self) -> None:
        world = self.world
        # Without its dataset and its release, the mirror is of no use to the client.
        ready = SOURCE in world.mirror.objects and any(key.endswith("/manifest.json") for key in world.mirror.objects)
        ready &= entry_key(1) in world.mirror.objects or entry_key(1) not in world.first.objects
        if ready and (self._first.seen >= self._step or self._first.ended):
            self._later(world.draw.choice((1_000, 100_000, 3 * S)), self._lose)
        else:
            world.after(20_000, self._wait)

    def _lose(self) -> None:
        world, draw = self.world, self.world.draw
        world.line(None, f"the store is lost: {self.loss}")
        world.checker.lost()
        if self.loss == "eroded":
            for key in sorted(world.first.objects):
                self._later(S, partial(world.first.objects.pop, key, None))
        if self.loss != "alive":
            self._later(S if self.loss == "eroded" else 0, self._vanish)
        elif draw.random() < 0.5:
            world.mirror.cut_from = {process.name for process in world.old}
        if len(world.pnodes) > 1 and draw.random() < 0.5:  # It comes back with what it had.
            world.pause(world.pnodes[-1])
            self._later(20 * S, partial(world.unpause, world.pnodes[-1]), 3 * S)
        self._later(4 * S, partial(world.launch, world.heir), 3 * S)
        if draw.random() < 0.5:  # It may be killed while it continues the mirror.
            self._later(5 * S, partial(world.launch, world.heir), 4 * S)
        self._later(5 * S, self._continued, 5 * S)

    def _vanish(self) -> None:
        self.world.first.away = True
        for process in self.world.old:
            self.world.stop(process, "killed")

    def _continued(self) -> None:
        world = self.world
        if world.heir.machine is None:
            self._later(S, self._continued)
            return
        self.client = world.client([world.heir], init_from=world.base)
        if self.loss == "eroded":
            self.client.forgotten = self._steps_without_losses()
        self.client.start()
        self._later(10 * S, self._return)

    def _steps_without_losses(self) -> int:
        """Return the last step that no client can be told about, because its manifest was lost before the mirror copied it."""
        stored = (data for key, data in self.world.mirror.objects.items() if "/manifests/" in key)
        copied = {sha256_of(data): data for data in stored}
        manifests = (CheckpointManifest.from_bytes(data, sha256) for sha256, data in copied.items())
        return max((each.losses[0][0] - 1 for each in manifests if each.previous not in (None, *copied)), default=0)

    def _return(self) -> None:
        """Bring back the old store and restart its orchestrators. Some reach the mirror, others only PNodes."""
        world = self.world
        self.over = True
        if self.loss != "gone":
            return
        world.first.away = False
        for process in world.old:
            if world.draw.random() < 0.5:
                world.mirror.cut_from.add(process.name)
            if self._must_notice():
                world.checker.forbidden.add((process.name, process.life + 1))
            world.launch(process)

    def _must_notice(self) -> bool:
        """Whether an orchestrator of the lost store that starts now must learn from the mirror or a PNode that it is superseded."""
        world = self.world
        pnode_knows = any(p.machine is not None and not p.paused and world.heir.peer in p.links for p in world.pnodes)
        return BEGUN in world.mirror.objects and pnode_knows

    def done(self) -> bool:
        world = self.world
        if not self.over or self.client is None or not self.client.ended or world.now_us < self.last_us + 6 * S:
            return False
        ended = self.loss == "eroded" or all(process.name in world.refused for process in world.old)
        return ended and not any(p.machine.activity().hosted or p.table.live() for p in world.pnodes if p.machine)


def run_lost_store(
    seed: int, trace: bool = False, only: Only | None = None, patches: Sequence[Patch] = ()
) -> SeedResult:
    """Run a seed until its end or the first violation."""
    plan = _plan(seed, only or Only())
    world = TwoStores(seed, plan, load(tuple(patches)), trace)
    script, violation = _LossScript(world, plan), None
    allowance_us = 120 * S + 2 * plan.recipe.steps * slowest_us(plan, world.oracles[0].model)
    try:
        if not world.run(lambda: script.last_us + allowance_us, script.done):
            ended = script.client is not None and script.client.ended
            alive = [p.name for p in world.old if p.machine is not None]
            if ended and alive:
                raise Violation("OneHistory", f"{alive} go on with the store that was continued elsewhere")
            what = "PNodes still hold a session" if ended else "the continued session does not end"
            raise Violation("LiveAndCalm", what if CONTINUED in world.mirror.objects else "the mirror is not continued")
        world.checker.finished()
    except Violation as error:
        violation = error
    world.loop.end()
    world.close()
    entries = world.checker.sessions[0].log
    result = world.result(
        violation,
        ended="" if script.client is None else script.client.ended,
        faults=(f"store {script.loss}",),
        entries=len(entries),
        rollbacks=sum(entry.kind == "Rollback" for entry in entries),
        continued_from=world.checker.began_at,
    )
    return replace(result, lost_store=True)
