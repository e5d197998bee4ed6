"""Seeds whose sessions any number of PNodes contribute to, with the same faults as the others."""

from __future__ import annotations

import pytest

from dcnr.devtools.sim.run import run_seed
from dcnr.devtools.sim.scenario import data_parallel

pytestmark = pytest.mark.trial


@pytest.mark.parametrize("seed", [0, 4, 11, 16, 18, 27, 36, 40])
def test_microbatches_count_once_and_lost_contributors_cost_no_rollback(seed: int) -> None:
    """Among them are sessions that lose contributors, their updater and their orchestrator."""
    outcome = run_seed(seed, change=data_parallel)
    assert outcome.ok, f"{outcome.violation}\n" + "\n".join(outcome.trace[-40:])
