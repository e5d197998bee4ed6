"""Every planted bug is found, and by an invariant that it breaks.

A change of the machines also changes what happens in a seed, so hints become outdated. Then the test searches, which takes longer.
``python -m tests.sim.test_planted`` writes the hints again.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from functools import cache
from pathlib import Path

import pytest

from dcnr.devtools.sim import SeedResult, run_seed
from tests.sim.occasions import Occasion
from tests.sim.planted import PLANTED, Planted

SEEDS = 500
HINTS = Path(__file__).with_name("hints.json")
"""For each planted bug a seed that finds it."""


def hints() -> dict[str, int]:
    found: dict[str, int] = json.loads(HINTS.read_text())
    return found


@cache
def is_sound(seed: int, occasion: Occasion) -> bool:
    """Whether the seed has no violation without a bug. Many bugs are found by the same seeds."""
    return run_seed(seed, change=occasion).ok


def finds(planted: Planted, seeds: Iterable[int]) -> SeedResult | None:
    """The first violation by a seed that has none without the bug."""
    for seed in seeds:
        outcome = run_seed(seed, patches=(planted.patch,), change=planted.occasion)
        if not outcome.ok and is_sound(seed, planted.occasion):
            return outcome
    return None


@pytest.mark.parametrize("planted", PLANTED, ids=lambda planted: planted.name)
@pytest.mark.timeout(300)
def test_a_planted_bug_is_found(planted: Planted) -> None:
    outcome = finds(planted, (hints()[planted.name], *range(SEEDS)))
    assert outcome is not None, f"{planted.name} was not found in {SEEDS} seeds"
    assert outcome.invariant in planted.invariants, outcome.violation


def test_every_planted_bug_has_a_hint() -> None:
    assert list(hints()) == [planted.name for planted in PLANTED], "write them: python -m tests.sim.test_planted"


if __name__ == "__main__":
    known, new = hints(), dict[str, int]()
    for each in PLANTED:
        # Of the seeds that find it, take the one that is done first.
        first = finds(each, (known.get(each.name, 0), *range(SEEDS)))
        assert first is not None, f"{each.name} was not found in {SEEDS} seeds"
        others = filter(None, (finds(each, (seed,)) for seed in range(5)))
        new[each.name] = min((first, *others), key=lambda outcome: outcome.stats["events"]).seed
    HINTS.write_text(json.dumps(new, indent=2) + "\n")
