"""Reduces a failing seed to fewer faults, processes and steps, as long as the same invariant is violated."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.devtools.sim.patching import Patch
from dcnr.devtools.sim.run import SeedResult, run_seed
from dcnr.devtools.sim.scenario import ScenarioFault, scenario

RUNS = 100
"""Maximum number of reduced scenarios that are run to minimize a failing seed, at about a tenth of a second each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shrunk:
    """The smallest subset of a seed that still fails, and the number of ``runs`` that the search took."""

    outcome: SeedResult
    faults: tuple[ScenarioFault, ...]
    runs: int


def shrink(failed: SeedResult, patches: Sequence[Patch] = ()) -> Shrunk:
    """Remove one element at a time, as in delta debugging (Zeller, 1999), until none can be removed. A part only counts if it
    violates the same invariant, because otherwise it may show another bug."""
    assert failed.violation
    whole = scenario(failed.seed)
    runs = 0
    smallest = failed
    tried = {str(smallest.only)}
    progress = True
    while progress:
        progress = False
        for part in smallest.only.smaller(whole):
            if str(part) in tried or runs == RUNS:
                continue
            tried.add(str(part))
            runs += 1
            outcome = run_seed(failed.seed, patches, only=part)
            if outcome.invariant == failed.invariant:
                smallest, progress = outcome, True
                break
    return Shrunk(outcome=smallest, faults=smallest.only.of(whole).faults, runs=runs)
