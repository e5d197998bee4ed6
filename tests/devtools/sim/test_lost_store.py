"""The store is lost at any moment, its mirror is continued, and the old store and old peers come back."""

from __future__ import annotations

import pytest

from dcnr.devtools.sim import run_lost_store

pytestmark = pytest.mark.trial


@pytest.mark.parametrize(("seed", "loss"), [(2, "gone"), (5, "eroded"), (8, "alive")])
def test_the_session_ends_with_the_bits_of_the_undisturbed_run(seed: int, loss: str) -> None:
    outcome = run_lost_store(seed)
    assert outcome.ok, outcome.violation
    assert (outcome.stats["ended"], outcome.stats["faults"]) == ("finished", (f"store {loss}",))


def test_a_seed_always_has_the_same_trace() -> None:
    assert run_lost_store(8).trace_digest == run_lost_store(8).trace_digest
