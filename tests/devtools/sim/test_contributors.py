"""Seeds whose sessions any number of PNodes contribute to, with the same faults as the others."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.devtools.sim.run import run_seed
from dcnr.devtools.sim.scenario import Scenario, data_parallel, with_contributor_faults
from tests.devtools.sim.occasions import NEVER_S

pytestmark = pytest.mark.trial


@pytest.mark.parametrize("seed", [0, 4, 11, 16, 18, 27, 36, 40])
def test_microbatches_count_once_and_lost_contributors_cost_no_rollback(seed: int) -> None:
    """Among them are sessions that lose contributors, their updater and their orchestrator."""
    outcome = run_seed(seed, change=data_parallel)
    assert outcome.ok, f"{outcome.violation}\n" + "\n".join(outcome.trace[-40:])


@pytest.mark.parametrize("seed", [12, 13])
def test_an_undisturbed_session_needs_no_periodic_report(seed: int) -> None:
    """Neither a contributor nor the owner may leave a step of the work to it. These seeds have speculative work and
    audits."""

    def without_periodic_reports(plan: Scenario) -> Scenario:
        plan = with_contributor_faults(replace(plan, community=True))
        limits = replace(plan.limits, contribution_interval_s=NEVER_S)
        return replace(plan, limits=limits, faults=(), breaks_us=(), second=None, questions=0, memory_share=0.0)

    outcome = run_seed(seed, change=without_periodic_reports)
    assert outcome.ok, outcome.violation
    assert outcome.stats["ended"] == "finished"
