"""The two updaters of a session with contributors: what happens to one of them costs no step."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.devtools.sim import Only, Patch, run_seed
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.scenario import ScenarioFault, scenario
from dcnr.devtools.sim.store import StoreQuirks
from dcnr.devtools.sim.world import World
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.effects import Effects
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.updater import UpdaterHost
from dcnr.protocol import messages as m
from dcnr.protocol.machine import HUNG, ComputeFailed

LIMITS = Limits(rebalance_every_s=0.5, move_cost_s=0.01, updater_patience_s=3.0, recover_wait_s=5.0)
PLAN = replace(
    scenario(0),
    definition=mlp(4, [4], 4).definition(),
    context=0,
    recipe=Recipe(steps=6, batch_size=4, microbatches=4, gradient_bits=8, checkpoint_every=3),
    pnodes=3,
    speeds=(1.0, 1.5, 4.0),
    orchestrators=1,
    classes=1,
    memory_share=0.0,
    latency_us=(100, 2_000),
    store_delay_us=(200, 2_000),
    store_quirks=StoreQuirks(),
    compute_us=(100_000, 100_000),
    keep_us=(500, 2_000),
    not_finite=False,
    faults=(),
    breaks_us=(),
    limits=LIMITS,
    second=None,
    clocks_ppm=(),
    community=False,
    released=False,
    questions=0,
)
SEED = 0
"""One in which all PNodes are there before the session."""
HOST, TWIN = 0, 1
"""The fastest PNodes update."""


def fault(
    kind: str, step: int, pnode: int = 0, *, other: int = 0, lasts_s: float = 10.0, delay_s: float = 0.0
) -> ScenarioFault:
    return ScenarioFault(
        kind=kind,
        trigger="step",
        when=step,
        delay_us=int(1e6 * delay_s),
        first=pnode,
        second=other,
        duration_us=int(1e6 * lasts_s),
        coin=False,
    )


@dataclass
class Seen:
    """What the orchestrators have told."""

    events: list[tuple[str, dict[str, Any]]] = field(default_factory=list)

    def of(self, kind: str) -> list[dict[str, Any]]:
        return [data for each, data in self.events if each == kind]

    def run(self, *faults: ScenarioFault, steps: int = 6, **changes: Any) -> None:
        """The session finishes without a rollback."""
        plan = replace(PLAN, recipe=replace(PLAN.recipe, steps=steps), faults=faults, **changes)
        outcome = run_seed(SEED, change=lambda _: plan)
        assert outcome.ok, f"{outcome.violation}\n" + "\n".join(outcome.trace)
        assert (outcome.stats["ended"], outcome.stats["rollbacks"]) == ("finished", 0)
        assert self.of("placed")[0]["twins"], "the session has to begin with two updaters"
        assert not self.of("replaying")

    def lost(self) -> tuple[int, str]:
        """Which updater was replaced, and why."""
        (lost,), (pair,) = self.of("updater_lost"), self.of("placed")[0]["twins"].items()
        assert {lost["lost"], lost["by"]} == set(pair)
        return pair.index(lost["lost"]), lost["reason"]


@pytest.fixture
def seen(monkeypatch: pytest.MonkeyPatch) -> Seen:
    found, emit = Seen(), Effects.emit

    def emitted(effects: Effects, kind: str, session: Any, data: Any) -> None:
        found.events.append((kind, {**data, "at": effects.now}))
        emit(effects, kind, session, data)

    monkeypatch.setattr(Effects, "emit", emitted)
    return found


def ignore_gather(
    monkeypatch: pytest.MonkeyPatch, seen: Seen, updater: int, ignored: Callable[[m.Gather], bool]
) -> None:
    """Let one updater of the first placement miss some orders."""
    gather = UpdaterHost.gather

    def gathered(updating: UpdaterHost, message: m.Gather) -> None:
        (pair,) = seen.of("placed")[0]["twins"].items()
        if updating.me != pair[updater] or not ignored(message):
            gather(updating, message)

    monkeypatch.setattr(UpdaterHost, "gather", gathered)


@pytest.mark.parametrize("updater", [HOST, TWIN])
@pytest.mark.parametrize(
    ("kind", "reason"), [("crash", "its link closed"), ("compute", "injected failure"), ("drain", "it leaves")]
)
def test_the_other_updater_goes_on(seen: Seen, kind: str, reason: str, updater: int) -> None:
    # A failure of a repeated microbatch that has outlived its step would not matter.
    seen.run(fault(kind, 2, updater, delay_s=0.16 if kind == "compute" else 0.0))
    assert seen.lost()[0] == updater
    assert seen.lost()[1].startswith(reason)


@pytest.mark.parametrize(("updater", "stored"), [(HOST, [6]), (TWIN, [3, 6])])
def test_a_checkpoint_needs_the_updater_that_stores_it(seen: Seen, updater: int, stored: list[int]) -> None:
    seen.run(fault("crash", 3, updater))
    assert [each["step"] for each in seen.of("checkpoint_committed")] == stored


def test_the_second_updater_stores_the_last_state(seen: Seen) -> None:
    seen.run(fault("crash", 6, HOST))
    assert [each["step"] for each in seen.of("checkpoint_abandoned")] == [6]
    assert not seen.of("second_updater"), "the session is about to end"


@pytest.mark.trial
def test_a_session_gets_a_second_updater_again_and_survives_another_loss(seen: Seen) -> None:
    seen.run(fault("crash", 2, HOST, lasts_s=20), fault("crash", 14, TWIN), steps=15)
    assert [len(each["twins"]) for each in seen.of("placed")] == [1, 1]
    assert len(seen.of("updater_lost")) == 2


@pytest.mark.trial
def test_a_session_does_not_stop_again_and_again_for_a_second_updater(seen: Seen) -> None:
    """After each loss, there is a PNode that could take the place."""
    losses = [fault("updater", step, other=TWIN, lasts_s=0.1) for step in (1, 7)]
    seen.run(*losses, steps=28, limits=replace(LIMITS, move_cost_s=0.15))
    assert len(seen.of("updater_lost")) == 2
    first, second = (each["at"] for each in seen.of("second_updater"))
    assert second - first >= 0.15 / LIMITS.pairing_share


@pytest.mark.parametrize("updater", [HOST, TWIN])
def test_an_updater_that_hangs_is_left_behind(seen: Seen, monkeypatch: pytest.MonkeyPatch, updater: int) -> None:
    ignore_gather(monkeypatch, seen, updater, lambda message: message.step >= 5)
    seen.run()
    assert seen.lost()[0] == updater
    assert seen.lost()[1].startswith("the session has waited")


@pytest.mark.trial
@pytest.mark.parametrize("pnodes", [1, 3])
def test_a_worker_process_that_hangs_is_reported_and_does_not_fail_the_session(
    seen: Seen, monkeypatch: pytest.MonkeyPatch, pnodes: int
) -> None:
    """That of the only updater, or of a contributor; twice at the same step."""
    finish, hangs = World._finish_model_task, [f"{HUNG}: once", f"{HUNG}: twice"]

    def hanging(world: World, process: Process, task: int, what: Any) -> None:
        last = [each for each in world.processes if each.role == "pnode"][-1]
        if process is last and hangs and isinstance(what, tasks.Open):
            failed = ComputeFailed(task=task, reason=hangs.pop(0), reason_code="worker_hung")
            world.checker.causes += 1
            world.liveness.disturb()
            world.after(6_000_000, lambda: world.deliver(process, failed), process)
        else:
            finish(world, process, task, what)

    monkeypatch.setattr(World, "_finish_model_task", hanging)
    recipe = replace(PLAN.recipe, steps=6 if pnodes == 1 else 90)
    outcome = run_seed(SEED, change=lambda _: replace(PLAN, pnodes=pnodes, speeds=PLAN.speeds[:pnodes], recipe=recipe))
    assert outcome.ok, outcome.violation
    assert (outcome.stats["ended"], outcome.stats["rollbacks"]) == ("finished", 2 if pnodes == 1 else 0)
    assert [each["reason"] for each in seen.of("worker_restarted")] == [f"{HUNG}: once", f"{HUNG}: twice"]


def test_updaters_that_cannot_reach_each_other_part(seen: Seen) -> None:
    seen.run(fault("cut", 5, HOST, other=TWIN, lasts_s=12.0))
    assert seen.lost()[1].startswith("the session has waited")


@pytest.mark.parametrize("updater", [HOST, TWIN])
def test_a_new_owner_goes_on_without_an_updater_that_was_lost_meanwhile(seen: Seen, updater: int) -> None:
    seen.run(fault("orchestrator", 2, lasts_s=1.0), fault("crash", 2, updater, delay_s=0.5))
    assert seen.lost() == (updater, "it was gone when the orchestrator took over")


@pytest.mark.parametrize("updater", [HOST, TWIN])
def test_a_new_owner_finds_one_updater_a_step_ahead(seen: Seen, monkeypatch: pytest.MonkeyPatch, updater: int) -> None:
    """The previous owner has ended between its messages to the two."""
    ignore_gather(monkeypatch, seen, updater, lambda message: (message.epoch, message.step) == (1, 5))
    seen.run(fault("orchestrator", 5, lasts_s=1.0, delay_s=1.5))
    assert [each["step"] for each in seen.of("adopted")] == [4]
    assert seen.lost()[0] == updater


def test_the_simulator_notices_a_rollback_for_one_of_two_updaters() -> None:
    bug = Patch(
        module="dcnr.orchestrator.data_parallel.updaters",
        old="if other is None or not session.running:",
        new="if True:",
    )
    outcome = run_seed(SEED, [bug], change=lambda _: replace(PLAN, faults=(fault("crash", 2, TWIN),)))
    assert "rollback 1 after 0 faults" in outcome.violation


@pytest.mark.trial
def test_a_seed_with_contributors_can_be_replayed() -> None:
    outcome = run_seed(9, only=Only(contributors=1))
    assert outcome.ok, f"{outcome.violation}\n" + "\n".join(outcome.trace)
    assert outcome.replay.endswith("--only contributors=1")
