"""Sessions whose parts are computed twice, with the faults of the seeds."""

from dataclasses import replace
from typing import Any

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.scenario import Scenario
from dcnr.orchestrator.effects import Effects
from tests.devtools.sim.occasions import SECOND_US, SLOW_US, fault

pytestmark = pytest.mark.trial


def twice(plan: Scenario) -> Scenario:
    """Five PNodes of one class with room for everything: two hosts, their twins, and one that decides."""
    return replace(
        plan,
        community=True,
        recipe=replace(plan.recipe, redundancy=2),
        second=None,
        pnodes=5,
        speeds=(*plan.speeds, *(1.0,) * 5),
        classes=1,
        memory_share=0.0,
        scatter=False,
    )


@pytest.mark.parametrize("seed", [0, 1, 3, 4, 5])
def test_a_session_with_twins_survives_every_fault_with_equal_bits(seed: int) -> None:
    assert run_seed(seed, change=twice).violation == ""


@pytest.mark.parametrize("seed", [2, 3])
def test_a_lost_twin_is_replaced(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    emit: Any = Effects.emit
    seen: list[str] = []

    def emitted(effects: Effects, kind: str, *rest: Any) -> None:
        seen.append(kind)
        emit(effects, kind, *rest)

    def longer(plan: Scenario) -> Scenario:
        plan = replace(
            twice(plan),
            compute_us=SLOW_US,
            trusted=3,
            faults=(fault("updater", "step", 3, second=seed, duration_us=60 * SECOND_US),),
        )
        return replace(plan, recipe=replace(plan.recipe, steps=30), limits=replace(plan.limits, rebalance_every_s=1.0))

    monkeypatch.setattr(Effects, "emit", emitted)
    assert run_seed(seed, change=longer).violation == ""
    assert [kind for kind in seen if kind in ("twin_replaced", "pairing")] == ["twin_replaced", "pairing"]
