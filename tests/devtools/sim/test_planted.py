"""Every planted bug is found, and by an invariant that it breaks.

A change of the state machines also changes what happens in a seed, so hints become stale. Then the test fails and names a new hint.
``python -m tests.devtools.sim.test_planted`` replaces all stale hints.
"""

from __future__ import annotations

import json
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

from dcnr.devtools.sim import Patch, SeedResult, run_lost_store, run_seed
from dcnr.devtools.sim.scenario import Scenario, scenario
from tests.devtools.sim.occasions import Occasion, undisturbed
from tests.devtools.sim.planted import PLANTED, Planted
from tests.devtools.sim.standbys.script import run_standbys

pytestmark = pytest.mark.trial


SEEDS = 500
COMPARED = 5
"""A search tries at least this many seeds, and takes the one that finds the bug soonest."""
HINTS = Path(__file__).with_name("hints.json")
"""For each planted bug a seed that finds it."""
REFRESH = "python -m tests.devtools.sim.test_planted"


def hints() -> dict[str, int]:
    found: dict[str, int] = json.loads(HINTS.read_text())
    return found


def simulate(seed: int, occasion: Occasion | str | None, *patches: Patch) -> SeedResult:
    if isinstance(occasion, str):
        return run_standbys(seed, patches)
    return run_lost_store(seed, patches=patches) if occasion is None else run_seed(seed, patches, change=occasion)


@cache
def violation_without_bug(seed: int, occasion: Occasion | str | None) -> str:
    """Cached, because many bugs are found by the same seeds."""
    return simulate(seed, occasion).violation


def finds(planted: Planted, seed: int) -> SeedResult | None:
    """The result of a seed that breaks one of the bug's invariants, and none without the bug."""
    outcome = simulate(seed, planted.occasion, planted.patch)
    if outcome.invariant in planted.invariants and not violation_without_bug(seed, planted.occasion):
        return outcome
    return None


def search(planted: Planted) -> int:
    """A new hint for the bug."""
    found: list[SeedResult] = []
    for seed in range(SEEDS):
        found += filter(None, [finds(planted, seed)])
        if found and seed + 1 >= COMPARED:
            return min(found, key=lambda outcome: outcome.stats["events"]).seed
    raise AssertionError(f"{planted.name!r} was not found in {SEEDS} seeds")


def check(planted: Planted, hint: int) -> None:
    violation = violation_without_bug(hint, planted.occasion)
    assert not violation, f"seed {hint} fails without the planted bug: {violation}"
    if finds(planted, hint) is None:
        line = f"{json.dumps(planted.name)}: {search(planted)}"
        pytest.fail(f"the hint {hint} is stale. Write {line} into {HINTS.name}, or run `{REFRESH}`", pytrace=False)


@pytest.mark.parametrize("planted", PLANTED, ids=lambda planted: planted.name)
@pytest.mark.timeout(300)
def test_a_planted_bug_is_found(planted: Planted) -> None:
    check(planted, hints()[planted.name])


def test_every_planted_bug_has_a_hint() -> None:
    assert list(hints()) == [planted.name for planted in PLANTED], f"write them: {REFRESH}"


def test_a_stale_hint_fails_and_names_a_new_one() -> None:
    (planted,) = (planted for planted in PLANTED if planted.name == "a manifest lacks the losses of its first step")

    def occasion(plan: Scenario) -> Scenario:
        """The bug is in the checkpoints of a session, and only one seed gets so far."""
        plan = undisturbed(plan)
        return plan if plan.recipe.seed == scenario(3).recipe.seed else replace(plan, not_finite=True)

    with pytest.raises(pytest.fail.Exception, match=f'the hint 0 is stale. Write "{planted.name}": 3 into hints.json'):
        check(replace(planted, occasion=occasion), 0)


def refresh() -> None:
    """Keep the hints that still find their bugs, and search for the others."""
    known, new = hints(), {}
    for planted in PLANTED:
        hint = known.get(planted.name)
        if hint is not None and (violation := violation_without_bug(hint, planted.occasion)):
            raise SystemExit(f"{planted.name!r}: seed {hint} fails without the planted bug: {violation}")
        new[planted.name] = hint if hint is not None and finds(planted, hint) else search(planted)
        if new[planted.name] != hint:
            print(f"{planted.name}: {hint} -> {new[planted.name]}", flush=True)  # noqa: T201
            HINTS.write_text(json.dumps(known | new, indent=2) + "\n")
    HINTS.write_text(json.dumps(new, indent=2) + "\n")


if __name__ == "__main__":
    refresh()
