"""A liar that the only trusted PNode contradicts in training is distrusted, also by an orchestrator that has restarted since."""

from dataclasses import replace

import pytest

from tests.sim import occasions
from tests.sim.test_untrusted import events, finished

__all__ = ["events"]


@pytest.mark.parametrize("strategy", [occasions.calm, occasions.contributing], ids=["pipeline", "data-parallel"])
def test_the_session_does_not_use_the_liar_again_after_a_restart(events, strategy):
    def change(plan):
        restart = occasions.fault("orchestrator", "step", 8)
        plan = strategy(plan, restart, pnodes=2, community=True, trusted=1, scatter=True, liars=((0, "scaled"),))
        return replace(plan, recipe=replace(plan.recipe, steps=20, checkpoint_every=2, delay=0))

    assert not finished(change)["quarantined"]
    _, after_restart = (number for number, (kind, _) in enumerate(events) if kind == "distrusted")
    liar = events[after_restart][1]["peer"]
    assert not [data for kind, data in events[after_restart:] if kind == "audited" and data["peer"] == liar]
    assert {data["peer"] for kind, data in events if kind == "audit_undecided"} == {liar}
