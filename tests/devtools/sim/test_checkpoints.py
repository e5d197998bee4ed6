"""Which checkpoints are stored when steps overlap, and when the store is slow."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from dcnr.devtools.sim import run_seed
from tests.devtools.sim.test_updaters import LIMITS, PLAN, SEED, Seen, fault, seen

__all__ = ["seen"]

pytestmark = pytest.mark.trial


STEPS = 9


def train(seen: Seen, recipe: dict[str, Any], *, compute_s: float, store_s: float, **changes: Any) -> list[int]:
    """The steps whose checkpoints were committed, or failed on a simulated disk, as a few writes do."""
    plan = replace(
        PLAN,
        recipe=replace(PLAN.recipe, **{"steps": STEPS, **recipe}),
        compute_us=(int(1e6 * compute_s), int(1e6 * compute_s)),
        store_delay_us=(int(1e6 * store_s), int(1e6 * store_s)),
        speeds=(1.0,) * PLAN.pnodes,
        limits=replace(LIMITS, commit_least_s=1e9, rebalance_every_s=1e9),
        **changes,
    )
    outcome = run_seed(SEED, change=lambda _: plan)
    assert (outcome.violation, outcome.stats["ended"]) == ("", "finished")
    return sorted(each["step"] for each in (*seen.of("checkpoint_committed"), *seen.of("checkpoint_abandoned")))


@pytest.mark.parametrize("every", [1, 2, 3])
@pytest.mark.parametrize(("gradient_bits", "delay"), [(0, 0), (8, 0), (8, 1)])
def test_every_checkpoint_is_stored_although_steps_overlap(
    seen: Seen, every: int, gradient_bits: int, delay: int
) -> None:
    recipe = {"checkpoint_every": every, "gradient_bits": gradient_bits, "delay": delay}
    assert train(seen, recipe, compute_s=0.002, store_s=0.02) == [*range(every, STEPS, every), STEPS]
    assert not seen.of("checkpoint_skipped")
    assert not seen.of("checkpoints_slow")


@pytest.mark.parametrize(("every", "told"), [(2, 1), (50, 0)])
def test_followers_learn_when_steps_mostly_wait_for_checkpoints(seen: Seen, every: int, told: int) -> None:
    recipe = {"checkpoint_every": every, "gradient_bits": 0, "steps": 60}
    assert train(seen, recipe, compute_s=0.002, store_s=0.05) == [*range(every, 60, every), 60]
    assert len(seen.of("checkpoints_slow")) == told


def test_a_large_checkpoint_gets_as_long_as_the_steps_between_two(seen: Seen) -> None:
    recipe = {"checkpoint_every": 2, "delay": 1}
    assert train(seen, recipe, compute_s=8.0, store_s=1.2) == [2, 4, 6, 8, 9]
    done = {each["step"]: each["at"] for each in seen.of("step_done")}
    assert all(each["at"] - done[each["step"]] > LIMITS.store_patience_s for each in seen.of("checkpoint_committed"))


def test_with_a_delay_every_evaluation_happens(seen: Seen) -> None:
    recipe = {"checkpoint_every": 2, "eval_every": 2, "eval_batches": 1, "delay": 1, "steps": 8}
    train(seen, recipe, compute_s=0.002, store_s=0.02)
    assert [each["step"] for each in seen.of("evaluated")] == [2, 4, 6, 8]


@pytest.mark.parametrize("outage", [False, True])
def test_steps_wait_only_once_for_checkpoints_that_are_too_slow(seen: Seen, *, outage: bool) -> None:
    faults = (fault("read_only", 3, lasts_s=30.0),) if outage else ()
    recipe = {"checkpoint_every": 2, "delay": 1, "steps": 40}
    committed = train(seen, recipe, compute_s=0.1, store_s=0.002 if outage else 0.5, faults=faults)
    assert len(committed) < 10
    assert len(seen.of("checkpoint_skipped")) == 1
    times = [each["at"] for each in seen.of("step_done")][:-2]  # The last step waits for the store in any case.
    (pause_s,) = (after - before for before, after in pairwise(times) if after - before > 3.0)
    assert pause_s < LIMITS.store_patience_s + 3.0
