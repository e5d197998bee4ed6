"""The machines survive their seeds, and a seed is a whole determined world."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from functools import cache

import pytest

from dcnr.devtools.sim import SeedResult, run, run_seed
from dcnr.devtools.sim.scenario import scenario
from tests.devtools.sim.occasions import undisturbed

CHUNK = 20
SEEDS = int(os.environ.get("SIM_SEEDS", "40"))
REPEATED = 5
"""Seeds that run again under another hash seed."""

DIGESTS = """
import sys
from dcnr.devtools.sim import run
for outcome in run(range(int(sys.argv[1]))):
    print(outcome.trace_digest)
"""


@cache
def outcomes(first: int) -> tuple[SeedResult, ...]:
    return tuple(run(range(first, first + CHUNK)))


@pytest.mark.parametrize("seed", range(SEEDS, SEEDS + 4))
def test_a_few_seeds_beyond_those_of_the_trials(seed: int) -> None:
    outcome = run_seed(seed)
    assert outcome.ok, f"{outcome.violation} replay: {outcome.replay}"


@pytest.mark.trial
@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
@pytest.mark.timeout(300)
def test_every_invariant_holds(first: int) -> None:
    assert [f"{o.violation} replay: {o.replay}" for o in outcomes(first) if not o.ok] == []


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_a_trace_does_not_depend_on_the_hash_seed() -> None:
    """Sets of strings iterate in another order under another hash seed: nothing may follow from it."""
    hash_seed = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
    other = subprocess.run(
        [sys.executable, "-c", DIGESTS, str(REPEATED)],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    assert other.stdout.split() == [outcome.trace_digest for outcome in outcomes(0)[:REPEATED]]


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_seeds_meet_what_they_are_for() -> None:
    """Otherwise the seeds would prove little: faults strike, sessions roll back, and still finish."""
    all_stats = [outcome.stats for first in (0, CHUNK) for outcome in outcomes(first)]
    kinds = {kind for stats in all_stats for kind in stats["faults"]}
    assert {"crash", "orchestrator", "pause", "break", "cut", "store", "compute", "leave", "damage"} <= kinds
    assert {"pause_orchestrator", "cut_orchestrator", "cut_store", "read_only"} <= kinds
    assert {"drain", "full"} <= kinds
    two = [stats for stats in all_stats if stats["sessions"] == 2]
    assert len(two) > 5
    assert 0 < sum(stats["waited"] > 0 for stats in two) < len(two)  # One after the other, and both at once.
    assert sum(stats["marks"] > 0 for stats in all_stats) > 12
    for habit in ("ghosts", "list_lags"):
        assert 8 <= sum(stats[habit] > 0 for stats in all_stats) <= 20, habit
    further_stats = [outcome.stats for outcome in outcomes(2 * CHUNK)]
    assert sum(stats["acquires"] > 2 for stats in (*all_stats, *further_stats)) > 5  # Taken over, and taken over again.
    assert sum(scenario(seed).orchestrators > 1 for seed in range(60)) > 30
    assert sum(stats["rollbacks"] for stats in all_stats) > 12
    assert sum(stats["ended"] == "finished" for stats in all_stats) > 26


@pytest.mark.trial
def test_a_seed_is_one_trace() -> None:
    first, second = (run_seed(0, trace=True) for _ in range(2))
    assert first.trace == second.trace
    assert first.trace_digest == second.trace_digest
    assert run_seed(4, trace=True).trace_digest != first.trace_digest


def test_an_answer_that_is_on_its_way_is_waited_for() -> None:
    """The orchestrator reads the hints of others all the time, and each answer comes after 8 s: later than the world would end."""
    outcome = run_seed(0, change=lambda plan: replace(undisturbed(plan), store_delay_us=(4_000_000, 4_000_000)))
    assert outcome.ok, outcome.violation
