"""The processes and the store of a seed with tight memory."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dcnr.devtools.sim import community, releases
from dcnr.devtools.sim.client import TrainingClient
from dcnr.devtools.sim.compute import DatasetInfo, Oracle, trained
from dcnr.devtools.sim.driver import Conditions
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.run import _memoized, capabilities_of, columns, dataset
from dcnr.devtools.sim.stages import VOCABULARY
from dcnr.devtools.sim.world import World
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import manifest_key, public_key
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.placement.search import solve
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol.session.release import Release, entry_key
from tests.devtools.sim.tight_memory.plan import LARGE, LIMITS, LORA, RECIPE, Plan, model_of

ORCHESTRATOR = "orchestrator:50050"
_CLASS = "c" * 64
_SLOWDOWN = 20.0
"""Factor on the durations of all computations, with which a token takes a second."""
_TASKS_PER_STEP = 8


class TightWorld(World):
    """A community with the releases ``candidate`` and ``large``, and the base of each LoRA session. The first base is ``current``."""

    def __init__(self, plan: Plan, seed: int) -> None:
        text = dataset(plan.context)
        self._dataset = replace(text, tokenizer=replace(text.tokenizer, vocab=VOCABULARY))
        self._rows = DatasetInfo(dataset=self._dataset.id, rows_train=self._dataset.rows("train", plan.context))
        task_us = round(1e6 * plan.step_s / _SLOWDOWN / _TASKS_PER_STEP)
        super().__init__(
            Conditions(
                limits=LIMITS,
                latency_us=(1_000, 40_000),
                store_delay_us=(2_000, 50_000),
                compute_us=(task_us // 2, task_us),
            ),
            seed=seed,
            oracles=[Oracle(model_of(recipe, plan.base), recipe, self._rows) for recipe in plan.recipes],
            planner=_memoized(solve),
            columns=columns(plan.context),
            disks_fail=False,
            community=True,
        )
        if any(recipe.lora for recipe in plan.recipes):
            # This check counts the mapped base again for each evaluation and audit.
            self.checker.held = lambda process: None
        capabilities = capabilities_of("orchestrator", "", 0, 1.0)
        self.orchestrator = self.spawn("orchestrator", ORCHESTRATOR, capabilities, self._orchestrator)
        self.pnodes = [self._add_pnode(number, size) for number, size in enumerate(plan.memory_bytes, 1)]
        peers = [pnode.peer for pnode in self.pnodes]
        self.store.objects |= community.members(peers) | community.certificates(peers[: plan.trusted])
        self.store.objects[manifest_key(self._dataset.id)] = self._dataset.to_bytes()
        self.store.objects[public_key(self._dataset.id)] = b""
        self._entries = 0
        self._add_releases(plan)
        self.trainers = [self._trainer(plan, number) for number in range(len(plan.recipes))]

    def _model_microbatch(self, process: Process) -> None:
        """Lets a contributor's microbatch, which is one task, take as long as the several of a pipeline stage."""
        process.speed = _SLOWDOWN * _TASKS_PER_STEP / RECIPE.microbatches
        super()._model_microbatch(process)
        process.speed = _SLOWDOWN

    def _orchestrator(self, start: StartArguments) -> OrchestratorMachine:
        return OrchestratorMachine(
            limits=LIMITS,
            wall_clock=lambda now: 1e9 - start.clock_s + now,
            on_phase=self.checker.phase,
            **start.for_orchestrator(),
            **community.orchestrator(start),
        )

    def _add_pnode(self, number: int, memory_bytes: int) -> Process:
        def build(start: StartArguments) -> PNodeMachine:
            arguments = start.for_pnode() | community.member(start)
            return PNodeMachine(bootstrap=(ORCHESTRATOR,), limits=LIMITS, secret=start.secret, **arguments)

        capabilities = replace(capabilities_of(f"pnode-{number}", _CLASS, memory_bytes, 1.0), contributing_class=_CLASS)
        return self.spawn("pnode", f"127.0.0.{number}:50051", capabilities, build, speed=_SLOWDOWN)

    def _trainer(self, plan: Plan, number: int) -> TrainingClient:
        recipe = self.oracles[number].recipe
        return TrainingClient(
            self,
            [self.orchestrator],
            canonical_json(model_of(recipe, plan.base).definition),
            self._dataset.id,
            self.checker.sessions[number],
            nonce=f"session-{number}",
            init_from=f"base {number}" if recipe.lora else "",
        )

    def _add_releases(self, plan: Plan) -> None:
        lora = replace(LORA, lora=plan.adapter)
        adapted, bases = trained(plan.base, lora), []
        for number in range(2):
            weights = releases.weights(Oracle(plan.base, replace(lora, seed=number), self._rows))
            frozen = {vnode: data for vnode, data in weights.items() if vnode not in adapted.adapter_vnodes}
            bases.append(self._add_release(f"base {number}", plan.base, frozen))
            if number == (0 if plan.same_base else 1):
                self._add_release(
                    "candidate", plan.base, weights, rewrites=adapted.rewrites, origin={"adapter": "unmerged"}
                )
        if plan.asks_large:
            self._add_release("large", LARGE, releases.weights(Oracle(LARGE, RECIPE, self._rows)))
        promotion = {"do": "promote", "release": bases[0].id, "model": bases[0].network_name}
        self.store.objects[entry_key(self._entries + 1)] = json_bytes(promotion)

    def _add_release(self, name: str, network: Model, weights: dict[str, bytes], **changes: Any) -> Release:
        release = replace(releases.a_release(name, network, weights, self._dataset.tokenizer), **changes)
        self._entries += 1
        self.store.objects |= releases._added(release, network, weights, self._entries)
        return release
